//! Events as they wait to be reported: `leasehold_event` with memory of its own.

use std::ffi::c_char;
use std::ptr;

use super::structs::EventReport;

/// `LEASEHOLD_EVENT_...`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub(crate) enum EventKind {
    Granted = 1,
    Failed = 2,
    AtRisk = 3,
    Safe = 4,
    Lost = 5,
    ReleaseRequested = 6,
    Partition = 7,
    Left = 8,
    Wanted = 9,
    Leader = 10,
    NoLeader = 11,
    LeaderUnknown = 12,
    StandbyReady = 13,
    StandbyAtRisk = 14,
    StandbyLost = 15,
    RollCall = 16,
    Reset = 20,
    Complete = 21,
    Held = 22,
    Ended = 23,
    Stale = 24,
    Fresh = 25,
    WatchFailed = 30,
    Answered = 31,
}

/// Bytes that C can also read as a text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Text(Vec<u8>);

impl Text {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let mut text = Vec::with_capacity(bytes.len() + 1);
        text.extend_from_slice(bytes);
        text.push(0);
        Self(text)
    }

    pub(crate) fn parts(&self) -> (*const c_char, usize) {
        if self.0.is_empty() {
            (ptr::null(), 0)
        } else {
            (self.0.as_ptr().cast(), self.0.len() - 1)
        }
    }
}

/// One event, not yet reported.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) kind: EventKind,
    pub(crate) code: u16,
    pub(crate) token: u64,
    pub(crate) shard: u32,
    pub(crate) key: Text,
    pub(crate) value: Text,
    pub(crate) label: Text,
    pub(crate) cursor: Text,
    pub(crate) within_ms: i64,
    pub(crate) partition: u32,
}

impl Event {
    pub(crate) fn new(kind: EventKind) -> Self {
        let none = Text::default;
        let (key, value, label, cursor) = (none(), none(), none(), none());
        Self {
            kind,
            code: 0,
            token: 0,
            shard: 0,
            key,
            value,
            label,
            cursor,
            within_ms: 0,
            partition: 0,
        }
    }

    /// The event as C sees it. It points into `self`.
    pub(crate) fn report(&self, source: u64, user: usize) -> EventReport {
        let (key, key_len) = self.key.parts();
        let (value, value_len) = self.value.parts();
        let (label, label_len) = self.label.parts();
        let (cursor, cursor_len) = self.cursor.parts();
        EventReport {
            kind: self.kind as i32,
            code: self.code.into(),
            source,
            token: self.token,
            user: ptr::with_exposed_provenance_mut(user),
            key,
            key_len,
            value,
            value_len,
            label,
            label_len,
            cursor,
            cursor_len,
            shard: self.shard,
            reserved: 0,
            within_ms: self.within_ms,
            partition: self.partition.into(),
        }
    }
}
