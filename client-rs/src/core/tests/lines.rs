//! Several acquires of one session for one key.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Revision, Secret, Token};
use leasehold_protocol::outcome::Outcome;

use super::super::{OpId, Options, SessionId, Wait};
use super::rig::*;

const REENTRANT: Options = Options { reentrant: true, ..Options::PLAIN };

/// Releases a hold and lets the cluster confirm it.
fn release(rig: &mut Rig, op: OpId, token: u64) {
    rig.release(op, false);
    rig.answer_release(Outcome::Released { token: Token(token), revision: Revision(2) });
}

/// Grants the next acquire that is sent.
fn grant_next(rig: &mut Rig, op: OpId, token: u64, before: u64) {
    let acquire = rig.take_acquire();
    assert!(rig.sent.is_empty(), "one at a time: {:?}", rig.sent);
    rig.grant(&acquire, token, before);
    rig.acquired(op).expect("granted");
}

fn refusal(rig: &mut Rig, session: SessionId, key: &str, wait: Wait) -> (ErrorCode, Token) {
    let op = rig.acquire(session, key, wait);
    let failure = rig.acquired(op).expect_err("at once");
    (failure.code, failure.token)
}

#[test]
fn they_go_out_one_after_the_other_in_the_order_of_asking() {
    let (mut rig, session, first, _) = Rig::with_hold();
    let second = rig.acquire(session, "k", Wait::Unlimited);
    let third = rig.acquire(session, "k", Wait::For(ms(60_000)));
    let other = rig.acquire(session, "other", Wait::Unlimited);
    grant_next(&mut rig, other, 6, 1);
    release(&mut rig, first, 5);
    grant_next(&mut rig, second, 7, 2);
    assert!(rig.try_acquired(third).is_none());
    release(&mut rig, second, 7);
    grant_next(&mut rig, third, 8, 3);
}

#[test]
fn each_has_its_own_limit_and_one_without_waits_on() {
    let (mut rig, session, ..) = Rig::with_hold();
    let long = rig.acquire(session, "k", Wait::Unlimited);
    let short = rig.acquire(session, "k", Wait::For(ms(500)));
    rig.advance(ms(499));
    assert!(rig.try_acquired(short).is_none());
    rig.advance(ms(1));
    assert_eq!(rig.acquired(short).expect_err("over").code, ErrorCode::TIMED_OUT);
    // Waits for longer than a call may take.
    for _ in 0..100 {
        rig.advance(ms(150));
        while rig.renewals() > 0 {
            rig.renew_next(1);
        }
    }
    assert!(rig.try_acquired(long).is_none() && rig.sent.is_empty(), "{:?}", rig.sent);
}

#[test]
fn a_line_at_an_absent_cluster_fails_as_a_whole() {
    let (mut rig, session) = Rig::with_session();
    let line: Vec<_> = (0..100).map(|_| rig.acquire(session, "k", Wait::Unlimited)).collect();
    rig.advance(ms(9_999));
    assert!(rig.events.is_empty());
    rig.advance(ms(1));
    for op in line {
        assert_eq!(rig.acquired(op).expect_err("no answer").code, ErrorCode::DEADLINE);
    }
}

#[test]
fn who_came_before_the_lease_was_opened_waits_on_and_then_has_its_full_time() {
    let (mut rig, session) = Rig::with_session();
    let first = rig.acquire(session, "k", Wait::Unlimited);
    let second = rig.acquire(session, "k", Wait::Unlimited);
    let third = rig.acquire(session, "k", Wait::Unlimited);
    rig.opened();
    grant_next(&mut rig, first, 5, 0);
    let renewing = |rig: &mut Rig, for_ms: u64| {
        for _ in 0..for_ms / 100 {
            rig.advance(ms(100));
            while rig.renewals() > 0 {
                rig.renew_next(1);
            }
        }
    };
    renewing(&mut rig, 9_900);
    release(&mut rig, first, 5);
    rig.take_acquire();
    renewing(&mut rig, 9_000);
    assert!(rig.try_acquired(second).is_none() && rig.try_acquired(third).is_none());
}

#[test]
fn who_does_not_wait_is_refused_at_once() {
    let (mut rig, session, ..) = Rig::with_hold();
    assert_eq!(refusal(&mut rig, session, "k", Wait::Try), (ErrorCode::ALREADY_HELD, Token(5)));
    rig.acquire(session, "other", Wait::Unlimited);
    let wait = rig.take_acquire();
    rig.queued(&wait);
    assert_eq!(
        refusal(&mut rig, session, "other", Wait::Try),
        (ErrorCode::ALREADY_QUEUED, Token(0))
    );
    assert!(rig.sent.is_empty());
}

#[test]
fn who_may_enter_the_hold_does_so_as_soon_as_there_is_one() {
    let (mut rig, session, first, acquire) = Rig::waiting(Wait::Unlimited);
    let patient = rig.acquire(session, "k", Wait::Unlimited);
    let entering = rig.acquire_as(session, "k", Wait::Unlimited, None, REENTRANT);
    assert!(rig.sent.is_empty(), "there is no hold yet");
    rig.grant(&acquire, 5, 0);
    let entry = rig.take_acquire();
    assert!(matches!(entry.command(), Command::AcquireAll { wants, .. } if wants[0].reentrant));
    rig.outcome(&entry, entered(5, 1));
    rig.acquired(first).expect("granted");
    rig.acquired(entering).expect("entered");
    // The hold ends when its last entry is released.
    release(&mut rig, first, 5);
    assert!(rig.sent.is_empty());
    release(&mut rig, entering, 5);
    grant_next(&mut rig, patient, 6, 1);
}

#[test]
fn an_entry_that_was_sent_again_is_reported_after_a_renewal() {
    let (mut rig, session, _, _) = Rig::with_hold();
    let entering = rig.acquire_as(session, "k", Wait::Unlimited, None, REENTRANT);
    let entry = rig.take_acquire();
    rig.error(&entry, ErrorCode::BUSY, 0);
    rig.advance(ms(100));
    let entry = rig.take_acquire();
    rig.outcome(&entry, entered(5, 1));
    assert!(rig.try_acquired(entering).is_none(), "the hold may have ended since");
    rig.renew_next(1);
    rig.acquired(entering).expect("current");
}

#[test]
fn several_keys_are_waited_for_together_and_in_no_circle() {
    let (mut rig, session, first, _) = Rig::with_hold();
    let both = rig.acquire_several(session, &["a", "k"]);
    let behind = rig.acquire(session, "a", Wait::Unlimited);
    assert!(rig.sent.is_empty(), "nobody passes it by, though a is free: {:?}", rig.sent);
    assert_eq!(refusal(&mut rig, session, "a", Wait::Try).0, ErrorCode::ALREADY_QUEUED);
    release(&mut rig, first, 5);
    grant_next(&mut rig, both, 6, 1);
    release(&mut rig, both, 6);
    grant_next(&mut rig, behind, 8, 2);
}

#[test]
fn one_that_gives_up_lets_the_next_go() {
    let (mut rig, session, ..) = Rig::with_hold();
    let both = rig.acquire_several(session, &["a", "k"]);
    let behind = rig.acquire(session, "a", Wait::Unlimited);
    rig.abandon(both);
    grant_next(&mut rig, behind, 6, 1);
}

#[test]
fn after_a_lost_lease_the_next_goes_on_under_a_new_one() {
    let (mut rig, session, first, _) = Rig::with_hold();
    let second = rig.acquire(session, "k", Wait::Unlimited);
    let third = rig.acquire(session, "k", Wait::Unlimited);
    for (lease, next) in [(2, second), (3, third)] {
        rig.advance(TTL / 3);
        let renew = rig.take_renew();
        rig.not_renewed(&renew, ErrorCode::LEASE_DEAD);
        rig.opened_as(lease);
        let acquire = rig.take_acquire();
        assert_eq!(acquire.caller().lease, LeaseId(lease));
        rig.grant_to(&acquire, lease, 5 + lease, 0);
        rig.acquired(next).expect("it was not sent before");
    }
    assert_eq!(rig.lost(first).len(), 1);
}

#[test]
fn a_hold_with_a_lease_of_its_own_leaves_the_session_free() {
    let (mut rig, session) = Rig::with_session();
    let own = Some((TTL_MS, Secret([6; 16])));
    let apart = rig.acquire_with(session, "k", Wait::Unlimited, own);
    let second = rig.acquire(session, "k", Wait::Unlimited);
    rig.opened();
    let acquire = rig.take_acquire();
    assert!(rig.sent.is_empty());
    rig.grant_to(&acquire, 2, 5, 0);
    let next = rig.take_acquire();
    rig.queued(&next);
    rig.renew_next(1);
    rig.acquired(apart).expect("granted");
    // But nothing may overtake its release.
    rig.core.abandon(rig.now, second);
    rig.release(apart, false);
    let (cancel, release) = (rig.take_cancel(), rig.take_release());
    let third = rig.acquire(session, "k", Wait::Unlimited);
    rig.outcome(&cancel, Outcome::Cancelled { revision: Revision(2) });
    assert!(rig.sent.is_empty(), "{:?}", rig.sent);
    rig.outcome(&release, Outcome::Released { token: Token(5), revision: Revision(3) });
    grant_next(&mut rig, third, 6, 1);
}

#[test]
fn a_wait_that_was_over_before_it_could_be_sent_does_not_wait_again() {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire(session, "k", Wait::For(ms(50)));
    rig.advance(ms(60));
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    let cancel = rig.take_cancel();
    rig.outcome(&cancel, Outcome::Cancelled { revision: Revision(2) });
    assert_eq!(rig.acquired(op).expect_err("over").code, ErrorCode::TIMED_OUT);
}

#[test]
fn a_long_line_moves_on_in_one_go() {
    let (mut rig, session, first, _) = Rig::with_hold();
    rig.release(first, false);
    let release = rig.take_release();
    let next = rig.acquire(session, "k", Wait::Unlimited);
    let hasty: Vec<_> = (0..20_000).map(|_| rig.acquire(session, "k", Wait::Try)).collect();
    rig.outcome(&release, Outcome::Released { token: Token(5), revision: Revision(2) });
    grant_next(&mut rig, next, 6, 1);
    assert_eq!(rig.events.len(), hasty.len(), "each was refused");
}
