//! Holds that are detached, and their release by another client.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};

use super::super::owner::as_request;
use super::super::{Event, OpId, Options, Wait};
use super::rig::*;

/// Returns a rig in which an acquire that is to be detached was granted after this many milliseconds.
fn granted_after(wait_ms: u64) -> (Rig, OpId) {
    let (mut rig, session) = Rig::with_session();
    let (own, options) =
        (Some((2_000, Secret([3; 16]))), Options { detached: true, ..Options::PLAIN });
    let op = rig.acquire_as(session, "k", Wait::Unlimited, own, options);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    rig.advance(ms(wait_ms));
    rig.grant_to(&acquire, 77, 5, 0);
    (rig, op)
}

#[test]
fn a_recent_grant_is_valid_from_its_request_and_needs_no_renewal() {
    let (mut rig, op) = granted_after(300);
    let held = rig.acquired(op).expect("granted");
    assert_eq!((held.cell.remaining(rig.now), rig.renewals()), (ms(2_000 - 20 - 300), 0));
    assert_eq!(rig.core.hand_over(rig.now, op).expect("held").lease, LeaseId(77));
}

#[test]
fn a_grant_after_a_long_wait_is_confirmed_first() {
    let (mut rig, op) = granted_after(1_000);
    assert!(rig.try_acquired(op).is_none());
    rig.renew_next(1);
    rig.acquired(op).expect("granted");
}

#[test]
fn a_detached_lease_is_not_renewed_closed_or_left_to_a_guard() {
    let (mut rig, session) = Rig::with_session();
    rig.core.begin_lease_reports();
    let options = Options { detached: true, ..Options::PLAIN };
    let op = rig.acquire_as(session, "k", Wait::Unlimited, None, options);
    rig.opened();
    rig.grant_next(5, 0);
    rig.acquired(op).expect("granted");
    rig.core.hand_over_with_lease(rig.now, op).expect("its only hold");
    assert_eq!(rig.core.take_lease_reports(), []);
    rig.advance(TTL);
    rig.close_session(session);
    assert!(rig.sent.is_empty(), "{:?}", rig.sent);
    rig.core.assert_empty();
}

#[test]
fn a_lease_with_other_work_stays_with_its_session() {
    let (mut rig, session, op, _) = Rig::with_hold();
    rig.acquire(session, "other", Wait::Unlimited);
    assert_eq!(rig.core.hand_over_with_lease(rig.now, op), None);
    rig.grant_next(9, 1);
    assert_eq!(rig.core.hand_over_with_lease(rig.now, op), None);
}

#[test]
fn a_dead_lease_counts_as_closed_only_after_a_lost_reply() {
    for is_reply_lost in [false, true] {
        let mut rig = Rig::new();
        let close = Command::Close { lease: LeaseId(77), secret: Secret([3; 16]) };
        rig.call(Some(ShardId(0)), as_request(ShardId(0), 0, close), TTL);
        rig.turn();
        let mut sent = rig.take_close();
        if is_reply_lost {
            rig.error(&sent, ErrorCode::OUTCOME_UNKNOWN, 0);
            rig.advance(ms(200));
            sent = rig.take_close();
        }
        rig.refuse(&sent, ErrorCode::LEASE_DEAD);
        let Some(Event::Answered {
            result: Ok(Reply::Outcome(OutcomeReply { outcome, .. })), ..
        }) = rig.events.back()
        else {
            panic!("{:?}", rig.events);
        };
        assert_eq!(matches!(outcome, Outcome::Closed { .. }), is_reply_lost, "{outcome:?}");
    }
}
