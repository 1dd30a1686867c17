//! A session that is closed while its last release is in flight.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Revision, Secret};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::Request;

use super::super::{Event, Wait};
use super::rig::*;

const CLOSED: Outcome = Outcome::Closed { revision: Revision(9) };

/// Returns the release and the close, neither of which is answered.
fn closing() -> (Rig, Sent, Sent) {
    let (mut rig, session, op, _) = Rig::with_hold();
    rig.release(op, true);
    rig.close_session(session);
    let (release, close) = (rig.take_release(), rig.take_close());
    assert!(release.conn == close.conn && release.id.0 < close.id.0, "{release:?}, {close:?}");
    (rig, release, close)
}

fn release_result(rig: &Rig) -> Option<Result<(), ErrorCode>> {
    rig.events.iter().find_map(|event| match event {
        Event::Released { result, .. } => Some(result.clone().map_err(|failure| failure.code)),
        _ => None,
    })
}

#[test]
fn the_release_gets_its_own_answer() {
    let (mut rig, release, close) = closing();
    assert_eq!(release_result(&rig), None);
    rig.refuse(&release, ErrorCode::NOT_OWNER);
    assert_eq!(release_result(&rig), Some(Err(ErrorCode::NOT_OWNER)));
    rig.outcome(&close, CLOSED);
    assert!(rig.core.is_idle());
}

#[test]
fn a_repeated_close_waits_for_the_release() {
    let (mut rig, release, close) = closing();
    rig.error(&release, ErrorCode::BUSY, 0);
    rig.error(&close, ErrorCode::BUSY, 0);
    rig.advance(ms(200));
    assert!(!rig.has_sent(|command| matches!(command, Command::Close { .. })));
    let release = rig.take_release();
    rig.refuse(&release, ErrorCode::NOT_OWNER);
    rig.advance(ms(100));
    let close = rig.take_close();
    rig.outcome(&close, CLOSED);
    assert!(rig.core.is_idle());
}

#[test]
fn a_repeated_release_succeeds_if_the_close_has_ended_its_lease() {
    let (mut rig, ..) = closing();
    rig.break_all();
    rig.advance(ms(500));
    let release = rig.take_release();
    rig.refuse(&release, ErrorCode::LEASE_DEAD);
    assert_eq!(release_result(&rig), Some(Ok(())));
}

#[test]
fn without_answers_the_release_fails_and_nothing_is_renewed() {
    let (mut rig, ..) = closing();
    rig.advance(TTL * 3);
    assert!(matches!(release_result(&rig), Some(Err(_))));
    // A renewal without items only probes the node.
    let renewal = rig.find(|request| matches!(request, Request::Renew(it) if !it.items.is_empty()));
    assert!(renewal.is_none(), "{renewal:?}");
    assert!(rig.core.is_idle());
}

#[test]
fn a_close_awaits_the_release_of_a_hold_with_its_own_lease() {
    let (mut rig, session) = Rig::with_session();
    let op = rig.acquire_with(session, "k", Wait::Try, Some((TTL_MS, Secret([9; 16]))));
    rig.opened();
    let acquire = rig.take_acquire();
    rig.grant_to(&acquire, 2, 5, 0);
    rig.renew_all(1);
    rig.acquired(op).expect("granted");
    rig.release(op, false);
    rig.close_session(session);
    let close = rig.take_close();
    rig.outcome(&close, CLOSED);
    let is_closed =
        |rig: &Rig| rig.events.iter().any(|event| matches!(event, Event::Closed { .. }));
    assert!(!is_closed(&rig));
    rig.answer_release(CLOSED);
    assert!(is_closed(&rig));
}
