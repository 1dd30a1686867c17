//! Nodes on `io_uring` and on epoll form one cluster, and say what they use.

use leasehold_harness::bare::{self, LIMIT, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::deny::deny_io_uring;
use leasehold_harness::process;
use serde_json::Value;

/// Returns what a node uses, after checking that its status, its metric and its log agree.
fn io_of(cluster: &Cluster, id: u64) -> String {
    let status = cluster.cli(&["status", "--json"]);
    let status: Value = status.json();
    let node = &status["nodes"][id as usize - 1];
    assert_eq!(node["version"], env!("CARGO_PKG_VERSION"), "{status}");
    let io = node["io"].as_str().expect("a name").to_owned();
    let metric = cluster.metric(id, "leasehold_io", &format!("io=\"{io}\"")).expect("a page");
    assert!(metric > 0.0, "node {id} on {io}");
    until("it is logged", || cluster.log(id).contains(&format!("io={io}")));
    io
}

/// Starts a node for which `io_uring` fails with `errno`.
fn spawn_denied(cluster: &mut Cluster, id: u64, errno: i32) {
    let mut command = cluster.command(id).expect("a command");
    deny_io_uring(&mut command, errno);
    cluster.spawn_as(id, command).expect("started");
}

#[test]
fn a_mixed_cluster_serves_and_a_data_directory_changes_sides() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::prepare(Spec::default()).expect("directories");
    spawn_denied(&mut cluster, 1, libc::EPERM);
    spawn_denied(&mut cluster, 2, libc::ENOSYS);
    cluster.revive(3).expect("ready");
    assert_eq!([io_of(&cluster, 1), io_of(&cluster, 2)], ["epoll", "epoll"]);
    assert!(cluster.log(2).contains("seccomp"), "{}", cluster.log(2));
    let of_this_machine = io_of(&cluster, 3);

    let lease = bare::open_lease(&mut bare::connect(cluster.addresses(1).client), 600_000);
    let mut tokens = Vec::new();
    for id in cluster.ids() {
        let mut wire = bare::connect(cluster.addresses(id).client);
        until("it leads", || {
            wire.call(&bare::transfer(id), LIMIT).is_ok() && cluster.leader(0) == Some(id)
        });
        tokens.push(bare::grant(&mut wire, &lease, 3 * id, &format!("key-{id}")).token);
    }

    cluster.kill_all().expect("killed");
    cluster.spawn(1).expect("started");
    cluster.spawn(2).expect("started");
    spawn_denied(&mut cluster, 3, libc::EPERM);
    cluster.wait_ready(PATIENCE).expect("ready again");
    assert_eq!([io_of(&cluster, 1), io_of(&cluster, 3)], [&*of_this_machine, "epoll"]);
    let mut wire = bare::connect(cluster.addresses(3).client);
    for (id, token) in cluster.ids().zip(tokens) {
        assert_eq!(bare::key(&mut wire, &format!("key-{id}")).holders[0].token, token);
    }
    assert!(cluster.terminate(3, PATIENCE).expect("it ends").success(), "{}", cluster.log(3));
    bare::assert_no_panic(&cluster);
}
