//! Spreads the writing of a snapshot over time, so that requests keep most of the processor and the
//! disk.

use std::time::Duration;

/// The pause after a piece, as a multiple of the time that the piece took.
const PAUSE_PER_WORK: u32 = 6;
/// A slow disk spreads the work by itself.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// The log cannot be cut before the snapshot is done. So there are pauses only while the snapshot has
/// grown this many times as much as the log.
const LEAD_MIN: u64 = 4;

/// Returns how long to pause after a piece that took `work`. `written` and `logged` are the bytes by
/// which snapshot and log have grown since the snapshot began.
pub(super) fn pause(work: Duration, written: u64, logged: u64) -> Duration {
    if written < logged.saturating_mul(LEAD_MIN) {
        return Duration::ZERO;
    }
    work.saturating_mul(PAUSE_PER_WORK).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_snapshot_pauses_for_a_limited_time_and_only_while_it_is_ahead_of_the_log() {
        assert_eq!(pause(MS, 4_000, 1_000), 6 * MS);
        assert_eq!(pause(1_000 * MS, 4_000, 0), 20 * MS);
        assert_eq!(pause(MS, 4_000, 1_001), Duration::ZERO);
    }
}
