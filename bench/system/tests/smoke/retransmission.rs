//! Nodes, clients and gateways shorten the minimum retransmission timeout of their sockets.

use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::{fs, io};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::deny::deny_io_uring;
use leasehold_harness::gateway::Gateway;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::{process, skip};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use serde_json::json;

const TCP_RTO_MIN_US: libc::c_int = 45;

fn timeout_ms(socket: &impl AsRawFd) -> Option<i32> {
    let (mut micros, mut len) = (0_i32, 4);
    let (fd, pointer) = (socket.as_raw_fd(), (&raw mut micros).cast());
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `micros`.
    let result =
        unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, TCP_RTO_MIN_US, pointer, &raw mut len) };
    (result == 0).then_some(micros / 1000)
}

/// Returns copies of a child's descriptors.
fn descriptors(pid: u32) -> io::Result<Vec<OwnedFd>> {
    let child = pidfd_open(Pid::from_raw(pid as i32).expect("not 0"), PidfdFlags::empty())?;
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let copies = numbers.map(|number| pidfd_getfd(&child, number, PidfdGetfdFlags::empty()));
    // A descriptor may have been closed meanwhile.
    let copies = copies.filter(|copy| !matches!(copy, Err(rustix::io::Errno::BADF)));
    Ok(copies.collect::<Result<_, _>>()?)
}

/// Returns the timeouts of the sockets that have one of these ports at either end.
fn timeouts_ms(descriptors: Vec<OwnedFd>, ports: &[u16]) -> Vec<i32> {
    let has_port = |socket: &TcpStream| {
        let ends = [socket.local_addr(), socket.peer_addr()];
        ends.iter().flatten().any(|end| ports.contains(&end.port()))
    };
    let sockets = descriptors.into_iter().map(TcpStream::from).filter(has_port);
    sockets.filter_map(|socket| timeout_ms(&socket)).collect()
}

#[test]
fn only_replies_to_clients_wait_50_ms_and_all_else_5() {
    let untuned = timeout_ms(&TcpListener::bind("127.0.0.1:0").expect("a free port"));
    if untuned.is_none_or(|untuned| untuned < 200) {
        return skip::skipped("the kernel lacks TCP_RTO_MIN_US, or has another default");
    }
    let _slot = process::beside_others();
    let mut cluster = Cluster::prepare(Spec::default()).expect("directories");
    let mut on_epoll = cluster.command(1).expect("a command");
    deny_io_uring(&mut on_epoll, libc::EPERM);
    cluster.spawn_as(1, on_epoll).expect("started");
    cluster.spawn(2).expect("started");
    cluster.revive(3).expect("ready");
    let gateway = Gateway::start(&cluster, &[]).expect("started");
    let mut client = Pipe::start(&cluster, &[1, 2, 3]);
    client.done(json!({"op": "get", "key": "k"}));

    let peers: Vec<_> = cluster.ids().map(|id| cluster.addresses(id).peer.port()).collect();
    let clients: Vec<_> = cluster.endpoints().iter().map(std::net::SocketAddr::port).collect();
    let gateways = vec![gateway.address.port()];
    // The kernel rounds up to its ticks, of which it demands two.
    let mut cases =
        vec![(client.pid(), &clients, 5..=20), (gateway.process.pid(), &gateways, 50..=54)];
    for pid in cluster.ids().filter_map(|id| cluster.pid(id)) {
        cases.extend([(pid, &peers, 5..=20), (pid, &clients, 50..=54)]);
    }
    for (pid, ports, expected) in cases {
        let timeouts = match descriptors(pid) {
            Ok(descriptors) => timeouts_ms(descriptors, ports),
            Err(error) => return skip::unavailable("pidfd_getfd", &error),
        };
        let is_right = !timeouts.is_empty() && timeouts.iter().all(|ms| expected.contains(ms));
        assert!(is_right, "{ports:?}: {timeouts:?}");
    }
}
