//! Limits what the client connections of a core buffer together: incomplete frames, replies that
//! clients do not take, and what is read at a time (G9).
//!
//! Each connection has limits of its own (`protocol/src/limits.rs`), but there may be thousands. If all
//! together exceed their limit, the connections that buffer most end. Their clients do not read, or do
//! not finish what they began to send.

use std::cell::Cell;
use std::cmp::Reverse;

use super::{Connection, Connections, LOG_AGAIN_AFTER};
use crate::env::MonoTime;

/// What all connections of a core buffer, in bytes.
#[derive(Debug)]
pub(super) struct Buffers {
    max: usize,
    pub(super) total: Cell<usize>,
    /// Number of connections that ended for this and were not logged yet.
    ended: Cell<usize>,
    logged: Cell<Option<MonoTime>>,
}

impl Buffers {
    pub(super) fn new(max: usize) -> Self {
        Self { max, total: Cell::new(0), ended: Cell::new(0), logged: Cell::new(None) }
    }

    /// Returns whether connections may read much at a time. That makes them faster, and must not end
    /// any.
    pub(super) fn have_room(&self) -> bool {
        self.total.get() < self.max / 2
    }

    /// Logs how many connections ended for this since the last time.
    pub(super) fn log_ended(&self, now: MonoTime) {
        let is_due = self.logged.get().is_none_or(|at| now.since(at) >= LOG_AGAIN_AFTER);
        if is_due && self.ended.get() > 0 {
            self.logged.set(Some(now));
            tracing::warn!(
                ended = self.ended.take(),
                "client buffers are full: closed the connections that buffered most, because their \
                 clients do not read replies or do not complete requests"
            );
        }
    }
}

impl Connection {
    /// Counts the connection's buffers again. Must follow whatever may have changed them.
    pub(super) fn weigh(&self) {
        let before = self.weight.get();
        self.update_weight();
        let buffers = &self.all.buffers;
        if self.weight.get() > before && buffers.total.get() > buffers.max {
            self.all.end_heaviest();
        }
    }

    fn update_weight(&self) {
        let own = self.conn.borrow().buffered_len();
        let weight = own + self.reading.get() + self.writing.get();
        let total = &self.all.buffers.total;
        total.set(total.get() + weight - self.weight.replace(weight));
    }

    /// Ends the connection and drops its buffers at once.
    pub(super) fn drop_buffers(&self) {
        self.conn.borrow_mut().discard();
        self.reading.set(0);
        self.writing.set(0);
        self.update_weight();
        self.socket.replace();
        self.end();
    }
}

impl Connections {
    /// Makes room in the buffers, an eighth of the limit, so that this is seldom necessary.
    fn end_heaviest(&self) {
        let Self { buffers, live, .. } = self;
        let mut live: Vec<_> = live.borrow().values().cloned().collect();
        for connection in &live {
            connection.conn.borrow_mut().give_back();
            connection.update_weight();
        }
        live.sort_unstable_by_key(|connection| Reverse(connection.weight.get()));
        for connection in live {
            if buffers.total.get() <= buffers.max - buffers.max / 8 {
                break;
            }
            connection.drop_buffers();
            buffers.ended.set(buffers.ended.get() + 1);
        }
    }
}
