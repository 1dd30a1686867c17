//! Commands and requests in their plainest form, and what is expected of their outcomes.

use leasehold_protocol::command::{Caller, Command, Want};
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::request::{Freshness, GetRequest, Request};

/// Returns a caller that acknowledges nothing above its floor.
pub fn caller(lease: LeaseId, secret: Secret, number: u64, floor: u64) -> Caller {
    Caller { lease, secret, number: Number(number), floor: Number(floor), acks: Vec::new() }
}

/// Returns an exclusive acquire under the caller's lease.
pub fn acquire(caller: Caller, key: impl Into<Vec<u8>>, value: Vec<u8>, wait_ms: u32) -> Command {
    Command::Acquire { caller, key: key.into(), mode: Mode::EXCLUSIVE, own: None, value, wait_ms }
}

/// Returns an acquire of several keys under the caller's lease, without a value.
pub fn acquire_all(caller: Caller, wants: Vec<Want>, wait_ms: u32, delay_ms: u32) -> Command {
    Command::AcquireAll { caller, wants, own: None, value: Vec::new(), wait_ms, delay_ms }
}

/// Returns a read of a key, with the first page of its holders.
pub fn get(key: impl Into<Vec<u8>>, freshness: Freshness, timeout_ms: u32) -> Request {
    Request::Get(GetRequest { key: key.into(), holders_after: LeaseId(0), freshness, timeout_ms })
}

/// Returns the lease that was opened; panics at any other outcome.
#[track_caller]
pub fn opened(outcome: &Outcome) -> LeaseId {
    let Outcome::Opened { lease, .. } = outcome else { panic!("no lease: {outcome:?}") };
    *lease
}

/// Returns the grant; panics at any other outcome.
#[track_caller]
pub fn granted(outcome: &Outcome) -> Grant {
    let Outcome::Granted(grant) = outcome else { panic!("not granted: {outcome:?}") };
    *grant
}
