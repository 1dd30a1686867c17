//! When a node tells systemd that it has started.

use std::os::unix::net::UnixDatagram;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;

/// Starts a node as a service of `Type=notify`. Returns a function that receives its next message.
fn start_service(cluster: &mut Cluster, id: u64, name: &str) -> impl Fn() -> String + use<> {
    let path = cluster.path().join(name);
    let socket = UnixDatagram::bind(&path).expect("bound");
    socket.set_read_timeout(Some(PATIENCE)).expect("set");
    let mut command = cluster.command(id).expect("a command");
    command.env("NOTIFY_SOCKET", &path);
    cluster.spawn_as(id, command).expect("it starts");
    move || {
        let mut message = [0; 512];
        let len = socket.recv(&mut message).expect("a message");
        String::from_utf8_lossy(&message[..len]).into_owned()
    }
}

#[test]
fn a_new_node_does_not_wait_for_the_others_and_a_member_waits_until_it_is_ready() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::prepare(Spec::default()).expect("directories");
    let next = start_service(&mut cluster, 1, "new");
    assert_eq!(next(), "STATUS=starting\nREADY=1\n");
    cluster.spawn(2).expect("it starts");
    cluster.spawn(3).expect("it starts");
    while next() != "STATUS=\nREADY=1\n" {}
    cluster.wait_ready(PATIENCE).expect("ready");

    cluster.kill_all().expect("killed");
    let next = start_service(&mut cluster, 1, "member");
    loop {
        let message = next();
        assert!(!message.contains("READY"), "{message}");
        if message.contains("no leader") {
            break;
        }
    }
    cluster.spawn(2).expect("it starts");
    let started = std::iter::repeat_with(next).find(|message| message.contains("READY"));
    assert_eq!(started.as_deref(), Some("STATUS=\nREADY=1\n"));
}
