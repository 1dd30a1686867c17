//! How much work may be between its proposal and its outcome.
//!
//! The log is applied in order, so a command waits for everything that is in flight, however fair the
//! queue in front of it is. But too little in flight wastes slow disks and links. So the window has a part that
//! keeps the processors busy, and a part for the time that a commit spends on links and disks (`health::commit_time`).
//!
//! The size depends on nothing else, and above all not on how long commits have taken. So an overload, a stall or
//! a change of leader leaves nothing behind from which it would have to recover.
//!
//! A full link delays the probes too, so this window does not protect links. `byte_window` does.
//!
//! Sizes are in the units of `cost`.
//!
//! On slow links and disks, the window lets a shard commit at most about 170,000 commands a second, or a
//! quarter of that if each has its own connection.
//!
//! Rejected:
//!
//! - A fixed window. One that suits memory wastes a slow disk or link.
//! - A larger window. A quiet client waits 30 to 40 % longer beside large values or many connections.
//! - A larger window for a lone client. One command of a cron job then changes that client's throughput.
//! - Sizing it by observed commits. That needs the time without load, which a new leader under load cannot
//!   measure. On links of 20 ms, a change of leader cut the rate to a quarter for ten seconds.
//! - Sizing it by the predicted commits of `raft::placement`, or by raw round trips and syncs. These grow with
//!   the load, and so would the window.
//! - Sizing it by a link's baseline. That takes minutes to follow a link that slows down.

use std::time::Duration;

use super::cost::COMMAND;

/// Enough for the leader to work on one proposal while the followers work on another.
pub(super) const MIN: u64 = 2 * SHARE_MIN;
/// About what the nodes can apply in a millisecond.
const PER_MS: u64 = 170 * COMMAND;
const MAX: u64 = 11 * 1024 * COMMAND;
/// Each entry has a fixed price, so the window is not divided into smaller proposals than this.
const SHARE_MIN: u64 = 128 * COMMAND;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    size: u64,
}

impl Window {
    /// Returns the window for links and disks that need this long for a commit.
    pub(super) fn new(expected_commit: Duration) -> Self {
        let for_waiting = PER_MS.saturating_mul(expected_commit.as_micros() as u64) / 1_000;
        Self { size: (MIN + for_waiting).min(MAX) }
    }

    /// Returns the cost that the next proposal may have, or 0 if it must wait. `waiting` is the cost of
    /// all commands that wait.
    pub(super) fn room(self, in_flight: u64, waiting: u64) -> u64 {
        let free = self.size.saturating_sub(in_flight);
        // A few proposals share the window. One would leave the leader idle while the followers work,
        // and many small ones cost more processor time.
        let share = (self.size / 4).max(SHARE_MIN);
        if free >= waiting.min(share / 3 * 2) { free.min(share) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commands of each proposal that an endless queue gets into an empty window.
    fn proposals(expected_commit: Duration) -> Vec<u64> {
        let window = Window::new(expected_commit);
        let mut costs = Vec::new();
        while let cost @ 1.. = window.room(costs.iter().sum(), u64::MAX) {
            costs.push(cost);
        }
        costs.iter().map(|cost| cost / COMMAND).collect()
    }

    #[test]
    fn a_few_proposals_fill_a_window_that_grows_with_links_and_disks_up_to_a_limit() {
        assert_eq!(proposals(Duration::ZERO), [128; 2]);
        assert_eq!(proposals(Duration::from_millis(20)), [914; 4]);
        assert_eq!(proposals(Duration::from_hours(1)), [2_816; 4]);
    }

    #[test]
    fn a_small_rest_of_the_window_takes_only_a_short_queue() {
        let window = Window::new(Duration::ZERO);
        let rooms = [COMMAND, MIN].map(|waiting| window.room(MIN - 10 * COMMAND, waiting));
        assert_eq!(rooms, [10 * COMMAND, 0]);
    }
}
