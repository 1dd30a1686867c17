//! An index of the keys that a client holds, in byte order.
//!
//! Only `requeue` needs it. So it is built at its first use, and costs other programs nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::acquire::Op;
use super::{Core, Key, OpId};

/// An entry for each key of each granted acquire, until its release is confirmed.
#[derive(Debug, Default)]
pub(super) struct HeldKeys(Option<BTreeSet<Entry>>);

type Entry = (Arc<[u8]>, OpId);

fn entry(key: &Key, id: OpId) -> Entry {
    (Arc::clone(key.bytes()), id)
}

impl HeldKeys {
    #[inline]
    pub(super) fn insert(&mut self, id: OpId, op: &Op) {
        if let Some(entries) = &mut self.0 {
            entries.extend(op.keys().map(|key| entry(key, id)));
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, id: OpId, op: &Op) {
        if let Some(entries) = &mut self.0 {
            for key in op.keys() {
                entries.remove(&entry(key, id));
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(BTreeSet::is_empty)
    }
}

impl Core {
    /// Whether any session of this client holds a key from `low` up to, but not including, `high`.
    pub(super) fn holds_between(&mut self, low: &Key, high: &Key) -> bool {
        if self.held_keys.0.is_none() {
            self.index_held_keys();
        }
        let entries = self.held_keys.0.as_ref().expect("the index is built");
        entries.range(entry(low, OpId(0))..entry(high, OpId(0))).next().is_some()
    }

    #[cold]
    fn index_held_keys(&mut self) {
        self.held_keys.0 = Some(BTreeSet::new());
        for lease in self.leases.ids(|lease| !lease.holds.is_empty()) {
            for (_, id) in self.leases[&lease].holds.iter() {
                self.held_keys.insert(*id, &self.ops[id]);
            }
        }
    }
}
