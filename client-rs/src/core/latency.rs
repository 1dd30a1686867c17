//! `Latency`: a summary of round trips, for a client's metrics.

use std::time::Duration;

/// The times from requests to their answers. Two readings give the mean of the time between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Latency {
    /// The number of answers.
    pub count: u64,
    /// The sum of their times.
    pub sum: Duration,
    /// The latest time.
    pub last: Duration,
    /// The longest time.
    pub max: Duration,
}

impl Latency {
    pub(super) fn record(&mut self, took: Duration) {
        *self = Self {
            count: self.count + 1,
            sum: self.sum + took,
            last: took,
            max: self.max.max(took),
        };
    }
}
