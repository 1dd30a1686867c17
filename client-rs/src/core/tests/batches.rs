//! Leases that are renewed together: each keeps its own validity and its own end.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, NodeId};
use leasehold_protocol::limits::RENEW_BATCH_MAX;
use leasehold_protocol::reply::{RenewReply, RenewResult, Reply};

use super::super::context::Timer;
use super::super::{Held, HoldChange, HoldState, Intent, LossCause, OpId, SessionId, Wait};
use super::rig::*;
use crate::users::Caller;

/// Opens sessions with a hold each. Their leases have descending ids, down to 1.
fn hold_many(rig: &mut Rig, count: usize) -> Vec<(SessionId, OpId, Held)> {
    let hold = |lease: u64| {
        let session = rig.session();
        let op = rig.acquire(session, &format!("k{lease}"), Wait::Unlimited);
        rig.opened_as(lease);
        let acquire = rig.take_acquire();
        rig.grant_to(&acquire, lease, lease, 0);
        (session, op, rig.acquired(op).expect("granted"))
    };
    (1..=count as u64).rev().map(hold).collect()
}

fn leases_of(renew: &Sent) -> Vec<u64> {
    renew.renew().items.iter().map(|item| item.lease.0).collect()
}

/// Acknowledges renewals for one TTL, and returns the leases of each.
fn renew_for_a_ttl(rig: &mut Rig) -> Vec<Vec<u64>> {
    let mut messages = Vec::new();
    for _ in 0..100 {
        rig.advance(TTL / 100);
        while rig.renewals() > 0 {
            let renew = rig.take_renew();
            messages.push(leases_of(&renew));
            rig.renewed(&renew, 1);
        }
    }
    messages
}

#[test]
fn many_leases_are_renewed_in_few_sorted_messages_and_without_timers_of_their_own() {
    let mut rig = Rig::new();
    let holds = hold_many(&mut rig, 2 * RENEW_BATCH_MAX + 100);
    renew_for_a_ttl(&mut rig);
    let messages = renew_for_a_ttl(&mut rig);
    assert!(messages.len() <= 4 * 4, "{} messages", messages.len());
    assert!(messages.iter().all(|leases| leases.is_sorted() && leases.len() <= RENEW_BATCH_MAX));
    assert!(messages.iter().map(Vec::len).sum::<usize>() >= 3 * holds.len());
    assert!(holds.iter().all(|(_, _, held)| rig.state(held) == HoldState::Held));
    assert!(rig.events.is_empty(), "{:?}", rig.events);
    let leases = rig.core.leases.keys(|_| true);
    assert!(leases.iter().all(|lease| rig.core.cx.timers.get(Timer::Lease(*lease)).is_none()));
}

#[test]
fn each_lease_of_a_renewal_gets_its_own_result_in_any_order() {
    let mut rig = Rig::new();
    let holds = hold_many(&mut rig, 4);
    renew_for_a_ttl(&mut rig);
    while rig.renewals() == 0 {
        rig.advance(ms(1));
    }
    let renew = rig.take_renew();
    assert_eq!(leases_of(&renew), [1, 2, 3, 4]);
    let result = |(lease, error)| RenewResult {
        lease: LeaseId(lease),
        error,
        ttl_ms: TTL_MS as u32,
        version: HoldSetVersion(1),
    };
    let results = [(4, None), (9, None), (3, Some(ErrorCode::LEASE_DEAD)), (1, None)];
    let results = results.map(result).to_vec();
    rig.answer(&renew, &Reply::Renewed(RenewReply { results, leader: NodeId(0) }));
    let fresh = left_after(rig.now.since(renew.at));
    let extended = holds.iter().map(|(_, _, held)| held.cell.remaining(rig.now) == fresh);
    assert_eq!(extended.collect::<Vec<_>>(), [true, false, false, true]);
    assert_eq!(rig.lost(holds[1].1), [LossCause::LeaseDead]);
    rig.advance(ms(120));
    assert_eq!(leases_of(&rig.take_renew()), [2], "it had no result");
}

#[test]
fn each_lease_of_an_unanswered_renewal_ends_at_its_own_time() {
    let mut rig = Rig::new();
    let (_, first, _) = rig.holding();
    rig.advance(ms(50));
    let (_, second, _) = rig.holding();
    let valid = left_after(ms(50));
    for (step, change) in [
        (valid.saturating_sub(TTL / 2), HoldChange::AtRisk),
        (ms(TTL_MS / 2 - 50), HoldChange::Lost(LossCause::Expired)),
    ] {
        rig.advance(step.saturating_sub(ms(1)));
        assert!(rig.events.is_empty(), "{:?}", rig.events);
        rig.advance(ms(1));
        assert_eq!((rig.changes(first), rig.changes(second)), (vec![change], vec![]));
        rig.advance(ms(50));
        assert_eq!(rig.changes(second), [change]);
    }
}

#[test]
fn a_batch_that_ended_during_a_pause_is_not_renewed() {
    let mut rig = Rig::new();
    let holds = hold_many(&mut rig, 3);
    renew_for_a_ttl(&mut rig);
    rig.sleep(TTL);
    rig.turn();
    for (_, op, _) in holds {
        assert_eq!(rig.lost(op), [LossCause::Expired]);
    }
    assert_eq!(rig.renewals(), 0);
}

#[test]
fn every_renewed_lease_is_counted() {
    let mut rig = Rig::new();
    let holds = hold_many(&mut rig, 3);
    // A renewal that somebody waits for takes another path.
    rig.core.renew(rig.now, holds[0].1).expect("held");
    let renewed: usize = renew_for_a_ttl(&mut rig).iter().map(Vec::len).sum();
    assert_eq!(rig.core.renewals_total(), renewed as u64);
}

#[test]
fn a_closed_session_leaves_its_batch() {
    let mut rig = Rig::new();
    let holds = hold_many(&mut rig, 3);
    renew_for_a_ttl(&mut rig);
    rig.close_session(holds[1].0);
    assert_eq!(renew_for_a_ttl(&mut rig).last(), Some(&vec![1, 3]));
    rig.core.close_all(rig.now, Caller::Unknown);
    assert!(!rig.core.leases.has_batches());
}

/// Returns a hold that has been renewed for a while, and its next renewal.
fn calm_hold(rig: &mut Rig) -> (OpId, Held, Sent) {
    let (_, op, held) = rig.holding();
    renew_for_a_ttl(rig);
    while rig.renewals() == 0 {
        rig.advance(ms(1));
    }
    (op, held, rig.take_renew())
}

#[test]
fn a_calm_lease_is_not_extended_at_an_unknown_version() {
    let mut rig = Rig::new();
    let (_, held, renew) = calm_hold(&mut rig);
    let before = held.cell.remaining(rig.now);
    rig.renewed(&renew, 2);
    assert_eq!(held.cell.remaining(rig.now), before);
    rig.take_holds();
}

#[test]
fn a_calm_lease_is_not_extended_after_a_doubt_that_came_since_the_send() {
    let mut rig = Rig::new();
    let (op, held, renew) = calm_hold(&mut rig);
    rig.change(op, Intent::Value(Vec::new()));
    let change = rig.take_change();
    rig.refuse(&change, ErrorCode::NOT_OWNER);
    let before = held.cell.remaining(rig.now);
    rig.renewed(&renew, 1);
    assert_eq!(held.cell.remaining(rig.now), before);
}
