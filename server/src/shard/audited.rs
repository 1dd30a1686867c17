//! Tells the record and the metrics of the audited keys what only a running shard knows.

use std::rc::Rc;
use std::sync::Arc;

use leasehold_core::Changes;
use leasehold_protocol::command::Command;

use super::Shard;
use crate::audited::Audited;
use crate::env::{Clock, Env};

impl<E: Env> Shard<E> {
    /// Passes events to `audited`. Call it before `keep`, which takes them.
    pub fn audit(&self, audited: &mut Audited, changes: &Changes) {
        let ending = |lease| self.past.borrow().announced(lease).cloned();
        audited.applied(&self.state.borrow(), changes, self.group.has_caught_up(), ending);
    }

    /// Publishes the metrics of the audited keys, and goes on with their record.
    ///
    /// A node that is not up to date shows none, because its stale holder would silence the alert of the others.
    pub fn publish_audited(self: &Rc<Self>, is_up_to_date: bool) {
        let Some(mut audited) = self.audited.as_ref().map(|it| it.borrow_mut()) else { return };
        let state = self.state.borrow();
        let now_ms = self.clock.wall_ms();
        audited.resume(&state, now_ms);
        let rows = if is_up_to_date { audited.rows(&state) } else { Arc::default() };
        self.metrics.keys().publish(self.id.0, rows);
        let leadership = self.leads().filter(|_| state.begun() && audited.needs_entry(now_ms));
        drop((audited, state));
        if let Some(leadership) = leadership {
            // Only an entry proves that time has passed without a change. This one is harmless, and all releases know it.
            self.propose_internal(leadership, Command::HandOver, drop);
        }
    }
}
