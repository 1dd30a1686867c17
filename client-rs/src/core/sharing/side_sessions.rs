//! Side sessions give the acquires that have requeued their own places in the cluster's queues (`deadlock`).
//!
//! To the program, a side session is part of its *parent*. It has the parent's TTL and label, and the
//! parent's tasks can enter its holds. It is closed with the parent, or as soon as it is idle.
//!
//! Acquires share a side session if they have no key in common, so none of them waits for another there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::ids::ShardId;

use super::local_queues::{LocalQueue, LocalQueues};
use super::sessions::{Role, Sessions};
use crate::clock::BootTime;
use crate::core::context::{Context, Timer};
use crate::core::ids::{OpId, SessionId};
use crate::core::op::{Op, Ops};

/// Few, because they use up a quota that the tenant's other processes need too.
const USUAL_SLOTS: usize = 4;
/// Only the oldest applicant may use this slot, so that others cannot keep it out for ever.
const RESERVED_SLOT: usize = USUAL_SLOTS - 1;
/// With the further ones for stalled applicants.
const SLOTS_MAX: usize = 2 * USUAL_SLOTS;
/// An applicant gets a further slot if the reserved one takes nobody while it waits for this long. The
/// waits in the usual slots may be endless.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The side sessions of one parent.
#[derive(Debug, Default)]
struct Family {
    slots: Vec<Option<SessionId>>,
    /// The acquires that have found no room, and still wait under the parent.
    applicants: BTreeSet<OpId>,
    /// When the reserved slot last took an applicant in turn. A stalled one must not prolong the wait of the others.
    reserved_at: Option<BootTime>,
}

impl Family {
    /// Whether an applicant has waited for `STALLED_AFTER` in vain.
    fn is_stalled(&self, now: BootTime, op: &Op) -> bool {
        let is_long_ago = |time: BootTime| now.since(time) >= STALLED_AFTER;
        op.first_requeued_at().is_some_and(is_long_ago) && self.reserved_at.is_none_or(is_long_ago)
    }
}

/// Returns the queues that a session has in a shard for the keys of an acquire.
fn queues_in<'a>(
    sessions: &Sessions,
    queues: &'a LocalQueues,
    (session, shard): (SessionId, ShardId),
    op: &'a Op,
) -> impl Iterator<Item = &'a LocalQueue> + use<'a> {
    let lease = sessions.lease_in(session, shard);
    op.keys().filter_map(move |key| queues.get(lease?, key))
}

/// The side sessions of a client, by parent.
#[derive(Debug, Default)]
pub(super) struct SideSessions(BTreeMap<SessionId, Family>);

impl SideSessions {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(&self, parent: SessionId) -> impl Iterator<Item = SessionId> {
        self.0.get(&parent).into_iter().flat_map(|family| &family.slots).flatten().copied()
    }

    /// Returns a side session in which an acquire meets no other, and opens it if necessary.
    pub(super) fn find(
        &mut self,
        cx: &mut Context,
        sessions: &mut Sessions,
        queues: &LocalQueues,
        op: &Op,
        shard: ShardId,
    ) -> Option<SessionId> {
        let parent = op.session();
        let family = self.0.entry(parent).or_default();
        family.applicants.insert(op.id());
        let is_stalled = family.is_stalled(cx.now, op);
        let permitted_slots = if is_stalled {
            SLOTS_MAX
        } else if family.applicants.first() == Some(&op.id()) {
            USUAL_SLOTS
        } else {
            RESERVED_SLOT
        };
        let has_room = |side| queues_in(sessions, queues, (side, shard), op).next().is_none();
        let slots = family.slots.iter().copied().chain([None]).take(permitted_slots);
        let (slot, open_side) = slots.enumerate().find(|(_, side)| side.is_none_or(has_room))?;
        // That fails if the client has as many sessions as it can have.
        let open_one = || sessions.open_dependent(cx, parent, None, Role::Side { parent }).ok();
        let side = open_side.or_else(open_one)?;
        family.slots.resize(family.slots.len().max(slot + 1), None);
        family.slots[slot] = Some(side);
        family.applicants.remove(&op.id());
        if slot == RESERVED_SLOT && !is_stalled {
            family.reserved_at = Some(cx.now);
        }
        Some(side)
    }

    /// Returns the session in whose local queues a new acquire belongs. Most stay with the parent, and wait for a
    /// side session's keys in the cluster.
    #[inline]
    pub(super) fn session_for(
        &self,
        sessions: &Sessions,
        queues: &LocalQueues,
        ops: &Ops,
        op: &Op,
        shard: ShardId,
    ) -> SessionId {
        let depends_on_own_holds = op.options().reentrant || op.tries_once();
        if self.is_empty() || !depends_on_own_holds {
            return op.session();
        }
        let family = || [op.session()].into_iter().chain(self.of(op.session()));
        let queues_of = |session: &SessionId| queues_in(sessions, queues, (*session, shard), op);
        let holds_a_key = |session: &SessionId| {
            let ahead = queues_of(session).flat_map(|queue| &queue.ahead);
            ahead.filter_map(|id| ops.get(id)).any(|other| other.is_holding())
        };
        // The acquire enters that hold, or is refused because of it.
        if let Some(holder) = family().find(holds_a_key) {
            return holder;
        }
        if !op.tries_once() {
            return op.session();
        }
        // A single try must not overtake the release of its key, and is refused behind a wait for it.
        family().find(|session| queues_of(session).next().is_some()).unwrap_or(op.session())
    }

    /// Returns the parent's acquires that may want to enter a new hold of a side session. Those that wait locally
    /// come first, so that none of them is sent in place of the one ahead.
    pub(super) fn waiters_at_parent(
        sessions: &Sessions,
        queues: &LocalQueues,
        hold: &Op,
    ) -> Vec<OpId> {
        let Some(parent) = sessions.parent_of(hold.session()) else { return Vec::new() };
        let queues = queues_in(sessions, queues, (parent, hold.shard()), hold);
        queues.flat_map(|queue| queue.reentrant.iter().chain(&queue.ahead)).copied().collect()
    }

    /// Notes that an acquire needs no side session any more.
    #[inline]
    pub(super) fn withdraw_application(&mut self, op: &Op) {
        if let Some(family) = self.0.get_mut(&op.session()) {
            family.applicants.remove(&op.id());
        }
    }

    /// Notes that a side session may be idle. Its timer closes it, because the caller still uses its lease.
    pub(super) fn op_removed(&mut self, cx: &mut Context, sessions: &Sessions, op: &Op) {
        self.withdraw_application(op);
        if sessions.parent_of(op.session()).is_some() {
            cx.timers.set(Timer::Session(op.session()), cx.now);
        }
    }

    /// Frees the slot of a side session that is about to be closed.
    pub(super) fn vacate(&mut self, parent: SessionId, side: SessionId) {
        for slot in self.0.get_mut(&parent).into_iter().flat_map(|family| &mut family.slots) {
            slot.take_if(|other| *other == side);
        }
    }

    /// Forgets the side sessions of a parent that is being closed, and returns them.
    pub(super) fn dissolve(&mut self, parent: SessionId) -> Vec<SessionId> {
        self.0.remove(&parent).into_iter().flat_map(|family| family.slots).flatten().collect()
    }
}
