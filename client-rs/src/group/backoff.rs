//! The pause before a partition whose work has failed goes to the program again.

use std::time::Duration;

use crate::clock::BootTime;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Work that has run for this long counts as healthy again.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// When a run of a partition's work starts, and how long after the last failure that is at least.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) at: BootTime,
    pause: Duration,
    /// How many runs in a row have failed before this one.
    pub(super) failures: u32,
}

impl Start {
    /// `failed` has the start and the end of the previous run, if that run has failed.
    pub(super) fn plan(now: BootTime, failed: Option<(Self, BootTime)>) -> Self {
        let Some((last, end)) = failed else {
            return Self { at: now, pause: Duration::ZERO, failures: 0 };
        };
        let was_healthy = end.since(last.at) >= PAUSE_MAX;
        let pause =
            if was_healthy { PAUSE_MIN } else { (2 * last.pause).clamp(PAUSE_MIN, PAUSE_MAX) };
        Self { at: now.max(end.after(pause)), pause, failures: last.failures.saturating_add(1) }
    }

    /// Plans a run again whose partition moved during the pause. The work gets a new series of
    /// attempts, but the pause stays long, so workers that all fail do not take turns quickly.
    pub(super) fn resume(self, now: BootTime) -> Self {
        Self { at: now.max(self.at), failures: 0, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_limit_and_healthy_work_resets_it() {
        let mut start = Start::plan(BootTime(0), None);
        let mut pause_after = |seconds, has_failed: bool| {
            let end = start.at.after(Duration::from_secs(seconds));
            start = Start::plan(end, has_failed.then_some((start, end)));
            start.at.since(end).as_secs()
        };
        assert_eq!([(); 7].map(|()| pause_after(29, true)), [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(pause_after(30, true), 1);
        assert_eq!([false, true].map(|has_failed| pause_after(0, has_failed)), [0, 1]);
        assert_eq!((pause_after(60, true), start.failures), (1, 2), "a slow failure counts too");
    }
}
