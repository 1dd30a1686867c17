//! How much work may be between its proposal and its outcome.
//!
//! The log is applied in order, so a command waits for everything that is in flight, however fair the
//! queue in front of it is. But too little in flight wastes slow disks and links. So the window grows while
//! commits take up to about twice as long as without load, and shrinks when they take longer.
//!
//! Sizes are in the units of `cost`.

use std::time::Duration;

use super::cost::COMMAND;

/// The answers to this many connections take the leader about a millisecond.
pub(super) const MIN: u64 = 20 * COMMAND;
const INITIAL: u64 = 256 * COMMAND;
const MAX: u64 = 8 * 1024 * COMMAND;
/// Any node can apply this much in a millisecond. So over a slow link, the first burst need not wait for
/// the window to grow.
const MIN_PER_MS: u64 = 32 * COMMAND;
/// Each entry has a fixed price, so the window is not divided into smaller proposals than this.
const SHARE_MIN: u64 = 96 * COMMAND;
/// So little work in flight does not delay a commit.
const LIGHT: u64 = 6 * COMMAND;
const _: () = assert!(2 * LIGHT < MIN, "a full window must not pass for no load");
/// A commit may take twice as long as one without load, and this much more.
const DELAY_IF_SHARED: Duration = Duration::from_micros(600);
/// A client that is alone delays only itself, and gains a fifth of its throughput by larger entries. The limit
/// is for the first command of the next client.
const DELAY_IF_ALONE: Duration = Duration::from_millis(5);
/// After this many commits with a full window, `SAMPLES` commits are measured without load. That notices a disk
/// or link that has become slower or faster.
const PROBE_AFTER: u32 = 512;
/// Their median ignores a stall, and also the work that the last full window has left behind.
const SAMPLES: usize = 3;

/// See the module.
#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    in_flight: u64,
    /// The last commit times without load.
    unloaded: Option<[Duration; SAMPLES]>,
    /// The commits with a full window since the last of those.
    loaded_commits: u32,
    /// The number of samples for which the load is still held back.
    samples_due: usize,
}

/// A proposal, as the window knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    cost: u64,
    /// Whether it left commands behind in the queue.
    was_limited: bool,
    was_light: bool,
    /// Whether it began while nothing was in flight.
    was_alone: bool,
    delay_max: Duration,
}

/// Who uses the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Users {
    One,
    Several,
}

impl Default for Window {
    fn default() -> Self {
        Self { size: INITIAL, in_flight: 0, unloaded: None, loaded_commits: 0, samples_due: 0 }
    }
}

impl Window {
    /// Returns the cost that the next proposal may have, or 0 if it must wait. `waiting` is the cost of
    /// all commands that wait.
    pub(super) fn room(&self, waiting: u64) -> u64 {
        let limit = if self.samples_due > 0 { LIGHT } else { self.size };
        let free = limit.saturating_sub(self.in_flight);
        // A few proposals share the window. One would leave the leader idle while the followers work,
        // and many small ones cost more processor time.
        let share = (limit / 4).max(SHARE_MIN).min(limit);
        if free >= waiting.min(share / 3 * 2) { free.min(share) } else { 0 }
    }

    pub(super) fn begin(&mut self, cost: u64, was_limited: bool, users: Users) -> Flight {
        let was_alone = self.in_flight == 0;
        self.in_flight += cost;
        let delay_max = if users == Users::One { DELAY_IF_ALONE } else { DELAY_IF_SHARED };
        Flight { cost, was_limited, was_light: self.is_light(), was_alone, delay_max }
    }

    /// Ends a proposal. `took` is the time of its commit, unless it has failed.
    pub(super) fn end(&mut self, flight: Flight, took: Option<Duration>) {
        // A single large command is as little as a probe can send.
        let was_alone = self.samples_due > 0 && flight.was_alone && self.in_flight == flight.cost;
        let had_no_load = was_alone || (flight.was_light && self.is_light());
        self.in_flight -= flight.cost;
        match took {
            Some(took) if had_no_load => self.measure(took),
            Some(took) if flight.was_limited => self.adapt(flight, took),
            _ => {}
        }
    }

    /// The last command of a proposal may exceed its room.
    const fn is_light(&self) -> bool {
        self.in_flight <= 2 * LIGHT
    }

    fn measure(&mut self, took: Duration) {
        let [_, second, third] = self.unloaded.unwrap_or([took; SAMPLES]);
        self.unloaded = Some([second, third, took]);
        self.loaded_commits = 0;
        self.samples_due = self.samples_due.saturating_sub(1);
        self.resize(self.size);
    }

    /// The proposals of one round trip together change the size by the share by which they missed the target.
    fn adapt(&mut self, flight: Flight, took: Duration) {
        self.loaded_commits += 1;
        if self.loaded_commits == PROBE_AFTER {
            self.samples_due = SAMPLES;
        }
        let target = 2 * self.unloaded_time() + flight.delay_max;
        let change = (1.0 - took.div_duration_f64(target)).max(-0.5);
        self.resize(self.size.saturating_add_signed((flight.cost as f64 * change) as i64));
    }

    fn resize(&mut self, size: u64) {
        // On a busy machine, even a commit without load takes a millisecond or two.
        let waiting = self.unloaded_time().saturating_sub(Duration::from_millis(2));
        let for_slow_commits = MIN_PER_MS * waiting.as_millis() as u64;
        self.size = size.max(MIN).max(for_slow_commits).min(MAX);
    }

    fn unloaded_time(&self) -> Duration {
        let mut times = self.unloaded.unwrap_or_default();
        times.sort_unstable();
        times[SAMPLES / 2]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// An endless queue in front of a processor, and of a link that only delays.
    #[derive(Default)]
    struct Pipeline {
        window: Window,
        now: Duration,
        processor_free_at: Duration,
        /// With the times of their proposals and outcomes.
        flights: VecDeque<(Flight, Duration, Duration)>,
    }

    impl Pipeline {
        /// Returns the share of the processor that was used, and the median commit time.
        fn run(&mut self, per_command: Duration, delay: Duration) -> (f64, Duration) {
            let began = self.now;
            let mut used = Duration::ZERO;
            let mut commits = Vec::new();
            while commits.len() < 3_000 {
                while let cost @ 1.. = self.window.room(u64::MAX) {
                    let work = per_command.mul_f64(cost as f64 / COMMAND as f64);
                    used += work;
                    self.processor_free_at = self.processor_free_at.max(self.now) + work;
                    let flight = self.window.begin(cost, true, Users::Several);
                    self.flights.push_back((flight, self.now, self.processor_free_at + delay));
                }
                let (flight, proposed, committed) = self.flights.pop_front().unwrap();
                self.now = self.now.max(committed);
                let took = self.now.saturating_sub(proposed);
                self.window.end(flight, Some(took));
                commits.push(took);
            }
            commits.sort();
            (used.div_duration_f64(self.now.saturating_sub(began)), commits[commits.len() / 2])
        }
    }

    #[test]
    fn the_processor_stays_busy_and_commits_stay_quick_while_the_delay_changes() {
        for per_command in [2, 10].map(Duration::from_micros) {
            let mut pipeline = Pipeline::default();
            for delay in [300, 5_000, 2_000, 8_000, 300].map(Duration::from_micros) {
                pipeline.run(per_command, delay);
                let (used, commit) = pipeline.run(per_command, delay);
                let case = format!("{per_command:?}, {delay:?}: {used}, {commit:?}");
                assert!(used > 0.75, "{case}");
                assert!(commit < 2 * delay + Duration::from_micros(1_200), "{case}");
            }
        }
    }

    #[test]
    fn one_stall_does_not_open_the_window() {
        let mut window = Window::default();
        for took_ms in [1, 1, 900] {
            let flight = window.begin(COMMAND, false, Users::Several);
            window.end(flight, Some(Duration::from_millis(took_ms)));
        }
        assert_eq!(window.size, INITIAL);
    }
}
