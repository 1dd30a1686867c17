//! Transitions whose orders of events are too rare for the random programs.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Number, Revision, ShardId, Token};
use leasehold_protocol::outcome::{Grant, Outcome};

use super::*;
use crate::core::context::Context;
use crate::core::ids::{LeaseKey, OpId, SessionId};
use crate::core::options::{AcquireRequest, Options, Wait};
use crate::core::transport::{Timing, Transport};
use crate::credentials::Credentials;
use crate::error::Failure;

const SECOND: Duration = Duration::from_secs(1);
const FRESH: Circumstances =
    Circumstances { may_be_old: false, meets_leftover: false, lease_ttl: SECOND };
const LEFTOVER: Circumstances = Circumstances { meets_leftover: true, ..FRESH };
const GRANTED: Outcome = Outcome::Granted(Grant {
    lease: LeaseId(1),
    token: Token(1),
    floor: Token(1),
    revision: Revision(1),
    version_before: HoldSetVersion(0),
    version_after: HoldSetVersion(1),
});

const fn refused(code: ErrorCode) -> Outcome {
    Outcome::Refused { code, token: Token(0), revision: Revision(1) }
}

fn sent() -> (Context, Box<Op>) {
    let timing = Timing { connect: SECOND, attempt: SECOND, call: 10 * SECOND };
    let transport = Transport::new(timing, Credentials::default(), vec!["n1:1".to_owned()], 1);
    let mut cx = Context::new(timing, transport);
    let request = AcquireRequest {
        session: SessionId(1),
        key: b"k".to_vec().into(),
        more: Vec::new(),
        value: Vec::new(),
        wait: Wait::Unlimited,
        own: None,
        options: Options::PLAIN,
    };
    let mut op = Op::new(&cx, OpId(2), request, None, ShardId(0));
    op.enter(SessionId(1), LeaseKey(3), ShardId(0));
    op.send(&mut cx, Number(1));
    (cx, op)
}

#[test]
fn an_unwanted_grant_is_released_by_its_cancel_or_else_by_a_release() {
    let released = Outcome::Released { token: Token(1), revision: Revision(2) };
    for (if_granted, cancel_outcome, after_grant, after_cancel) in [
        (IfGranted::Release, released, Granted::LeaveToCancel, CancelAnswered::Remove),
        (
            IfGranted::Release,
            refused(ErrorCode::NUMBER_CONFLICT),
            Granted::LeaveToCancel,
            CancelAnswered::Release,
        ),
        (IfGranted::Keep, GRANTED, Granted::Release, CancelAnswered::Nothing),
    ] {
        let (mut cx, mut op) = sent();
        op.cancel(&mut cx, if_granted);
        assert_eq!(op.give_up(&mut cx, None), Undo::Nothing);
        assert!(matches!(op.take_outcome(&mut cx, Ok(GRANTED), FRESH), Concluded::Granted { .. }));
        assert_eq!(op.after_grant(true, false), after_grant);
        assert_eq!(op.cancel_answered(&Ok(cancel_outcome)), after_cancel);
    }
}

#[test]
fn a_leftover_that_a_cancel_reports_withdraws_the_unanswered_acquire() {
    let (mut cx, mut op) = sent();
    let acquire = op.exchange();
    op.cancel(&mut cx, IfGranted::Keep);
    let outcome = Ok(refused(ErrorCode::HOLD_FORCED));
    assert_eq!(op.cancel_answered(&outcome), CancelAnswered::Outcome);
    let verdict = op.take_outcome(&mut cx, outcome, LEFTOVER);
    assert!(acquire.is_some());
    assert!(
        matches!(verdict, Concluded::Setback(Setback::Pause { unanswered }) if unanswered == acquire)
    );
}

#[test]
fn a_refusal_of_one_attempt_is_not_the_verdict_of_the_next() {
    let (mut cx, mut op) = sent();
    assert_eq!(op.answered(&Err(Failure::of(ErrorCode::QUEUE_FULL)), true), Answered::Cancel);
    op.cancel(&mut cx, IfGranted::Keep);
    let leftover = Ok(refused(ErrorCode::HOLD_FORCED));
    op.cancel_answered(&leftover);
    op.take_outcome(&mut cx, leftover, LEFTOVER);
    cx.now = cx.now.after(SECOND);
    assert!(matches!(op.timer_due(&mut cx, LeaseStatus::default()), Due::Send));
    op.send(&mut cx, Number(4));
    op.cancel(&mut cx, IfGranted::Keep);
    let cancelled = Ok(Outcome::Cancelled { revision: Revision(2) });
    op.cancel_answered(&cancelled);
    let Concluded::Setback(Setback::Fail(failure)) = op.take_outcome(&mut cx, cancelled, FRESH)
    else {
        panic!("it goes on");
    };
    assert_eq!(failure.code, ErrorCode::CANCELLED);
}
