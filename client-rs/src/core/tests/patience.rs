//! Patient acquires: their limit, and what they do when their lease ends.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Revision, Secret, Token};
use leasehold_protocol::outcome::Outcome;

use super::super::{AcquireRequest, LossCause, OpId, Options, Patience, SessionId, Wait};
use super::rig::*;

const PATIENT: Options = Options { patience: Patience::Full, ..Options::PLAIN };

/// A session whose patient acquire of `k` is queued.
fn waiting(wait: Wait) -> (Rig, SessionId, OpId, Sent) {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire_as(session, "k", wait, None, PATIENT);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    (rig, session, op, acquire)
}

fn stop_cluster(rig: &mut Rig) {
    rig.all_nodes(Node::Down);
    rig.break_all();
}

/// Starts the nodes, and runs until the client has sent a command that fits.
fn restart_until(rig: &mut Rig, fits: impl Fn(&Command) -> bool) {
    rig.sent.clear();
    rig.nodes.values_mut().zip(1..).for_each(|(node, id)| *node = Node::Up(id));
    for _ in 0..1_000 {
        if rig.has_sent(&fits) {
            return;
        }
        rig.advance(ms(10));
    }
    panic!("not sent: {:?}", rig.sent);
}

fn end_lease(rig: &mut Rig) {
    rig.advance(TTL / 3);
    let renew = rig.take_renew();
    rig.not_renewed(&renew, ErrorCode::LEASE_DEAD);
}

fn grant_under_a_new_lease(rig: &mut Rig, op: OpId) {
    rig.opened_as(2);
    let acquire = rig.take_acquire();
    rig.grant_to(&acquire, 2, 9, 0);
    assert_eq!(rig.acquired(op).expect("granted").cell.token(), Token(9));
}

#[test]
fn the_limit_stays_when_it_queues_again() {
    let (mut rig, _, op, _) = waiting(Wait::For(TTL / 3 + ms(500)));
    end_lease(&mut rig);
    rig.opened_as(2);
    let again = rig.take_acquire();
    rig.queued(&again);
    rig.advance(ms(500));
    let cancel = rig.take_cancel();
    rig.outcome(&cancel, Outcome::Cancelled { revision: Revision(2) });
    assert_eq!(rig.acquired(op).expect_err("over").code, ErrorCode::TIMED_OUT);
}

#[test]
fn an_outage_ends_the_call_at_its_limit() {
    let (mut rig, session) = Rig::with_session();
    stop_cluster(&mut rig);
    let op = rig.acquire_as(session, "k", Wait::For(ms(60_000)), None, PATIENT);
    rig.advance(ms(59_999));
    assert!(rig.try_acquired(op).is_none());
    rig.advance(ms(1));
    assert_eq!(rig.acquired(op).expect_err("over").code, ErrorCode::UNREACHABLE);
}

#[test]
fn a_grant_after_the_last_second_is_released() {
    let (mut rig, _, op, _) = waiting(Wait::For(ms(500)));
    rig.advance(ms(1_499));
    assert!(rig.try_acquired(op).is_none());
    rig.advance(ms(1));
    assert_eq!(rig.acquired(op).expect_err("over").code, ErrorCode::TIMED_OUT);
    let cancel = rig.take_cancel();
    rig.outcome(&cancel, granted(1, 5, 0));
    assert!(matches!(rig.take_release().command(), Command::Release { token: Token(5), .. }));
}

#[test]
fn a_request_that_does_not_wait_gets_the_call_timeout() {
    let (mut rig, session) = Rig::with_session();
    stop_cluster(&mut rig);
    let op = rig.acquire_as(session, "k", Wait::Try, None, PATIENT);
    rig.advance(ms(9_999));
    assert!(rig.try_acquired(op).is_none());
    rig.advance(ms(1));
    assert_eq!(rig.acquired(op).expect_err("over").code, ErrorCode::UNREACHABLE);
}

#[test]
fn the_old_lease_is_closed_after_an_outage_of_any_length() {
    for wait in [Wait::Unlimited, Wait::For(ms(2_000))] {
        let (mut rig, ..) = waiting(wait);
        stop_cluster(&mut rig);
        rig.advance(TTL * 30);
        restart_until(&mut rig, |it| matches!(it, Command::Close { lease: LeaseId(1), .. }));
    }
}

#[test]
fn a_grant_that_expired_during_a_pause_is_never_reported() {
    let own = Some((TTL_MS, Secret([3; 16])));
    for (more, own) in [(vec![], None), (vec![further("l")], None), (vec![], own)] {
        let (mut rig, session) = Rig::with_session();
        let request =
            AcquireRequest { more, own, options: PATIENT, ..plain(session, b"k", Wait::Unlimited) };
        let op = rig.core.acquire(rig.now, request).expect("valid");
        rig.turn();
        rig.opened();
        let acquire = rig.take_acquire();
        rig.queued(&acquire);
        rig.sleep(TTL);
        rig.grant_to(&acquire, if own.is_some() { 7 } else { 1 }, 5, 0);
        while rig.renewals() > 0 {
            let renew = rig.take_renew();
            rig.not_renewed(&renew, ErrorCode::LEASE_DEAD);
        }
        rig.opened_as(2);
        assert_eq!(rig.take_acquire().caller().lease, LeaseId(2));
        assert!(rig.try_acquired(op).is_none());
    }
}

#[test]
fn acquires_of_a_session_keep_their_order() {
    let (mut rig, session, first, _) = waiting(Wait::Unlimited);
    let second = rig.acquire_as(session, "k", Wait::Unlimited, None, PATIENT);
    end_lease(&mut rig);
    grant_under_a_new_lease(&mut rig, first);
    assert!(rig.try_acquired(second).is_none());
}

#[test]
fn a_reported_hold_is_lost_and_not_acquired_again() {
    let (mut rig, _, op, acquire) = waiting(Wait::Unlimited);
    rig.grant(&acquire, 5, 0);
    rig.acquired(op).expect("granted");
    end_lease(&mut rig);
    assert_eq!(rig.lost(op), [LossCause::LeaseDead]);
    assert!(!rig.has_sent(|command| matches!(command, Command::Open { .. })));
}

#[test]
fn closing_the_session_ends_the_wait() {
    let (mut rig, session, op, _) = waiting(Wait::Unlimited);
    rig.close_session(session);
    assert_eq!(rig.acquired(op).expect_err("closed").code, ErrorCode::LEASE_LOST);
}

#[test]
fn a_long_pause_is_not_taken_for_an_outage() {
    let (mut rig, session) = Rig::with_session();
    let options = Options { patience: Patience::Pauses, ..Options::PLAIN };
    let op = rig.acquire_as(session, "k", Wait::Unlimited, None, options);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    rig.sleep(TTL * 30);
    rig.core.tick(rig.now);
    rig.turn();
    grant_under_a_new_lease(&mut rig, op);
}
