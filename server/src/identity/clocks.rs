//! The token that stands for a time of day, and the time on which several nodes agree.
//!
//! No shard grants as many tokens in a millisecond as the clock adds. So a counter that was once raised to the clock
//! stays behind it, and raising it again is enough to continue above all earlier tokens (G2).
//!
//! The founders of a cluster agree on the time as leaders do: it is the latest that a quorum's clocks have
//! reached.
//!
//! A new cluster starts 34 years ahead of the clock. An upgraded one gets that head start only if it is ahead
//! already. Otherwise 0.11.0 would lower the tokens when it restores a backup from before the upgrade, which is
//! the likeliest way back. Old backups cannot keep the margin of earlier releases instead: a backup does not
//! say which release wrote it, and every such restore would wait for a setting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use leasehold_protocol::ids::NodeId;

/// Binary logarithm of the number of tokens for each millisecond.
pub(super) const TOKEN_RATE_BITS: u32 = 10;
/// What a new cluster adds to the clock. Restores by releases before 0.11.0 have put their clusters some years ahead of the
/// time, which nothing that survives need remember. This is 34 years, and keeps tokens below 2^53 until 2213.
const HEAD_START: u64 = 1 << 50;
/// The beginning of 2025, in Unix milliseconds. No cluster is older.
pub(super) const EPOCH_MS: u64 = 1_735_689_600_000;
/// Difference between the clocks of machines, in milliseconds, up to which tokens rise from one
/// restore to the next.
pub(super) const CLOCKS_DIFFER_MS: u64 = 60_000;
/// A lone clock that is slow by up to this many milliseconds, as in the wrong time zone, gives no head start.
const CLOCK_SET_BACK_MS: u64 = 2 * 86_400_000;
/// The highest token base: above it, too few tokens would remain to be of use.
pub(super) const BASE_MAX: u64 = i64::MAX as u64 - 1;

/// Returns a token that no cluster can have reached by now if it once stood at `token`.
pub(super) fn outrun(token: u64, wall_ms: u64) -> u64 {
    advance(token, wall_ms.saturating_sub(EPOCH_MS).saturating_add(CLOCKS_DIFFER_MS))
}

/// Returns a token that no cluster can reach from `token` in this time.
pub(super) fn advance(token: u64, time_ms: u64) -> u64 {
    token.saturating_add(time_ms.min(u64::MAX >> TOKEN_RATE_BITS) << TOKEN_RATE_BITS).min(BASE_MAX)
}

/// Returns the token above which a cluster starts at this time. It rises with the clock, also if the configured
/// `token_floor` is far ahead.
pub fn token_base(wall_ms: u64, token_floor: u64) -> u64 {
    base_from(HEAD_START, wall_ms, token_floor)
}

/// Returns the value to which a running cluster raises its `counter` at the agreed time `wall_ms`. One that an earlier
/// release has created gets no head start unless it is ahead anyway, so that this release can still restore any of its
/// backups above all its tokens. A slow clock must not make it seem ahead, because an older copy of its data would
/// then fall back by the head start. So the latest of the clocks judges that.
pub fn least_counter(counter: u64, wall_ms: u64, latest_ms: u64, token_floor: u64) -> u64 {
    let is_ahead = counter > base_from(0, latest_ms.saturating_add(CLOCK_SET_BACK_MS), token_floor);
    base_from(if is_ahead { HEAD_START } else { 0 }, wall_ms, token_floor)
}

fn base_from(head_start: u64, wall_ms: u64, token_floor: u64) -> u64 {
    // The limit is far ahead of any clock, and still gives tokens that fit a signed 64-bit column.
    let wall_ms = wall_ms.min(1 << 52);
    let from_floor = if token_floor == 0 { 0 } else { outrun(token_floor, wall_ms) };
    from_floor.max(advance(head_start, wall_ms))
}

/// Returns whether a cluster that knew only its clock and `token_floor` would start below this token.
pub fn is_ahead(token: u64, wall_ms: u64, token_floor: u64) -> bool {
    token > token_base(wall_ms.saturating_add(CLOCKS_DIFFER_MS), token_floor)
}

/// Returns the latest time that the clocks of a quorum have all reached; `None` if these nodes are no quorum.
pub fn agreed_wall_ms(
    clocks: &BTreeMap<NodeId, u64>,
    is_quorum: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> Option<u64> {
    let mut latest_first: Vec<_> = clocks.iter().collect();
    latest_first.sort_by_key(|(_, wall_ms)| Reverse(**wall_ms));
    let mut nodes = BTreeSet::new();
    for (node, wall_ms) in latest_first {
        nodes.insert(*node);
        if is_quorum(&nodes) {
            return Some(*wall_ms);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_of_three_does_not_count() {
        for (case, clocks, agreed) in [
            ("one is ahead", &[9_000, 50, 51][..], Some(51)),
            ("one is behind", &[50, 1, 51], Some(50)),
            ("one is ahead, and one is down", &[9_000, 50], Some(50)),
            ("two are down", &[50], None),
        ] {
            let clocks = (1..).map(NodeId).zip(clocks.iter().copied()).collect();
            assert_eq!(agreed_wall_ms(&clocks, |nodes| nodes.len() >= 2), agreed, "{case}");
        }
    }

    #[test]
    fn a_counter_stays_on_its_scale() {
        let (born_ms, now_ms) = (EPOCH_MS + 1_000, EPOCH_MS + 50_000_000_000);
        let [plain, now_plain] = [born_ms, now_ms].map(|wall_ms| wall_ms << TOKEN_RATE_BITS);
        for (case, counter, floor, least) in [
            ("created by this release", token_base(born_ms, 0), 0, token_base(now_ms, 0)),
            ("created by an earlier one", plain, 0, now_plain),
            ("restored by an earlier one", outrun(now_plain, now_ms), 0, token_base(now_ms, 0)),
            ("with a floor", token_base(born_ms, 1 << 60), 1 << 60, token_base(now_ms, 1 << 60)),
            (
                "with a floor below the head start",
                token_base(born_ms, plain),
                plain,
                token_base(now_ms, plain),
            ),
        ] {
            assert_eq!(least_counter(counter, now_ms, now_ms, floor), least, "{case}");
        }
    }

    #[test]
    fn a_slow_clock_gives_no_head_start() {
        let now_ms = EPOCH_MS + 500 * 86_400_000;
        let counter = now_ms << TOKEN_RATE_BITS;
        let (by_a_year, by_a_day) = (now_ms - 365 * 86_400_000, now_ms - 86_400_000);
        assert!(least_counter(counter, by_a_year, now_ms, 0) < counter, "beside a right one");
        assert!(least_counter(counter, by_a_day, by_a_day, 0) < counter, "alone");
    }

    #[test]
    fn the_clock_is_above_ten_restores_of_earlier_releases() {
        let wall_ms = EPOCH_MS + 3 * 365 * 86_400_000;
        let restored = (0..10).fold(wall_ms << TOKEN_RATE_BITS, |token, _| outrun(token, wall_ms));
        assert!(restored < token_base(wall_ms, 0));
        assert!(token_base(wall_ms + 180 * 365 * 86_400_000, 0) < 1 << 53);
    }
}
