//! Whether empty nodes may bootstrap a cluster, and which of them writes its record.

use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::limits::MEMBERS_MAX;
use leasehold_protocol::quarantine::{Closure, Quarantine};

use super::census::{Voters, is_majority};
use super::{Decision, Facts, PATIENCE};
use crate::identity::{BirthError, Heritage, Missing, Reason, Report, Roster, Settings, is_ahead};

/// The first half of the disk id of a member that was not among the founders.
const ABSENT: [u8; 8] = [0xff; 8];

impl Facts<'_> {
    /// Returns the voters of the next cluster, if the nodes that have answered may bootstrap it.
    pub(super) fn next_voters(&self, heritage: &Heritage) -> Result<Vec<(NodeId, String)>, Reason> {
        let settings = self.settings();
        let peers_decide = heritage.binding_roster().is_none();
        // The `peers` of a node that is being added are only its contacts. But a restore needs all nodes.
        let is_newcomer = settings.join && (!settings.rejoin || self.peers.len() == 1);
        if peers_decide && is_newcomer && heritage.restore.is_none() {
            return Err(Reason::Admission);
        }
        if let Some(conflict) = self.conflict(peers_decide) {
            return Err(conflict);
        }
        let roster = self.roster(heritage);
        let missing = self.missing(&roster);
        match self.emptied_voters(&roster, &missing.empty, peers_decide) {
            Some(voters) if voters.len() > MEMBERS_MAX => Err(Reason::TooMany),
            Some(voters) if self.is_among(voters) => Ok(voters.to_vec()),
            Some(_) => Err(self.why_not_listed()),
            None => Err(self.why_no_bootstrap(heritage, &roster, missing)),
        }
    }

    /// Returns a list of voters whose majority is empty, if the old cluster is certain to be over.
    fn emptied_voters<'r>(
        &self,
        roster: &'r Roster,
        empty: &[NodeId],
        peers_decide: bool,
    ) -> Option<&'r Voters> {
        // The operator has stated that no missing data will return. If it does, only `keep-dir` keeps it out.
        if self.has_consent() && self.all_have_keep_dir(roster) {
            return roster.lists().find(|voters| is_majority(empty, voters));
        }
        let has_no_data =
            |node: &NodeId| self.report(*node).is_some_and(|report| !report.is_member());
        let are_all_empty = roster.nodes().iter().all(has_no_data);

        // Only a node that still has its `keep-dir` can show that no later change of members is missed,
        // and only ephemeral data cannot be on a volume that is merely not mounted.
        let is_witness =
            |report: &Report| report.settings().is_ephemeral && report.heritage.roster.is_some();
        let witnesses = self.nodes_that(roster, |report| report.is_empty() && is_witness(report));
        let are_members_certain = !peers_decide && roster.next.is_empty();
        let is_majority_gone = are_members_certain && is_majority(&witnesses, &roster.voters);

        let is_over = is_majority_gone || are_all_empty && is_majority(empty, &roster.voters);
        is_over.then_some(&roster.voters)
    }

    fn why_no_bootstrap(&self, heritage: &Heritage, roster: &Roster, missing: Missing) -> Reason {
        // The cluster is only between two leaders.
        if self.could_elect(roster) {
            return match self.settings() {
                Settings { rejoin: true, .. } => Reason::Rejoin(None),
                Settings { join: true, .. } => Reason::Admission,
                _ => Reason::Outside(self.configured_id),
            };
        }
        // Nothing is lost: the other nodes have yet to start.
        let has_seen_a_cluster = heritage.is_known() || !missing.survivors.is_empty();
        if self.is_disposable && !has_seen_a_cluster && !self.may_join() {
            return Reason::Birth(missing.silent);
        }
        if roster.lists().any(|voters| self.is_among(voters)) {
            Reason::Missing(missing)
        } else {
            self.why_not_listed()
        }
    }

    fn why_not_listed(&self) -> Reason {
        if self.settings().join { Reason::Admission } else { Reason::Removed }
    }

    fn is_among(&self, voters: &Voters) -> bool {
        voters.iter().any(|(node, _)| *node == self.configured_id)
    }

    fn has_consent(&self) -> bool {
        self.reports().any(|report| report.has_consent)
    }

    /// Gets this node ready, waits until the other founders are, and then writes the record.
    pub(super) fn begin_bootstrap(
        &self,
        heritage: &Heritage,
        voters: &Voters,
    ) -> Result<Decision, BirthError> {
        if self.has_new_id() {
            return Ok(Decision::NewId(self.configured_id));
        }
        if let Some(floor) = self.missing_token_floor(heritage) {
            return Ok(Decision::Wait(Reason::TokenFloor(floor)));
        }
        // Every founder has the policy beforehand, so that the policy depends on none of them.
        let is_source = |report: &Report| !lacks_policy(report, heritage);
        if lacks_policy(self.me, heritage)
            && let Some((peer, _)) = self.answers.iter().find(|(_, report)| is_source(report))
        {
            return Ok(Decision::FetchPolicy(*peer));
        }
        let awaited = self.awaited_founders(heritage, voters);
        if !awaited.is_empty() {
            return Ok(Decision::Wait(self.awaiting(awaited)));
        }
        let tokens_depend_on_clock = !heritage.is_known() && self.settings().token_floor == 0;
        if tokens_depend_on_clock && self.wall_ms < self.build_ms {
            return Err(BirthError::Clock { wall_ms: self.wall_ms, earliest_ms: self.build_ms });
        }
        Ok(self.promise(self.new_record(heritage, voters)))
    }

    /// Returns the starting token of a restore, if that would be forgotten with the data directories.
    fn missing_token_floor(&self, heritage: &Heritage) -> Option<u64> {
        let floor = heritage.restore?.plan.token_floor;
        let would_forget = |settings: Settings| {
            !settings.has_keep_dir && is_ahead(floor, self.wall_ms, settings.token_floor)
        };
        let is_missing = self.reports().map(Report::settings).any(would_forget);
        (is_missing && !self.is_disposable).then_some(floor)
    }

    /// Returns why the next cluster must wait for an operator, if it must.
    fn closure(&self, heritage: &Heritage, roster: &Roster) -> Option<Closure> {
        // The operator has said that the old cluster is gone, but a backup lacks the later revocations.
        if heritage.restore.is_some() {
            return self.has_permissions.then_some(Closure::Successor);
        }
        if !heritage.is_known() {
            return Some(Closure::Empty);
        }
        // A majority has stored each policy, TTL and change of members, so fewer nodes may have missed one.
        let remembering = self.nodes_that(roster, |report| report.heritage.is_known());
        let may_have_gaps = !is_majority(&remembering, &roster.voters);
        // Losing its data again does not open a cluster.
        let inherited = Quarantine::decode(heritage.quarantine_ms).closure;
        inherited.or(may_have_gaps.then_some(Closure::Successor))
    }

    /// Returns the voters that are not ready yet, or whose turn it is to write the record.
    fn awaited_founders(&self, heritage: &Heritage, voters: &Voters) -> Vec<NodeId> {
        let nodes = || voters.iter().map(|(node, _)| *node);
        let goes_before_me = |node: &NodeId| *node < self.configured_id;
        // Two records would cancel each other. The lowest founder goes first, and the others take turns
        // if it is slow. Without a known earlier cluster, they leave it to the lowest.
        let rank = nodes().filter(goes_before_me).filter_map(|node| self.founder(node)).count();
        let is_my_turn = heritage.is_known() && self.waited >= PATIENCE * (rank as u32 + 1);

        let is_awaited = |node: &NodeId| {
            let Some(report) = self.report(*node) else { return self.waited < PATIENCE };
            if !report.is_empty() {
                return false;
            }
            let is_ready = report.can_promise() && report.member.node == *node;
            !is_ready || lacks_policy(report, heritage) || goes_before_me(node) && !is_my_turn
        };
        nodes().filter(is_awaited).collect()
    }

    fn founder(&self, node: NodeId) -> Option<&Report> {
        self.report(node).filter(|report| report.is_empty())
    }

    fn new_record(&self, heritage: &Heritage, voters: &Voters) -> BirthRecord {
        let member = |(node, address): &(NodeId, String)| match self.founder(*node) {
            Some(report) => report.member.clone(),
            None => absent(*node, address),
        };
        let members: Vec<_> = voters.iter().map(member).collect();
        let founders = voters.iter().filter_map(|(node, _)| self.founder(*node)).count();
        assert!(2 * founders > members.len(), "the founders are a majority of the voters");

        let closure = self.closure(heritage, &self.roster(heritage));
        let (token_base, restored) = heritage.terms(closure);
        assert!(token_base >= heritage.token_bound, "tokens continue above all earlier ones");
        let is_waived = self.is_disposable && closure == Some(Closure::Empty);
        let restored = (!is_waived || heritage.is_known()).then_some(restored);

        let Plan { name, shards, key_hash, .. } = self.me.plan.clone();
        let cluster = self.new_cluster;
        BirthRecord { cluster, name, members, shards, key_hash, token_base, restored }
    }
}

fn lacks_policy(report: &Report, heritage: &Heritage) -> bool {
    heritage.policy.number > 0 && report.heritage.policy != heritage.policy
}

/// Returns whether a member with this disk id never had a data directory.
pub fn is_absent(disk: DiskId) -> bool {
    disk.0.starts_with(&ABSENT)
}

/// Returns the entry of a voter that will have to be replaced, as if it had lost its data.
fn absent(node: NodeId, peer_addr: &str) -> BirthMember {
    let disk = u128::from(u64::from_le_bytes(ABSENT)) | u128::from(node.0) << 64;
    BirthMember {
        node,
        disk: DiskId(disk.to_le_bytes()),
        peer_addr: peer_addr.to_owned(),
        client_addr: String::new(),
    }
}
