//! The server's arithmetic of leases: pad, stalls and take-over are defined here and nowhere else
//! (G1, G3). The client's margin is in `leasehold_protocol::lease`.
//!
//! Two clocks measure one TTL. Neither knows the other's time, and their rates may differ by 500
//! ppm. The client counts from *before its send* and stops a *margin* early; the server counts from
//! *after it read* the request, and waits a *pad* longer. After an acknowledged renewal, this
//! means:
//!
//! ```text
//! client   send ├──────────── TTL − margin ───────────┤ sure until here
//! server     read ├──────────────────── TTL ──────────────┼─ pad ─┤ may end from here
//! ```
//!
//! The margin covers a client whose clock runs slow by 500 ppm against the server's. The pad is
//! 0.1 % of the TTL and a little more, so that a server whose own clock runs fast by 500 ppm still
//! never ends a lease before its TTL has passed in real time.
//!
//! A **stall** is time in which the leader could not serve (stopped, starved, without a majority).
//! Its clients could not renew either, so that time is added to every deadline that was set before,
//! but never more than one TTL per lease. One running sum is enough for that: a deadline stores the
//! sum at the time when it is set. So a stall costs O(1), however many leases there are.
//!
//! A leader's **term** begins here when the leader has applied its first entry. If a lease was not
//! renewed in this term, its remaining TTL counts from the start of the term: the time that earlier
//! leaders recorded as remaining, or else the whole TTL. So a take-over also costs O(1).
//!
//! The remaining time of a **silent** lease is recorded when half the TTL is left, and again after
//! each further eighth; that of a long minimum hold as often as with the longest TTL. The periods measured by several leaders add up to one TTL, and so do the
//! errors of their clocks. Therefore the pad is always that of the whole TTL.
//!
//! All times are nanoseconds of a monotonic clock that runs through suspend; the caller reads it.

use leasehold_protocol::limits::TTL_MS_MAX;

/// Nanoseconds of a millisecond.
pub const NS_PER_MS: u64 = 1_000_000;

/// Returns how long after the end of the TTL a server keeps a lease, in milliseconds: 0.1 % of the
/// TTL, at least 5 ms.
pub const fn pad_ms(ttl_ms: u32) -> u32 {
    let share = ttl_ms.div_ceil(1000);
    if share > 5 { share } else { 5 }
}

/// Returns how much of its TTL a silent lease has left when its next record is due, in
/// milliseconds, if the last record says `recorded_ms`. 0 means no further record.
pub const fn record_at_ms(ttl_ms: u32, recorded_ms: Option<u32>) -> u32 {
    let first = ttl_ms - paced_ms(ttl_ms).div_ceil(2);
    let Some(recorded_ms) = recorded_ms else { return first };
    let next = recorded_ms.saturating_sub(record_every_ms(ttl_ms));
    if next < first { next } else { first }
}

/// Returns the time between two records of a silent lease, in milliseconds.
pub const fn record_every_ms(ttl_ms: u32) -> u32 {
    paced_ms(ttl_ms) / 8
}

/// A restart of all nodes repeats the time since the last record. For a minimum hold of a day, that must not be hours.
const fn paced_ms(ttl_ms: u32) -> u32 {
    if ttl_ms < TTL_MS_MAX { ttl_ms } else { TTL_MS_MAX }
}

/// The start from which a lease's time counts within one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Its opening or its last renewal.
    Stamp(Stamp),
    /// The start of the term, with this much of the TTL left.
    TakeOver {
        /// The remaining time in milliseconds.
        remaining_ms: u32,
    },
}

/// When a lease's TTL was last restarted, within one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Negative if it lies before the start of the clock.
    renewed_ns: i64,
    stalled_ns: u64,
}

/// The lease time of one leader's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    began_ns: u64,
    stalled_ns: u64,
}

impl Term {
    /// Begins when the leader has applied the first entry of its term.
    pub const fn begin(now_ns: u64) -> Self {
        Self { began_ns: now_ns, stalled_ns: 0 }
    }

    /// Adds time in which this leader could not serve.
    pub const fn add_stall(&mut self, stall_ns: u64) {
        self.stalled_ns = self.stalled_ns.saturating_add(stall_ns);
    }

    /// Returns the same term without its stalls.
    #[must_use]
    pub const fn without_stalls(self) -> Self {
        Self::begin(self.began_ns)
    }

    /// Returns the stamp of a lease whose TTL starts now, because it was opened or renewed.
    pub const fn stamp(&self, now_ns: u64) -> Stamp {
        self.stamp_before(now_ns, 0)
    }

    /// Returns the stamp of a lease of whose TTL `elapsed_ms` have passed. That may be more than the
    /// clock shows, on a machine that has just started.
    pub const fn stamp_before(&self, now_ns: u64, elapsed_ms: u32) -> Stamp {
        let elapsed_ns = elapsed_ms as u64 * NS_PER_MS;
        let renewed_ns = 0_i64.saturating_add_unsigned(now_ns).saturating_sub_unsigned(elapsed_ns);
        Stamp { renewed_ns, stalled_ns: self.stalled_ns }
    }

    /// Returns when the TTL has passed, including stalls.
    pub fn deadline_ns(&self, start: Start, ttl_ms: u32) -> u64 {
        let ttl_ns = u64::from(ttl_ms) * NS_PER_MS;
        let (end_ns, stalled_ns) = match start {
            Start::Stamp(stamp) => {
                (ttl_ns.saturating_add_signed(stamp.renewed_ns), stamp.stalled_ns)
            }
            Start::TakeOver { remaining_ms } => {
                (self.began_ns.saturating_add(u64::from(remaining_ms) * NS_PER_MS), 0)
            }
        };
        end_ns.saturating_add(self.stalled_ns.saturating_sub(stalled_ns).min(ttl_ns))
    }

    /// Returns when the lease may be ended: at its deadline plus the pad.
    pub fn ends_at_ns(&self, start: Start, ttl_ms: u32) -> u64 {
        let pad_ns = u64::from(pad_ms(ttl_ms)) * NS_PER_MS;
        self.deadline_ns(start, ttl_ms).saturating_add(pad_ns)
    }

    /// Returns the remaining part of the TTL in milliseconds, rounded up; between 0 and the TTL.
    pub fn remaining_ms(&self, start: Start, ttl_ms: u32, now_ns: u64) -> u32 {
        let left_ns = self.deadline_ns(start, ttl_ms).saturating_sub(now_ns);
        u32::try_from(left_ns.div_ceil(NS_PER_MS)).unwrap_or(ttl_ms).min(ttl_ms)
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use leasehold_protocol::lease::validity;

    use super::*;

    #[test]
    fn a_hold_of_a_day_is_recorded_as_often_as_one_of_ten_minutes() {
        for ttl_ms in [600_000, 86_400_000] {
            let first = record_at_ms(ttl_ms, None);
            assert_eq!(
                (ttl_ms - first, first - record_at_ms(ttl_ms, Some(first))),
                (300_000, 75_000)
            );
        }
    }

    const SECOND_NS: u64 = 1_000 * NS_PER_MS;

    /// A lease that was not renewed in this term and has no record.
    const fn full(ttl_ms: u32) -> Start {
        Start::TakeOver { remaining_ms: ttl_ms }
    }

    #[test]
    fn the_pad_at_both_ends_of_the_range() {
        assert_eq!((pad_ms(1_000), pad_ms(600_000)), (5, 600));
        assert_eq!(pad_ms(5_001), 6, "the share is rounded up");
    }

    #[test]
    fn a_stamp_of_the_past_leaves_the_remainder_of_the_ttl() {
        let term = Term::begin(0);
        let start = Start::Stamp(term.stamp_before(10 * SECOND_NS, 3_000));
        assert_eq!(term.deadline_ns(start, 5_000), 12 * SECOND_NS);
    }

    /// With both clocks off by 500 ppm in the worst direction, and a request that took no time.
    #[test]
    fn a_client_is_never_sure_when_the_server_may_end_the_lease() {
        for ttl_ms in [1_000, 1_001, 4_999, 5_000, 30_000, 599_999, 600_000] {
            let sure_ns = validity(Duration::from_millis(ttl_ms.into())).as_nanos() as u64;
            let ends_ns = Term::begin(0).ends_at_ns(full(ttl_ms), ttl_ms);
            // In real time: the client's clock slow, the server's fast.
            let sure_real = sure_ns + sure_ns / 2_000 + 1;
            let ends_real = ends_ns - ends_ns / 2_000;
            assert!(sure_real < ends_real, "{ttl_ms}");
            assert!(ends_real >= u64::from(ttl_ms) * NS_PER_MS, "never early: {ttl_ms}");
        }
    }

    #[test]
    fn a_take_over_gives_every_lease_its_full_ttl() {
        let old = Term::begin(0);
        let stamp = Start::Stamp(old.stamp(SECOND_NS));
        assert_eq!(old.deadline_ns(stamp, 5_000), 6 * SECOND_NS);
        let new = Term::begin(9 * SECOND_NS);
        assert_eq!(new.deadline_ns(full(5_000), 5_000), 14 * SECOND_NS);
    }

    #[test]
    fn a_take_over_goes_on_from_what_was_recorded() {
        let mut term = Term::begin(9 * SECOND_NS);
        let start = Start::TakeOver { remaining_ms: 1_500 };
        assert_eq!(term.deadline_ns(start, 5_000), 21 * SECOND_NS / 2);
        term.add_stall(SECOND_NS);
        assert_eq!(term.deadline_ns(start, 5_000), 23 * SECOND_NS / 2);
    }

    #[test]
    fn a_silent_lease_is_recorded_at_half_its_ttl_and_after_each_further_eighth() {
        let mut recorded = None;
        let mut all = [0; 5];
        for next in &mut all {
            *next = record_at_ms(8_000, recorded);
            recorded = Some(*next);
        }
        assert_eq!(all, [4_000, 3_000, 2_000, 1_000, 0]);
        assert_eq!(record_at_ms(8_000, Some(8_000)), 4_000, "never before half of it");
        assert_eq!(record_at_ms(8_000, Some(3_900)), 2_900, "late records do not come closer");
    }

    /// One TTL, measured by several leaders in turn, each with a clock that runs fast by 500 ppm.
    #[test]
    fn the_pad_of_the_whole_ttl_covers_the_clocks_of_all_leaders() {
        let ttl_ms = 600_000;
        let mut real_ns = 0.0;
        let mut remaining_ms = ttl_ms;
        let mut ends_real = (0.0, 0.0);
        while remaining_ms > 0 {
            let start = Start::TakeOver { remaining_ms };
            let term = Term::begin(0);
            let real = |local_ns: u64| real_ns + local_ns as f64 / 1.0005;
            let padded = |pad_ms: u32| u64::from(remaining_ms + pad_ms) * NS_PER_MS;
            ends_real = (real(term.ends_at_ns(start, ttl_ms)), real(padded(pad_ms(remaining_ms))));
            let next = record_at_ms(ttl_ms, Some(remaining_ms));
            real_ns = real(u64::from(remaining_ms - next) * NS_PER_MS);
            remaining_ms = next;
        }
        let ttl_ns = f64::from(ttl_ms) * NS_PER_MS as f64;
        assert!(ends_real.0 >= ttl_ns, "never early");
        assert!(ends_real.1 < ttl_ns, "the pad of the last stretch alone would be too short");
    }

    #[test]
    fn a_stall_moves_earlier_deadlines_by_at_most_one_ttl() {
        let mut term = Term::begin(0);
        let before = Start::Stamp(term.stamp(0));
        term.add_stall(3 * SECOND_NS / 2);
        assert_eq!(term.deadline_ns(before, 2_000), 7 * SECOND_NS / 2);
        let after = Start::Stamp(term.stamp(SECOND_NS));
        assert_eq!(term.deadline_ns(after, 2_000), 3 * SECOND_NS);
        term.add_stall(u64::MAX);
        assert_eq!(term.deadline_ns(before, 2_000), 4 * SECOND_NS);
        assert_eq!(term.deadline_ns(full(2_000), 2_000), 4 * SECOND_NS);
        assert_eq!(term.deadline_ns(after, 2_000), 5 * SECOND_NS);
    }

    #[test]
    fn what_is_left_lies_between_zero_and_the_ttl() {
        let mut term = Term::begin(10 * SECOND_NS);
        term.add_stall(60 * SECOND_NS);
        assert_eq!(term.remaining_ms(full(5_000), 5_000, 0), 5_000);
        assert_eq!(term.remaining_ms(full(5_000), 5_000, 19 * SECOND_NS), 1_000);
        assert_eq!(term.remaining_ms(full(5_000), 5_000, u64::MAX), 0);
    }
}
