//! Counts the members: who still has its data, who is empty, and what an operator can do about it.

use std::collections::BTreeSet;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::NodeId;

use super::Facts;
use crate::identity::{Heritage, Missing, Reason, Remedy, Report, Roster};

/// The version of the member table that lists the founders. Every change of members raises it.
const FOUNDERS_VERSION: u64 = 1;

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

impl Heritage {
    /// Finds that `peers` could be several clusters, as when each node has first been tried alone. Two clusters
    /// cannot both be a majority of the same list. `is_ours` names further nodes that are in no other cluster.
    pub fn other_peers(
        &self,
        record: Option<&BirthRecord>,
        peers: Vec<NodeId>,
        is_ours: impl Fn(NodeId) -> bool,
    ) -> Option<Reason> {
        let roster = self.binding_roster()?;
        // `peers` need not follow a change of members, here or in a cluster whose members this one has inherited.
        let restored = record.and_then(|record| record.restored);
        let began_with_peers =
            self.ancestors.is_empty() || restored.is_some_and(|it| it.is_from_backup());
        if roster.version > FOUNDERS_VERSION || !began_with_peers {
            return None;
        }
        let members = roster.nodes();
        let ours = peers.iter().filter(|node| members.contains(node) || is_ours(**node));
        let is_majority = 2 * ours.count() > peers.len();
        (!is_majority).then(|| Reason::OtherPeers { members: members.into_iter().collect(), peers })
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

    /// Finds that `peers` could be several clusters.
    pub(super) fn other_peers(&self) -> Option<Reason> {
        // A cluster may grow, and have its new `peers` first.
        let is_joining = |report: &Report| !report.is_member() && report.settings().join;
        let is_ours =
            |node| node == self.configured_id || self.report(node).is_some_and(is_joining);
        let peers = self.peers.keys().copied().collect();
        self.me.heritage.other_peers(self.me.record(), peers, is_ours)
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
        let has_pending_restore =
            |report: &Report| report.is_empty() && report.heritage.restore.is_some();
        let restored = self.nodes_that(roster, has_pending_restore).first().copied();
        let remedy = self.remedy(roster, &empty, &survivors, restored);
        Missing { silent, empty, restored, survivors, remedy }
    }

    fn remedy(
        &self,
        roster: &Roster,
        empty: &[NodeId],
        survivors: &[NodeId],
        restored: Option<NodeId>,
    ) -> Remedy {
        let suffice = |nodes: &[NodeId]| roster.lists().any(|voters| is_majority(nodes, voters));
        let knows_tokens =
            |report: &Report| report.heritage.is_known() || report.heritage.restore.is_some();
        // Every other remedy empties the data directories, and relies on what `keep-dir` has.
        let can_inherit = self.all_have_keep_dir(roster) && self.reports().any(knows_tokens);
        let is_restoring = restored.is_some_and(|node| self.restore_covers(node, survivors));
        if !can_inherit && is_restoring {
            if survivors.is_empty() { Remedy::MoreMachines } else { Remedy::EmptySurvivors }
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

    /// Whether the restore on this node is of the survivors' own cluster, and has their latest policy.
    fn restore_covers(&self, node: NodeId, survivors: &[NodeId]) -> bool {
        let heritage_of = |node: NodeId| &self.report(node).expect("it has answered").heritage;
        let restored = heritage_of(node);
        let source = restored.restore.map(|restore| restore.plan.restored.from);
        survivors
            .iter()
            .map(|survivor| heritage_of(*survivor))
            .all(|survivor| Some(survivor.cluster) == source && survivor.policy <= restored.policy)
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
