//! What an identity may use up: connections, watches and requests per second at this node, and sessions
//! and locks in each shard.
//!
//! Renewals and releases are not counted with other requests, so that nobody loses a lock because of
//! them. But they cost something too, so each connection has an allowance for them, which only somebody
//! who means harm uses up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::ErrorReply;

use super::grants::Identity;
use super::{Principal, Remote, audit};
use crate::admin::ByTenant;

/// How often allowances are refilled, in milliseconds.
pub(super) const REFILL_MS: u32 = ErrorReply::REFILL_MS;

/// The seats that each identity has taken: with its connections, on all cores of this node, or with
/// what it has in one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Seats {
    taken: Arc<Mutex<BTreeMap<Box<str>, u32>>>,
    gauge: Option<ByTenant>,
}

/// Places in an identity's quota, given back when dropped.
#[derive(Debug)]
pub struct Seat {
    seats: Seats,
    identity: Arc<Identity>,
    count: u32,
}

impl Seats {
    /// Seats whose number a gauge shows.
    pub(super) fn shown_as(gauge: ByTenant) -> Self {
        Self { taken: Arc::default(), gauge: Some(gauge) }
    }

    fn shift_gauge(&self, identity: &Identity, delta: i64) {
        if let Some(gauge) = self.gauge {
            identity.count(gauge, delta);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Box<str>, u32>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many seats the identity has.
    pub(super) fn taken(&self, identity: &Identity) -> u32 {
        self.lock().get(&identity.name).copied().unwrap_or(0)
    }

    /// Takes this many seats, or returns `None` if the identity would then have more than `max`.
    pub(super) fn take(&self, identity: &Arc<Identity>, count: u32, max: u32) -> Option<Seat> {
        let mut all = self.lock();
        let taken = match all.get_mut(&identity.name) {
            Some(taken) => taken,
            None => all.entry(identity.name.clone()).or_default(),
        };
        *taken = taken.checked_add(count).filter(|taken| *taken <= max)?;
        self.shift_gauge(identity, count.into());
        Some(Seat { seats: self.clone(), identity: Arc::clone(identity), count })
    }
}

impl Seat {
    /// Takes further places or gives some back, without a limit.
    pub(super) fn resize(&mut self, count: u32) {
        if count != self.count
            && let Some(taken) = self.seats.lock().get_mut(&self.identity.name)
        {
            *taken = *taken - self.count + count;
            self.seats.shift_gauge(&self.identity, i64::from(count) - i64::from(self.count));
            self.count = count;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Principal {
    /// Records that the client's connection is beyond its quota, and returns the error that ends it.
    pub fn refuse_connection(&self, remote: &Remote) -> ErrorReply {
        let (name, max) = (&self.identity.name, self.identity.quota.connections);
        let why = format!("{name} has as many connections to this node as it may have: {max}");
        self.identity.count(ByTenant::OverQuota, 1);
        audit::turned_away(name, Some(&self.credential), remote.address, &why);
        ErrorReply::new(ErrorCode::QUOTA_REACHED, why)
    }
}

/// Refills per second, and the parts into which a request is divided: so each refill is a whole number
/// of parts, also where half of the rate is no whole number of requests.
const REFILLS: u64 = 1000 / REFILL_MS as u64;

/// The requests that may still be sent before the next refill. That of an identity is shared by all cores.
#[derive(Debug)]
pub(super) struct Allowance {
    /// Requests per second; `u32::MAX` is no limit.
    rate: u32,
    /// In parts.
    left: AtomicU64,
}

impl Allowance {
    pub(super) fn new(rate: u32) -> Self {
        Self { rate, left: AtomicU64::new(u64::from(rate) * REFILLS) }
    }

    /// Takes this many requests from the allowance; returns false if fewer are left.
    pub(super) fn take(&self, count: u64) -> bool {
        let less = |left: u64| left.checked_sub(count * REFILLS);
        self.rate == u32::MAX
            || self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// Adds what this many times `REFILL_MS` are worth. At most a second's requests can be saved up.
    pub(super) fn refill(&self, times: u64) {
        let rate = u64::from(self.rate);
        let more = |left: u64| Some((left + rate * times.min(REFILLS)).min(rate * REFILLS));
        let _always = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }
}

/// What one connection may send beside the rate of its identity.
#[derive(Debug)]
pub(super) struct Upkeep {
    pub(super) renewals: Allowance,
    pub(super) releases: Allowance,
}

impl Upkeep {
    /// The allowances beside a rate, if there is one.
    pub(super) fn beside(rate: u32) -> Self {
        /// The library sends a few renewals per second, each for up to a thousand leases.
        const RENEWALS: u32 = 1_000;
        /// Each lock was acquired before it is released, but many may be released at once.
        const RELEASES: u32 = 5_000;
        let limited = |number: u32| if rate == u32::MAX { rate } else { number };
        let releases = rate.saturating_mul(4).max(RELEASES);
        let [renewals, releases] =
            [RENEWALS, releases].map(|number| Allowance::new(limited(number)));
        Self { renewals, releases }
    }

    pub(super) fn refill(&self) {
        self.renewals.refill(1);
        self.releases.refill(1);
    }
}
