//! The decision of a node without data: it follows a bootstrap, joins a cluster, or begins a bootstrap.

use std::collections::BTreeMap;

use leasehold_protocol::birth::{BirthRecord, Plan};

use super::{Decision, Facts};
use crate::identity::birth::{difference, names};
use crate::identity::{BirthError, Reason};

impl Facts<'_> {
    pub(super) fn as_empty(&self) -> Result<Decision, BirthError> {
        if let Some(record) = self.record_that_names_me()? {
            return Ok(self.promise(record.clone()));
        }
        if let Some(conflict) = self.conflict(false) {
            return Ok(Decision::Wait(conflict));
        }
        let heritage = self.heritage();
        if self.sees_working_cluster() {
            return Ok(self.beside_cluster(&heritage));
        }
        // A restore replaces the members by `peers`.
        if heritage.restore.is_none()
            && let Some(contradiction) = self.other_peers()
        {
            return Ok(Decision::Wait(contradiction));
        }
        match self.next_voters(&heritage) {
            Ok(voters) => self.begin_bootstrap(&heritage, &voters),
            Err(reason) => Ok(Decision::Wait(reason)),
        }
    }

    /// Returns the record of a bootstrap that waits for this node's promise.
    fn record_that_names_me(&self) -> Result<Option<&BirthRecord>, BirthError> {
        for (peer, report) in self.answers {
            let Some(record) = report.record() else { continue };
            // The record of a node that has joined names those who are joining too.
            let is_about_a_join = report.is_member() && self.may_join();
            if !names(record, &self.me.member) || is_about_a_join {
                continue;
            }
            // The peer became a member only after this directory's promise, so that file was deleted.
            if report.is_member() {
                return Err(BirthError::RecordLost(*peer));
            }
            return Ok(Some(record));
        }
        Ok(None)
    }

    /// Finds a peer that cannot share a cluster with this node. Their lists of `peers` must be equal only
    /// if those decide who votes.
    pub(super) fn conflict(&self, peers_decide: bool) -> Option<Reason> {
        let mut owners = BTreeMap::from([(self.me.member.disk, self.configured_id)]);
        for (peer, report) in self.answers {
            let earlier_owner = owners.insert(report.member.disk, *peer);
            if let Some(other) = earlier_owner {
                let text = format!("nodes {peer} and {other} run on copies of one data directory");
                return Some(Reason::Conflict(text));
            }
            let is_fellow_founder = self.peers.contains_key(peer) && !report.is_member();
            let compared = if peers_decide && is_fellow_founder { report } else { self.me };
            let plan = Plan { nodes: compared.plan.nodes.clone(), ..report.plan.clone() };
            if let Some((what, theirs, ours)) = difference(&plan, &self.me.plan) {
                let text = format!("node {peer} has {what} {theirs}, but this node has {ours}");
                return Some(Reason::Conflict(text));
            }
        }
        None
    }
}
