//! The recent reports of all nodes, and the commit time that they predict for each possible leader.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_protocol::health::{LinkHealth, NodeHealth};
use leasehold_protocol::ids::NodeId;

use super::series::{from_micros, millis};
use crate::admin::SYNC_HANGS_MS;
use crate::quorum::{self, Flaw};
use crate::raft::{Cause, Voter};

/// Age from which a report is dropped, in milliseconds. The report of a dead node must be gone before
/// the links to that node count as broken.
pub(super) const REPORT_AGE_MS_MAX: u32 = 2_500;
/// Time without an answer from which the other end's view of a link counts too, in milliseconds.
const SILENT_MS: u32 = 200;
/// What a lost packet costs a client with Linux's default retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// A leader commits without its own disk. But with syncs of this length, its log backs up.
const LEADER_SYNC_MAX: Duration = Duration::from_secs(1);
/// The typical pause up to which a node is merely busy.
const HARMLESS_PAUSE: Duration = Duration::from_millis(3);

#[derive(Clone, Copy)]
pub(super) struct Reports<'a>(pub(super) &'a [NodeHealth]);

impl<'a> Reports<'a> {
    pub(super) fn node(self, node: NodeId) -> Option<&'a NodeHealth> {
        self.0.iter().find(|report| report.node == node)
    }

    /// Returns what the two ends have measured of their link, `from` first.
    pub(super) fn link(self, from: NodeId, to: NodeId) -> impl Iterator<Item = &'a LinkHealth> {
        let measured = move |(from, to): (NodeId, NodeId)| {
            self.node(from)?.links.iter().find(|link| link.peer == to)
        };
        [(from, to), (to, from)].into_iter().filter_map(measured)
    }

    /// Returns the voters that could lead a shard now. `me` is among them whatever its flaws.
    pub(super) fn voters(
        self,
        voters: &BTreeSet<NodeId>,
        me: NodeId,
        flaws: &[Flaw],
    ) -> Vec<Voter> {
        let reports = voters.iter().filter_map(|node| self.node(*node));
        let voter = |report: &NodeHealth| {
            // If all nodes pause, chance decides whose probes fall between the pauses. A successor
            // that pauses therefore gets a surcharge.
            let pause = from_micros(report.pause_us.typical).saturating_sub(HARMLESS_PAUSE);
            let surcharge = if report.node == me { Duration::ZERO } else { 4 * pause };
            // This is also how a leader finds that it cannot go on.
            let time =
                self.commit_time(report, voters).filter(|time| millis(*time) < SYNC_HANGS_MS)?;
            Some(Voter {
                node: report.node,
                priority: report.leader_priority,
                commit_time: time + surcharge,
            })
        };
        let can_lead =
            |node| quorum::can_commit(std::slice::from_ref(voters), Some(node), flaws).is_ok();
        reports
            .filter(|report| report.node == me || can_lead(report.node))
            .filter_map(voter)
            .collect()
    }

    /// Returns what contributes most to a node's commit time.
    pub(super) fn cause(self, node: NodeId, voters: &BTreeSet<NodeId>) -> Cause {
        let Some(report) = self.node(node) else { return Cause::Network };
        let commit_time = self.commit_time(report, voters).unwrap_or(Duration::MAX);
        // A pause also delays the node's probes, so it is counted more than once.
        let pause = from_micros(report.pause_us.typical.max(report.pause_us.latest));
        if from_micros(report.sync_us.latest) >= LEADER_SYNC_MAX {
            Cause::Disk
        } else if pause * 5 >= commit_time {
            Cause::Pauses
        } else {
            Cause::Network
        }
    }

    /// Predicts the time until a majority of the voters has stored an entry of this leader.
    fn commit_time(self, leader: &NodeHealth, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        let own_sync = from_micros(leader.sync_us.latest);
        let stored = |voter: &NodeId| {
            // Without its report, a node is taken to sync as fast as the leader.
            let sync = self.node(*voter).map_or(own_sync, |it| from_micros(it.sync_us.latest));
            if *voter == leader.node {
                return Some(sync);
            }
            let ends = || self.link(leader.node, *voter);
            // The last report of a leader that has died does not show that.
            let silent = ends().filter(|link| link.silent_ms >= SILENT_MS);
            let round_trip_us = ends().take(1).chain(silent).map(|link| link.round_trip_us.latest);
            let round_trip = from_micros(round_trip_us.max()?);
            let loss = ends().map(|link| link.loss_permille.latest).max()?;
            Some(round_trip + RETRANSMISSION * loss / 1000 + sync)
        };
        let mut times: Vec<_> = voters.iter().filter_map(stored).collect();
        times.sort_unstable();
        let backlog = if own_sync >= LEADER_SYNC_MAX { own_sync } else { Duration::ZERO };
        Some(from_micros(leader.pause_us.latest) + backlog.max(*times.get(voters.len() / 2)?))
    }
}

pub(super) fn hangs(report: &NodeHealth) -> bool {
    report.unfinished_sync_ms >= SYNC_HANGS_MS
}

/// Reports for tests.
#[cfg(test)]
pub(super) mod samples {
    use leasehold_protocol::health::Measurement;

    use super::*;

    pub(in crate::health) fn steady(value: u32) -> Measurement {
        Measurement { latest: value, typical: value }
    }

    /// Returns the reports of healthy nodes with links of 1 ms and syncs of 0.5 ms.
    pub(in crate::health) fn healthy(nodes: u64) -> Vec<NodeHealth> {
        let link = |peer| LinkHealth {
            peer: NodeId(peer),
            round_trip_us: steady(1_000),
            baseline_us: Some(1_000),
            loss_permille: steady(0),
            silent_ms: 0,
        };
        let report = |node| NodeHealth {
            node: NodeId(node),
            age_ms: 0,
            uptime_ms: 60_000,
            zone: String::new(),
            leader_priority: 0,
            is_ready: true,
            pause_us: steady(0),
            sync_us: steady(500),
            unfinished_sync_ms: 0,
            links: (1..=nodes).filter(|peer| *peer != node).map(link).collect(),
        };
        (1..=nodes).map(report).collect()
    }

    /// Changes both ends of the links between `node` and `peers`.
    pub(in crate::health) fn change_links(
        reports: &mut [NodeHealth],
        node: u64,
        peers: &[u64],
        change: impl Fn(&mut LinkHealth),
    ) {
        for report in reports {
            let is_meant = |link: &&mut LinkHealth| {
                let ends = [(report.node.0, link.peer.0), (link.peer.0, report.node.0)];
                ends.iter().any(|(one, other)| *one == node && peers.contains(other))
            };
            report.links.iter_mut().filter(is_meant).for_each(&change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::samples::{change_links, healthy, steady};
    use super::*;

    /// Returns the commit time of each voter that could lead, in microseconds.
    fn times(reports: &[NodeHealth], nodes: u64) -> Vec<(u64, u128)> {
        let unready = reports.iter().filter(|it| !it.is_ready).map(|it| Flaw::Unready(it.node));
        let (all, flaws) = ((1..=nodes).map(NodeId).collect(), unready.collect::<Vec<_>>());
        let voters = Reports(reports).voters(&all, NodeId(1), &flaws);
        voters.iter().map(|voter| (voter.node.0, voter.commit_time.as_micros())).collect()
    }

    #[test]
    fn only_the_fastest_majority_counts() {
        let mut reports = healthy(5);
        change_links(&mut reports, 1, &[2, 3], |link| link.round_trip_us = steady(30_000));
        reports[0].sync_us = steady(400);
        assert!(times(&reports, 5).iter().all(|(_, time)| *time == 1_500));
        change_links(&mut reports, 1, &[4], |link| link.loss_permille = steady(100));
        assert_eq!(times(&reports, 5)[..2], [(1, 21_500), (2, 1_500)]);
    }

    #[test]
    fn a_leaders_own_disk_counts_only_if_it_is_very_slow() {
        let mut reports = healthy(3);
        reports[0].sync_us = steady(100_000);
        assert_eq!(times(&reports, 3), [(1, 1_500), (2, 1_500), (3, 1_500)]);
        reports[0].sync_us = steady(2_000_000);
        assert_eq!(times(&reports, 3)[0], (1, 2_000_000));
        reports[0].sync_us = steady(SYNC_HANGS_MS * 1_000);
        assert_eq!(times(&reports, 3), [(2, 1_500), (3, 1_500)]);
    }

    #[test]
    fn no_node_can_lead_whose_majority_needs_a_hung_or_a_dead_one() {
        let mut reports = healthy(3);
        reports[0].sync_us = steady(SYNC_HANGS_MS * 1_000);
        change_links(&mut reports, 3, &[1, 2], |link| link.round_trip_us = steady(9_000_000));
        assert_eq!(times(&reports[..2], 3), []);
    }

    #[test]
    fn a_node_that_pauses_is_no_better_than_a_leader_that_pauses() {
        let mut reports = healthy(3);
        for report in &mut reports {
            report.pause_us = steady(43_000);
        }
        assert_eq!(times(&reports, 3), [(1, 44_500), (2, 204_500), (3, 204_500)]);
    }

    #[test]
    fn a_dead_node_is_slow_although_its_last_report_is_good() {
        let mut reports = healthy(3);
        for link in reports[..2].iter_mut().map(|report| &mut report.links[1]) {
            (link.silent_ms, link.round_trip_us) = (900, steady(900_000));
        }
        assert_eq!(times(&reports, 3), [(1, 1_500), (2, 1_500), (3, 900_500)]);
    }

    #[test]
    fn a_node_that_is_not_ready_or_does_not_report_cannot_lead() {
        let mut reports = healthy(3);
        reports.pop();
        assert_eq!(times(&reports, 3), [(1, 1_500), (2, 1_500)]);
        reports[1].is_ready = false;
        assert_eq!(times(&reports, 3), [(1, 1_500)]);
    }
}
