//! Renewals of holds with a progress timeout.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Revision, Secret, Token};
use leasehold_protocol::outcome::Outcome;

use super::super::{AcquireRequest, Held, HoldState, LossCause, OpId, Options, RiskCause, Wait};
use super::rig::{Rig, TTL, TTL_MS, ms, plain};

const WATCHED: Options = Options { progress_timeout: Some(ms(1_000)), ..Options::PLAIN };

/// Lets time pass, and acknowledges all renewals at this version. Returns how many leases they named.
fn pass(rig: &mut Rig, time: Duration, version: u64, reporter: Option<&Held>) -> usize {
    let mut renewed = 0;
    for _ in 0..time.as_millis() / 50 {
        if let Some(held) = reporter {
            held.cell.progress(rig.now);
        }
        rig.advance(ms(50));
        while rig.renewals() > 0 {
            let renewal = rig.take_renew();
            renewed += renewal.renew().items.len();
            rig.renewed(&renewal, version);
        }
    }
    renewed
}

/// A hold that is granted after a wait of two TTLs.
fn watched_hold() -> (Rig, OpId, Held) {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire_as(session, "k", Wait::Unlimited, None, WATCHED);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.queued(&acquire);
    assert!(pass(&mut rig, 2 * TTL, 0, None) >= 6, "a waiter reports no progress");
    rig.grant(&acquire, 5, 0);
    let held = rig.acquired(op).expect("granted");
    (rig, op, held)
}

#[test]
fn a_hold_is_renewed_until_its_reports_end_and_then_expires() {
    let (mut rig, op, held) = watched_hold();
    pass(&mut rig, 3 * TTL, 1, Some(&held));
    assert_eq!(rig.state(&held), HoldState::Held);
    pass(&mut rig, ms(1_000), 1, None);
    assert_eq!(pass(&mut rig, TTL / 2, 1, None), 0);
    let state = rig.state(&held);
    assert!(matches!(state, HoldState::AtRisk { cause: RiskCause::NoProgress, .. }), "{state:?}");
    assert_eq!(pass(&mut rig, TTL / 2, 1, None), 0);
    assert_eq!(rig.lost(op), [LossCause::Expired]);
}

#[test]
fn a_late_report_or_the_release_resumes_the_renewals() {
    let (mut rig, op, held) = watched_hold();
    pass(&mut rig, TTL * 6 / 10, 1, None);
    assert!(pass(&mut rig, ms(50), 1, Some(&held)) > 0);
    assert_eq!(rig.state(&held), HoldState::Held);
    assert_eq!(pass(&mut rig, TTL / 2, 1, None), 0);
    rig.release(op, false);
    rig.answer_release(Outcome::Released { token: Token(5), revision: Revision(2) });
    assert!(pass(&mut rig, ms(50), 2, None) > 0);
}

#[test]
fn another_session_is_renewed_without_the_stuck_one() {
    let (mut rig, op, _) = watched_hold();
    let session = rig.session();
    let other = rig.acquire(session, "other", Wait::Unlimited);
    rig.opened_as(2);
    let acquire = rig.take_acquire();
    rig.grant_to(&acquire, 2, 6, 0);
    let other = rig.acquired(other).expect("granted");
    pass(&mut rig, TTL + ms(1_000), 1, None);
    assert_eq!((rig.lost(op), rig.state(&other)), (vec![LossCause::Expired], HoldState::Held));
}

#[test]
fn a_timeout_that_cannot_work_is_refused() {
    let (mut rig, session) = Rig::with_session();
    let mut refusal = |timeout, own| {
        let options = Options { progress_timeout: Some(ms(timeout)), ..Options::PLAIN };
        let request = AcquireRequest { own, options, ..plain(session, b"k", Wait::Try) };
        rig.core.acquire(rig.now, request).err().map(|failure| failure.code)
    };
    assert_eq!(refusal(99, None), Some(ErrorCode::DELAY_OUT_OF_RANGE));
    assert_eq!(refusal(100, Some((TTL_MS, Secret([1; 16])))), Some(ErrorCode::BAD_COMBINATION));
    assert_eq!(refusal(100, None), None);
}
