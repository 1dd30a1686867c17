//! Writes the lines of a shard's recorded keys, and never waits for their reader. `leasehold_record` reads them.
//!
//! Invariant: a line's `previous` is the point before it, whether or not that one's line was written. So a
//! reader sees every hole. The `gap` lines only tell an operator why there is one.
//!
//! The lines have their own queue, which refuses the newest when it is full. So a node knows exactly which
//! revisions it has left out.

use std::time::Duration;

use leasehold_core::{Change, State};
use leasehold_input::show::printable;
use leasehold_log::{Log, Progress};
use leasehold_protocol::ids::{ClusterId, NodeId, Revision, ShardId};
use leasehold_protocol::limits::AUDIT_QUEUE_LEN_MAX;
use leasehold_record::{CENSUS_EVERY, MARK_EVERY, Point};
use serde::Serialize;

use super::census::{Census, Page};
use super::line::{Line, time};
use crate::prefixes::Prefixes;

/// Whose record it is.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardId,
    /// The number of the cluster's shards.
    pub shards: u32,
}

/// What all lines have. It is that of the other lines of the audit trail, and a place in the log.
#[derive(Serialize)]
struct Frame<'a, T> {
    timestamp: String,
    level: &'static str,
    event: &'static str,
    #[serde(flatten)]
    body: T,
    cluster: &'a str,
    shard: u32,
    revision: u64,
    scope: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    point: Option<Point>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Point>,
    /// Whether the cluster was closed at some time since `previous`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    closed: bool,
    target: &'static str,
}

#[derive(Serialize)]
struct OfHold<'a> {
    key: &'a str,
    holder: &'a str,
    #[serde(flatten)]
    line: &'a Line,
}

#[derive(Serialize)]
struct OfPage<'a> {
    #[serde(flatten)]
    page: &'a Page,
    holds: usize,
    shards: u32,
}

/// Revisions whose lines this node does not write. It ends with the revision of its own line.
#[derive(Clone, Copy, Serialize)]
struct Gap {
    node: u64,
    cause: Cause,
    after: u64,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Cause {
    /// This process began with a snapshot. An earlier one may have written the lines.
    Start,
    Snapshot,
    SlowReader,
    FailedWrite,
}

/// See the module.
pub(super) struct Record {
    source: Source,
    cluster: String,
    /// A checksum of the prefixes.
    scope: String,
    log: &'static Log,
    /// The last revision that was applied.
    head: Revision,
    /// `None` until the first entry after the start or a snapshot.
    last: Option<Point>,
    /// Whether the cluster is closed or in quarantine, and whether it has been since `last`.
    is_closed: bool,
    was_closed: bool,
    census: Census,
    /// All lines up to this revision have reached the output.
    confirmed: Revision,
    /// The log's failures that a gap covers.
    failures: u64,
    /// While this is set, no line is written.
    gap: Option<Gap>,
}

/// Returns whether two times in Unix milliseconds are in different periods of this length.
pub(super) const fn crosses(period: Duration, one_ms: u64, other_ms: u64) -> bool {
    let period_ms = period.as_millis() as u64;
    one_ms / period_ms != other_ms / period_ms
}

impl Record {
    pub(super) fn new(prefixes: Prefixes, source: Source, log: &'static Log) -> Self {
        Self {
            source,
            cluster: source.cluster.to_string(),
            scope: format!("{:08x}", crc32c::crc32c(prefixes.all().join(",").as_bytes())),
            log,
            head: Revision(0),
            last: None,
            is_closed: false,
            was_closed: false,
            census: Census::new(prefixes),
            confirmed: Revision(0),
            failures: 0,
            gap: None,
        }
    }

    /// Returns whether an entry of this time would get a mark.
    pub(super) fn is_mark_due(&self, entry_ms: u64) -> bool {
        self.last.is_none_or(|last| crosses(MARK_EVERY, last.at_ms, entry_ms))
    }

    /// Marks the state before an entry.
    pub(super) fn mark(&mut self, entry_ms: u64, now_ms: u64) {
        if self.last.is_none_or(|last| crosses(CENSUS_EVERY, last.at_ms, entry_ms)) {
            self.census.begin();
        }
        let point = Point { at_ms: entry_ms, revision: self.head.0, index: None };
        // A quiet node applies days of marks again when it starts.
        if Duration::from_millis(now_ms.saturating_sub(entry_ms)) < CENSUS_EVERY {
            self.write_point("mark", point, self.head, ());
        }
        (self.last, self.was_closed) = (Some(point), self.is_closed);
    }

    pub(super) fn write(&mut self, change: &Change, key: &str, entry_ms: u64, line: &Line) {
        let holder = &String::from_utf8_lossy(change.label.as_deref().unwrap_or_default());
        let revision = change.revision.0;
        let earlier =
            self.last.filter(|last| last.revision == revision).and_then(|last| last.index);
        let point =
            Point { at_ms: entry_ms, revision, index: Some(earlier.map_or(0, |it| it + 1)) };
        self.write_point(line.event, point, Revision(revision - 1), OfHold { key, holder, line });
        (self.last, self.was_closed) = (Some(point), self.is_closed);
    }

    fn write_point(
        &mut self,
        event: &'static str,
        point: Point,
        after: Revision,
        body: impl Serialize,
    ) {
        if self.gap.is_none() && !self.offer(event, point.at_ms, Some(point), body) {
            self.begin_gap(Cause::SlowReader, after);
        }
    }

    pub(super) fn reached(&mut self, state: &State) {
        self.head = state.revision();
        self.is_closed = state.quarantine_ms() > 0;
        self.was_closed |= self.is_closed;
    }

    /// Notes that a snapshot has replaced the state.
    pub(super) fn skipped(&mut self) {
        let cause = if self.head == Revision(0) { Cause::Start } else { Cause::Snapshot };
        self.begin_gap(cause, self.head);
        self.last = None;
    }

    /// Ends a gap if the output works again, and goes on with the census.
    pub(super) fn resume(&mut self, state: &State, now_ms: u64) {
        self.end_gap(state.revision(), now_ms);
        if self.gap.is_some() || self.last.is_none() {
            return;
        }
        for page in self.census.next_pages(state) {
            let body = OfPage { page: &page, holds: page.holds.len(), shards: self.source.shards };
            let is_written = self.offer("census", now_ms, None, body)
                && page.holds.iter().all(|(key, holder)| {
                    let line = &Line::of_holder(holder);
                    self.offer(
                        line.event,
                        now_ms,
                        None,
                        OfHold { key, holder: &holder.label, line },
                    )
                });
            if !is_written {
                return self.begin_gap(Cause::SlowReader, self.head);
            }
        }
    }

    pub(super) fn end_gap(&mut self, head: Revision, now_ms: u64) {
        self.head = head;
        let Progress { is_busy, failures } = self.log.progress();
        if std::mem::replace(&mut self.failures, failures) != failures {
            self.gap = None;
            self.begin_gap(Cause::FailedWrite, self.confirmed);
            // This ends a torn line, and shows by the next call whether the output works again.
            let _is_queued = self.log.offer("\n".to_owned(), AUDIT_QUEUE_LEN_MAX);
            return;
        }
        let Some(gap) = self.gap else {
            if !is_busy {
                self.confirmed = self.head;
            }
            return;
        };
        // Otherwise gaps and their censuses would take what little room the reader makes.
        let must_wait = is_busy && matches!(gap.cause, Cause::SlowReader | Cause::FailedWrite);
        if !must_wait && self.offer("gap", now_ms, None, gap) {
            self.gap = None;
            self.census.begin();
        }
    }

    fn begin_gap(&mut self, cause: Cause, after: Revision) {
        self.gap.get_or_insert(Gap { node: self.source.node.0, cause, after: after.0 });
    }

    /// Returns whether the log has taken the line.
    fn offer(
        &self,
        event: &'static str,
        at_ms: u64,
        point: Option<Point>,
        body: impl Serialize,
    ) -> bool {
        let frame = Frame {
            timestamp: time(at_ms),
            level: "INFO",
            event,
            body,
            cluster: &self.cluster,
            shard: self.source.shard.0,
            revision: point.map_or(self.head.0, |point| point.revision),
            scope: &self.scope,
            point,
            previous: self.last,
            closed: self.was_closed && point.is_some(),
            target: "audit",
        };
        let json = serde_json::to_string(&frame).expect("its keys are texts");
        self.log.offer(format!("{}\n", printable(&json)), AUDIT_QUEUE_LEN_MAX)
    }
}
