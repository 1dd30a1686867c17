//! How much is kept for watches, and how much is sent at once. A server always uses `Sizes::of`;
//! tests use smaller sizes, so that they reach every one of these limits.

use leasehold_protocol::limits::{
    HISTORY_BYTES, HISTORY_SHARE_MIN, PAGE_LEN_MAX, WATCH_OUTPUT_MAX,
};

/// See the module. All fields but `page` are approximate numbers of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// Past events that a shard keeps.
    pub history: usize,
    /// Events in one frame.
    pub frame: usize,
    /// Past events in one answer; for more, the client asks again.
    pub replay: usize,
    /// Events that may wait for one watch between two turns. Beyond that the client asks again, and
    /// gets them from the history.
    pub pending: usize,
    /// Number of keys in a page of the state.
    pub page: usize,
    /// All frozen states together. There is always room for one.
    pub views: usize,
}

impl Sizes {
    /// Returns the sizes for one of `shards_total` shards.
    pub fn of(shards_total: u32) -> Self {
        Self {
            history: (HISTORY_BYTES / shards_total.max(1) as usize).max(HISTORY_SHARE_MIN),
            frame: 128 * 1024,
            replay: 1024 * 1024,
            pending: WATCH_OUTPUT_MAX / 2,
            page: PAGE_LEN_MAX as usize,
            views: usize::MAX,
        }
    }

    /// Lowers the sizes for a core whose connections may buffer only so many bytes together.
    #[must_use]
    pub fn within(self, buffers: usize) -> Self {
        Self { pending: self.pending.min(buffers / 8), ..self }
    }

    /// Returns the memory for lost holds. Other past holds have as much again, and the audited keys as much as both.
    pub(super) const fn past(&self) -> usize {
        self.history / 8
    }

    /// Returns the most bytes that the events of one revision may take on the wire. A watch gets a
    /// state instead of a larger step.
    pub(super) const fn step(&self) -> usize {
        2 * self.pending
    }
}
