//! Credentials that change, or that the nodes refuse for a while.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Number, Revision};
use leasehold_protocol::outcome::Outcome;

use super::super::Wait;
use super::rig::*;
use crate::credentials::Credentials;

const CANCELLED: Outcome = Outcome::Cancelled { revision: Revision(2) };

#[test]
fn a_holder_that_was_shut_out_renews_as_soon_as_its_credentials_change() {
    let (mut rig, _, op, _) = Rig::with_hold();
    rig.all_nodes(Node::Refusing);
    rig.break_all();
    rig.advance(ms(8_000));
    assert_eq!(
        rig.core.transport().shut_out().map(|why| why.code),
        Some(ErrorCode::IDENTITY_REFUSED)
    );
    rig.nodes = (1..=3).map(|n| (format!("n{n}:1"), Node::Up(n))).collect();
    rig.core.credentials_changed(rig.now, Credentials::default());
    rig.turn();
    rig.renew_next(1);
    rig.advance(ms(3_000));
    assert_eq!(rig.lost(op), []);
}

#[test]
fn a_replaced_connection_finishes_its_requests_and_hands_its_waits_on() {
    let (mut rig, session, waiter, wait) = Rig::waiting(Wait::Unlimited);
    let other = rig.acquire(session, "other", Wait::Try);
    let open = rig.take_acquire();
    assert_eq!(open.conn, wait.conn);
    let new = rig.core.replace_conn(rig.now, wait.conn).expect("it is open");
    rig.conns.insert(new, rig.conns[&wait.conn].clone());
    rig.core.conn_up(rig.now, new);
    rig.advance(ms(20));
    assert!(rig.conns.contains_key(&wait.conn), "an answer is due on it");
    rig.grant(&open, 5, 0);
    rig.acquired(other).expect("granted");

    rig.advance(ms(100));
    assert!(!rig.conns.contains_key(&wait.conn));
    let again = rig.take_acquire();
    assert_eq!((again.conn, again.caller().number), (new, wait.caller().number));
    rig.grant(&again, 6, 1);
    rig.acquired(waiter).expect("granted");
}

#[test]
fn a_wait_that_a_node_has_cancelled_queues_again_under_a_new_number() {
    for wait in [Wait::Unlimited, Wait::For(ms(60_000))] {
        let (mut rig, _, op, first) = Rig::waiting(wait);
        rig.outcome(&first, CANCELLED);
        rig.renew_next(0);
        let second = rig.take_acquire();
        assert_eq!(second.caller().number, Number(4));
        assert_eq!(second.caller().acks, [Number(1), Number(2)], "the node's cancel is forgotten");
        // The node's cancel may also overtake the acquire.
        rig.refuse(&second, ErrorCode::CANCELLED);
        rig.renew_next(0);
        rig.grant_next(5, 0);
        rig.acquired(op).expect("granted");
    }
}

#[test]
fn a_wait_of_a_session_that_an_operator_has_ended_stays_out_of_the_queue() {
    let limited = (Wait::For(ms(1_000)), ErrorCode::TIMED_OUT);
    for (wait, end) in [(Wait::Unlimited, ErrorCode::LEASE_LOST), limited] {
        let (mut rig, _, op, first) = Rig::waiting(wait);
        rig.outcome(&first, CANCELLED);
        let renewal = rig.take_renew();
        rig.not_renewed(&renewal, ErrorCode::LEASE_EXPIRING);
        rig.advance(3 * TTL);
        assert!(!rig.has_sent(|command| matches!(command, Command::Acquire { .. })));
        assert_eq!(rig.acquired(op).expect_err("it ends").code, end);
    }
}

#[test]
fn a_cancel_whose_number_a_node_has_used_still_gives_a_grant_back() {
    let (mut rig, _, op, _) = Rig::waiting(Wait::Unlimited);
    rig.abandon(op);
    let own = rig.take_cancel();
    rig.refuse(&own, ErrorCode::NUMBER_CONFLICT);
    let same = rig.take_cancel();
    assert!(matches!(same.command(), Command::Cancel { release_if_granted: false, .. }));
    rig.grant(&same, 5, 0);
    rig.take_release();
}
