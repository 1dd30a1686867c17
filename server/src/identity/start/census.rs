//! Counts the members: who still has its data, who is empty, and what an operator can do about it.

use std::collections::BTreeSet;

use leasehold_protocol::ids::NodeId;

use super::Facts;
use crate::identity::{Heritage, Missing, Remedy, Report, Roster};

/// Configured ids, with their peer addresses.
pub(super) type Voters = [(NodeId, String)];

pub(super) fn is_majority(nodes: &[NodeId], voters: &Voters) -> bool {
    2 * voters.iter().filter(|(node, _)| nodes.contains(node)).count() > voters.len()
}

impl Roster {
    /// Returns the sets of voters of which the cluster may need a majority.
    pub fn lists(&self) -> impl Iterator<Item = &Voters> {
        [&self.voters[..], &self.next].into_iter().filter(|list| !list.is_empty())
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.lists().flatten().map(|(node, _)| *node).collect()
    }
}

impl Facts<'_> {
    /// Returns the members that are remembered, or else those of the key `peers`.
    pub(super) fn roster(&self, heritage: &Heritage) -> Roster {
        heritage.binding_roster().cloned().unwrap_or_else(|| Roster {
            version: 0,
            voters: self.peers.clone().into_iter().collect(),
            next: Vec::new(),
        })
    }

    /// Returns the members that have answered, and whose reports fit.
    pub(super) fn nodes_that(
        &self,
        roster: &Roster,
        fits: impl Fn(&Report) -> bool,
    ) -> Vec<NodeId> {
        roster.nodes().into_iter().filter(|node| self.report(*node).is_some_and(&fits)).collect()
    }

    /// Whether any node that has answered is in a cluster with a quorum.
    pub fn sees_working_cluster(&self) -> bool {
        self.reports().any(|report| self.works(report))
    }

    /// Whether a node's cluster has the quorum that the node reports. A follower only knows that it hears a
    /// leader, and a leader without a majority still sends heartbeats. So the other voters must bear it out.
    pub(super) fn works(&self, reporter: &Report) -> bool {
        if !reporter.has_quorum || reporter.lacks_vote {
            return false;
        }
        let is_fellow = |report: &Report| report.heritage.cluster == reporter.heritage.cluster;
        let fellows = self.reports().filter(|report| is_fellow(report));
        let rosters = fellows.filter_map(|report| report.heritage.roster.as_ref());
        let Some(roster) = rosters.max_by_key(|roster| roster.version) else { return true };

        let votes = |report: &Report| is_fellow(report) && report.is_member() && !report.lacks_vote;
        let mut backers = self.nodes_that(roster, |report| votes(report) && report.has_quorum);
        // Silent voters get the benefit of the doubt, unless one that may be the leader denies the quorum.
        let denies = |report: &Report| votes(report) && !report.has_quorum;
        if self.nodes_that(roster, denies).is_empty() {
            backers.extend(roster.nodes().into_iter().filter(|node| self.report(*node).is_none()));
        }
        roster.lists().any(|voters| is_majority(&backers, voters))
    }

    pub(super) fn all_have_keep_dir(&self, roster: &Roster) -> bool {
        self.nodes_that(roster, |report| !report.settings().has_keep_dir).is_empty()
    }

    /// Whether enough voters still have their data.
    pub(super) fn could_elect(&self, roster: &Roster) -> bool {
        let voters = self.nodes_that(roster, |report| {
            // It has promised itself to this node's cluster, and is about to run.
            let is_late_founder = self.me.is_member() && report.record() == self.me.record();
            (report.is_member() || is_late_founder) && !report.lacks_vote
        });
        roster.lists().all(|list| is_majority(&voters, list))
    }

    pub(super) fn missing(&self, roster: &Roster) -> Missing {
        let survivors = self.nodes_that(roster, Report::is_member);
        let empty = self.nodes_that(roster, Report::is_empty);
        let is_silent = |node: &NodeId| !survivors.contains(node) && !empty.contains(node);
        let silent = roster.nodes().into_iter().filter(is_silent).collect();
        let remedy = self.remedy(roster, &empty, &survivors);
        Missing { silent, empty, survivors, remedy }
    }

    fn remedy(&self, roster: &Roster, empty: &[NodeId], survivors: &[NodeId]) -> Remedy {
        let suffice = |nodes: &[NodeId]| roster.lists().any(|voters| is_majority(nodes, voters));
        let knows_tokens =
            |report: &Report| report.heritage.is_known() || report.heritage.restore.is_some();
        // Every other remedy empties the data directories, and relies on what `keep-dir` has.
        let can_inherit = self.all_have_keep_dir(roster) && self.reports().any(knows_tokens);
        let is_restoring =
            survivors.is_empty() && self.reports().any(|report| report.heritage.restore.is_some());
        if !can_inherit && is_restoring {
            Remedy::MoreMachines
        } else if !can_inherit {
            self.best_survivor(survivors).map_or(Remedy::Restore, Remedy::Recover)
        } else if suffice(empty) {
            Remedy::Bootstrap
        } else if suffice(&[empty, survivors].concat()) {
            Remedy::EmptySurvivors
        } else {
            Remedy::MoreMachines
        }
    }

    /// Returns the node with the data of the latest cluster, and then with the latest policy.
    fn best_survivor(&self, survivors: &[NodeId]) -> Option<NodeId> {
        survivors.iter().copied().max_by_key(|node| {
            let report = self.report(*node).expect("a survivor has answered");
            (report.heritage.token_base, report.heritage.policy, !report.lacks_vote)
        })
    }

    /// Whether a majority that bootstraps a cluster without this node would wait for its longest TTL.
    pub(super) fn majority_knows_ttl(&self, roster: &Roster) -> bool {
        // Without `keep-dir`, nothing that they store would outlast their data.
        if !self.settings().has_keep_dir {
            return true;
        }
        let ttl_ms = self.settings().ttl_ms_max;
        let mut informed = self.nodes_that(roster, |report| report.heritage.ttl_ms >= ttl_ms);
        informed.push(self.configured_id);
        is_majority(&informed, &roster.voters)
    }
}
