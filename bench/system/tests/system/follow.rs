//! Clients follow the majority: the real library and the command line on their own hosts, while the
//! leader or a follower vanishes, freezes, stops, or loses part of the network.
//!
//! These tests check results, not latencies: a lock is kept or lost, the next one is granted or
//! not. Most of them are skipped without the rights to create networks.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use leasehold::ids::ShardId;
use leasehold::{Client, Guard, Session};
use leasehold_harness::bare::until;
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::network::{self, Host, Inside};
use leasehold_harness::process::{self, Process};
use leasehold_harness::runtime;
use leasehold_harness::stall;
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// A lock with this TTL must survive every fault here.
const TTL: Duration = Duration::from_secs(5);
/// A TTL that must not run out during a test.
const LONG: Duration = Duration::from_mins(10);

/// A cluster on its own hosts. The test's thread runs on a client's host.
struct Rig {
    runtime: Runtime,
    cluster: Cluster,
    _inside: Inside,
}

impl Rig {
    fn start(spec: Spec) -> Self {
        let spec = Spec { place: Place::Hosts { clients: 1 }, ..spec };
        let cluster = Cluster::start(spec).expect("a cluster");
        let inside = cluster.network().enter(Host::Client(1)).expect("entered");
        // The runtime's threads must start on the client's host too.
        Self { runtime: runtime::with_workers(1), cluster, _inside: inside }
    }

    fn client(&self) -> Client {
        let client = Client::with_config(self.cluster.client_config());
        self.runtime.block_on(client).expect("connected")
    }

    fn leader(&self) -> u64 {
        self.cluster.wait_leader(0, PATIENCE).expect("a leader")
    }

    fn lock(&self, session: &Session, key: &str) -> Guard {
        self.runtime.block_on(async {
            let granted = timeout(PATIENCE, session.lock(key)).await;
            granted.unwrap_or_else(|_| panic!("{key}: no answer")).expect(key)
        })
    }
}

/// Harms the leader. Meanwhile a new lock is granted, and a lock that was already held outlives its
/// TTL.
fn costs_no_lock(harm: impl FnOnce(&mut Cluster, u64) -> io::Result<()>) {
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    let mut rig = Rig::start(Spec::default());
    let session = rig.client().session(TTL).expect("a session");
    let kept = rig.lock(&session, "kept");
    let leader = rig.leader();
    harm(&mut rig.cluster, leader).expect("done");
    let next = rig.lock(&session, "next");
    let lost = rig.runtime.block_on(async { timeout(TTL + TTL / 2, kept.lost()).await });
    assert!(lost.is_err(), "the lock was lost: {lost:?}");
    rig.runtime.block_on(async {
        next.release().await.expect("it was held");
        kept.release().await.expect("it was held");
    });
}

#[test]
fn a_killed_leader_costs_no_lock() {
    costs_no_lock(Cluster::kill);
}

#[test]
fn a_leader_whose_host_vanishes_costs_no_lock() {
    costs_no_lock(|cluster, leader| cluster.network().unplug(Host::Node(leader)));
}

#[test]
fn a_frozen_leader_costs_no_lock() {
    costs_no_lock(|cluster, leader| cluster.signal(leader, Signal::STOP));
}

#[test]
fn a_leader_that_loses_its_peers_costs_no_lock() {
    costs_no_lock(|cluster, leader| cluster.network().cut_from_peers(leader));
}

#[test]
fn a_leader_that_loses_its_clients_costs_no_lock() {
    costs_no_lock(|cluster, leader| cluster.network().cut_from_clients(leader));
}

#[test]
fn a_leader_that_stops_in_order_costs_no_lock() {
    costs_no_lock(|cluster, leader| cluster.terminate(leader, PATIENCE).map(drop));
}

/// A client waits at the leader, which is then cut off from its peers; with `moved_before`,
/// leadership is moved away first. The key is released through another node: the waiter must learn
/// of its grant while the cut lasts.
fn a_waiter_at_a_node_that_is_cut_off(moved_before: bool) {
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    let rig = Rig::start(Spec::default());
    let (holder, waiter) = (rig.client(), rig.client());
    let held = rig.lock(&holder.session(LONG).expect("a session"), "key");
    let session = waiter.session(LONG).expect("a session");
    let old = rig.leader();
    let waiting = session.lock("key").begin();
    until("it waits", || {
        let key = rig.runtime.block_on(holder.get("key").into_future());
        key.is_ok_and(|read| read.info.waiters.len() == 1)
    });
    if moved_before {
        rig.runtime.block_on(holder.admin().transfer_leader(ShardId(0), None)).expect("moved");
        until("another node leads", || rig.leader() != old);
    }
    rig.cluster.network().cut_from_peers(old).expect("cut");
    rig.runtime.block_on(async {
        held.release().await.expect("given back");
        let granted = timeout(PATIENCE, waiting).await;
        drop(granted.expect("the waiter learns of its grant").expect("granted"));
    });
}

#[test]
fn a_waiter_at_a_former_leader_that_is_cut_off_learns_of_its_grant() {
    a_waiter_at_a_node_that_is_cut_off(true);
}

#[test]
fn a_waiter_at_a_leader_that_is_cut_off_learns_of_its_grant() {
    a_waiter_at_a_node_that_is_cut_off(false);
}

/// Heartbeats are so rare here that a read which has to wait for one is easy to detect on any
/// machine.
#[test]
fn reads_do_not_wait_for_heartbeats_while_a_followers_host_is_silent() {
    const HEARTBEAT_MS: u64 = 800;
    const READS: usize = 16;
    // The leader needs a second to detect that a host is silent.
    const PAUSE: Duration = Duration::from_millis(200);
    if !network::available() {
        return;
    }
    let _slot = process::beside_others();
    stall::unless_stalled(Duration::from_millis(HEARTBEAT_MS / 4), || {
        let spec = Spec::default().flag("heartbeat-ms", HEARTBEAT_MS);
        let rig = Rig::start(spec.flag("election-min-ms", 2_400).flag("election-max-ms", 2_500));
        let client = rig.client();
        let leader = rig.leader();
        let slow_reads = || {
            let slow = (0..READS).filter(|_| {
                std::thread::sleep(PAUSE);
                let sent_ns = now_ns();
                rig.runtime.block_on(client.get("key").into_future()).expect("read");
                now_ns() - sent_ns > HEARTBEAT_MS * 1_000_000 / 4
            });
            slow.count()
        };
        assert!(slow_reads() < READS / 4, "reads are slow already before the fault");
        let follower = rig.cluster.ids().find(|id| *id != leader).expect("three nodes");
        rig.cluster.network().unplug(Host::Node(follower)).expect("unplugged");
        let slow = slow_reads();
        assert!(slow < READS / 4, "{slow} of {READS} reads waited for a heartbeat");
    });
}

#[test]
fn an_interrupted_lock_command_leaves_the_queue_at_once() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let runtime = runtime::with_workers(1);
    let client = runtime.block_on(Client::with_config(cluster.client_config())).expect("connected");
    let session = client.session(LONG).expect("a session");
    let _held = runtime.block_on(session.lock("key").into_future()).expect("granted");
    let waiters = || {
        let key = runtime.block_on(client.get("key").into_future()).expect("read");
        key.info.waiters.len()
    };
    for signal in [Signal::INT, Signal::TERM] {
        let mut command = cluster.command_line().expect("built");
        command.args(["lock", "key", "--ttl", "10m", "--", "true"]).stdin(Stdio::null());
        let mut waiting = Process::spawn(command).expect("started");
        until("the command waits", || waiters() == 1);
        waiting.signal(signal).expect("sent");
        let status = waiting.wait(PATIENCE).expect("it ends");
        assert_eq!(status.code(), Some(128 + signal.as_raw()));
        until("the queue is empty long before the TTL is over", || waiters() == 0);
    }
}
