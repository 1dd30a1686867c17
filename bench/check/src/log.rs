//! The log of each shard, merged from the records of the nodes that applied it.
//!
//! A history contains either a shard's whole log, from its first revision on, or nothing of it.

use std::collections::BTreeMap;

use crate::history::{Applied, Change, History};

/// One shard's log.
#[derive(Default)]
pub(super) struct Log<'a> {
    steps: BTreeMap<u64, &'a Applied>,
    /// Pairs of different changes that two nodes applied at the same revision.
    pub(super) contradictions: Vec<(&'a Applied, &'a Applied)>,
}

/// Returns the logs of a history by shard. A shard that no node recorded is missing.
pub(super) fn logs(history: &History) -> BTreeMap<u32, Log<'_>> {
    let mut logs: BTreeMap<u32, Log<'_>> = BTreeMap::new();
    for applied in history.applied() {
        let log = logs.entry(applied.shard).or_default();
        let first = *log.steps.entry(applied.revision).or_insert(applied);
        if first.changes != applied.changes {
            log.contradictions.push((first, applied));
        }
    }
    logs
}

impl<'a> Log<'a> {
    /// Returns all steps in order.
    pub(super) fn steps(&self) -> impl Iterator<Item = &'a Applied> {
        self.steps.values().copied()
    }

    /// Returns all changes in order, with their steps.
    pub(super) fn changes(&self) -> impl Iterator<Item = (&'a Applied, &'a Change)> {
        self.steps().flat_map(|step| step.changes.iter().map(move |change| (step, change)))
    }

    /// Returns the step of a revision.
    pub(super) fn at(&self, revision: u64) -> Option<&'a Applied> {
        self.steps.get(&revision).copied()
    }

    /// Returns the last revision that changed anything.
    pub(super) fn last(&self) -> u64 {
        self.steps.keys().next_back().copied().unwrap_or(0)
    }
}
