//! More requests than the cluster answers at once.

use std::collections::BTreeSet;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision, Token};
use leasehold_protocol::limits::IN_FLIGHT_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{ErrorReply, OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};

use super::rig::*;
use crate::core::id_table::STEPS;
use crate::core::{Event, Intent, OpId, Wait};

const FIRST_WINDOW: usize = 1024;
const HELD: Outcome =
    Outcome::Refused { code: ErrorCode::HELD, token: Token(1), revision: Revision(1) };

/// Starts acquires of different keys in a new session, which gets this lease.
fn flood(rig: &mut Rig, lease: u64, count: usize, wait: Wait) -> Vec<OpId> {
    let session = rig.session();
    let mut acquire = |key: usize| {
        rig.core.acquire(rig.now, plain(session, format!("{lease}/{key}").as_bytes(), wait))
    };
    let ops = (0..count).map(|key| acquire(key).expect("accepted")).collect();
    rig.turn();
    rig.opened_as(lease);
    ops
}

/// Answers renewals and pings, and up to `count` acquires. Returns those acquires.
fn serve(rig: &mut Rig, count: usize, answer: impl Fn(&Sent) -> Reply) -> Vec<Sent> {
    rig.renew_all(0);
    while let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
        rig.answer(&ping, &Reply::Pong);
    }
    let acquires: Vec<_> = rig.sent.drain(..count.min(rig.sent.len())).collect();
    for acquire in &acquires {
        assert!(
            matches!(
                acquire.request,
                Request::Command(CommandRequest { command: Command::Acquire { .. }, .. })
            ),
            "{acquire:?}"
        );
        assert_eq!(rig.conns[&acquire.conn], "n1:1");
        rig.core.feed(rig.now, acquire.conn, &frame(acquire.id, &answer(acquire)));
    }
    rig.turn();
    acquires
}

fn outcome(outcome: Outcome) -> impl Fn(&Sent) -> Reply {
    move |_| Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) })
}

fn failures(rig: &Rig, code: ErrorCode) -> usize {
    let has_code = |event: &&Event| matches!(event, Event::Acquired { result: Err(why), .. } if why.code == code);
    rig.events.iter().filter(has_code).count()
}

#[test]
fn the_steps_of_a_request_do_not_grow_with_the_backlog() {
    let steps = |sessions: u64| {
        let mut rig = Rig::new();
        let before = STEPS.get();
        let count: usize =
            (1..=sessions).map(|lease| flood(&mut rig, lease, 2_000, Wait::Unlimited).len()).sum();
        while !serve(&mut rig, 200, outcome(HELD)).is_empty() {
            rig.advance(ms(4));
        }
        assert_eq!(failures(&rig, ErrorCode::HELD), count);
        (STEPS.get() - before) / count
    };
    let short = steps(2);
    let long = steps(32);
    assert!(long <= short + short / 10, "{long} steps instead of {short}");
}

#[test]
fn nothing_else_waits_behind_acquires() {
    let (mut rig, _, hold, _) = Rig::with_hold();
    let ops = flood(&mut rig, 2, 3_000, Wait::Unlimited);
    assert_eq!(std::mem::take(&mut rig.sent).len(), FIRST_WINDOW);

    rig.core.renew(rig.now, hold).expect("held");
    rig.change(hold, Intent::Value(b"new".to_vec()));
    rig.renew_next(2);
    rig.list_holds(2, &[(5, false)]);
    let change = rig.take_change();
    rig.refuse(&change, ErrorCode::HOLD_FORCED);
    rig.release(hold, true);
    rig.take_release();
    rig.abandon(ops[0]);
    rig.take_cancel();
    rig.advance(ms(100));
    assert!(!rig.probes.is_empty());
}

#[test]
fn an_acquire_that_was_never_sent_needs_no_cancel() {
    let mut rig = Rig::new();
    let ops = flood(&mut rig, 1, 2_000, Wait::Unlimited);
    for op in &ops[FIRST_WINDOW..] {
        rig.abandon(*op);
        assert!(!rig.core.has_op(*op));
    }
    assert_eq!(serve(&mut rig, usize::MAX, outcome(HELD)).len(), FIRST_WINDOW);
    assert!(rig.core.is_idle());
}

#[test]
fn a_slow_node_gets_each_acquire_once_and_in_order_however_long_that_takes() {
    let mut rig = Rig::new();
    // Its probes are behind the acquires.
    rig.failed.insert("n1:1".to_owned());
    flood(&mut rig, 1, 20_000, Wait::Unlimited);
    let mut numbers = Vec::new();
    for _ in 0..1_000 {
        rig.advance(ms(20));
        numbers.extend(
            serve(&mut rig, 20, outcome(HELD)).iter().map(|acquire| acquire.caller().number),
        );
    }
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later));
    assert_eq!(failures(&rig, ErrorCode::HELD), 20_000);
}

#[test]
fn acquires_with_a_limit_are_answered_or_never_sent() {
    for wait in [Wait::Try, Wait::For(ms(2_000))] {
        let mut rig = Rig::new();
        flood(&mut rig, 1, 40_000, wait);
        for _ in 0..700 {
            rig.advance(ms(20));
            // Those that are under way at their limit are cancelled.
            while rig.has_sent(|command| matches!(command, Command::Cancel { .. })) {
                rig.take_cancel();
            }
            serve(&mut rig, 50, outcome(HELD));
        }
        let answered = failures(&rig, ErrorCode::HELD);
        assert!(answered > 23_000, "{wait:?}: {answered}");
        assert_eq!(failures(&rig, ErrorCode::BUSY), 40_000 - answered, "{wait:?}");
    }
}

#[test]
fn an_outage_is_the_error_of_the_whole_backlog() {
    let mut rig = Rig::new();
    flood(&mut rig, 1, 1, Wait::Try);
    serve(&mut rig, 1, outcome(HELD));
    rig.all_nodes(Node::Down);
    rig.break_all();
    let session = rig.core.sharing.sessions.of_program()[0];
    for key in 0..2_000 {
        rig.core
            .acquire(rig.now, plain(session, key.to_string().as_bytes(), Wait::Unlimited))
            .expect("accepted");
    }
    rig.advance(ms(10_000));
    assert_eq!(failures(&rig, ErrorCode::UNREACHABLE), 2_000);
}

#[test]
fn a_refusal_for_load_slows_the_whole_queue() {
    for code in [ErrorCode::BUSY, ErrorCode::QUOTA_REACHED] {
        let retry_after_ms = ErrorReply::REFILL_MS;
        let mut rig = Rig::new();
        flood(&mut rig, 1, 4_000, Wait::Unlimited);
        let refusal = |_: &Sent| {
            Reply::Error(ErrorReply { retry_after_ms, ..ErrorReply::new(code, "in any words") })
        };
        assert_eq!(serve(&mut rig, usize::MAX, refusal).len(), FIRST_WINDOW);
        for _ in 0..2 {
            assert_eq!(rig.sent.len(), 0, "{code}");
            rig.advance(ms(retry_after_ms.into()));
            assert_eq!(serve(&mut rig, usize::MAX, refusal).len(), 8, "{code}");
        }
        rig.advance(ms(retry_after_ms.into()));
        for _ in 0..10 {
            serve(&mut rig, usize::MAX, outcome(HELD));
        }
        assert_eq!(failures(&rig, ErrorCode::HELD), 4_000, "{code}");
    }
}

#[test]
fn a_refusal_ends_the_acquires_whose_limit_has_passed_in_the_queue() {
    for (code, retry_after_ms, text) in [
        (ErrorCode::QUOTA_REACHED, 500, "batch may send 100 requests per second to this node"),
        (ErrorCode::QUOTA_REACHED, 1_000, "batch has as many locks as it may"),
        (ErrorCode::BUSY, 500, "The shard has no room"),
    ] {
        let mut rig = Rig::new();
        flood(&mut rig, 1, FIRST_WINDOW, Wait::Unlimited);
        let ahead = std::mem::take(&mut rig.sent);
        flood(&mut rig, 2, 500, Wait::For(ms(10)));
        rig.advance(ms(20));
        rig.sent = ahead;
        let refusal =
            |_: &Sent| Reply::Error(ErrorReply { retry_after_ms, ..ErrorReply::new(code, text) });
        for _ in 0..2 {
            serve(&mut rig, usize::MAX, refusal);
        }
        assert_eq!(failures(&rig, code), 500, "{text}");
    }
}

#[test]
fn a_refusal_of_one_request_holds_up_no_other() {
    let mut rig = Rig::new();
    flood(&mut rig, 1, 2_000, Wait::Unlimited);
    let full =
        Outcome::Refused { code: ErrorCode::LEASE_FULL, token: Token(0), revision: Revision(1) };
    serve(&mut rig, usize::MAX, outcome(full));
    assert_eq!(rig.sent.len(), 2_000 - FIRST_WINDOW);
}

#[test]
fn waiting_acquires_get_further_connections_to_the_leader_while_they_need_them() {
    let mut rig = Rig::new();
    let queued = Outcome::Queued { position: 0, revision: Revision(1) };
    let mut waits = Vec::new();
    for lease in 1..=9 {
        flood(&mut rig, lease, IN_FLIGHT_MAX / 4, Wait::Unlimited);
        while !rig.sent.is_empty() {
            waits.extend(serve(&mut rig, usize::MAX, outcome(queued)));
        }
    }
    assert_eq!(waits.len(), 9 * IN_FLIGHT_MAX / 4);
    let conns: BTreeSet<_> = waits.iter().map(|wait| wait.conn).collect();
    assert_eq!(conns.len(), 3);

    rig.sent.extend(waits);
    for _ in 0..30 {
        serve(&mut rig, usize::MAX, outcome(Outcome::TimedOut { revision: Revision(1) }));
        rig.advance(ms(1_000));
    }
    assert_eq!(conns.iter().filter(|conn| rig.conns.contains_key(conn)).count(), 1);
}

#[test]
fn acquires_give_way_to_a_backlog_of_releases() {
    let mut rig = Rig::new();
    let ops = flood(&mut rig, 1, 8_000, Wait::Unlimited);
    let holds = &ops[..=FIRST_WINDOW];
    for version in 0..holds.len() as u64 {
        rig.grant_next(version + 1, version);
    }
    let acquires = std::mem::take(&mut rig.sent);
    flood(&mut rig, 2, 3_000, Wait::Unlimited);
    for hold in holds {
        rig.release(*hold, false);
    }
    assert_eq!(std::mem::replace(&mut rig.sent, acquires).len(), FIRST_WINDOW);
    serve(&mut rig, usize::MAX, outcome(HELD));
    assert_eq!(rig.sent.len(), 32);
}
