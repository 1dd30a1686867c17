//! The decision of a node that has promised its directory to a new cluster.

use leasehold_protocol::birth::{BirthMember, BirthRecord};

use super::{Decision, Facts, PATIENCE, is_absent};
use crate::identity::Report;

impl Facts<'_> {
    pub(super) fn as_founder(&self, record: &BirthRecord) -> Decision {
        let has_promised = |founder: &BirthMember| {
            self.report(founder.node).and_then(Report::record) == Some(record)
        };
        let founders = record.members.iter().filter(|member| !is_absent(member.disk));
        let awaited: Vec<_> = founders.filter(|founder| !has_promised(founder)).collect();

        // A node stores a cluster in its heritage only after it has seen every promise.
        let exists_already = self.reports().any(|report| report.heritage.cluster == record.cluster);
        if awaited.is_empty() || exists_already {
            return Decision::Bootstrap(record.clone(), self.heritage_as_founder(record));
        }

        if self.sees_working_cluster() || self.is_hopeless(&awaited) {
            return Decision::NewId(self.configured_id);
        }
        Decision::Wait(match self.next_voters(&self.heritage()) {
            Err(reason) if self.waited >= PATIENCE => reason,
            _ => self.awaiting(awaited.iter().map(|founder| founder.node).collect()),
        })
    }

    /// Whether to stop waiting for the promises of these founders.
    fn is_hopeless(&self, awaited: &[&BirthMember]) -> bool {
        let is_any_silent = awaited.iter().any(|founder| self.report(founder.node).is_none());
        if is_any_silent {
            // A silent founder may be running already, so it is given up only if the others will do.
            return self.waited >= PATIENCE && self.next_voters(&self.heritage()).is_ok();
        }
        awaited.iter().any(|founder| {
            let report = self.report(founder.node).expect("none is silent");
            !report.can_promise() || report.member.disk != founder.disk
        })
    }
}
