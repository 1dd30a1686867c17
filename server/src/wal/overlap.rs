//! Decides from the times of past syncs whether a sync may begin before the previous one has ended.
//!
//! A network disk takes long for each write, but serves several at once. Other disks gain nothing:
//! a fast one because records hardly wait, and one at its limit because its writes only queue up.
//!
//! So overlapping keeps an account. It earns credit while records become durable sooner than they would
//! with one sync at a time, and loses credit otherwise, whatever the cause. Without credit it pauses.
//!
//! Up to four syncs overlap, if they take at least 0.8 ms. They begin a quarter of a sync apart, and at least
//! 0.4 ms. If that saves less than a tenth of the wait, it pauses for between a second and a minute. This
//! covers throttled volumes, shared disks and scarce processors. Backing off after several slow syncs would not
//! do: throttling by time slices delays only the running syncs.
//!
//! Overlapping has a price. Each sync takes at least 4 KiB of the log, even under light load. A busy log grows
//! by 4 to 10 MB a second, which costs more segments, snapshots and processor time. A new segment delays
//! commits by up to two syncs.
//!
//! Syncs overlap only on ext4 and XFS, and not with pages above 4 KiB. `overlap-syncs = false` turns it off.
//! `writer` explains why it is safe.

use std::time::Duration;

use crate::env::SYNCS_MAX;

/// The least time from one overlapping sync to the next. A basic cloud volume takes 3,000 writes a second,
/// and new segments and snapshots need some of them.
const INTERVAL_MIN: Duration = Duration::from_micros(400);
/// Overlapping costs writes and processor time, so it must cut a record's wait to this share.
const BREAK_EVEN: f64 = 0.9;
/// A wait counts as at most this many usual ones. Otherwise one pause of the machine would outweigh minutes.
const RATIO_MAX: f64 = 4.0;
/// The credit of a new trial. The first time slice in which a volume reaches its limit uses it up.
const CREDIT_FIRST: Duration = Duration::from_millis(30);
/// A few seconds of load earn this. It covers a pause of the machine of 100 ms.
const CREDIT_MAX: Duration = Duration::from_millis(400);
/// The syncs that run alone after a failed trial, about a second of them. Each further failure makes them
/// four times as many, because a trial delays requests.
const PAUSE_FIRST: u32 = 512;
const PAUSE_MAX: u32 = 64 * PAUSE_FIRST;
/// The mean of lone syncs follows about this many.
const LONE_SAMPLES: u32 = 16;
/// After this many overlapping syncs in a row, lone ones are measured again.
const STREAK_MAX: u32 = 8_192;

/// A sync that has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SyncTimes {
    /// How long its oldest record waited for it to begin. Measured only while syncs may overlap.
    pub(crate) waited: Duration,
    /// From its beginning until it and all earlier ones had ended.
    pub(crate) took: Duration,
    /// Whether another one was running when it began.
    pub(crate) overlapped: bool,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Overlap {
    /// Whether the disk and the settings allow it at all.
    pub(crate) is_possible: bool,
    /// The time of the quickest recent sync. The others also include waiting for the processor.
    quickest: Option<Duration>,
    /// The mean time of a lone sync.
    lone: Duration,
    credit: Duration,
    /// The number of overlapping syncs in a row.
    streak: u32,
    /// The number of syncs that must still run alone.
    pause: u32,
    next_pause: u32,
}

impl Default for Overlap {
    fn default() -> Self {
        Self {
            is_possible: false,
            quickest: None,
            lone: Duration::ZERO,
            credit: CREDIT_FIRST,
            streak: 0,
            pause: 0,
            next_pause: PAUSE_FIRST,
        }
    }
}

impl Overlap {
    pub(crate) fn record(&mut self, sync: SyncTimes) {
        // The first sync after a stall runs alone, but its records have waited for overlapping ones.
        if let Some(interval) = self.interval()
            && (sync.overlapped || self.streak > 0)
        {
            self.account(sync, interval);
        }
        if sync.overlapped {
            self.streak += 1;
            if self.streak == STREAK_MAX {
                self.pause = self.pause.max(2 * LONE_SAMPLES);
            }
        } else {
            self.streak = 0;
            self.record_lone(sync.took);
        }
    }

    fn record_lone(&mut self, took: Duration) {
        let quickest = self.quickest.unwrap_or(took);
        // Both rise slowly, so a few slow syncs do not make a slow disk.
        self.quickest = Some(took.min(quickest + quickest / 32 + Duration::from_micros(1)));
        let lone = self.lone.max(quickest);
        self.lone = (lone * (LONE_SAMPLES - 1) + took.min(2 * lone)) / LONE_SAMPLES;
        // While `quickest` is still rising, the next syncs would begin too soon.
        self.pause = self.pause.saturating_sub(1).max((took > 2 * quickest).into());
    }

    fn account(&mut self, sync: SyncTimes, interval: Duration) {
        // With one sync at a time, a record waits for half of the running one, and then for its own.
        let ratio = (sync.waited / 2 + sync.took).div_duration_f64(self.lone * 3 / 2);
        // A sync stands for all requests that arrived while its records gathered.
        let weight = sync.waited.max(interval);
        let earned = self.credit + weight.mul_f64(BREAK_EVEN);
        match earned.checked_sub(weight.mul_f64(ratio.min(RATIO_MAX))) {
            Some(credit) if credit >= CREDIT_MAX => {
                (self.credit, self.next_pause) = (CREDIT_MAX, PAUSE_FIRST);
            }
            Some(credit) => self.credit = credit,
            None => {
                (self.credit, self.pause) = (CREDIT_FIRST, self.next_pause);
                self.next_pause = (4 * self.next_pause).min(PAUSE_MAX);
            }
        }
    }

    /// Returns how long after a sync the next one may begin; `None` if it must wait for its end.
    pub(crate) fn interval(&self) -> Option<Duration> {
        let quickest = self.quickest?;
        // The account cannot protect a quicker disk: a log that seldom has two syncs at once would pad every
        // batch, and never be charged for it.
        let has_time_for_two = quickest >= 2 * INTERVAL_MIN;
        let interval = (quickest / SYNCS_MAX as u32).max(INTERVAL_MIN);
        (self.is_possible && has_time_for_two && self.pause == 0).then_some(interval)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const SYNC_US: u64 = 2_400;
    const RUN_US: u64 = 120_000_000;

    fn after(lone_syncs: &[(u32, u64)]) -> Option<u128> {
        let mut overlap = Overlap { is_possible: true, ..Overlap::default() };
        for &(count, micros) in lone_syncs {
            let sync = SyncTimes { took: Duration::from_micros(micros), ..SyncTimes::default() };
            (0..count).for_each(|_| overlap.record(sync));
        }
        overlap.interval().map(|interval| interval.as_micros())
    }

    /// Returns the percentage of the time in which a busy log overlaps its syncs. `disk` gets the beginning
    /// of a sync and the number of running ones, and returns its end.
    fn percent_overlapping(mut disk: impl FnMut(u64, u64) -> u64) -> u64 {
        let mut overlap = Overlap { is_possible: true, ..Overlap::default() };
        let (mut running, mut began, mut overlapping) = (VecDeque::new(), 0, 0);
        for now in (0..RUN_US).step_by(100) {
            while running.front().is_some_and(|(end, _)| *end <= now) {
                overlap.record(running.pop_front().unwrap().1);
            }
            let (interval, waited) = (overlap.interval(), Duration::from_micros(now - began));
            overlapping += 100 * u64::from(interval.is_some());
            let overlapped = !running.is_empty();
            if !overlapped || running.len() < SYNCS_MAX && interval.is_some_and(|it| it <= waited) {
                let end = disk(now, running.len() as u64);
                let took = Duration::from_micros(end - now);
                running.push_back((end, SyncTimes { waited, took, overlapped }));
                began = now;
            }
        }
        100 * overlapping / RUN_US
    }

    /// A volume that takes `writes` in each slice, until `until_us`.
    fn limited(writes: u64, slice_us: u64, until_us: u64) -> impl FnMut(u64, u64) -> u64 {
        let mut next = 0;
        move |now, _| {
            let turn = next.max(now / slice_us * writes);
            next = turn + 1;
            SYNC_US + if now < until_us { now.max(turn / writes * slice_us) } else { now }
        }
    }

    #[test]
    fn only_a_disk_that_is_always_slow_gets_overlapping_syncs() {
        assert_eq!(after(&[]), None);
        assert_eq!(after(&[(1, 2_400)]), Some(600));
        assert_eq!(after(&[(1, 1_000)]), Some(400));
        assert_eq!(after(&[(1, 700)]), None);
        assert_eq!(after(&[(9, 2_400), (1, 130), (20, 9_000)]), None);
        assert_eq!(after(&[(1, 2_400), (1, 9_000)]), None);
        assert_eq!(after(&[(1, 0), (400, 2_400)]), Some(600));
    }

    #[test]
    fn syncs_run_alone_under_any_limit_of_writes() {
        for (writes, slice_us) in [(50, 100_000), (25, 50_000), (120, 100_000), (1, 2_000)] {
            assert_eq!(percent_overlapping(limited(writes, slice_us, RUN_US)), 0, "{writes}");
        }
    }

    #[test]
    fn syncs_run_alone_if_they_slow_each_other_down() {
        assert!(percent_overlapping(|now, running| now + SYNC_US + 500 * running) <= 1);
    }

    #[test]
    fn overlapping_outlasts_pauses_of_the_machine_and_returns_after_a_limit() {
        let pausing = |now: u64, _| (now + SYNC_US).max(now / 5_000_000 * 5_000_000 + 60_000);
        assert!(percent_overlapping(pausing) >= 95);
        assert!(percent_overlapping(limited(50, 100_000, RUN_US / 10)) >= 75);
    }
}
