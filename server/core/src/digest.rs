//! The digest of a state: one hash per item, summed. The same sums tell the size of the state.
//!
//! Indexes that follow from the items (a lease's claims, a key's places, the table of forced holds,
//! counters) are left out, because `invariants::check` compares them instead.

use leasehold_protocol::command::Level;
use leasehold_protocol::event::EndReason;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::outcome::{Grant, Outcome};

use crate::hash::{ITEM_SIZE, Mix, Sum};
use crate::memory::{Answer, Kind, Record};
use crate::resize::Resized;
use crate::state::State;
use crate::table::{DelayedHold, End, Hold, KeyState, Lease, Waiter};

const STATE: u64 = 1;
const LEASE: u64 = 2;
const RECORD: u64 = 3;
const LATE_RECORD: u64 = 4;
const HOLD: u64 = 5;
const WAITER: u64 = 6;
const KEY: u64 = 7;
const DELAYED_HOLD: u64 = 8;
const END: u64 = 9;
const REMAINING: u64 = 10;
const DEFERRED: u64 = 11;
const RESIZED: u64 = 12;
/// Tags for parts that most items do not have.
const SLOTS: u64 = 0x51;
const DELAY: u64 = 0x52;
const AGAIN: u64 = 0x53;
const ASKED: u64 = 0x54;
const PART: u64 = 0x55;
const QUARANTINE: u64 = 0x58;
const LEVEL: u64 = 0x59;

/// Memory that a lease takes beyond other items.
const LEASE_SIZE: usize = 144;
/// The same for a hold, with the tables of its key.
const HOLD_SIZE: usize = 320;

pub(crate) fn whole(state: &State, items: Sum) -> u64 {
    let mix = Mix::new(STATE)
        .word(state.shard.0.into())
        .word(state.revision)
        .word(state.begun.into())
        .word(state.last_token)
        .word(state.last_lease)
        .word(items.hash);
    let mix = match state.quarantine_ms {
        0 => mix,
        quarantine_ms => mix.word(QUARANTINE).word(quarantine_ms.into()),
    };
    let mix = if state.level == Level::V1 { mix } else { mix.word(LEVEL).word(state.level as u64) };
    let mix = if state.policy.is_unused() { mix } else { mix.word(state.policy.print()) };
    match state.members.print() {
        0 => mix.done(),
        print => mix.word(print).done(),
    }
}

/// Returns the sum over a lease and its retry memory.
pub(crate) fn lease_and_memory(id: LeaseId, item: &Lease) -> Sum {
    let mut sum = Sum::default();
    sum.add(lease(item));
    for (number, item) in item.memory.records.iter() {
        sum.add(record(id, *number, item));
    }
    for (number, item) in item.memory.late.iter() {
        sum.add(late_record(id, *number, item));
    }
    sum
}

/// The sum over a key, its delayed holds, holds and waiters.
pub(crate) fn key(key: &[u8], item: &KeyState) -> Sum {
    let mut sum = Sum::default();
    sum.add(own(key, item));
    for (token, item) in item.delayed.iter() {
        sum.add(delayed_hold(key, Token(*token), item));
    }
    for (lease, item) in item.holds.iter() {
        sum.add(hold(key, *lease, item));
    }
    for (place, item) in item.queue.iter() {
        sum.add(waiter(key, *place, item));
    }
    sum
}

fn secret(mix: Mix, secret: &leasehold_protocol::ids::Secret) -> Mix {
    let whole = u128::from_le_bytes(secret.0);
    mix.word(whole as u64).word((whole >> 64) as u64)
}

/// Returns the part of a lease's hash that never changes, which `Lease::base` stores.
pub(crate) fn lease_base(id: LeaseId, lease: &Lease) -> u64 {
    secret(Mix::new(LEASE), &lease.secret)
        .word(id.0)
        .word(u64::from(lease.ttl_ms) << 1 | u64::from(lease.own))
        .bytes(lease.label.as_slice())
        .done()
}

pub(crate) fn lease(lease: &Lease) -> Sum {
    let mix = Mix::new(lease.base).word(lease.version).word(lease.memory.floor);
    mix.taking(LEASE_SIZE + lease.label.as_slice().len()).item()
}

/// The remaining part of a silent lease's TTL.
pub(crate) fn remaining(lease: LeaseId, remaining_ms: u32) -> Sum {
    // Its few bytes fit into its lease's size. Otherwise dying clients could fill the state for the living.
    Sum { size: 0, ..Mix::new(REMAINING).word(lease.0).word(remaining_ms.into()).item() }
}

pub(crate) fn record(lease: LeaseId, number: u64, record: &Record) -> Sum {
    remembered(Mix::new(RECORD), lease, number, record)
}

pub(crate) fn late_record(lease: LeaseId, number: u64, record: &Record) -> Sum {
    remembered(Mix::new(LATE_RECORD), lease, number, record)
}

fn remembered(mix: Mix, lease: LeaseId, number: u64, record: &Record) -> Sum {
    let kind = match record.kind {
        Kind::Acquire => 1,
        Kind::Forestalled => 2,
        Kind::Cancel => 3,
        Kind::Release => 4,
        Kind::Convert => 5,
        Kind::SetValue => 6,
    };
    let mix = mix.word(lease.0).word(number).word(record.print);
    let mix = mix.word(kind << 1 | u64::from(record.keep));
    match &record.answer {
        Answer::Waiting => mix.word(0).item(),
        Answer::Done(done) => outcome(mix, done).item(),
    }
}

fn outcome(mix: Mix, outcome: &Outcome) -> Mix {
    match *outcome {
        Outcome::Opened { lease, revision } => mix.word(1).word(lease.0).word(revision.0),
        Outcome::Granted(Grant {
            lease,
            token,
            revision,
            version_before,
            version_after,
            floor,
        }) => {
            let mix = mix.word(2).word(lease.0).word(token.0).word(revision.0);
            let mix = mix.word(version_before.0).word(version_after.0);
            // The floor of an exclusive grant equals its token. It was not part of older digests
            // either.
            if floor == token { mix } else { mix.word(floor.0) }
        }
        Outcome::Queued { position, revision } => {
            mix.word(3).word(position.into()).word(revision.0)
        }
        Outcome::Cancelled { revision } => mix.word(4).word(revision.0),
        Outcome::TimedOut { revision } => mix.word(5).word(revision.0),
        Outcome::Released { token, revision } => mix.word(6).word(token.0).word(revision.0),
        Outcome::Closed { revision } => mix.word(7).word(revision.0),
        Outcome::Forced { token, passed_on, revision } => {
            mix.word(8).word(token.0).word(passed_on.into()).word(revision.0)
        }
        Outcome::Begun { revision } => mix.word(9).word(revision.0),
        Outcome::Refused { code, token, revision } => {
            mix.word(10).word(code.0.into()).word(token.0).word(revision.0)
        }
        Outcome::Members { version, operation, revision } => {
            mix.word(12).word(version).word(operation).word(revision.0)
        }
        Outcome::Changed { token, revision } => mix.word(11).word(token.0).word(revision.0),
    }
}

/// Returns the sum over the key's own fields: nothing for a lock that is held exclusively.
pub(crate) fn own(key: &[u8], item: &KeyState) -> Sum {
    if item.floor == 0 && item.limit == 0 {
        return Sum::default();
    }
    Mix::new(KEY).bytes(key).word(item.floor).word(item.limit.into()).item()
}

pub(crate) fn delayed_hold(key: &[u8], token: Token, lost: &DelayedHold) -> Sum {
    Mix::new(DELAYED_HOLD)
        .bytes(key)
        .word(token.0)
        .word(u64::from(lost.mode.0) << 32 | u64::from(lost.delay_ms))
        .bytes(lost.slots.as_slice())
        .item()
}

/// A key whose hand-over continues, and its turn.
pub(crate) fn deferred(key: &[u8], turn: u64) -> Sum {
    Mix::new(DEFERRED).bytes(key).word(turn).item()
}

/// Ends do not count towards the size of the state: their number is bounded, and clients cannot remove them
/// to make room.
pub(crate) fn end(key: &[u8], end: &End) -> Sum {
    let mix = Mix::new(END)
        .bytes(key)
        .word(end.lease.0)
        .bytes(end.label.as_slice())
        .word(end.token.0)
        .word(end.mode.0.into())
        .word(end.revision)
        .word(end.at_ms);
    let mix = match &end.reason {
        EndReason::Released => mix.word(1),
        EndReason::LeaseExpired => mix.word(2),
        EndReason::SessionClosed => mix.word(3),
        EndReason::Forced { who, why } => mix.word(4).bytes(who).bytes(why),
        EndReason::Cancelled => mix.word(5),
        EndReason::TimedOut => mix.word(6),
        EndReason::Upgraded => mix.word(7),
    };
    Sum { size: 0, ..mix.item() }
}

/// Like ends, these do not count towards the size of the state.
pub(crate) fn resized(key: &[u8], resized: &Resized) -> Sum {
    let mix = Mix::new(RESIZED).bytes(key).word(resized.limit.into()).word(resized.revision);
    let mix = resized.replaced.iter().fold(mix, |mix, limit| mix.word((*limit).into()));
    Sum { size: 0, ..mix.item() }
}

pub(crate) fn hold(key: &[u8], lease: LeaseId, hold: &Hold) -> Sum {
    let mix = Mix::new(HOLD)
        .taking(HOLD_SIZE)
        .bytes(key)
        .word(lease.0)
        .word(hold.token.0)
        .word(hold.mode.0.into())
        .word(hold.number.0)
        .word(hold.since_ms)
        .bytes(hold.value.as_slice());
    let mix = match &hold.forced {
        None => mix,
        Some(forced) => mix.bytes(forced.who.as_slice()).bytes(forced.why.as_slice()),
    };
    let slots = hold.slots.as_slice();
    let mix = if slots.is_empty() { mix } else { mix.word(SLOTS).bytes(slots) };
    let mix = hold.again.iter().fold(mix, |mix, number| mix.word(AGAIN).word(*number));
    let mix = match &hold.asked {
        None => mix,
        Some(asked) => mix
            .word(ASKED)
            .bytes(asked.who.as_slice())
            .bytes(asked.why.as_slice())
            .word(asked.within_ms.into()),
    };
    let mix = if hold.part == 0 { mix } else { mix.word(PART).word(hold.part.into()) };
    delay(mix, hold.delay_ms).item()
}

fn delay(mix: Mix, delay_ms: u32) -> Mix {
    if delay_ms == 0 { mix } else { mix.word(DELAY).word(delay_ms.into()) }
}

/// A waiter counts for as much as the hold that it may get, because no limit holds back a hand-over.
pub(crate) fn waiter(key: &[u8], place: u64, waiter: &Waiter) -> Sum {
    let lease_size = if waiter.own.is_some() { ITEM_SIZE + LEASE_SIZE } else { 0 };
    let mix = Mix::new(WAITER)
        .taking(HOLD_SIZE + lease_size)
        .bytes(key)
        .word(place)
        .word(waiter.lease.0)
        .word(waiter.number.0)
        .word(u64::from(waiter.mode.0) << 32 | u64::from(waiter.wait_ms))
        .bytes(waiter.value.as_slice());
    let mix = match &waiter.own {
        None => mix,
        Some(own) => secret(mix, &own.secret).word(own.ttl_ms.into()),
    };
    let parts = u64::from(waiter.part) << 32 | u64::from(waiter.parts);
    let mix = if waiter.parts == 1 { mix } else { mix.word(PART).word(parts) };
    delay(mix, waiter.delay_ms).item()
}
