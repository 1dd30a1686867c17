//! Hosts that fail silently, leaders that are cut off from their peers, and copies of one request
//! at several nodes.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, NodeId, Number, Revision, Secret, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{RenewReply, RenewResult, Reply};
use leasehold_protocol::request::Request;

use super::super::{HoldState, OpId, SessionId, Wait};
use super::rig::*;

/// A client that has held a lock for a while and is used to fast answers. Node 1 leads.
fn settled() -> (Rig, SessionId) {
    let (mut rig, session, _, _) = Rig::with_hold();
    for _ in 0..30 {
        let op = rig.acquire(session, "held", Wait::Try);
        let acquire = rig.take_acquire();
        rig.refuse(&acquire, ErrorCode::HELD);
        rig.acquired(op).expect_err("held");
    }
    rig.advance(ms(1_100));
    (rig, session)
}

fn addr(rig: &Rig, sent: &Sent) -> String {
    rig.conns[&sent.conn].clone()
}

/// The host at this address stops answering, and node 3 is elected.
fn fail(rig: &mut Rig, addr: &str) {
    rig.failed.insert(addr.to_owned());
    rig.leader = 3;
}

/// An acquire that was sent to node 1, which then failed, together with its copy.
fn copied_acquire(wait: Wait) -> (Rig, OpId, Sent, Sent) {
    let (mut rig, session) = settled();
    fail(&mut rig, "n1:1");
    let op = rig.acquire(session, "k2", wait);
    let first = rig.take_acquire();
    assert_eq!(addr(&rig, &first), "n1:1");
    rig.advance(ms(100));
    let copy = rig.take_acquire();
    (rig, op, first, copy)
}

#[test]
fn a_host_that_falls_silent_costs_two_times_the_patience() {
    let (mut rig, op, first, copy) = copied_acquire(Wait::Unlimited);
    assert_ne!(addr(&rig, &copy), "n1:1");
    assert_eq!(first.command(), copy.command());
    assert!(copy.at.since(first.at) <= ms(60), "{:?}", copy.at.since(first.at));
    assert!(rig.sent.is_empty(), "one copy: {:?}", rig.sent);
    // An error of the first copy does not affect the second.
    rig.error(&first, ErrorCode::NO_QUORUM, 1);
    assert!(rig.sent.is_empty(), "{:?}", rig.sent);
    rig.grant(&copy, 6, 1);
    assert_eq!(rig.acquired(op).expect("current").cell.token(), Token(6));
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    assert_ne!(addr(&rig, &renew), "n1:1", "renewals go elsewhere as well");
}

#[test]
fn the_first_copy_may_still_be_the_one_that_answers() {
    let (mut rig, op, first, copy) = copied_acquire(Wait::Unlimited);
    rig.refuse(&first, ErrorCode::MODE_MISMATCH);
    assert_eq!(rig.acquired(op).expect_err("refused").code, ErrorCode::MODE_MISMATCH);
    rig.refuse(&copy, ErrorCode::MODE_MISMATCH);
    assert!(rig.events.is_empty(), "said once");
}

#[test]
fn a_busy_cluster_is_asked_a_few_questions_and_gets_no_copy() {
    let (mut rig, session) = settled();
    for n in 0..100 {
        rig.acquire(session, &format!("busy{n}"), Wait::Unlimited);
    }
    let asked = rig.probes.len();
    rig.advance(ms(1_500));
    assert_eq!(rig.sent.len(), 100, "nothing was sent twice");
    assert!((1..=8).contains(&(rig.probes.len() - asked)), "{:?}", &rig.probes[asked..]);
    assert!(rig.probes.iter().all(|(_, addr)| addr == "n1:1"), "{:?}", rig.probes);
}

#[test]
fn an_answer_to_the_probe_ends_the_suspicion() {
    let (mut rig, session) = settled();
    fail(&mut rig, "n1:1");
    rig.failed.extend(["n2:1".to_owned(), "n3:1".to_owned()]);
    rig.acquire(session, "k2", Wait::Unlimited);
    rig.take_acquire();
    rig.advance(ms(1_000));
    assert!(rig.sent.is_empty(), "no copy to a node that cannot answer: {:?}", rig.sent);
    // Two probes at one time are of one turn: another node's, and the suspect's.
    let mut turns: Vec<_> = rig.probes.iter().map(|probe| probe.0).collect();
    turns.dedup();
    let gaps: Vec<_> = turns.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(rig.probes.len() < 40, "{} probes in a second", rig.probes.len());
    assert!(gaps.iter().rev().take(5).all(|gap| *gap >= ms(30)), "pauses grow: {gaps:?}");
    // The other nodes have a leader again.
    rig.failed.remove("n2:1");
    rig.failed.remove("n3:1");
    rig.advance(ms(200));
    assert_ne!(addr(&rig, &rig.sent[0].clone()), "n1:1");
    rig.take_acquire();
    rig.acquire(session, "k3", Wait::Unlimited);
    let next = rig.take_acquire();
    assert_ne!(addr(&rig, &next), "n1:1", "new requests go elsewhere at once");
}

#[test]
fn an_answer_that_ends_its_own_connection_brings_no_copies_there() {
    let (mut rig, session) = settled();
    rig.failed.extend(["n1:1", "n2:1", "n3:1"].map(str::to_owned));
    rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_acquire();
    rig.advance(ms(100));
    rig.acquire(session, "k3", Wait::Unlimited);
    let second = rig.take_acquire();
    assert_ne!(first.conn, second.conn);
    rig.refuse(&second, ErrorCode::NODE_REMOVED);
    assert!(!rig.conns.contains_key(&second.conn));
}

/// A session whose client can reach one node only.
fn only_node_1_within_reach() -> (Rig, SessionId) {
    let (mut rig, session) = settled();
    for node in ["n2:1", "n3:1"] {
        rig.nodes.insert(node.to_owned(), Node::Black);
    }
    for (conn, addr) in rig.conns.clone() {
        if addr != "n1:1" {
            rig.break_conn(conn);
        }
    }
    (rig, session)
}

#[test]
fn a_node_that_could_not_answer_is_asked_again_before_silent_ones_are_waited_for_twice() {
    let (mut rig, session) = only_node_1_within_reach();
    rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_acquire();
    rig.error(&first, ErrorCode::NO_QUORUM, 0);
    assert!(rig.sent.is_empty(), "others are tried first: {:?}", rig.sent);
    rig.advance(ms(500));
    let again = rig.take_acquire();
    assert_eq!(addr(&rig, &again), "n1:1");
}

#[test]
fn a_doubted_node_that_has_recovered_is_found_again() {
    let (mut rig, session) = only_node_1_within_reach();
    rig.failed.insert("n1:1".to_owned());
    rig.acquire(session, "k2", Wait::Unlimited);
    rig.take_acquire();
    rig.advance(ms(300));
    rig.failed.clear();
    rig.advance(ms(200));
    rig.acquire(session, "k3", Wait::Unlimited);
    let next = rig.take_acquire();
    assert_eq!((addr(&rig, &next).as_str(), next.at), ("n1:1", rig.now), "at once");
}

/// The acquire waits at a follower whose host vanishes. Nothing else informs the client.
#[test]
fn a_waiter_leaves_a_silent_host_within_a_second() {
    let (mut rig, session) = settled();
    rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_acquire();
    rig.queued(&first);
    // The result must not depend on the moment of the failure.
    for _ in 0..3 {
        rig.advance(ms(113));
        while let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
            rig.answer(&ping, &Reply::Pong);
        }
    }
    fail(&mut rig, "n1:1");
    let failed_at = rig.now;
    rig.advance(ms(900));
    let pings = rig.sent.iter().filter(|sent| matches!(sent.request, Request::Ping)).count();
    assert_eq!(pings, 1, "{:?}", rig.sent);
    let copy = rig.take_acquire();
    assert_eq!(copy.caller().number, first.caller().number);
    assert!(copy.at.since(failed_at) < ms(850), "{:?}", copy.at.since(failed_at));
}

#[test]
fn a_leader_without_a_majority_is_left_at_once_whoever_names_it() {
    let (mut rig, session) = settled();
    rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_acquire();
    assert_eq!(addr(&rig, &first), "n1:1");
    rig.error(&first, ErrorCode::NO_QUORUM, 1);
    let second = rig.take_acquire();
    assert_ne!(addr(&rig, &second), "n1:1");
    // This node has not learned of the election yet.
    rig.error(&second, ErrorCode::NOT_LEADER, 1);
    rig.advance(ms(20));
    let third = rig.take_acquire();
    assert_ne!(addr(&rig, &third), "n1:1", "a hint that is known to be wrong");
}

#[test]
fn a_wait_that_a_node_lost_track_of_goes_to_another_one() {
    let (mut rig, session) = settled();
    rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_acquire();
    rig.queued(&first);
    rig.error(&first, ErrorCode::RESYNC, 0);
    let second = rig.take_acquire();
    assert_ne!(addr(&rig, &first), addr(&rig, &second));
}

#[test]
fn a_renewal_counts_from_the_copy_that_was_answered() {
    let (mut rig, _, _, held) = Rig::with_hold();
    rig.advance(ms(2_000));
    fail(&mut rig, "n1:1");
    while rig.renewals() < 2 {
        rig.advance(ms(1));
    }
    let (first, copy) = (rig.take_renew(), rig.take_renew());
    assert!(copy.at > first.at && addr(&rig, &copy) != "n1:1");
    rig.advance(ms(30));
    rig.renewed(&first, 1);
    assert_eq!(held.cell.remaining(rig.now), left_after(rig.now.since(first.at)));
}

#[test]
fn a_lease_that_was_opened_twice_is_closed_once() {
    let (mut rig, _) = settled();
    fail(&mut rig, "n1:1");
    let session = rig.session();
    let op = rig.acquire(session, "k2", Wait::Unlimited);
    let first = rig.take_open();
    rig.advance(ms(100));
    let copy = rig.take_open();
    let opened = |lease| Outcome::Opened { lease: LeaseId(lease), revision: Revision(1) };
    rig.outcome(&copy, opened(8));
    let acquire = rig.take_acquire();
    assert_eq!(acquire.caller().lease, LeaseId(8));
    rig.grant_to(&acquire, 8, 6, 0);
    rig.acquired(op).expect("granted");
    rig.outcome(&first, opened(9));
    let close = rig.take_close();
    assert!(matches!(close.command(), Command::Close { lease: LeaseId(9), .. }), "{close:?}");
}

#[test]
fn a_refusal_for_want_of_room_is_said_when_no_copy_can_be_granted_any_more() {
    let (mut rig, op, _, copy) = copied_acquire(Wait::Unlimited);
    rig.refuse(&copy, ErrorCode::QUEUE_FULL);
    assert!(rig.try_acquired(op).is_none(), "the first copy may yet be granted");
    let cancel = rig.take_cancel();
    rig.outcome(&cancel, Outcome::Cancelled { revision: Revision(2) });
    assert_eq!(rig.acquired(op).expect_err("refused").code, ErrorCode::QUEUE_FULL);

    let (mut rig, op, _, copy) = copied_acquire(Wait::Unlimited);
    rig.refuse(&copy, ErrorCode::LEASES_FULL);
    let cancel = rig.take_cancel();
    rig.outcome(&cancel, granted(1, 6, 1));
    rig.acquired(op).expect("the first copy was granted");
}

/// The node at which the acquire waits does not learn of the grant, and the client's renewals go to
/// another node.
#[test]
fn a_grant_that_nobody_tells_is_asked_for() {
    let (mut rig, _, op, _) = Rig::waiting(Wait::Unlimited);
    rig.advance(TTL / 3);
    rig.renew_next(1);
    let read = rig.take_holds();
    // The grant has the number 1, and no acquire waits any more.
    rig.holds(&read, 1, &[(5, false)]);
    let again = rig.take_acquire();
    assert_eq!(again.caller().number, Number(1));
    rig.grant(&again, 5, 0);
    rig.renew_next(1);
    assert_eq!(rig.acquired(op).expect("current").cell.token(), Token(5));
}

#[test]
fn a_wait_longer_than_the_wire_can_say_has_no_limit() {
    let (mut rig, session) = settled();
    for wait in [Duration::MAX, ms(u64::from(u32::MAX))] {
        rig.acquire(session, &format!("{wait:?}"), Wait::For(wait));
        let acquire = rig.take_acquire();
        assert!(matches!(acquire.command(), Command::Acquire { wait_ms: u32::MAX, .. }));
    }
}

/// Breaks the client's connections to all nodes that `fits` accepts.
fn lose_nodes(rig: &mut Rig, fits: impl Fn(&str) -> bool) {
    for (conn, addr) in rig.conns.clone() {
        if fits(&addr) {
            rig.break_conn(conn);
        }
    }
}

fn next_renewal(rig: &mut Rig) -> Sent {
    let end = rig.now.after(TTL);
    while rig.renewals() == 0 && rig.now < end {
        rig.advance(ms(1));
    }
    rig.take_renew()
}

/// Thousands of clients may lose the same leader at once. If all of them connected to the other nodes
/// before they renew, or asked them all the time, many would be too late.
#[test]
fn after_the_loss_of_the_leader_a_client_renews_and_does_nothing_else() {
    let mut rig = Rig::unconnected();
    rig.core.connect(rig.now).expect("room");
    rig.turn();
    let ping = rig.find(|request| matches!(request, Request::Ping)).expect("sent");
    rig.answer(&ping, &Reply::Pong);
    let (_, op, held) = rig.holding();
    let renew = next_renewal(&mut rig);
    rig.renewed(&renew, 1);

    rig.nodes.insert("n1:1".to_owned(), Node::Down);
    lose_nodes(&mut rig, |addr| addr == "n1:1");
    let (tried, probed, lost_at) = (rig.connects.len(), rig.probes.len(), rig.now);
    rig.core.renew(rig.now, op).expect("held");
    let mut refused = 0;
    let renew = loop {
        let renew = next_renewal(&mut rig);
        if rig.now.since(lost_at) > ms(300) {
            break renew;
        }
        refused += 1;
        rig.error(&renew, ErrorCode::NO_QUORUM, 0);
    };
    assert!(refused <= 2, "{refused} attempts during the election");
    // The node is busy with the other clients.
    rig.advance(ms(200));
    rig.renewed(&renew, 1);
    assert_eq!((&rig.connects[tried..], &rig.probes[probed..]), (&[][..], &[][..]));
    assert_eq!(rig.state(&held), HoldState::Held);
}

/// G10 with the shortest TTL: the client loses one node, and the only other one that it is connected
/// to loses its peers.
#[test]
fn a_renewal_leaves_the_only_connected_node_in_time() {
    let mut rig = Rig::new();
    rig.advance(ms(2_500));
    let secret = Secret([5; 16]);
    let session = rig.core.open_session(rig.now, 2_000, "short".to_owned(), secret);
    let op = rig.acquire(session.expect("in range"), "k", Wait::Unlimited);
    rig.opened();
    rig.grant_next(5, 0);
    let held = rig.acquired(op).expect("granted");
    rig.advance(ms(500));
    lose_nodes(&mut rig, |addr| addr != "n1:1");
    let mut refused = 0;
    let renew = loop {
        let renew = next_renewal(&mut rig);
        if addr(&rig, &renew) != "n1:1" {
            break renew;
        }
        refused += 1;
        rig.error(&renew, ErrorCode::NO_QUORUM, 0);
    };
    assert!(refused <= 2, "on a slow link, there is no time for {refused} refusals");
    assert!(held.cell.remaining(rig.now) > ms(500), "{:?}", held.cell.remaining(rig.now));
    rig.renewed(&renew, 1);
    assert_eq!(rig.state(&held), HoldState::Held);
}

/// A grant may wait for a renewal.
#[test]
fn a_refused_renewal_is_repeated_soon_however_long_the_ttl_is() {
    let mut rig = Rig::new();
    let secret = Secret([5; 16]);
    let session = rig.core.open_session(rig.now, 600_000, "long".to_owned(), secret);
    let op = rig.acquire(session.expect("in range"), "k", Wait::Unlimited);
    rig.opened();
    rig.grant_next(5, 0);
    rig.acquired(op).expect("granted");
    rig.advance(ms(2_500));
    lose_nodes(&mut rig, |addr| addr != "n1:1");
    rig.core.renew(rig.now, op).expect("held");
    for _ in 0..3 {
        let renew = next_renewal(&mut rig);
        rig.error(&renew, ErrorCode::NO_QUORUM, 0);
        let again = next_renewal(&mut rig);
        assert!(again.at.since(renew.at) <= ms(500), "{:?}", again.at.since(renew.at));
        rig.error(&again, ErrorCode::NO_QUORUM, 0);
    }
}

/// The client is connected to the former leader, which is silent, and to a follower.
#[test]
fn a_renewal_goes_to_the_best_connected_node_while_the_leader_is_being_connected() {
    let (mut rig, _, op, _) = Rig::with_hold();
    rig.advance(ms(2_100));
    let follower = rig.conns.values().find(|addr| *addr != "n1:1").expect("connected").clone();
    let (leader, leader_addr) = if follower == "n2:1" { (3, "n3:1") } else { (2, "n2:1") };
    assert!(!rig.conns.values().any(|addr| addr == leader_addr), "{:?}", rig.conns);
    rig.failed.insert("n1:1".to_owned());
    rig.leader = leader;
    rig.core.renew(rig.now, op).expect("held");
    let first = next_renewal(&mut rig);
    assert_eq!(addr(&rig, &first), "n1:1");
    let copy = next_renewal(&mut rig);
    assert_eq!(addr(&rig, &copy), follower);
    let (lease, version, ttl_ms) = (LeaseId(1), HoldSetVersion(1), TTL_MS as u32);
    let results = vec![RenewResult { lease, error: None, ttl_ms, version }];
    rig.answer(&copy, &Reply::Renewed(RenewReply { results, leader: NodeId(leader) }));
    let tried = rig.connects.len();
    // Right after a failover, the client would not connect at all.
    rig.advance(rig.core.transport().calm_at().since(rig.now));
    for expected in [follower.as_str(), leader_addr] {
        rig.core.renew(rig.now, op).expect("held");
        let renew = next_renewal(&mut rig);
        assert_eq!(addr(&rig, &renew), expected);
        let results = vec![RenewResult { lease, error: None, ttl_ms, version }];
        rig.answer(&renew, &Reply::Renewed(RenewReply { results, leader: NodeId(leader) }));
    }
    let connected: Vec<_> = rig.connects[tried..].iter().map(|(_, addr)| addr.as_str()).collect();
    assert_eq!(connected, [leader_addr]);
}
