//! The lasting record of the keys under `record-prefixes` and `audit-prefixes`, and the metrics of the latter, in one
//! shard of one node.
//!
//! Both are derived from what the node applies, so they add nothing to the replicated state. That includes the
//! entries that a node applies again at its start: a crash may have come before their lines were written.
//!
//! The history is bounded and lives in memory, but users must be able to say weeks later who led. So each node
//! writes log lines, and the user's log store keeps them. A line has the time and the revision of its entry. So
//! the lines of all nodes are equal and merge, and no failover can lose one. A node without the settings pays
//! one branch per entry.
//!
//! If all nodes die while their readers lag by more than a snapshot, lines are lost, and that time is unknown.
//!
//! Rejected:
//!
//! - A replicated history. Every snapshot would carry it, and it would still be bounded.
//! - Waiting for the log's reader. A stalled log shipper would stop the cluster.
//! - The holder as a metric's label. Labels contain process ids, so the series would be unbounded.
//! - Naming who asked in the answer of `history`. Its encoding is fixed, and its only free text means a crash
//!   to existing clients.

mod census;
mod failures;
#[cfg(test)]
mod histories;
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
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::reply::KeyInfo;
use leasehold_record::MARK_EVERY;

pub use self::census::request_census;
use self::line::Line;
pub use self::record::Source;
use self::record::{Record, crosses};
use self::table::Table;
use crate::admin::PrefixRows;
use crate::prefixes::Prefixes;
use crate::watch::Ending;

/// See the module.
pub struct Audited {
    recorded: Prefixes,
    /// The part of `recorded` that has metrics.
    watched: Prefixes,
    record: Record,
    table: Table,
    /// Whether the table follows the events. It begins with the present state, and not with the keys of old entries.
    is_table_current: bool,
    /// The proposer's wall time of the entry that is being applied.
    entry_ms: u64,
    /// When this node last proposed an entry for a mark.
    proposed_ms: u64,
}

impl Audited {
    /// Creates it for a shard whose state is still empty. The record goes to `log`.
    pub fn new(recorded: Prefixes, watched: Prefixes, source: Source, log: &'static Log) -> Self {
        let (record, table) = (Record::new(recorded.clone(), source, log), Table::new(&watched));
        Self {
            recorded,
            watched,
            record,
            table,
            is_table_current: false,
            entry_ms: 0,
            proposed_ms: 0,
        }
    }

    /// Returns the prefixes that have metrics.
    pub const fn watched(&self) -> &Prefixes {
        &self.watched
    }

    /// Notes the time of the entry that is applied next.
    pub fn dated(&mut self, wall_ms: u64, now_ms: impl FnOnce() -> u64) {
        self.entry_ms = wall_ms;
        if self.record.is_mark_due(wall_ms) {
            self.record.mark(wall_ms, now_ms());
            self.table.age();
        }
    }

    /// Returns true once for each mark that still lacks its entry. The leader must then propose one.
    pub fn needs_entry(&mut self, now_ms: u64) -> bool {
        self.record.is_mark_due(now_ms)
            && crosses(MARK_EVERY, std::mem::replace(&mut self.proposed_ms, now_ms), now_ms)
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
            let Some(key) = change.what.key().filter(|key| self.recorded.of(key).is_some()) else {
                continue;
            };

            let (name, event) = (String::from_utf8_lossy(key), change.to_event().kind);
            let line = match ended {
                Some(hold) => Some(Line::of_end(hold, ending(hold.lease).as_ref())),
                None => Line::of_event(&event, self.entry_ms, state),
            };
            if let Some(place) = self.watched.of(key).filter(|_| self.is_table_current) {
                let is_new_grant = are_recent && matches!(event, EventKind::Granted { .. });
                self.table.update(place, &name, state.counts(key), is_new_grant);
                match (&event, ended) {
                    (EventKind::ValueChanged { token, value, .. }, _) => {
                        self.table.note_value(place, &name, *token, value);
                    }
                    (_, Some(hold)) => self.table.note_value(place, &name, hold.token, b""),
                    _ => {}
                }
                if line.as_ref().is_some_and(Line::is_failure) {
                    self.table.note_failure(place, &name, self.entry_ms);
                }
            }
            if let Some(line) = line {
                self.record.write(change, &name, self.entry_ms, &line);
            }
        }
        self.record.reached(state);
    }

    /// Follows a snapshot, from the disk or from the leader.
    pub fn installed(&mut self, state: &State, now_ms: u64) {
        self.is_table_current = false;
        self.record.skipped();
        self.record.reached(state);
        self.resume(state, now_ms);
    }

    /// Ends a gap in the record if the log's reader has caught up, and goes on with the census. Call it a few times a second.
    pub fn resume(&mut self, state: &State, now_ms: u64) {
        self.record.resume(state, now_ms);
    }

    /// Returns the values for the metrics. Call it only if `state` is up to date.
    pub fn rows(&mut self, state: &State) -> Arc<[PrefixRows]> {
        if !std::mem::replace(&mut self.is_table_current, true) {
            self.table.vacate();
            for (place, info) in keys(&self.watched, state) {
                self.table.update(place, &info.key, state.counts(info.key.as_bytes()), false);
                if let Some(holder) = info.holders.first() {
                    self.table.note_value(place, &info.key, holder.token, &holder.value);
                }
            }
        }
        self.table.rows(self.entry_ms)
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
