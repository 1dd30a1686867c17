//! Limits the bytes of long requests and replies that wait inside a node (G9).
//!
//! Most queues count messages, but a request can have 64 KiB, and the reply to a short read a megabyte.
//! So long ones also need room in a backlog, of which a part is left to urgent requests. The result of a
//! command or a renewal must never be refused here: it has already taken effect. Nor may a part of a
//! backup: without its ticket, nobody could finish the backup.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leasehold_protocol::kind;
use leasehold_protocol::reply::Reply;

use crate::reply::size_of_reply;

/// Messages up to this size always pass; the queues limit their number.
const SHORT_MAX: usize = 1024;

/// Returns whether a reply of this kind and size may join `queued` of at most `max` bytes. Long replies
/// to reads stop well before `max`, so that all others still fit.
pub(super) const fn admits(kind: u8, size: usize, queued: usize, max: usize) -> bool {
    match kind {
        _ if size <= SHORT_MAX => true,
        // Some renewals count only after the client has read what it holds.
        kind::HOLDS_REPLY => queued < max / 8 * 5,
        kind::KEYS
        | kind::SESSIONS_REPLY
        | kind::HISTORY_REPLY
        | kind::WAITERS_REPLY
        | kind::HEALTH_REPLY
        | kind::LOAD_REPLY
        | kind::CLAIM_REPLY
        | kind::WATCH_STATE
        | kind::WATCH_EVENTS => queued < max / 2,
        _ => true,
    }
}

/// The bytes of long messages that wait. One core adds to them; any core may give them back.
pub(super) struct Backlog {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A message's room in a backlog, given back when dropped. A short message needs none.
#[derive(Debug, Default)]
pub struct Reservation(Option<(Arc<AtomicUsize>, usize)>);

impl Backlog {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: Arc::default(), bytes_max }
    }

    /// Reserves room for a request of this size; `None` if it must be refused.
    pub(super) fn reserve_request(&self, size: usize, is_urgent: bool) -> Option<Reservation> {
        let max = if is_urgent { self.bytes_max } else { self.bytes_max / 4 * 3 };
        self.reserve(size, |queued| queued < max)
    }

    /// Reserves room for a reply; `None` if it must be refused.
    pub(super) fn reserve_reply(&self, reply: &Reply) -> Option<Reservation> {
        let size = size_of_reply(reply);
        self.reserve(size, |queued| admits(reply.kind(), size, queued, self.bytes_max))
    }

    fn reserve(&self, size: usize, has_room: impl FnOnce(usize) -> bool) -> Option<Reservation> {
        if size <= SHORT_MAX {
            return Some(Reservation::default());
        }
        has_room(self.bytes.load(Ordering::Relaxed)).then(|| {
            self.bytes.fetch_add(size, Ordering::Relaxed);
            Reservation(Some((Arc::clone(&self.bytes), size)))
        })
    }
}

impl Reservation {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((bytes, size)) = &self.0 {
            bytes.fetch_sub(*size, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pages_are_refused_first_then_holds_and_results_never() {
        let admitted = |size, queued| {
            let kinds = [kind::KEYS, kind::HOLDS_REPLY, kind::RENEWED, kind::OUTCOME, kind::ERROR];
            kinds.map(|kind| admits(kind, size, queued, 16))
        };
        assert_eq!(admitted(SHORT_MAX + 1, 7), [true; 5]);
        assert_eq!(admitted(SHORT_MAX + 1, 8), [false, true, true, true, true]);
        assert_eq!(admitted(SHORT_MAX + 1, 16), [false, false, true, true, true]);
        assert_eq!(admitted(SHORT_MAX, 16), [true; 5]);
    }
}
