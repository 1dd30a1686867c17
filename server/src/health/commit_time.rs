//! How long the links and disks need for a commit of this node. The shards size their windows
//! by that time (`shard::window`). Does no I/O.
//!
//! It must not grow with the load, or a window would widen itself. But at a busy core, a probe and the end of a sync
//! wait like everything else. So the nodes' pauses are subtracted from each measurement, down to the best one that
//! there has been. And of the last rounds, only the best counts.
//!
//! The time does not depend on who leads, so a new leader knows it at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use leasehold_protocol::health::NodeHealth;
use leasehold_protocol::ids::NodeId;

use super::series::from_micros;

/// The best of so many rounds counts. So a link or a disk that has become slower counts after about a second.
const ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct CommitTime {
    voters: BTreeMap<NodeId, Voter>,
    /// The times of the last rounds, the oldest first.
    rounds: VecDeque<Duration>,
}

/// What a node has reported of itself.
#[derive(Clone, Copy, Debug, Default)]
struct Voter {
    pause: Duration,
    /// Of its last round that had any. That of an idle node has none.
    sync: Option<Duration>,
    quickest_sync: Option<Duration>,
}

impl Voter {
    fn learn(&mut self, report: &NodeHealth) {
        self.pause = from_micros(report.pause_us.latest.max(report.pause_us.typical));
        let measured = from_micros(report.sync_us.latest);
        if !measured.is_zero() {
            let quickest = self.quickest_sync.map_or(measured, |quickest| quickest.min(measured));
            self.quickest_sync = Some(quickest);
            self.sync = Some(measured.saturating_sub(self.pause).max(quickest));
        }
    }
}

impl CommitTime {
    /// Adds a round's reports, and returns the time. `voters` has a set for each majority that a shard needs.
    pub(super) fn push<'a>(
        &mut self,
        own: &'a NodeHealth,
        others: impl Iterator<Item = &'a NodeHealth>,
        voters: &BTreeSet<BTreeSet<NodeId>>,
    ) -> Duration {
        self.voters
            .retain(|node, _| own.links.iter().any(|link| link.peer == *node) || *node == own.node);
        for report in others.chain([own]) {
            self.voters.entry(report.node).or_default().learn(report);
        }
        self.rounds.extend(voters.iter().filter_map(|set| self.of_majority(own, set)).max());
        if self.rounds.len() > ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.iter().min().copied().unwrap_or_default()
    }

    /// Returns the time until the quickest majority of the voters has stored an entry.
    fn of_majority(&self, own: &NodeHealth, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        let mut times: Vec<_> =
            voters.iter().filter_map(|node| self.of_voter(own, *node)).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied()
    }

    fn of_voter(&self, own: &NodeHealth, node: NodeId) -> Option<Duration> {
        let me = self.voters[&own.node];
        let voter = self.voters.get(&node).copied().unwrap_or_default();
        // A voter that has not reported a sync yet probably has the same kind of disk.
        let sync = voter.sync.or(me.sync).unwrap_or_default();
        if node == own.node {
            return Some(sync);
        }
        // An unanswered probe counts with its age, so a dead voter is not among the quickest. A link that has not
        // answered yet thus counts as slow. That is the lesser harm: a window that is too wide costs light clients
        // milliseconds, but one that is too narrow for its links starves everybody.
        let link = own.links.iter().find(|link| link.peer == node)?;
        let on_link = from_micros(link.round_trip_us.latest).saturating_sub(me.pause + voter.pause);
        Some(on_link.max(from_micros(link.baseline_us.unwrap_or(0))) + sync)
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

    /// Returns the time after each of so many equal rounds.
    fn push_rounds(time: &mut CommitTime, reports: &[NodeHealth]) -> [u128; ROUNDS] {
        [(); ROUNDS].map(|()| push(time, reports))
    }

    #[test]
    fn the_first_round_gives_the_time_of_the_quickest_majority() {
        let mut slow_followers = healthy(3);
        slow_followers[1..].iter_mut().for_each(|report| report.sync_us = steady(8_000));
        let cases = [
            ("a single node", healthy(1), 500),
            ("one near follower", with_round_trips(40_000, 2_000), 2_500),
            ("followers with slow disks", slow_followers, 9_000),
        ];
        for (name, reports, expected_us) in cases {
            assert_eq!(push(&mut CommitTime::default(), &reports), expected_us, "{name}");
        }
    }

    #[test]
    fn a_slower_link_counts_when_it_has_lasted_and_a_faster_one_at_once() {
        let mut time = CommitTime::default();
        push(&mut time, &healthy(3));
        let slower = with_round_trips(20_000, 40_000);
        assert_eq!(push_rounds(&mut time, &slower), [1_500, 1_500, 1_500, 20_500]);
        assert_eq!(push(&mut time, &healthy(3)), 1_500);
    }

    #[test]
    fn what_waits_for_busy_nodes_is_no_slower_link_or_disk() {
        for pause_us in [3_000, 30_000] {
            let mut time = CommitTime::default();
            push(&mut time, &healthy(3));
            let mut busy = with_round_trips(7_000, 7_000);
            for report in &mut busy {
                report.pause_us = steady(pause_us);
                report.sync_us = steady(3_500);
            }
            assert_eq!(push_rounds(&mut time, &busy), [1_500; ROUNDS], "{pause_us}");
        }
    }

    #[test]
    fn an_idle_disk_is_as_slow_as_its_last_sync() {
        let mut time = CommitTime::default();
        let mut reports = healthy(3);
        push(&mut time, &reports);
        for report in &mut reports {
            report.sync_us = steady(0);
        }
        assert_eq!(push_rounds(&mut time, &reports), [1_500; ROUNDS]);
    }
}
