//! How long a client may rely on a lease (G1, G3). The server's side of the arithmetic is in
//! `server/core/src/lease.rs`, whose test checks both sides against each other.

use core::time::Duration;

use crate::limits::TTL_MS_MIN;

/// Returns how long before the end of the TTL a client stops relying on a lease.
///
/// The margin is 0.5 % of the TTL, ten times what two clocks can drift apart at 500 ppm. It is at
/// least 20 ms, which covers coarse clocks and timers on short TTLs.
pub fn margin(ttl: Duration) -> Duration {
    (ttl / 200).max(Duration::from_millis(20))
}

/// Returns how long a client may rely on a lease, counted on its own clock from before it sent the
/// request that was acknowledged.
pub fn validity(ttl: Duration) -> Duration {
    ttl.saturating_sub(margin(ttl))
}

/// Shortens a wait that suits a TTL of a second or more, in proportion to a shorter `ttl`.
pub fn scaled(wait: Duration, ttl: Duration) -> Duration {
    wait * ttl.as_millis().min(TTL_MS_MIN.into()) as u32 / TTL_MS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_is_half_a_percent_and_at_least_20_ms() {
        let margin_ms = |ttl_ms| margin(Duration::from_millis(ttl_ms)).as_millis();
        assert_eq!([1_000, 4_000, 4_200, 600_000].map(margin_ms), [20, 20, 21, 3_000]);
        assert_eq!(validity(Duration::from_secs(1)), Duration::from_millis(980));
    }
}
