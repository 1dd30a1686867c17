//! Our programs negotiate a post-quantum key exchange. The gateway and the C library have their
//! tests beside their code.

use std::net::TcpListener;
use std::time::Duration;

use leasehold::blocking::Client;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::key_exchange::{POST_QUANTUM, groups};
use leasehold_harness::process::Process;
use leasehold_harness::proxy::Proxy;
use rustls::NamedGroup;
use rustls::server::Acceptor;

fn assert_post_quantum(who: &str, proxy: &Proxy, earlier: usize) -> usize {
    until(&format!("{who} has connected"), || groups(proxy).len() > earlier);
    let groups = groups(proxy);
    assert!(groups.iter().all(|group| *group == POST_QUANTUM), "{who}: {groups:x?}");
    groups.len()
}

#[test]
fn of_clients_with_nodes() {
    let spec = Spec { nodes: 1, proxied_clients: true, ..Spec::default() }.secure().unwrap();
    let cluster = Cluster::start(spec).unwrap();
    let proxy = cluster.links().client(1).unwrap();
    proxy.record();

    let client = Client::with_config(cluster.client_config()).unwrap();
    client
        .session(Duration::from_secs(10))
        .unwrap()
        .lock("a")
        .acquire()
        .unwrap()
        .release()
        .unwrap();
    client.close().unwrap();
    let connections = assert_post_quantum("the library", proxy, 0);

    let locked = cluster.cli(&["lock", "b", "--", "true"]);
    assert!(locked.status.success(), "{}", locked.text());
    assert_post_quantum("the command line", proxy, connections);
}

#[test]
fn of_nodes_with_each_other() {
    let spec = Spec { proxied_peers: true, ..Spec::default() }.secure().unwrap();
    let record = |cluster: &mut Cluster| {
        cluster.links().peers().for_each(|(_, proxy)| proxy.record());
        Ok(())
    };
    let cluster = Cluster::start_with(spec, record).unwrap();
    for ((from, to), proxy) in cluster.links().peers() {
        assert_post_quantum(&format!("node {from} to node {to}"), proxy, 0);
    }
}

/// A store chooses by its own order, so this checks what it is offered.
#[test]
fn of_backups_with_a_store() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = cluster.command_line().unwrap();
    command.args(["backup", "create", "s3://bucket/backups/first"]).envs([
        ("AWS_ENDPOINT", format!("https://{}", store.local_addr().unwrap()).as_str()),
        ("NO_PROXY", "127.0.0.1"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]);
    let _listing = Process::spawn(command).unwrap();
    store.set_nonblocking(true).unwrap();
    let mut connection = None;
    until("the command connects", || {
        connection = store.accept().ok();
        connection.is_some()
    });
    let (mut stream, _) = connection.unwrap();
    let mut acceptor = Acceptor::default();
    let hello = loop {
        assert_ne!(acceptor.read_tls(&mut stream).unwrap(), 0, "the hello is cut short");
        if let Some(hello) = acceptor.accept().map_err(|(error, _)| error).unwrap() {
            break hello;
        }
    };
    assert_eq!(hello.client_hello().named_groups().unwrap()[0], NamedGroup::X25519MLKEM768);
}
