//! Decides from the times of past syncs whether a sync may begin before the previous one has ended.
//!
//! A network disk takes long for each write, but serves several at once. Other disks gain nothing:
//! a fast one because records hardly wait, and one at its limit because its writes only queue up.

use std::time::Duration;

use crate::env::SYNCS_MAX;

/// The shortest sync that is worth overlapping. Below it, the further entries and the padding cost a busy
/// node more than they save. It also allows at most 2,500 syncs a second, and a basic cloud volume takes
/// 3,000 writes.
const SLOW_SYNC: Duration = Duration::from_micros(1_600);
/// If this many overlapping syncs in a row take twice as long as a lone one, they are queuing up. One
/// pause of the machine delays only those that are running.
const DELAYED_MAX: usize = 2 * SYNCS_MAX;
/// The number of syncs that then run alone. The next trial delays less than a hundredth of all.
const PAUSE_SYNCS: u32 = 1024;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Overlap {
    /// Whether the disk could do it at all.
    pub(crate) is_possible: bool,
    /// The time of the quickest recent sync. The others also include waiting for the processor.
    quickest: Option<Duration>,
    /// The number of overlapping syncs in a row that were delayed.
    delayed: usize,
    /// The number of syncs that must still run alone.
    pause: u32,
}

impl Overlap {
    /// Records a sync that has ended. It `overlapped` if another one was running when it began.
    pub(crate) fn record(&mut self, took: Duration, overlapped: bool) {
        let quickest = self.quickest.unwrap_or(took);
        let is_delayed = took > 2 * quickest;
        if overlapped {
            self.delayed = if is_delayed { self.delayed + 1 } else { 0 };
            if self.delayed == DELAYED_MAX {
                (self.delayed, self.pause) = (0, PAUSE_SYNCS);
            }
        } else {
            // It rises slowly, so a few slow syncs do not make a slow disk.
            self.quickest = Some(took.min(quickest + quickest / 32 + Duration::from_micros(1)));
            // While `quickest` is still rising, the next syncs would seem to queue up.
            self.pause = self.pause.saturating_sub(1).max(is_delayed.into());
        }
    }

    /// Returns how long after a sync the next one may begin; `None` if it must wait for its end.
    pub(crate) fn interval(&self) -> Option<Duration> {
        let slow = self.quickest.filter(|took| *took >= SLOW_SYNC)?;
        (self.is_possible && self.pause == 0).then_some(slow / SYNCS_MAX as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(syncs: &[(u32, u64, bool)]) -> Option<u128> {
        let mut overlap = Overlap { is_possible: true, ..Overlap::default() };
        for &(count, micros, overlapped) in syncs {
            (0..count).for_each(|_| overlap.record(Duration::from_micros(micros), overlapped));
        }
        overlap.interval().map(|interval| interval.as_micros())
    }

    #[test]
    fn only_a_disk_that_is_always_slow_gets_overlapping_syncs() {
        assert_eq!(after(&[]), None);
        assert_eq!(after(&[(1, 2_400, false)]), Some(600));
        assert_eq!(after(&[(1, 1_500, false)]), None);
        assert_eq!(after(&[(9, 2_400, false), (1, 130, false), (20, 9_000, false)]), None);
        assert_eq!(after(&[(1, 2_400, false), (1, 9_000, false)]), None);
        assert_eq!(after(&[(1, 0, false), (400, 2_400, false)]), Some(600));
    }

    #[test]
    fn syncs_that_queue_up_run_alone_for_a_while() {
        let (lone, stall, queue) = ((1, 2_400, false), (4, 50_000, true), (8, 9_000, true));
        assert_eq!(after(&[lone, stall, (1, 3_000, true), stall]), Some(600));
        assert_eq!(after(&[lone, queue, (1_023, 2_400, false)]), None);
        assert_eq!(after(&[lone, queue, (1_024, 2_400, false)]), Some(600));
    }
}
