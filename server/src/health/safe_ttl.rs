//! Estimates the shortest TTL whose locks would outlast the silent failure of a leader (G10).

use std::time::Duration;

use leasehold_protocol::health::NodeHealth;
use leasehold_protocol::lease::margin;

use super::link::OVERDUE;
use super::series::{from_micros, millis};
use crate::raft::Timings;

/// Pre-vote, vote and first commit; then a client's failed attempt, its forwarded renewal, and the round.
const ROUND_TRIPS: u32 = 7;
/// The candidate's vote, a voter's, the victory and the first entry.
const SYNCS: u32 = 4;
/// What a client's pauses between attempts add.
const CLIENT_PAUSES: Duration = Duration::from_millis(40);
/// The estimate is no more exact than this.
const STEP_MS: u128 = 50;

/// A node's estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SafeTtl {
    pub(super) ttl: Duration,
    /// Whether it is longer than the cluster's settings would lead an operator to expect.
    pub(super) is_surprising: bool,
}

impl SafeTtl {
    /// `added` is the time that the node has added to `election_max`, because heartbeats were late.
    pub(super) fn estimate(timings: Timings, added: Duration, own: &NodeHealth) -> Self {
        // A dead peer takes no part in an election.
        let answering = own.links.iter().filter(|link| link.silent_ms < millis(OVERDUE));
        let round_trip = answering.map(|link| link.round_trip_us.typical).max().unwrap_or(0);
        let work = from_micros(round_trip) * ROUND_TRIPS + from_micros(own.sync_us.typical) * SYNCS;
        let silence = timings.election_max + added + 2 * timings.heartbeat;
        let outage = if own.links.is_empty() { Duration::ZERO } else { silence + work };
        // A renewal begins when two thirds of the TTL are left.
        let needed = (outage + CLIENT_PAUSES + margin(Duration::ZERO)) * 3 / 2;
        let needed = Duration::from_millis(needed.as_millis().next_multiple_of(STEP_MS) as u64);
        let is_surprising = needed > timings.ttl_min() && (timings.is_fast() || !added.is_zero());
        Self { ttl: needed.max(timings.ttl_min()), is_surprising }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::health::{LinkHealth, Measurement};
    use leasehold_protocol::ids::NodeId;

    use super::*;

    fn estimate(timings: Timings, added_ms: u64, sync_ms: u32) -> (u128, bool) {
        let steady = |us| Measurement { latest: us, typical: us };
        let link = |us, silent_ms| LinkHealth {
            peer: NodeId(2),
            round_trip_us: steady(us),
            baseline_us: Some(500),
            loss_permille: steady(0),
            silent_ms,
        };
        let own = NodeHealth {
            node: NodeId(1),
            age_ms: 0,
            uptime_ms: 0,
            zone: String::new(),
            leader_priority: 0,
            is_ready: true,
            pause_us: steady(0),
            sync_us: steady(sync_ms * 1_000),
            unfinished_sync_ms: 0,
            links: vec![link(500, 0), link(9_000_000, 9_000)],
        };
        let safe = SafeTtl::estimate(timings, Duration::from_millis(added_ms), &own);
        (safe.ttl.as_millis(), safe.is_surprising)
    }

    #[test]
    fn longer_timers_and_slow_disks_raise_it_and_a_dead_peer_does_not() {
        assert_eq!(estimate(Timings::FAST, 0, 2), (250, false));
        assert_eq!(estimate(Timings::FAST, 120, 2), (400, true));
        assert_eq!(estimate(Timings::FAST, 0, 30), (400, true));
        assert_eq!(estimate(Timings::default(), 120, 2), (1_000, false));
        assert_eq!(estimate(Timings::default(), 850, 2), (1_700, true));
    }
}
