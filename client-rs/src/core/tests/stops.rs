//! A holder that stops involuntarily has lost its lock, also for the cluster.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Secret;
use leasehold_protocol::request::{CAUSE_INTERRUPTED, CAUSE_RAN_OUT, Request};

use super::rig::{Rig, TTL, TTL_MS, ms};
use crate::core::id_table::STEPS;
use crate::core::{Event, Held, HoldState, LossCause, OpId, Options, Wait, Work};
use crate::users::Caller;

const DELAYED: Options = Options { delay_ms: 60_000, ..Options::PLAIN };

fn holds<const COUNT: usize>(options: Options) -> (Rig, [(OpId, Held); COUNT]) {
    let (mut rig, session) = Rig::with_session();
    let holds = std::array::from_fn(|index| {
        let op = rig.acquire_as(session, &format!("k{index}"), Wait::Unlimited, None, options);
        if index == 0 {
            rig.opened();
        }
        let acquire = rig.take_acquire();
        rig.grant(&acquire, 5 + index as u64, index as u64);
        (op, rig.acquired(op).expect("granted"))
    });
    (rig, holds)
}

fn release(rig: &mut Rig, op: OpId) -> Result<(), ErrorCode> {
    let result = rig.core.release(rig.now, op, false);
    rig.turn();
    result.map_err(|failure| failure.code)
}

/// Returns the cause with which the lease was abandoned, if it was.
fn abandoned(rig: &mut Rig) -> Option<String> {
    let sent =
        rig.find(|request| matches!(request, Request::Abandon(_) | Request::AbandonLater(_)))?;
    let abandon = match sent.request {
        Request::Abandon(abandon) => abandon,
        Request::AbandonLater(later) => later.abandon,
        _ => unreachable!(),
    };
    String::from_utf8(abandon.cause).ok()
}

fn has_released(rig: &Rig) -> bool {
    rig.has_sent(|command| matches!(command, Command::Release { .. } | Command::Close { .. }))
}

#[test]
fn the_end_of_a_lone_hold_depends_on_when_and_why_it_stops() {
    let in_time = Duration::ZERO;
    let at_risk = TTL * 6 / 10;
    let nearly_over = TTL * 9 / 10;
    let cases = [
        ("finished", in_time, DELAYED, Work::Unknown, None),
        ("finished at risk", at_risk, DELAYED, Work::Unknown, None),
        ("stopped just before the loss", nearly_over, DELAYED, Work::Unknown, Some(CAUSE_RAN_OUT)),
        (
            "the same without a delay",
            nearly_over,
            Options::PLAIN,
            Work::Unknown,
            Some(CAUSE_RAN_OUT),
        ),
        ("known to be finished just in time", nearly_over, DELAYED, Work::Finished, None),
        ("lost", TTL, Options::PLAIN, Work::Unknown, Some(CAUSE_RAN_OUT)),
        ("lost with a delay", TTL, DELAYED, Work::Unknown, Some(CAUSE_RAN_OUT)),
        ("abandoned at risk", at_risk, Options::PLAIN, Work::Interrupted, Some(CAUSE_RAN_OUT)),
        ("abandoned", in_time, DELAYED, Work::Interrupted, Some(CAUSE_INTERRUPTED)),
        ("abandoned without a delay", in_time, Options::PLAIN, Work::Interrupted, None),
    ];
    for (name, unrenewed_for, options, work, cause) in cases {
        let (mut rig, [(op, held)]) = holds(options);
        rig.advance(unrenewed_for);
        held.cell.note_work(work);
        let is_loss = cause == Some(CAUSE_RAN_OUT);
        assert_eq!(
            release(&mut rig, op).err(),
            (unrenewed_for == TTL).then_some(ErrorCode::LEASE_DEAD),
            "{name}"
        );
        assert_eq!(rig.lost(op).len(), usize::from(is_loss), "{name}");
        assert_eq!(abandoned(&mut rig).as_deref(), cause, "{name}");
        assert_eq!(has_released(&rig), cause.is_none(), "{name}");
    }
}

#[test]
fn a_release_succeeds_if_a_renewal_sees_its_effect_first() {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire_with(session, "k", Wait::Unlimited, Some((TTL_MS, Secret([3; 16]))));
    rig.opened();
    let acquire = rig.take_acquire();
    rig.grant_to(&acquire, 77, 5, 0);
    rig.renew_all(1);
    rig.core.renew(rig.now, op).expect("held");
    rig.release(op, true);
    let renewal = rig.take_renew();
    rig.not_renewed(&renewal, ErrorCode::LEASE_DEAD);
    assert!(rig.events.iter().any(|event| matches!(event, Event::Released { result: Ok(()), .. })));
}

#[test]
fn closing_the_client_just_before_the_loss_is_a_loss() {
    let (mut rig, [_]) = holds(DELAYED);
    rig.advance(TTL * 9 / 10);
    rig.core.close_all(rig.now, Caller::Unknown);
    rig.turn();
    assert_eq!(abandoned(&mut rig).as_deref(), Some(CAUSE_RAN_OUT));
    assert!(!has_released(&rig));
}

#[test]
fn a_hold_with_its_own_lease_runs_out_only_if_the_library_renews_it() {
    for (min_hold, closes) in [(true, false), (true, true), (false, false), (false, true)] {
        let (mut rig, session) = Rig::with_session();
        let own = Some((TTL_MS, Secret([3; 16])));
        let op =
            rig.acquire_as(session, "k", Wait::Unlimited, own, Options { min_hold, ..DELAYED });
        rig.opened();
        let acquire = rig.take_acquire();
        rig.grant_to(&acquire, 77, 5, 0);
        rig.renew_all(1);
        rig.acquired(op).expect("granted");
        rig.advance(TTL * 9 / 10);
        if closes {
            rig.core.close_all(rig.now, Caller::Unknown);
            rig.turn();
        } else {
            assert_eq!(release(&mut rig, op), Ok(()));
        }
        assert_eq!(abandoned(&mut rig).as_deref(), min_hold.then_some(CAUSE_RAN_OUT));
    }
}

#[test]
fn a_hold_without_a_lock_delay_does_not_wait_for_the_others_of_its_session() {
    let (mut rig, [(stopped, _), (other, _)]) = holds(Options::PLAIN);
    rig.advance(TTL * 9 / 10);
    assert!(release(&mut rig, stopped).is_ok());
    assert_eq!(abandoned(&mut rig), None, "the other lock is still valid");
    rig.take_release();
    rig.advance(TTL / 10);
    assert_eq!(rig.lost(other), [LossCause::Expired]);
    assert_eq!(abandoned(&mut rig).as_deref(), Some(CAUSE_RAN_OUT));
}

#[test]
fn a_late_renewal_saves_the_others_and_the_lock_delay_still_follows() {
    let (mut rig, [(stopped, _), (_, other)]) = holds(DELAYED);
    rig.advance(TTL * 9 / 10);
    assert!(release(&mut rig, stopped).is_ok());
    let delay_ends = rig.now.after(ms(DELAYED.delay_ms));
    while !has_released(&rig) {
        rig.renew_all(2);
        rig.advance(ms(100));
        assert!(rig.now < delay_ends.after(TTL));
    }
    assert!(rig.now >= delay_ends);
    assert_eq!(rig.state(&other), HoldState::Held);
}

#[test]
fn ten_times_the_abandoned_holds_take_about_ten_times_the_steps() {
    fn steps<const COUNT: usize>() -> usize {
        let (mut rig, holds) = holds::<COUNT>(DELAYED);
        STEPS.set(0);
        for (op, held) in holds {
            held.cell.note_work(Work::Interrupted);
            rig.release(op, false);
        }
        assert!(abandoned(&mut rig).is_some());
        STEPS.get()
    }
    let (few, many) = (steps::<50>(), steps::<500>());
    assert!(many < 12 * few, "{few} and {many} steps");
}

/// Closes the client while other threads use the first `USED` holds.
fn close_in_use<const COUNT: usize, const USED: usize>(
    options: Options,
    work: Work,
) -> (Rig, [(OpId, Held); COUNT]) {
    let (mut rig, holds) = holds::<COUNT>(options);
    for (_, held) in &holds[..USED] {
        held.cell.users.add_unknown();
        held.cell.note_work(work);
    }
    rig.core.close_all(rig.now, Caller::Unknown);
    rig.turn();
    for (op, held) in &holds {
        assert_eq!(rig.state(held), HoldState::Lost(LossCause::SessionClosed));
        assert_eq!(rig.lost(*op), [LossCause::SessionClosed]);
    }
    (rig, holds)
}

#[test]
fn a_close_leaves_a_hold_to_its_user_who_then_gets_the_lock_delay() {
    for work in [Work::Unknown, Work::Running] {
        let (mut rig, [(op, _)]) = close_in_use::<1, 1>(DELAYED, work);
        rig.advance(TTL / 2);
        assert!(rig.find(|request| matches!(request, Request::Renew(_))).is_none());
        assert!(!has_released(&rig) && abandoned(&mut rig).is_none());
        assert_eq!(rig.core.is_giving_back(), work == Work::Running);
        assert_eq!(release(&mut rig, op), Err(ErrorCode::LEASE_DEAD));
        assert_eq!(abandoned(&mut rig).as_deref(), Some(CAUSE_INTERRUPTED));
    }
}

#[test]
fn a_close_gives_back_the_idle_neighbour_of_a_hold_in_use_which_expires() {
    let (mut rig, _holds) = close_in_use::<2, 1>(Options::PLAIN, Work::Unknown);
    rig.take_release();
    assert!(!has_released(&rig), "the lease stays");
    rig.advance(TTL);
    assert_eq!(abandoned(&mut rig).as_deref(), Some(CAUSE_RAN_OUT));
}

#[test]
fn a_grant_after_the_limit_is_given_back() {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire_as(session, "k", Wait::For(ms(500)), None, Options::PLAIN);
    rig.opened();
    let acquire = rig.take_acquire();
    rig.advance(ms(2_000));
    rig.grant(&acquire, 5, 0);
    assert_eq!(rig.acquired(op).expect_err("too late").code, ErrorCode::TIMED_OUT);
    rig.take_release();
}
