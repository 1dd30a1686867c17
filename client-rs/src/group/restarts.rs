//! What a worker remembers of the failures of its work.

use std::collections::BTreeMap;

use super::backoff::{PAUSE_MAX, Start};
use super::partition::{Partition, PartitionMonitor};
use crate::clock::BootTime;

/// After this many failures in a row, the fault is more likely the worker's than a passing one.
const HOPELESS_AFTER: u32 = 3;

/// The runs of a worker's work, by partition.
pub(super) struct Restarts {
    backs_off: bool,
    /// The last run of each partition.
    runs: BTreeMap<u32, (Start, PartitionMonitor)>,
    /// The runs that follow a failure, until they count as healthy.
    failing: BTreeMap<u32, Start>,
}

impl Restarts {
    pub(super) const fn new(backs_off: bool) -> Self {
        Self { backs_off, runs: BTreeMap::new(), failing: BTreeMap::new() }
    }

    /// Returns when the work of a partition that was just granted may start.
    pub(super) fn plan(&mut self, now: BootTime, partition: &Partition) -> BootTime {
        let number = partition.number();
        let mut start = match self.runs.get(&number) {
            Some((last, run)) if run.was_stopped_before(last.at) => last.resume(now),
            last => Start::plan(now, last.and_then(|(last, run)| Some((*last, run.failed_at()?)))),
        };
        if !self.backs_off {
            start.at = now;
        }
        self.runs.insert(number, (start, partition.monitor()));
        self.failing.remove(&number);
        self.failing.extend((start.failures > 0).then_some((number, start)));
        start.at
    }

    /// Records that the worker has released a partition, or lost it.
    pub(super) fn ended(&mut self, number: u32) {
        if self.runs.get(&number).is_some_and(|(_, run)| run.failed_at().is_none()) {
            self.failing.remove(&number);
        }
    }

    /// Returns whether a partition's work keeps failing, and has not started again yet.
    pub(super) fn is_hopeless(&self, now: BootTime, number: u32) -> bool {
        self.failing.get(&number).is_some_and(|it| it.failures >= HOPELESS_AFTER && now <= it.at)
    }

    /// Returns the partitions whose work has failed and is not healthy yet, in ascending order.
    pub(super) fn failing(&mut self, now: BootTime) -> Vec<u32> {
        self.failing.retain(|_, start| now < start.at.after(PAUSE_MAX));
        self.failing.keys().copied().collect()
    }

    /// Returns when the result of `failing` changes by itself.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.failing.values().map(|start| start.at.after(PAUSE_MAX)).min()
    }
}
