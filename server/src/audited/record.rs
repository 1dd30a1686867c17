//! Writes the lines of a shard's audited keys, and never waits for their reader.
//!
//! Invariant: every revision is either covered by a `gap` line, or has all its lines. A gap is followed by
//! the holds that exist at its end, so the record is of use again at once.

use leasehold_core::Change;
use leasehold_input::show::printable;
use leasehold_log::{Log, Progress};
use leasehold_protocol::ids::{NodeId, Revision, ShardId};
use leasehold_protocol::limits::{AUDIT_HELD_MAX, AUDIT_QUEUE_LEN_MAX};
use leasehold_protocol::reply::KeyInfo;
use serde::Serialize;

use super::line::{Line, time};

/// What all lines have. It is that of the other lines of the audit trail, and a place in the log.
#[derive(Serialize)]
struct Frame<T> {
    timestamp: String,
    level: &'static str,
    event: &'static str,
    #[serde(flatten)]
    body: T,
    shard: u32,
    revision: u64,
    target: &'static str,
}

#[derive(Serialize)]
struct OfHold<'a> {
    key: &'a str,
    holder: &'a str,
    #[serde(flatten)]
    line: &'a Line,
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
    node: NodeId,
    shard: ShardId,
    log: &'static Log,
    /// The last revision that was applied.
    head: Revision,
    /// All lines up to this revision have reached the output.
    confirmed: Revision,
    /// The log's failures that a gap covers.
    failures: u64,
    /// While this is set, no line is written.
    gap: Option<Gap>,
}

impl Record {
    pub(super) const fn new(node: NodeId, shard: ShardId, log: &'static Log) -> Self {
        Self { node, shard, log, head: Revision(0), confirmed: Revision(0), failures: 0, gap: None }
    }

    pub(super) fn write(&mut self, change: &Change, key: &str, entry_ms: u64, line: &Line) {
        let holder = &String::from_utf8_lossy(change.label.as_deref().unwrap_or_default());
        if self.gap.is_none()
            && !self.offer(line.event, entry_ms, change.revision, OfHold { key, holder, line })
        {
            self.begin_gap(Cause::SlowReader, Revision(change.revision.0 - 1));
        }
    }

    pub(super) const fn reached(&mut self, head: Revision) {
        self.head = head;
    }

    /// Notes that a snapshot has replaced the state.
    pub(super) fn skipped(&mut self) {
        let cause = if self.head == Revision(0) { Cause::Start } else { Cause::Snapshot };
        self.begin_gap(cause, self.head);
    }

    /// Ends a gap at `head`, where `keys` are in use.
    pub(super) fn resume(
        &mut self,
        head: Revision,
        now_ms: u64,
        keys: impl Iterator<Item = KeyInfo>,
    ) {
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
                self.confirmed = head;
            }
            return;
        };
        // Otherwise gaps and their holds would take what little room the reader makes.
        let must_wait = is_busy && matches!(gap.cause, Cause::SlowReader | Cause::FailedWrite);
        if must_wait || !self.offer("gap", now_ms, head, gap) {
            return;
        }
        self.gap = None;
        let holds = keys.flat_map(|KeyInfo { key, holders, .. }| {
            holders.into_iter().map(move |holder| (key.clone(), holder))
        });
        for (key, holder) in holds.take(AUDIT_HELD_MAX) {
            let line = &Line::of_holder(&holder);
            let body = OfHold { key: &key, holder: &holder.label, line };
            if !self.offer(line.event, now_ms, head, body) {
                return self.begin_gap(Cause::SlowReader, head);
            }
        }
    }

    fn begin_gap(&mut self, cause: Cause, after: Revision) {
        self.gap.get_or_insert(Gap { node: self.node.0, cause, after: after.0 });
    }

    /// Returns whether the log has taken the line.
    fn offer(&self, event: &'static str, at_ms: u64, at: Revision, body: impl Serialize) -> bool {
        let (timestamp, shard, revision) = (time(at_ms), self.shard.0, at.0);
        let frame =
            Frame { timestamp, level: "INFO", event, body, shard, revision, target: "audit" };
        let json = serde_json::to_string(&frame).expect("its keys are texts");
        self.log.offer(format!("{}\n", printable(&json)), AUDIT_QUEUE_LEN_MAX)
    }
}
