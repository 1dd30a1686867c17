//! The decision of a node that has the data of a cluster.

use leasehold_protocol::birth::BirthRecord;

use super::{Decision, Facts};
use crate::identity::{Reason, Report};

impl Facts<'_> {
    pub(super) fn as_member(&self, record: Option<&BirthRecord>) -> Decision {
        // It has never had a vote, so the cluster loses nothing with its data.
        if self.is_rejoin_aborted {
            return Decision::NewId(self.configured_id);
        }
        let is_newer = |report: &Report| record.is_some_and(|own| report.heritage.supersedes(own));
        let own_cluster_works = self.reports().any(|report| report.has_quorum && !is_newer(report));

        // A cluster that still has a quorum may have lock holders, so a newer one never replaces it.
        if !own_cluster_works && self.reports().any(is_newer) {
            return if self.settings().is_ephemeral {
                Decision::NewId(self.configured_id)
            } else {
                // Only an operator may delete persistent data.
                Decision::Wait(Reason::Superseded(self.me.member.node))
            };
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
        if own_cluster_works || !has_lost_votes || self.could_elect(&roster) {
            return Decision::Run;
        }
        Decision::Wait(Reason::Missing(missing))
    }
}
