//! The heritage that a node stores before each step.

use std::collections::BTreeMap;

use leasehold_protocol::birth::BirthRecord;

use super::{Decision, Facts};
use crate::identity::{Heritage, Kept, Report, Settings, agreed_wall_ms};

impl Facts<'_> {
    /// Returns what the next cluster would inherit from all nodes that have answered.
    pub(super) fn heritage(&self) -> Heritage {
        let wall_ms = self.common_wall_ms();
        let of_settings = |settings: Settings| {
            Heritage::of_settings(settings.ttl_ms_max, settings.token_floor, wall_ms)
        };
        let configured: Vec<_> = self.all_settings().map(of_settings).collect();
        let stored = self.answers.values().map(|report| &report.heritage);
        let stored = stored.filter(|heritage| heritage.name == self.me.plan.name);
        self.me.heritage.merge(stored.chain(&configured))
    }

    /// Returns the time by most of the nodes, so that one wrong clock does not decide the first token. A report is
    /// dated by its sender, unless that clock is known to be wrong.
    fn common_wall_ms(&self) -> u64 {
        let dates = self.answers.iter().map(|(node, report)| (*node, report.heritage.dated_ms));
        let all = dates.chain([(self.configured_id, self.wall_ms)]);
        let clocks: BTreeMap<_, _> = all.filter(|(_, wall_ms)| *wall_ms >= self.build_ms).collect();
        agreed_wall_ms(&clocks, |nodes| 2 * nodes.len() > clocks.len()).unwrap_or(self.wall_ms)
    }

    pub(super) fn promise(&self, record: BirthRecord) -> Decision {
        // The founders must all have been empty at one moment.
        if !self.are_answers_steady() {
            return Decision::AskAgain;
        }
        // A first start has no earlier bootstrap to outrank.
        if !record.is_restored() {
            return Decision::Promise(record, None);
        }
        let own = &self.me.heritage;
        // The raised bound makes any later bootstrap outrank this one, even if this one never completes.
        let token_bound = own.token_bound.max(record.token_base);
        // A restore must not depend on the node that has run it any more.
        let pending = self.heritage().restore;
        let carried_out = pending.filter(|restore| restore.plan.token_floor <= record.token_base);
        let restore = carried_out.or(own.restore);
        Decision::Promise(record, Some(Heritage { token_bound, restore, ..own.clone() }))
    }

    pub(super) fn heritage_as_founder(&self, record: &BirthRecord) -> Heritage {
        let inherited = self.heritage();
        let successor = inherited.successor(record, self.longest_ttl_ms());
        let mut known = self.heritages_of(record);
        // Otherwise another founder has taken this step already, and the cluster would succeed itself.
        if inherited.cluster != record.cluster {
            known.push(&successor);
        }
        Heritage { roster: successor.roster.clone(), ..self.heritage_from(record, known) }
    }

    /// Returns what a node must store before it accepts its admission to a cluster. It returns to its own
    /// cluster without a write, because its `keep-dir` may be full.
    pub fn heritage_on_admission(&self, record: &BirthRecord) -> Option<Heritage> {
        let own = &self.me.heritage;
        let is_complete = own.cluster == record.cluster && own.ttl_ms >= self.settings().ttl_ms_max;
        (!is_complete).then(|| self.heritage_as_newcomer(record))
    }

    /// Returns what a member must have stored before it opens its shards. An earlier release, or other
    /// settings, may have left less.
    pub fn heritage_to_run(&self, stored: &Heritage, record: &BirthRecord) -> Heritage {
        if stored.cluster != record.cluster {
            return self.heritage_as_newcomer(record);
        }
        Heritage { ttl_ms: stored.ttl_ms.max(self.settings().ttl_ms_max), ..stored.clone() }
    }

    fn heritage_as_newcomer(&self, record: &BirthRecord) -> Heritage {
        let known = self.heritages_of(record);
        if known.is_empty() {
            let quarantine_ms = record.restored.map_or(0, |restored| restored.quarantine_ms);
            return Heritage { quarantine_ms, ..self.least_heritage(record) };
        }
        let mut heritage = self.heritage_from(record, known);
        // A node that has lost its `keep-dir` may have vouched for later members than its peers tell.
        if self.me.heritage.roster.is_none() {
            heritage.roster = None;
        }
        heritage
    }

    fn heritage_from(&self, record: &BirthRecord, known: Vec<&Heritage>) -> Heritage {
        let own = &self.me.heritage;
        // Only those who know the cluster can tell whether it is closed.
        let quarantine_ms = known.first().map_or(0, |heritage| heritage.quarantine_ms);
        let merged = Heritage { quarantine_ms, ..self.least_heritage(record) }.merge(known);
        let token_bound = merged.token_bound.max(own.token_bound);
        assert_eq!(merged.cluster, record.cluster, "a member remembers its own cluster");
        assert!(token_bound >= record.token_base, "the bound covers the cluster's first token");
        Heritage { token_bound, dated_ms: own.dated_ms, restore: None, ..merged }
    }

    /// Returns what follows from the record and the settings alone.
    fn least_heritage(&self, record: &BirthRecord) -> Heritage {
        let BirthRecord { name, cluster, token_base, .. } = record.clone();
        Kept { name, cluster, token_base, ttl_ms: self.longest_ttl_ms() }.into()
    }

    fn heritages_of(&self, record: &BirthRecord) -> Vec<&Heritage> {
        let all = self.reports().map(|report| &report.heritage);
        all.filter(|heritage| heritage.cluster == record.cluster).collect()
    }

    fn longest_ttl_ms(&self) -> u32 {
        self.all_settings().map(|settings| settings.ttl_ms_max).max().unwrap_or(0)
    }

    fn all_settings(&self) -> impl Iterator<Item = Settings> {
        self.reports().map(Report::settings)
    }
}
