//! The values of one quantity in the last rounds.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_protocol::health::Measurement;

/// Number of rounds whose median is the typical value.
const ROUNDS: usize = 12;

/// Starts as zeroes, so that a slow start is not typical.
#[derive(Clone, Debug)]
pub(super) struct Series(VecDeque<u32>);

impl Default for Series {
    fn default() -> Self {
        Self([0; ROUNDS].into())
    }
}

impl Series {
    /// Adds the value of a round.
    pub(super) fn push(&mut self, latest: u32) -> Measurement {
        self.0.pop_front();
        self.0.push_back(latest);
        let mut sorted: [u32; ROUNDS] = std::array::from_fn(|round| self.0[round]);
        sorted.sort_unstable();
        Measurement { latest, typical: sorted[ROUNDS / 2] }
    }
}

pub(super) fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

pub(super) fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

pub(super) fn from_micros(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}
