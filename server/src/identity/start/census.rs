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
        if !self.reports().any(knows_tokens) {
            // Only a missing node or a backup can tell how high the tokens were.
            Remedy::MoreMachines
        } else if suffice(empty) {
            Remedy::Bootstrap
        } else if suffice(&[empty, survivors].concat()) {
            Remedy::EmptySurvivors
        } else {
            Remedy::MoreMachines
        }
    }

    /// Whether a majority that bootstraps a cluster without this node would wait for its longest TTL.
    pub(super) fn majority_knows_ttl(&self, roster: &Roster) -> bool {
        // Without `keep-dir`, nothing that they store would outlast their data.
        if !self.settings().has_keep_dir {
            return true;
        }
        let ttl_ms = self.settings().ttl_ms_max;
        // Legacy nodes bootstrap only together with all others, so never without this one.
        let mut informed = self
            .nodes_that(roster, |report| report.is_legacy() || report.heritage.ttl_ms >= ttl_ms);
        informed.push(self.configured_id);
        is_majority(&informed, &roster.voters)
    }
}
