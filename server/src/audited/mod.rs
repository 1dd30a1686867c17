//! The keys under `audit-prefixes`, in one shard of one node: their lasting record, and their metrics.
//!
//! Both are derived from what the node applies, so they add nothing to the replicated state. That includes the
//! entries that a node applies again at its start: a crash may have come before their lines were written.

mod line;
mod record;
mod table;
#[cfg(test)]
mod tests;

use std::iter;
use std::sync::Arc;

use leasehold_core::{Changes, State, What};
use leasehold_log::Log;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{LeaseId, NodeId, ShardId};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::reply::KeyInfo;

use self::line::Line;
use self::record::Record;
use self::table::Table;
use crate::admin::PrefixRows;
use crate::prefixes::Prefixes;
use crate::watch::Ending;

/// See the module.
pub struct Audited {
    prefixes: Prefixes,
    record: Record,
    table: Table,
    /// Whether the table follows the events. It begins with the present state, and not with the keys of old entries.
    is_table_current: bool,
    /// The proposer's wall time of the entry that is being applied.
    entry_ms: u64,
}

impl Audited {
    /// Creates it for a shard whose state is still empty. The record goes to `log`.
    pub fn new(prefixes: Prefixes, node: NodeId, shard: ShardId, log: &'static Log) -> Self {
        let (record, table) = (Record::new(node, shard, log), Table::new(&prefixes));
        Self { prefixes, record, table, is_table_current: false, entry_ms: 0 }
    }

    /// Returns the prefixes.
    pub const fn prefixes(&self) -> &Prefixes {
        &self.prefixes
    }

    /// Notes the time of the entry that is applied next.
    pub const fn dated(&mut self, wall_ms: u64) {
        self.entry_ms = wall_ms;
    }

    /// Takes the events that have led to `state`. `ending` tells why a lease ends, if this node has heard that.
    ///
    /// Grants count only if the events `are_recent`, or a node that catches up would show a burst of them.
    pub(crate) fn applied(
        &mut self,
        state: &State,
        changes: &Changes,
        are_recent: bool,
        ending: impl Fn(LeaseId) -> Option<Ending>,
    ) {
        let mut ended_holds = changes.ended_holds.iter();
        for change in &changes.list {
            let is_end = matches!(change.what, What::Released { .. })
                || matches!(change.other(), Some(EventKind::Ended { .. }));
            let ended = is_end.then(|| ended_holds.next().expect("each end has its hold"));
            let Some(key) = change.what.key() else { continue };
            let Some(place) = self.prefixes.of(key) else { continue };

            let (name, event) = (String::from_utf8_lossy(key), change.to_event().kind);
            let is_new_grant = are_recent && matches!(event, EventKind::Granted { .. });
            if self.is_table_current {
                self.table.update(place, &name, state.counts(key), is_new_grant);
            }
            let line = match ended {
                Some(hold) => Some(Line::of_end(hold, ending(hold.lease).as_ref())),
                None => Line::of_event(&event, self.entry_ms, state),
            };
            if let Some(line) = line {
                self.record.write(change, &name, self.entry_ms, &line);
            }
        }
        self.record.reached(state.revision());
    }

    /// Follows a snapshot, from the disk or from the leader.
    pub fn installed(&mut self, state: &State, now_ms: u64) {
        self.is_table_current = false;
        self.record.skipped();
        self.resume(state, now_ms);
    }

    /// Ends a gap in the record, if the log's reader has caught up. Call it a few times a second.
    pub fn resume(&mut self, state: &State, now_ms: u64) {
        self.record.resume(state.revision(), now_ms, keys(&self.prefixes, state).map(|it| it.1));
    }

    /// Returns the values for the metrics. Call it only if `state` is up to date.
    pub fn rows(&mut self, state: &State) -> Arc<[PrefixRows]> {
        if !std::mem::replace(&mut self.is_table_current, true) {
            self.table.vacate();
            for (place, info) in keys(&self.prefixes, state) {
                self.table.update(place, &info.key, state.counts(info.key.as_bytes()), false);
            }
        }
        self.table.rows()
    }
}

/// Iterates over the audited keys that are in use, each with the place of its prefix.
fn keys<'a>(prefixes: &'a Prefixes, state: &'a State) -> impl Iterator<Item = (usize, KeyInfo)> {
    prefixes.all().iter().enumerate().flat_map(move |(place, prefix)| {
        let page = move |after: &str| {
            state.list(prefix.as_bytes(), after.as_bytes(), PAGE_LEN_MAX as usize).0
        };
        let pages = iter::successors(Some(page("")), move |keys| Some(page(&keys.last()?.key)));
        pages.flatten().map(move |info| (place, info))
    })
}
