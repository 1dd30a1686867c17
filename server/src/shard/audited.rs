//! Tells the record and the metrics of the audited keys what only a running shard knows.

use std::sync::Arc;

use leasehold_core::Changes;

use super::Shard;
use crate::audited::Audited;
use crate::env::{Clock, Env};

impl<E: Env> Shard<E> {
    /// Passes events to `audited`. Call it before `keep`, which takes them.
    pub fn audit(&self, audited: &mut Audited, changes: &Changes) {
        let ending = |lease| self.past.borrow().announced(lease).cloned();
        audited.applied(&self.state.borrow(), changes, self.group.has_caught_up(), ending);
    }

    /// Publishes the metrics of the audited keys, and ends a gap in their record.
    ///
    /// A node that is not up to date shows none, because its stale holder would silence the alert of the others.
    pub fn publish_audited(&self, is_up_to_date: bool) {
        let Some(mut audited) = self.audited.as_ref().map(|it| it.borrow_mut()) else { return };
        let state = self.state.borrow();
        audited.resume(&state, self.clock.wall_ms());
        let rows = if is_up_to_date { audited.rows(&state) } else { Arc::default() };
        self.metrics.keys().publish(self.id.0, rows);
    }
}
