//! The decision of a node that has the data of a cluster.

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::NodeId;

use super::census::is_majority;
use super::{Decision, Facts};
use crate::identity::{Reason, Report, Stage};

impl Facts<'_> {
    pub(super) fn as_member(&self, record: Option<&BirthRecord>) -> Decision {
        // It has never had a vote, so the cluster loses nothing with its data.
        if self.is_rejoin_aborted {
            return Decision::NewId(self.configured_id);
        }
        if self.is_retired {
            return Decision::Wait(Reason::Superseded(self.configured_id));
        }
        let is_newer = |report: &Report| record.is_some_and(|own| report.heritage.supersedes(own));
        let own_cluster_works =
            self.reports().any(|report| self.works(report) && !is_newer(report));

        // A cluster that still has a quorum may have lock holders, so a newer one never replaces it.
        if !own_cluster_works && record.is_some_and(|own| self.has_successor(own)) {
            return if self.settings().is_ephemeral {
                Decision::NewId(self.configured_id)
            } else {
                // Only an operator may delete persistent data.
                Decision::Retire
            };
        }

        if let Some(contradiction) = self.other_peers() {
            return Decision::Wait(contradiction);
        }

        let roster = self.roster(&self.heritage());
        let has_raised_ttl = self.me.heritage.ttl_ms < self.settings().ttl_ms_max;
        if has_raised_ttl && !self.majority_knows_ttl(&roster) {
            return Decision::Wait(Reason::LongerTtl);
        }

        // Nodes that are merely down bring their data back, so there is nothing to advise.
        let missing = self.missing(&roster);
        let has_lost_votes =
            !missing.empty.is_empty() || self.reports().any(|report| report.lacks_vote);
        if !own_cluster_works && has_lost_votes && !self.could_elect(&roster) {
            return Decision::Wait(Reason::Missing(missing));
        }
        Decision::Run
    }

    /// Returns what a running node says about a peer in another cluster, if it has heard of one.
    pub fn other_cluster(&self) -> Option<Reason> {
        if let Some(node) = self.later_descendant() {
            return Some(Reason::Descendant(node));
        }
        let own = self.me.record()?.cluster;
        let is_foreign = |report: &Report| {
            let votes = report.is_member() && !report.lacks_vote;
            votes && report.record().is_some_and(|record| record.cluster != own)
        };
        let (node, _) = self.answers.iter().find(|(_, report)| is_foreign(report))?;
        Some(Reason::OtherCluster(*node))
    }

    /// Returns a peer whose cluster descends from this node's. That is too little to retire, but worth a warning.
    fn later_descendant(&self) -> Option<NodeId> {
        let Stage::Member(Some(own)) = &self.me.stage else { return None };
        let descends = |report: &Report| {
            report.is_member()
                && report.heritage.supersedes(own)
                && report.heritage.descends_from(own)
        };
        self.answers.iter().find(|(_, report)| descends(report)).map(|(node, _)| *node)
    }

    /// Whether another cluster has taken the place of this node's. A later one alone proves nothing: one
    /// machine with wrong `peers` can start that by itself, even from a backup of this one. If none of the
    /// signs below applies, the node runs on, and `later_descendant` warns.
    fn has_successor(&self, own: &BirthRecord) -> bool {
        if self.me.heritage.supersedes(own) {
            return true;
        }
        let roster = self.roster(&self.me.heritage);
        let is_majority_of = |nodes: &[NodeId]| roster.lists().any(|list| is_majority(nodes, list));
        // So many voters have given up their data that no quorum is left.
        if is_majority_of(&self.nodes_that(&roster, |report| report.heritage.supersedes(own))) {
            return true;
        }
        let is_heir = |report: &Report| {
            let Some(theirs) = &report.heritage.roster else { return false };
            let is_descendant = report.heritage.descends_from(own);
            // Its founders were a majority of its voters, and so of these. Equal ids alone do not show
            // that, because every cluster counts from 1.
            let has_same_machines =
                theirs.lists().any(|list| roster.lists().any(|own| own == list));
            let has_same_members =
                theirs.nodes() == roster.nodes() && (has_same_machines || is_descendant);
            // Most members that this node knows may have left since.
            let has_moved_on = is_descendant && theirs.voters.len() > 1 && self.works(report);
            report.heritage.supersedes(own) && (has_same_members || has_moved_on)
        };
        self.reports().any(is_heir)
    }
}
