//! What ends a patient acquire or a watch, for every error code and for a cluster that is replaced.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::Revision;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::watch::{Cursor, WatchEvents, WatchFrom};

use super::super::watch::{Begin, Item, Target};
use super::super::{OpId, Options, Patience, SessionId, Wait, WatchId};
use super::rig::*;
use crate::error::Failure;

const PATIENT: Options = Options { patience: Patience::Full, ..Options::PLAIN };

/// All codes, and one of a later release.
fn codes() -> impl Iterator<Item = ErrorCode> {
    ErrorCode::ALL.iter().copied().chain([ErrorCode(499)])
}

fn wait(rig: &mut Rig, session: SessionId) -> OpId {
    rig.acquire_as(session, "k", Wait::Unlimited, None, PATIENT)
}

const fn is_watch(request: &Request) -> bool {
    matches!(request, Request::Watch(_))
}

/// Begins a watch that a node serves, and whose first item is not taken yet.
fn watching(rig: &mut Rig) -> (WatchId, Sent) {
    let begin = Begin::Cursor(Cursor::of(CLUSTER, SHARD, Revision(5)));
    let target = Target { prefix: false, key: b"k".to_vec() };
    let watch = rig.core.watch(rig.now, target, &begin).expect("room");
    rig.turn();
    let sent = rig.find(is_watch).expect("it is sent");
    let events =
        WatchEvents { shard: SHARD, revision: Revision(6), events: Vec::new(), more: false };
    rig.answer(&sent, &Reply::WatchEvents(events));
    (watch, sent)
}

/// Lets time pass until the client has sent something.
fn until_sent(rig: &mut Rig, fits: impl Fn(&Command) -> bool) {
    let deadline = rig.now.after(6 * TTL);
    while !rig.has_sent(&fits) {
        assert!(rig.now < deadline, "not sent: {:?}", rig.events);
        rig.advance(ms(10));
    }
}

const fn is_open(command: &Command) -> bool {
    matches!(command, Command::Open { .. })
}

#[test]
fn only_a_final_refusal_ends_a_patient_acquire() {
    for (code, has_lease) in codes().flat_map(|code| [(code, false), (code, true)]) {
        let (mut rig, session) = Rig::with_session();
        let op = wait(&mut rig, session);
        if has_lease {
            rig.opened();
        }
        let sent = if has_lease { rig.take_acquire() } else { rig.take_open() };
        rig.error(&sent, code, 0);
        let is_loss = has_lease && [ErrorCode::LEASE_DEAD, ErrorCode::LEASE_LOST].contains(&code);
        let is_final = code.class() == ErrorClass::NotApplied && !is_loss;
        assert_eq!(rig.try_acquired(op).is_some(), is_final, "{code}");
        if !is_final {
            until_sent(&mut rig, |_| true);
        }
    }
}

#[test]
fn only_a_final_refusal_ends_a_watch_that_has_begun() {
    for code in codes() {
        let mut rig = Rig::new();
        let (watch, sent) = watching(&mut rig);
        rig.core.take_item(rig.now, watch).expect("its position").expect("no error");
        rig.error(&sent, code, 0);
        rig.advance(ms(200));
        let is_final = code.class() == ErrorClass::NotApplied;
        assert_eq!(rig.core.take_item(rig.now, watch).is_some(), is_final, "{code}");
        assert_eq!(rig.find(is_watch).is_none(), is_final, "{code}");
    }
}

#[test]
fn a_refused_handshake_ends_a_patient_acquire_only_if_a_setting_must_change() {
    let ends = |code: &ErrorCode| {
        let (mut rig, session) = Rig::with_session();
        rig.all_nodes(Node::Black);
        rig.break_all();
        let op = wait(&mut rig, session);
        for _ in 0..500 {
            for conn in std::mem::take(&mut rig.conns).into_keys() {
                rig.core.conn_down(rig.now, conn, &Failure::of(*code));
            }
            rig.advance(ms(10));
        }
        rig.try_acquired(op).is_some()
    };
    let expected = "unsupported_version wrong_cluster auth_failed identity_refused tls_required \
                    certificate_required certificate_refused";
    assert_eq!(codes().filter(ends).map(ErrorCode::name).collect::<Vec<_>>().join(" "), expected);
}

#[test]
fn only_a_patient_acquire_waits_for_room() {
    let (mut rig, session) = Rig::with_session();
    let (hasty, patient) = (rig.acquire(session, "k", Wait::Unlimited), wait(&mut rig, session));
    let open = rig.take_open();
    rig.refuse(&open, ErrorCode::LEASES_FULL);
    assert_eq!(rig.acquired(hasty).expect_err("no room").code, ErrorCode::LEASES_FULL);
    until_sent(&mut rig, is_open);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.refuse(&acquire, ErrorCode::QUEUE_FULL);
    until_sent(&mut rig, |_| true);
    rig.grant_next(9, 0);
    rig.acquired(patient).expect("there is room now");
}

/// Replaces the cluster of a client that selects it by name, and has a waiter and a watch.
fn replaced(downtime: Duration, by: fn(u64) -> Node) -> (Rig, OpId, WatchId) {
    let (mut rig, session) = Rig::with_session();
    rig.core.expect_cluster("ours");
    let op = wait(&mut rig, session);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    let (watch, _) = watching(&mut rig);
    rig.all_nodes(Node::Down);
    rig.break_all();
    rig.advance(downtime);
    rig.sent.clear();
    rig.nodes.extend((1..=3).map(|n| (format!("n{n}:1"), by(n))));
    (rig, op, watch)
}

#[test]
fn waiters_and_watches_follow_a_successor_after_any_downtime() {
    for seconds in [0, 5, 15, 20, 30, 3_600] {
        let (mut rig, op, watch) = replaced(Duration::from_secs(seconds), Node::Restored);
        until_sent(&mut rig, is_open);
        // The new lease has the id of the old one.
        rig.opened();
        rig.grant_next(9, 0);
        rig.acquired(op).expect("the successor grants it");
        rig.advance(TTL / 2);
        assert!(!rig.has_sent(|it| matches!(it, Command::Close { .. })), "after {seconds} s");

        let resumed = rig.find(is_watch).expect("it resumes").request;
        assert!(matches!(resumed, Request::Watch(it) if it.from == WatchFrom::State));
        assert_eq!(rig.core.take_item(rig.now, watch), Some(Ok(Item::NoQuorum)));
    }
}

#[test]
fn a_waiter_outlasts_an_old_node_beside_the_successor() {
    let mixed = |n| if n == 2 { Node::Up(n) } else { Node::Restored(n) };
    let (mut rig, op, _) = replaced(Duration::ZERO, mixed);
    rig.advance(6 * TTL);
    assert_eq!(rig.core.cluster(), CLUSTER);
    rig.nodes.insert("n2:1".to_owned(), Node::Restored(2));
    rig.break_all();
    rig.advance(3 * TTL);
    assert_eq!(rig.core.cluster(), RESTORED_CLUSTER);
    assert!(rig.try_acquired(op).is_none());
}

#[test]
fn a_waiter_ends_if_the_client_will_never_follow() {
    let (mut rig, op, _) = replaced(Duration::ZERO, Node::Namesake);
    rig.advance(3 * TTL);
    assert_eq!(rig.acquired(op).expect_err("no quarantine").code, ErrorCode::WRONG_CLUSTER);
}
