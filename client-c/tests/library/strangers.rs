//! What a client may find at an address.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};

use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::names::Names;
use leasehold_harness::process::beside_others;
use leasehold_protocol::conn::{ServerConn, ServerEvent};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::reply::ErrorReply;

use crate::support::{Build, build, command, package_dir, run_to_end, skipped};

/// Refuses a client as a node does that speaks other versions of the protocol.
fn refuse(mut stream: TcpStream) {
    let mut conn = ServerConn::new(ClusterId([7; 16]), now_ns());
    let mut buffer = [0; 4096];
    while let Ok(len @ 1..) = stream.read(&mut buffer) {
        conn.feed(&buffer[..len], now_ns());
        if let Some(ServerEvent::Hello(_)) = conn.poll_event() {
            conn.refuse(ErrorReply::new(ErrorCode::UNSUPPORTED_VERSION, "this node speaks 9 to 9"));
        }
        if stream.write_all(&conn.take_output(Vec::new())).is_err() || conn.is_over() {
            return;
        }
    }
}

/// Relays a connection to a node.
fn relay(stream: TcpStream, node: SocketAddr) {
    let other = TcpStream::connect(node).expect("it listens");
    let pairs = [
        (stream.try_clone().expect("descriptors"), other.try_clone().expect("descriptors")),
        (other, stream),
    ];
    for (mut from, mut to) in pairs {
        std::thread::spawn(move || io::copy(&mut from, &mut to));
    }
}

fn connect(listener: &TcpListener, code: ErrorCode) {
    let mut command = command(&build(&package_dir().join("tests/c/open.c"), Build::CShared));
    command.arg(listener.local_addr().expect("it listens").to_string());
    command.arg(code.0.to_string());
    run_to_end(command);
}

#[test]
fn a_node_of_another_version_is_named() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let refusing = listener.try_clone().expect("descriptors");
    std::thread::spawn(move || refusing.incoming().flatten().for_each(refuse));
    connect(&listener, ErrorCode::UNSUPPORTED_VERSION);
}

#[test]
fn an_ipv6_address_stands_in_brackets() {
    let Ok(listener) = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) else {
        return skipped("this machine has no IPv6");
    };
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let node = cluster.endpoint(1);
    let relaying = listener.try_clone().expect("descriptors");
    std::thread::spawn(move || {
        relaying.incoming().flatten().for_each(|stream| relay(stream, node));
    });
    connect(&listener, ErrorCode(0));
}

#[test]
fn a_failed_connect_names_its_cause_and_a_hanging_look_up_survives_no_fork() {
    let mut command = command(&build(&package_dir().join("tests/c/names.c"), Build::CShared));
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    let [of_parent, of_child] = [(); 2].map(|()| Names::new().expect("compiled"));
    of_parent.hang("node.test");
    of_child.set("node.test", &["127.0.0.1"]);
    of_parent.apply(&mut command);
    command.arg(format!("node.test:{}", cluster.endpoint(1).port())).arg(of_child.dir());
    run_to_end(command);
}

#[test]
fn a_silent_node_is_given_up() {
    // The system accepts connections for it, and nobody reads them.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    connect(&listener, ErrorCode::UNREACHABLE);
}
