//! The hold-set version and forced releases (G1).

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Secret;
use leasehold_protocol::request::Request;

use super::super::{HoldChange, HoldState, LossCause, OpId, RiskCause, Wait};
use super::rig::*;

#[test]
fn an_unknown_version_extends_nothing_until_the_holds_are_read() {
    let (mut rig, _, op, held) = Rig::with_hold();
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    let before = held.cell.remaining(rig.now);
    rig.renewed(&renew, 4);
    assert_eq!(held.cell.remaining(rig.now), before, "not extended yet");
    rig.list_holds(4, &[(5, false)]);
    assert_eq!(
        held.cell.remaining(rig.now),
        left_after(rig.now.since(renew.at)),
        "the acknowledged renewal counts once its version is known"
    );
    assert_eq!(rig.changes(op), []);
}

#[test]
fn a_hold_that_is_not_listed_is_lost_once() {
    let (mut rig, _, op, held) = Rig::with_hold();
    rig.advance(TTL / 3);
    rig.renew_next(2);
    rig.list_holds(2, &[]);
    assert_eq!(rig.changes(op), [HoldChange::Lost(LossCause::Forced)]);
    assert_eq!(rig.state(&held), HoldState::Lost(LossCause::Forced));
    rig.advance(TTL);
    assert_eq!(rig.changes(op), []);
}

#[test]
fn a_read_that_is_older_than_the_renewal_is_repeated() {
    let (mut rig, _, _, held) = Rig::with_hold();
    rig.advance(TTL / 3);
    rig.renew_next(4);
    let before = held.cell.remaining(rig.now);
    rig.list_holds(3, &[(5, false)]);
    assert_eq!(held.cell.remaining(rig.now), before);
    rig.list_holds(5, &[(5, false)]);
    assert_eq!(held.cell.remaining(rig.now), before, "it was acknowledged at another version");
    rig.renew_next(5);
    assert!(held.cell.remaining(rig.now) > before);
}

#[test]
fn a_forced_hold_keeps_its_validity_and_gets_no_more() {
    let (mut rig, session, op, held) = Rig::with_hold();
    let other = rig.acquire(session, "k2", Wait::Unlimited);
    rig.grant_next(6, 1);
    let kept = rig.acquired(other).expect("granted");
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    let left = held.cell.remaining(rig.now);
    rig.renewed(&renew, 3);
    rig.list_holds(3, &[(5, true), (6, false)]);
    assert_eq!(held.cell.remaining(rig.now), left);
    assert!(kept.cell.remaining(rig.now) > left);
    assert_eq!(rig.changes(op), [HoldChange::AtRisk]);
    assert!(matches!(rig.state(&held), HoldState::AtRisk { cause: RiskCause::Forced, .. }));
    let end = rig.now.after(left);
    while rig.now < end {
        rig.advance(ms(100));
        if rig.renewals() > 0 {
            rig.renew_next(3);
        }
    }
    assert_eq!(rig.changes(op), [HoldChange::Lost(LossCause::Forced)]);
    assert_eq!(rig.state(&kept), HoldState::Held);
    assert_eq!(rig.changes(other), []);
}

#[test]
fn a_forced_hold_whose_end_a_reader_sees_first_ends_no_other_hold() {
    let (mut rig, session, _, forced) = Rig::with_hold();
    let other = rig.acquire(session, "k2", Wait::Unlimited);
    rig.grant_next(6, 1);
    let kept = rig.acquired(other).expect("granted");
    rig.advance(TTL / 3);
    rig.renew_next(3);
    rig.list_holds(3, &[(5, true), (6, false)]);
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    let end = rig.now.after(forced.cell.remaining(rig.now));
    assert_eq!(forced.cell.state(end), HoldState::Lost(LossCause::Forced));
    // The answer is handled before the timer of the forced hold.
    rig.renewed(&renew, 3);
    assert_eq!(rig.state(&kept), HoldState::Held);
}

#[test]
fn a_waited_grant_is_reported_at_once_while_its_lease_is_valid() {
    let (mut rig, _, op, acquire) = Rig::waiting(Wait::Unlimited);
    rig.advance(ms(500));
    rig.grant(&acquire, 5, 0);
    let held = rig.acquired(op).expect("current");
    assert_eq!(held.cell.remaining(rig.now), left_after(ms(500)));
    assert_eq!(rig.renewals(), 0);
}

#[test]
fn a_waited_grant_under_a_lease_that_ran_out_is_reported_after_a_renewal() {
    let (mut rig, _, op, acquire) = Rig::waiting(Wait::Unlimited);
    rig.advance(TTL);
    rig.grant(&acquire, 5, 0);
    assert!(rig.try_acquired(op).is_none(), "the cluster may have ended the lease");
    while rig.renewals() > 1 {
        rig.take_renew();
    }
    rig.renew_next(1);
    rig.acquired(op).expect("current");
}

#[test]
fn a_renewal_answered_before_the_grant_extends_it_without_a_read() {
    let (mut rig, _, op, acquire) = Rig::waiting(Wait::Unlimited);
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    rig.grant(&acquire, 5, 0);
    let held = rig.acquired(op).expect("current");
    rig.renewed(&renew, 0);
    assert_eq!(held.cell.remaining(rig.now), left_after(rig.now.since(renew.at)));
    let read = rig.find(|request| matches!(request, Request::Holds(_)));
    assert!(read.is_none(), "a version that was known needs no read");
}

#[test]
fn a_waited_grant_that_was_forced_meanwhile_is_lost_with_the_next_renewal() {
    let (mut rig, _, op, acquire) = Rig::waiting(Wait::Unlimited);
    rig.grant(&acquire, 5, 0);
    rig.acquired(op).expect("nobody else gets the key before the lease could end");
    rig.advance(TTL / 3);
    rig.renew_next(2);
    rig.list_holds(2, &[]);
    assert_eq!(rig.lost(op), [LossCause::Forced]);
}

#[test]
fn grants_that_arrive_out_of_order_are_settled_by_one_read() {
    let (mut rig, session) = Rig::with_session();
    let first = rig.acquire(session, "a", Wait::Unlimited);
    rig.opened();
    let one = rig.take_acquire();
    let second = rig.acquire(session, "b", Wait::Unlimited);
    rig.grant_next(6, 1);
    assert!(rig.try_acquired(second).is_none(), "the version before it is not known");
    rig.list_holds(2, &[(5, false), (6, false)]);
    rig.grant(&one, 5, 0);
    assert!(rig.try_acquired(first).is_none());
    let renew = rig.take_renew();
    rig.renewed(&renew, 2);
    rig.acquired(second).expect("current");
    if rig.try_acquired(first).is_none() {
        rig.renew_next(2);
        rig.acquired(first).expect("current");
    }
    assert!(rig.find(|request| matches!(request, Request::Holds(_))).is_none(), "no second read");
}

/// A session whose hold of `k` was forced and is lost, and whose next acquire meets the leftover.
fn refused_by_leftover(wait: Wait) -> (Rig, OpId) {
    let (mut rig, session, op, _) = Rig::with_hold();
    rig.advance(TTL / 3);
    rig.renew_next(2);
    rig.list_holds(2, &[(5, true)]);
    while rig.lost(op).is_empty() {
        rig.advance(ms(100));
        rig.renew_all(2);
    }
    let again = rig.acquire(session, "k", wait);
    let acquire = rig.take_acquire();
    rig.refuse(&acquire, ErrorCode::ALREADY_HELD);
    (rig, again)
}

#[test]
fn an_acquire_outwaits_the_leftover_of_a_forced_hold_with_few_attempts() {
    let (mut rig, op) = refused_by_leftover(Wait::Unlimited);
    let mut numbers = Vec::new();
    // Longer than the deadline of a call.
    for _ in 0..3_000 {
        rig.advance(ms(10));
        rig.renew_all(2);
        if rig.has_sent(|_| true) {
            let acquire = rig.take_acquire();
            numbers.push(acquire.caller().number);
            rig.refuse(&acquire, ErrorCode::ALREADY_HELD);
        }
    }
    assert!((30..60).contains(&numbers.len()) && numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    rig.advance(ms(1_000));
    rig.grant_next(6, 2);
    rig.acquired(op).expect("granted");
}

#[test]
fn a_leftover_refuses_a_try_and_does_not_extend_a_limit() {
    let (mut rig, op) = refused_by_leftover(Wait::Try);
    assert_eq!(rig.acquired(op).expect_err("taken").code, ErrorCode::ALREADY_HELD);
    let (mut rig, op) = refused_by_leftover(Wait::For(ms(10)));
    rig.advance(ms(10));
    assert_eq!(rig.acquired(op).expect_err("too late").code, ErrorCode::TIMED_OUT);
    assert!(!rig.has_sent(|_| true));
}

#[test]
fn an_acquire_with_its_own_ttl_that_finds_its_session_ended_moves_to_a_new_lease() {
    let (mut rig, session, ..) = Rig::with_hold();
    let op = rig.acquire_with(session, "own", Wait::Unlimited, Some((TTL_MS, Secret([9; 16]))));
    let acquire = rig.take_acquire();
    rig.refuse(&acquire, ErrorCode::LEASE_DEAD);
    rig.opened_as(2);
    assert_eq!(rig.take_acquire().caller().lease.0, 2);
    assert!(rig.try_acquired(op).is_none());
}
