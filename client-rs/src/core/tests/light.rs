//! A client that does little needs few connections.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId, Revision, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{Freshness, GetRequest, ListRequest, Request};

use super::super::{SessionId, StreamState, Wait};
use super::rig::*;

/// Connects a client that knows its cluster's name, and returns how long that took.
fn connect(rig: &mut Rig) -> std::time::Duration {
    let began = rig.now;
    rig.core.expect_cluster("ours");
    rig.core.connect(rig.now).expect("room");
    rig.turn();
    for _ in 0..1_000 {
        if let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
            rig.answer(&ping, &Reply::Pong);
            return rig.now.since(began);
        }
        rig.advance(ms(1));
    }
    panic!("no node was asked");
}

/// A client that has taken and released a lock, and has renewed its lease for a while.
fn settled(leader: u64) -> (Rig, SessionId) {
    let mut rig = Rig::unconnected();
    rig.leader = leader;
    connect(&mut rig);
    assert_eq!(rig.connects.len(), 1);
    let (session, op, _) = rig.holding();
    rig.release(op, false);
    rig.answer_release(Outcome::Released { token: Token(5), revision: Revision(2) });
    wait(&mut rig, 30);
    (rig, session)
}

/// Lets time pass, in which the nodes answer pings, and pass renewals on to the leader.
fn wait(rig: &mut Rig, seconds: u32) {
    for _ in 0..100 * seconds {
        rig.advance(ms(10));
        while let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
            rig.answer(&ping, &Reply::Pong);
        }
        while rig.renewals() > 0 {
            let renewal = rig.take_renew();
            let is_direct = rig.conns[&renewal.conn] == format!("n{}:1", rig.leader);
            rig.renewed_by(if is_direct { 0 } else { rig.leader }, &renewal, 1);
        }
    }
}

fn get() -> Request {
    let (key, freshness) = (b"k".to_vec(), Freshness::Linearizable);
    Request::Get(GetRequest { key, freshness, holders_after: LeaseId(0), timeout_ms: 0 })
}

fn conns_to(rig: &Rig, node: u64) -> usize {
    rig.conns.values().filter(|addr| **addr == format!("n{node}:1")).count()
}

#[test]
fn it_opens_one_connection_to_the_leader_and_one_to_spare() {
    for leader in 1..=3 {
        let (rig, _) = settled(leader);
        assert_eq!((rig.connects.len(), rig.conns.len(), conns_to(&rig, leader)), (2, 2, 1));
    }
}

#[test]
fn a_backlog_opens_the_second_lane_before_a_renewal_needs_it() {
    let (mut rig, session) = settled(1);
    for key in 0..63 {
        rig.acquire(session, &format!("k{key}"), Wait::Unlimited);
    }
    assert_eq!(conns_to(&rig, 1), 1);
    rig.acquire(session, "last", Wait::Unlimited);
    assert_eq!(conns_to(&rig, 1), 2);
}

#[test]
fn so_does_a_read_because_its_answer_may_be_large() {
    let (mut rig, _) = settled(1);
    rig.call(Some(SHARD), get(), ms(1_000));
    rig.turn();
    assert_eq!(conns_to(&rig, 1), 2);
}

#[test]
fn a_dead_endpoint_delays_its_start_only_briefly() {
    for (state, limit) in [(Node::Down, ms(20)), (Node::Black, ms(65))] {
        for dead in 1..=3 {
            let mut rig = Rig::unconnected();
            rig.nodes.insert(format!("n{dead}:1"), state);
            let took = connect(&mut rig);
            assert!(took <= limit, "{took:?}");
        }
    }
}

#[test]
fn a_slow_handshake_causes_no_further_one_at_first() {
    let mut rig = Rig::unconnected();
    rig.all_nodes(Node::Black);
    rig.core.expect_cluster("ours");
    rig.core.connect(rig.now).expect("room");
    rig.turn();
    let conn = *rig.conns.keys().next().expect("it has dialled");
    rig.core.conn_reached(conn, StreamState::Encrypting);
    (0..200).for_each(|_| rig.advance(ms(1)));
    assert_eq!(rig.connects.len(), 1);
}

#[test]
fn both_lanes_wait_for_one_slow_handshake_with_a_node() {
    let (mut rig, session) = settled(1);
    rig.all_nodes(Node::Black);
    rig.break_all();
    rig.acquire(session, "k", Wait::Unlimited);
    for _ in 0..500 {
        rig.advance(ms(1));
        rig.call(Some(SHARD), get(), ms(1_000));
        assert!((1..=3).all(|node| conns_to(&rig, node) <= 1), "{:?}", rig.conns);
    }
}

#[test]
fn a_short_command_that_reads_needs_one_connection_and_its_spare_goes_to_the_leader() {
    for leader in 1..=3 {
        let mut rig = Rig::unconnected();
        rig.leader = leader;
        connect(&mut rig);
        rig.call(Some(SHARD), get(), ms(1_000));
        rig.turn();
        assert!(rig.find(|request| matches!(request, Request::Get(_))).is_some());
        assert_eq!(rig.connects.len(), 1);

        let mut rig = Rig::unconnected();
        rig.leader = leader;
        connect(&mut rig);
        rig.advance(ms(1_000));
        assert_eq!((rig.conns.len(), conns_to(&rig, leader)), (2, 1));
    }
}

#[test]
fn after_changes_of_the_leader_it_returns_to_two_connections() {
    let (mut rig, _) = settled(1);
    let unconnected = (1..=3).find(|node| conns_to(&rig, *node) == 0).expect("two of three");
    while rig.renewals() == 0 {
        rig.advance(ms(10));
    }
    let renewal = rig.take_renew();
    rig.leader = unconnected;
    rig.error(&renewal, ErrorCode::NOT_LEADER, unconnected);
    // The former leader forwards this one, and meanwhile the client connects to the new one.
    wait(&mut rig, 15);
    assert_eq!((rig.connects.len(), conns_to(&rig, unconnected)), (3, 1));
    wait(&mut rig, 60);
    assert_eq!((rig.connects.len(), rig.conns.len(), conns_to(&rig, unconnected)), (3, 2, 1));
}

fn crash(rig: &mut Rig, node: u64) {
    let addr = format!("n{node}:1");
    let conn = *rig.conns.iter().find(|(_, to)| **to == addr).expect("connected").0;
    rig.nodes.insert(addr, Node::Down);
    rig.break_conn(conn);
}

/// A client that has just learnt, on its spare connection, that a node without a connection leads.
fn after_the_leaders_crash() -> (Rig, SessionId, Sent) {
    let (mut rig, session) = settled(1);
    rig.leader = (1..=3).find(|node| conns_to(&rig, *node) == 0).expect("two of three");
    crash(&mut rig, 1);
    rig.acquire(session, "first", Wait::Unlimited);
    let first = rig.take_acquire();
    let leader = NodeId(rig.leader);
    rig.answer(&first, &Reply::Outcome(OutcomeReply { outcome: granted(1, 6, 2), leader }));
    (rig, session, first)
}

/// A client that has just lost its spare connection, and has read a key since.
fn after_a_followers_crash() -> (Rig, SessionId) {
    let (mut rig, session) = settled(1);
    let spare = (2..=3).find(|node| conns_to(&rig, *node) == 1).expect("two of three");
    crash(&mut rig, spare);
    rig.call(Some(SHARD), get(), ms(1_000));
    rig.turn();
    assert_eq!(rig.conns.len(), 1, "a fleet of readers must not shake hands all at once");
    (rig, session)
}

fn burst(rig: &mut Rig, session: SessionId) {
    for key in 0..100 {
        rig.acquire(session, &format!("k{key}"), Wait::Unlimited);
    }
}

#[test]
fn after_a_crash_its_acquires_use_the_spare_and_wait_for_no_handshake() {
    let (mut rig, session, first) = after_the_leaders_crash();
    rig.acquire(session, "second", Wait::Unlimited);
    assert_eq!((rig.take_acquire().conn, conns_to(&rig, rig.leader)), (first.conn, 0));
    wait(&mut rig, 15);
    assert_eq!(conns_to(&rig, rig.leader), 1);
}

#[test]
fn a_burst_after_a_crash_does_not_fill_the_spare() {
    let (mut rig, session, first) = after_the_leaders_crash();
    burst(&mut rig, session);
    let sent: Vec<_> = (0..100).map(|_| rig.take_acquire()).collect();
    let on_the_spare = sent.iter().filter(|acquire| acquire.conn == first.conn).count();
    assert!(on_the_spare <= 64, "{on_the_spare}");
}

#[test]
fn a_burst_after_a_crash_gives_renewals_their_own_connection_at_once() {
    let (mut rig, session) = after_a_followers_crash();
    burst(&mut rig, session);
    assert_eq!(conns_to(&rig, 1), 2);
}

#[test]
fn a_listing_after_a_crash_gives_renewals_their_own_connection_at_once() {
    let (mut rig, _) = after_a_followers_crash();
    let list = ListRequest {
        shard: SHARD,
        prefix: Vec::new(),
        after: Vec::new(),
        limit: 256,
        freshness: Freshness::Linearizable,
        timeout_ms: 0,
    };
    rig.call(Some(SHARD), Request::List(list), ms(1_000));
    rig.turn();
    assert_eq!(conns_to(&rig, 1), 2);
}
