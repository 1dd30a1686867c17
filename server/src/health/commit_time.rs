//! How long the links and disks need for a commit of this node, whatever its load. The shards size their windows
//! by that time (`shard::window`). Does no I/O.
//!
//! It must not grow with the load, or a window would widen itself. So the pauses of the nodes do not count, and
//! neither does a round in which a probe or a sync had to wait. It does not depend on who leads, so a new leader
//! knows it at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use leasehold_protocol::health::NodeHealth;
use leasehold_protocol::ids::NodeId;

use super::series::from_micros;

/// The best of so many rounds counts. So a link or a disk that has become slower counts after about a second.
const ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct CommitTime {
    /// The last sync that each node has reported. A round of an idle node has none.
    syncs: BTreeMap<NodeId, Duration>,
    /// The times of the last rounds, the oldest first.
    rounds: VecDeque<Duration>,
}

impl CommitTime {
    /// Adds a round's reports, and returns the time. `voters` has a set for each majority that a shard needs.
    pub(super) fn push<'a>(
        &mut self,
        own: &'a NodeHealth,
        others: impl Iterator<Item = &'a NodeHealth>,
        voters: &BTreeSet<BTreeSet<NodeId>>,
    ) -> Duration {
        for report in others.chain([own]).filter(|report| report.sync_us.latest > 0) {
            self.syncs.insert(report.node, from_micros(report.sync_us.latest));
        }
        self.rounds.extend(voters.iter().filter_map(|set| self.of_majority(own, set)).max());
        if self.rounds.len() > ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.iter().min().copied().unwrap_or_default()
    }

    /// Returns the time until the quickest majority of the voters has stored an entry.
    fn of_majority(&self, own: &NodeHealth, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        let own_sync = self.syncs.get(&own.node).copied().unwrap_or_default();
        let stored = |voter: &NodeId| {
            if *voter == own.node {
                return Some(own_sync);
            }
            // An unanswered probe counts with its age, so a dead voter is not among the quickest.
            let link = own.links.iter().find(|link| link.peer == *voter)?;
            // A voter that has not reported a sync yet probably has the same kind of disk.
            let sync = self.syncs.get(voter).copied().unwrap_or(own_sync);
            Some(from_micros(link.round_trip_us.latest) + sync)
        };
        let mut times: Vec<_> = voters.iter().filter_map(stored).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::super::reports::samples::{change_links, healthy, steady};
    use super::*;

    /// Returns the time of node 1 after one more round, in microseconds.
    fn push(time: &mut CommitTime, reports: &[NodeHealth]) -> u128 {
        let voters = BTreeSet::from([reports.iter().map(|report| report.node).collect()]);
        time.push(&reports[0], reports[1..].iter(), &voters).as_micros()
    }

    fn with_round_trips(second_us: u32, third_us: u32) -> Vec<NodeHealth> {
        let mut reports = healthy(3);
        change_links(&mut reports, 1, &[2], |link| link.round_trip_us = steady(second_us));
        change_links(&mut reports, 1, &[3], |link| link.round_trip_us = steady(third_us));
        reports
    }

    #[test]
    fn the_first_round_gives_the_time_of_the_quickest_majority() {
        let mut slow_followers = healthy(3);
        slow_followers[1..].iter_mut().for_each(|report| report.sync_us = steady(8_000));
        let mut pausing = healthy(3);
        pausing[0].pause_us = steady(30_000);
        let cases = [
            ("a single node", healthy(1), 500),
            ("one near follower", with_round_trips(40_000, 2_000), 2_500),
            ("followers with slow disks", slow_followers, 9_000),
            ("a busy node", pausing, 1_500),
        ];
        for (name, reports, expected_us) in cases {
            assert_eq!(push(&mut CommitTime::default(), &reports), expected_us, "{name}");
        }
    }

    #[test]
    fn a_slower_link_counts_when_it_has_lasted_and_a_faster_one_at_once() {
        let mut time = CommitTime::default();
        let times = [1_000, 20_000, 20_000, 20_000, 20_000, 1_000]
            .map(|round_trip_us| push(&mut time, &with_round_trips(round_trip_us, 40_000)));
        assert_eq!(times, [1_500, 1_500, 1_500, 1_500, 20_500, 1_500]);
    }

    #[test]
    fn an_idle_disk_is_as_slow_as_its_last_sync() {
        let mut time = CommitTime::default();
        let mut reports = healthy(3);
        push(&mut time, &reports);
        reports.iter_mut().for_each(|report| report.sync_us = steady(0));
        assert_eq!([(); 2 * ROUNDS].map(|()| push(&mut time, &reports)), [1_500; 2 * ROUNDS]);
    }
}
