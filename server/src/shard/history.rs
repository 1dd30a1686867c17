//! Answers about the past: what every node remembers (`watch::Past`), together with what only the
//! leader has heard.

use leasehold_protocol::event::EndReason;
use leasehold_protocol::history::{HistoryReply, HistoryRequest};

use super::Shard;
use crate::env::{Clock, Env};

impl<E: Env> Shard<E> {
    /// Notes the proposer's wall time of the entry that is applied next.
    pub fn dated(&self, wall_ms: u64) {
        self.past.borrow_mut().dated(self.state.borrow().revision(), wall_ms);
    }

    pub(super) fn history(&self, request: &HistoryRequest) -> HistoryReply {
        let (state, past, now_ms) = (self.state.borrow(), self.past.borrow(), self.clock.wall_ms());
        let since_ms = now_ms.saturating_sub(request.within_ms);
        let (mut holds, next) = past.page(request, since_ms);
        for hold in holds.iter_mut().filter(|hold| hold.reason == EndReason::LeaseExpired) {
            hold.cause = self.causes.borrow().get(hold.lease);
        }
        let (mut waits, mut minimum_holds) = (Vec::new(), Vec::new());
        if !request.prefix {
            let (info, leases) = (state.key_info(&request.key), self.leases.borrow());
            waits.extend(info.waiters.iter().filter_map(|it| past.wait_start(it.lease, it.number)));
            let released = info.holders.iter().filter(|holder| leases.is_shortened(holder.lease));
            minimum_holds.extend(released.map(|holder| holder.token));
        }
        let (complete_since_ms, losses_since_ms) = past.reach_ms();
        let watch_after = past.revision_before(since_ms, state.revision());
        HistoryReply {
            now_ms,
            complete_since_ms,
            losses_since_ms,
            watch_after,
            holds,
            next,
            waits,
            minimum_holds,
        }
    }
}
