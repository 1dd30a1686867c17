//! The decision of an empty node beside a working cluster.

use leasehold_protocol::ids::NodeId;

use super::{Decision, Facts};
use crate::identity::{Heritage, Reason, Report};

impl Facts<'_> {
    pub(super) fn beside_cluster(&self, heritage: &Heritage) -> Decision {
        // The operator wants a new cluster, so this node must not strengthen the old one.
        let has_pending_restore = heritage.restore.is_some() && self.me.heritage.restore.is_some();
        if has_pending_restore && let Some((peer, _)) = self.working_peers().next() {
            return Decision::Wait(Reason::Restore(*peer));
        }
        if self.settings().rejoin
            && let Some(id) = self.offered_id()
        {
            return Decision::NewId(id);
        }
        let roster = self.roster(heritage);
        if !self.may_join() {
            let was_member = self.me.heritage.is_known();
            let was_removed = was_member && !roster.nodes().contains(&self.configured_id);
            let outside = Reason::Outside(self.configured_id);
            return Decision::Wait(if was_removed { Reason::Removed } else { outside });
        }
        if !self.majority_knows_ttl(&roster) {
            return Decision::Wait(Reason::LongerTtl);
        }
        if let Some(peer) = self.source_of_policy() {
            return Decision::FetchPolicy(peer);
        }
        if !self.has_new_id() {
            return Decision::Join(Reason::Admission);
        }
        let refusal = self.working_peers().find_map(|(_, report)| report.offer.refusal.clone());
        Decision::Join(Reason::Rejoin(refusal))
    }

    fn working_peers(&self) -> impl Iterator<Item = (&NodeId, &Report)> {
        self.answers.iter().filter(|(_, report)| self.works(report))
    }

    /// Returns the id under which this node can replace its earlier self, unless it has that id already.
    fn offered_id(&self) -> Option<NodeId> {
        let offers = || self.working_peers().map(|(_, report)| report.offer.id);
        let highest = offers().flatten().max()?;
        let own = self.me.member.node;
        // A peer that lags offers an id that is spent, so a lower id needs the word of all.
        let all_offer_one = offers().all(|offer| offer.is_some());
        (highest > own || highest < own && all_offer_one).then_some(highest)
    }

    /// Returns the peer whose access policy this node needs first. From its admission on, its `keep-dir`
    /// speaks for that cluster, and must not hold the policy of another.
    fn source_of_policy(&self) -> Option<NodeId> {
        let (peer, newest) =
            self.working_peers().max_by_key(|(_, report)| report.heritage.policy)?;
        let own = &self.me.heritage;
        let has_foreign_policy =
            newest.heritage.cluster != own.cluster && newest.heritage.policy != own.policy;
        (self.settings().has_keep_dir && has_foreign_policy).then_some(*peer)
    }
}
