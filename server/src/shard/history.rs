//! Answers about the past, from what every node remembers (`watch::Past`).

use leasehold_protocol::history::{HistoryReply, HistoryRequest};

use super::Shard;
use crate::env::{Clock, Env};
use crate::watch::Ending;

impl<E: Env> Shard<E> {
    /// Notes the proposer's wall time of the entry that is applied next.
    pub fn dated(&self, wall_ms: u64) {
        self.past.borrow_mut().dated(self.state.borrow().revision(), wall_ms);
    }

    pub(super) fn history(&self, request: &HistoryRequest) -> HistoryReply {
        let (state, past, now_ms) = (self.state.borrow(), self.past.borrow(), self.clock.wall_ms());
        let since_ms = now_ms.saturating_sub(request.within_ms);
        let (holds, next) = past.page(request, since_ms);
        let (mut waits, mut minimum_holds) = (Vec::new(), Vec::new());
        if !request.prefix {
            let info = state.key_info(&request.key);
            waits.extend(info.waiters.iter().filter_map(|it| past.wait_start(it.lease, it.number)));
            let is_given_up =
                |lease| past.announced(lease).is_some_and(|it| *it != Ending::Silence);
            let kept = info.holders.iter().filter(|it| it.own_lease && is_given_up(it.lease));
            minimum_holds.extend(kept.map(|holder| holder.token));
        }
        let (complete_since_ms, losses_since_ms) = past.reach_ms(request);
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
