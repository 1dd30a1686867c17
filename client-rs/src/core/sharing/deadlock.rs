//! Moves a queued acquire of several keys out of the way of its session's other tasks (G4).
//!
//! A session has one place in a key's queue. That can deadlock tasks that all keep byte order:
//!
//! | task | holds | waits for |
//! |---|---|---|
//! | 1, of this session | | `a` and `c`, in the cluster |
//! | 2, of this session | `b` | `c`, in the local queue behind task 1 |
//! | 3, anywhere | `a` | `b` |
//!
//! The cluster would let task 2 pass, but never hears of it. So task 1 *requeues*: it cancels its
//! wait, and queues again under another session (`side_sessions`).
//!
//! **No deadlock remains.** A task that keeps byte order holds only keys before those that it waits for.
//! So along a chain of waits the keys rise, with one exception: from task 2, which waits in the local queue of
//! `c`, to task 1, which lacks `a` in the cluster. A cycle needs such a fall, and must then rise again
//! from `a` to a task that waits in this session's local queues. So that task holds a key from `a` up to `c`.
//! `obstruction` looks for such a key, although it cannot know which task holds it.
//!
//! **Nobody starves.** In a side session, nobody waits behind the acquire. So it keeps its places from
//! then on, and the cluster lets no waiter starve. If all side sessions use one of its keys, it goes to
//! the back of its session's local queues instead, which ends the deadlock just as well. One side session is
//! reserved for the oldest such acquire. If that one does not come free, the acquire gets a further one.
//!
//! An acquire can lose its places for ever in two cases. Endless waits for one of its keys may fill even the
//! further side sessions. Or the cluster may refuse side sessions: then the acquire stays twice as long after each
//! refusal, which is enough for every queue that moves in its presence.
//!
//! A requeue costs four more commands. A session has at most four side sessions, or eight if their waits do not
//! end. Rejected:
//!
//! - Always queueing again in the same session, for longer each time. If the queue moves only in the acquire's
//!   absence, no stay is long enough.
//! - A session for every acquire of several keys. Each would cost two more commits, although few block anybody.
//! - Never more than four side sessions. Four endless waits would starve a fifth acquire, or make its deadlocks
//!   ever longer.
//! - One for each endless wait. One process could use up its tenant's quota.
//! - Moving the blocked tasks instead. They may never stop coming, and must keep their order across sessions.
//! - Several places per session. Changing the state machine would prevent a rollback.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::local_queues::LocalQueues;
use crate::core::ids::OpId;
use crate::core::key::Key;
use crate::core::lease::{Lease, Leases};
use crate::core::op::{Obstruction, Op, Ops};

/// The keys that a client holds, in byte order: an entry for each key of each granted acquire, until its release is
/// confirmed. It is built at its first use, and so costs most programs nothing.
#[derive(Debug, Default)]
pub(super) struct HeldKeys(Option<BTreeSet<Entry>>);

type Entry = (Arc<[u8]>, OpId);

fn entry(key: &Key, id: OpId) -> Entry {
    (Arc::clone(key.bytes()), id)
}

fn entries(op: &Op) -> impl Iterator<Item = Entry> {
    op.keys().map(|key| entry(key, op.id()))
}

impl HeldKeys {
    #[inline]
    pub(super) fn insert(&mut self, op: &Op) {
        if let Some(index) = &mut self.0 {
            index.extend(entries(op));
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, op: &Op) {
        if let Some(index) = &mut self.0 {
            for entry in entries(op) {
                index.remove(&entry);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(BTreeSet::is_empty)
    }

    /// Finds out what an acquire does to the other tasks of its session.
    pub(super) fn obstruction(
        &mut self,
        ops: &Ops,
        leases: &Leases,
        queues: &LocalQueues,
        op: &Op,
    ) -> Obstruction {
        let Some(blocked) = highest_blocked_key(queues, op) else { return Obstruction::None };
        let index = self.0.get_or_insert_with(|| {
            let holders = leases.keys(Lease::has_holds).into_iter();
            holders.flat_map(|key| leases[key].holds()).flat_map(|id| entries(&ops[&id])).collect()
        });
        let mut between = index.range(entry(op.lowest_key(), OpId(0))..entry(blocked, OpId(0)));
        if between.next().is_some() { Obstruction::Deadlock } else { Obstruction::Delay }
    }
}

/// Returns the last key at which a queued acquire holds up a waiter whom the cluster might let pass.
fn highest_blocked_key<'a>(queues: &LocalQueues, op: &'a Op) -> Option<&'a Key> {
    if !op.is_queued_for_several() {
        return None;
    }
    let has_waiter =
        |key: &&Key| queues.get(op.lease(), key).is_some_and(|queue| !queue.waiting.is_empty());
    let highest = op.keys().filter(has_waiter).max_by_key(|key| key.bytes())?;
    (highest != op.lowest_key()).then_some(highest)
}
