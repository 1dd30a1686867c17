//! Commit notices: append requests without entries, which only tell a follower what is committed.
//!
//! Sent at once, they would double the messages of a commit and delay the client's reply. So a
//! notice follows the replies. While entries come in quick succession it is held back, and the next
//! entry carries the commit position instead. It is never held back if that commit ends the wait of
//! another node's client, or while another node has watchers (`shard::freshness`).

use std::cell::Cell;
use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, Instant as _};

use super::{C, Network};
use crate::env::Env;
use crate::env::channels::Notify;

/// An entry is quick if it follows the previous commit within this time.
const QUICK: Duration = Duration::from_millis(10);
/// Number of consecutive quick entries after which notices are held back.
const STREAK_MIN: u32 = 4;
/// Longest time for which a notice is held back.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// The last entry for whose commit a client of another node waits.
#[derive(Default)]
pub(crate) struct Awaited {
    index: Cell<u64>,
    raised: Notify,
}

impl Awaited {
    pub(crate) fn raise(&self, index: u64) {
        self.index.set(index);
        self.raised.notify_all();
    }
}

/// The notices of one stream.
pub(super) struct Notices<E: Env> {
    held: Option<AppendEntriesRequest<C<E>>>,
    /// When the first notice since the last entry was made.
    since: Option<<E::Rt as AsyncRuntime>::Instant>,
    streak: u32,
    /// The commit index in the last request that was sent.
    told: u64,
    /// Outlives the notice for which it was set, because every new timer wakes the core once.
    timer: Option<Pin<Box<<E::Rt as AsyncRuntime>::Sleep>>>,
}

fn committed<E: Env>(rpc: &AppendEntriesRequest<C<E>>) -> u64 {
    rpc.leader_commit.map_or(0, |committed| committed.index)
}

impl<E: Env> Notices<E> {
    pub(super) const fn new() -> Self {
        Self { held: None, since: None, streak: 0, told: 0, timer: None }
    }

    /// Returns a request with entries, and keeps a notice. Either replaces the notice that is held.
    pub(super) fn pass(
        &mut self,
        rpc: AppendEntriesRequest<C<E>>,
    ) -> Option<AppendEntriesRequest<C<E>>> {
        if rpc.entries.is_empty() {
            self.since.get_or_insert_with(<E::Rt as AsyncRuntime>::Instant::now);
            self.held = Some(rpc);
            return None;
        }
        if let Some(since) = self.since.take() {
            self.streak = if since.elapsed() < QUICK { self.streak.saturating_add(1) } else { 0 };
        }
        self.held = None;
        Some(rpc)
    }

    /// Records a request that is sent.
    pub(super) fn sent(&mut self, rpc: &AppendEntriesRequest<C<E>>) {
        self.told = committed(rpc);
    }

    /// Returns the notice that is held.
    pub(super) fn take(&mut self) -> Option<AppendEntriesRequest<C<E>>> {
        self.held.take()
    }

    /// Resolves when a notice is to be sent. Dropping the future loses nothing.
    pub(super) async fn due(&mut self, network: &Network<E>) {
        let (Some(notice), Some(since)) = (&self.held, self.since) else { return pending().await };
        if self.streak >= STREAK_MIN {
            let is_awaited = || network.awaited.index.get() > self.told;
            let hold = async {
                while let Some(left) =
                    HOLD_MAX.checked_sub(since.elapsed()).filter(|left| !left.is_zero())
                {
                    self.timer.get_or_insert_with(|| Box::pin(E::Rt::sleep(left))).await;
                    self.timer = None;
                }
            };
            E::Rt::select2(network.awaited.raised.until(is_awaited), hold).await;
        }
        // If applying takes long, heartbeats carry the commit position.
        network.rounds.until_applied(committed(notice)).await;
    }
}
