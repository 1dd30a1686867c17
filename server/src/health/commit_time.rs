//! How long the links and disks need for a commit of this node. The shards size their windows
//! by these times (`shard::window`, `shard::byte_window`). Does no I/O.
//!
//! They must not grow with the load, or a window would widen itself. But at a busy core, a probe and the end of a sync
//! wait like everything else. So the nodes' pauses are subtracted from each measurement, down to the best one that
//! there has been. And of the last rounds, only the best counts.
//!
//! A probe also waits in the queue of a full link, which looks just like a longer link. So the window for bytes
//! gets a time from the shortest round trips that there have been.
//!
//! The times do not depend on who leads, so a new leader knows them at once.
//!
//! If all nodes restart under full load, the first measurements are distorted. Light clients then wait longer,
//! until the load eases or the measurements settle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use leasehold_protocol::health::{LinkHealth, NodeHealth};
use leasehold_protocol::ids::NodeId;

use super::link::OVERDUE;
use super::series::{from_micros, millis};
use crate::raft::CommitTimes;

/// The best of so many rounds counts. So a link or a disk that has become slower counts after about a second.
const ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct CommitTime {
    voters: BTreeMap<NodeId, Voter>,
    /// The times of the last rounds, the oldest first.
    rounds: VecDeque<CommitTimes>,
}

/// What a node has reported of itself, and what this one knows of the link to it.
#[derive(Clone, Copy, Debug, Default)]
struct Voter {
    pause: Duration,
    /// Of its last round that had any. That of an idle node has none.
    sync: Option<Duration>,
    quickest_sync: Option<Duration>,
    /// Unlike the link's baseline, it never rises, not even if the link is full for hours.
    shortest_round_trip: Option<Duration>,
}

impl Voter {
    fn learn_link(&mut self, link: &LinkHealth) {
        let baseline = link.baseline_us.map(from_micros);
        self.shortest_round_trip = self.shortest_round_trip.into_iter().chain(baseline).min();
    }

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
    /// Adds a round's reports, which include `own`, and returns the times. `voters` has a set for each majority
    /// that a shard needs.
    pub(super) fn push(
        &mut self,
        own: &NodeHealth,
        reports: &[NodeHealth],
        voters: &BTreeSet<BTreeSet<NodeId>>,
    ) -> CommitTimes {
        self.voters
            .retain(|node, _| own.links.iter().any(|link| link.peer == *node) || *node == own.node);
        for report in reports {
            self.voters.entry(report.node).or_default().learn(report);
        }
        for link in &own.links {
            self.voters.entry(link.peer).or_default().learn_link(link);
        }
        let majorities = voters.iter().filter_map(|set| self.of_majority(own, set));
        self.rounds.extend(majorities.reduce(|one, other| each(one, other, Duration::max)));
        if self.rounds.len() > ROUNDS {
            self.rounds.pop_front();
        }
        let rounds = self.rounds.iter().copied();
        rounds.reduce(|one, other| each(one, other, Duration::min)).unwrap_or_default()
    }

    /// Returns the times until the quickest majority of the voters has stored an entry.
    fn of_majority(&self, own: &NodeHealth, voters: &BTreeSet<NodeId>) -> Option<CommitTimes> {
        // A link that answers probes may still drop large packets, and so all entries.
        let is_failing = |node| {
            own.links.iter().any(|link| link.peer == node && link.silent_ms >= millis(OVERDUE))
        };
        let ranked = |node: &NodeId| Some((is_failing(*node), self.of_voter(own, *node)?));
        let mut ranking: Vec<_> = voters.iter().filter_map(ranked).collect();
        ranking.sort_unstable_by_key(|(is_failing, times)| (*is_failing, times.expected));
        let majority = ranking.get(..=voters.len() / 2)?.iter().map(|(_, times)| *times);
        majority.reduce(|one, other| each(one, other, Duration::max))
    }

    fn of_voter(&self, own: &NodeHealth, node: NodeId) -> Option<CommitTimes> {
        let me = self.voters[&own.node];
        let voter = self.voters.get(&node).copied().unwrap_or_default();
        // A voter that has not reported a sync yet probably has the same kind of disk.
        let sync = voter.sync.or(me.sync).unwrap_or_default();
        if node == own.node {
            return Some(CommitTimes { expected: sync, on_empty_links: sync });
        }
        // An unanswered probe counts with its age, so a dead voter is not among the quickest. A link that has not
        // answered yet thus counts as slow. That is the lesser harm: a window that is too wide costs light clients
        // milliseconds, but one that is too narrow for its links starves everybody.
        let link = own.links.iter().find(|link| link.peer == node)?;
        let on_link = from_micros(link.round_trip_us.latest).saturating_sub(me.pause + voter.pause);
        Some(CommitTimes {
            expected: on_link.max(from_micros(link.baseline_us.unwrap_or(0))) + sync,
            on_empty_links: voter.shortest_round_trip.unwrap_or_default() + sync,
        })
    }
}

/// Chooses each of the times separately.
fn each(
    one: CommitTimes,
    other: CommitTimes,
    choose: fn(Duration, Duration) -> Duration,
) -> CommitTimes {
    CommitTimes {
        expected: choose(one.expected, other.expected),
        on_empty_links: choose(one.on_empty_links, other.on_empty_links),
    }
}

#[cfg(test)]
mod tests {
    use super::super::reports::samples::{change_links, healthy, steady};
    use super::*;

    /// Returns the expected time of node 1 after one more round, in microseconds.
    fn push(time: &mut CommitTime, reports: &[NodeHealth]) -> u128 {
        push_both(time, reports).expected.as_micros()
    }

    fn push_both(time: &mut CommitTime, reports: &[NodeHealth]) -> CommitTimes {
        let voters = BTreeSet::from([reports.iter().map(|report| report.node).collect()]);
        time.push(&reports[0], reports, &voters)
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
    fn the_time_on_empty_links_does_not_rise_with_their_baselines() {
        let mut time = CommitTime::default();
        push(&mut time, &healthy(3));
        let mut full = with_round_trips(40_000, 40_000);
        change_links(&mut full, 1, &[2, 3], |link| link.baseline_us = Some(40_000));
        push_rounds(&mut time, &full);
        assert_eq!(push_both(&mut time, &full).on_empty_links.as_micros(), 1_500);
    }

    #[test]
    fn a_failing_link_counts_only_if_the_majority_needs_it() {
        for (failing, expected_us) in [(&[2][..], 40_500), (&[2, 3], 2_500)] {
            let mut reports = with_round_trips(2_000, 40_000);
            change_links(&mut reports, 1, failing, |link| link.silent_ms = millis(OVERDUE));
            assert_eq!(push(&mut CommitTime::default(), &reports), expected_us, "{failing:?}");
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
