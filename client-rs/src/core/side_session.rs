//! Side sessions give the acquires that have stepped aside their own places in the queues (`requeue`).
//!
//! To the program, a side session is part of its *parent*. It has the parent's TTL and label, and the
//! parent's tasks can enter its holds. It is closed with the parent, or as soon as it is idle.
//!
//! Acquires share a side session if they have no key in common, so none of them waits for another there.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;

use super::acquire::Op;
use super::line::Line;
use super::session::Role;
use super::{Core, LeaseKey, OpId, SessionId, Timer};
use crate::clock::BootTime;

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
pub(super) struct SideSessions {
    slots: Vec<Option<SessionId>>,
    /// The acquires that have found no room, and still wait under the parent.
    applicants: BTreeSet<OpId>,
    /// When the reserved slot last took an applicant in turn. A stalled one must not prolong the wait of the others.
    reserved_at: Option<BootTime>,
}

impl Core {
    /// Returns a side session in which an acquire meets no other, and opens it if necessary.
    pub(super) fn find_side_session(&mut self, id: OpId, shard: ShardId) -> Option<SessionId> {
        let parent = self.ops[&id].session;
        self.side_sessions.entry(parent).or_default().applicants.insert(id);
        let is_in_turn = !self.is_stalled(id);
        let (slot, open_side) = self.find_slot(id, shard)?;
        let side = open_side.or_else(|| self.open_side_session(parent))?;
        let sides = self.side_sessions.get_mut(&parent).expect("inserted above");
        sides.slots.resize(sides.slots.len().max(slot + 1), None);
        sides.slots[slot] = Some(side);
        sides.applicants.remove(&id);
        if slot == RESERVED_SLOT && is_in_turn {
            sides.reserved_at = Some(self.now);
        }
        Some(side)
    }

    /// Whether an applicant has waited for `STALLED_AFTER` in vain.
    fn is_stalled(&self, id: OpId) -> bool {
        let op = &self.ops[&id];
        let is_long_ago = |time: BootTime| self.now.since(time) >= STALLED_AFTER;
        op.aside.first_at.is_some_and(is_long_ago)
            && self.side_sessions[&op.session].reserved_at.is_none_or(is_long_ago)
    }

    /// Returns the first slot that an applicant may use, with its session if that is open.
    fn find_slot(&self, id: OpId, shard: ShardId) -> Option<(usize, Option<SessionId>)> {
        let op = &self.ops[&id];
        let sides = &self.side_sessions[&op.session];
        let permitted_slots = if self.is_stalled(id) {
            SLOTS_MAX
        } else if sides.applicants.first() == Some(&id) {
            USUAL_SLOTS
        } else {
            RESERVED_SLOT
        };
        let has_room = |side| self.lines_in(side, shard, op).next().is_none();
        let slots = sides.slots.iter().copied().chain([None]).take(permitted_slots);
        slots.enumerate().find(|(_, side)| side.is_none_or(has_room))
    }

    /// Fails if the client has as many sessions as it can have.
    fn open_side_session(&mut self, parent: SessionId) -> Option<SessionId> {
        let model = &self.sessions[&parent];
        self.add_session(model.ttl, model.label.clone(), model.secret, Role::Side { parent }).ok()
    }

    /// Returns the lines that a session has for the keys of an acquire.
    fn lines_in(&self, session: SessionId, shard: ShardId, op: &Op) -> impl Iterator<Item = &Line> {
        let lease = self.sessions[&session].leases.get(&shard);
        op.keys().filter_map(move |key| self.line(*lease?, key))
    }

    /// Returns the parent if this is a side session.
    pub(super) fn parent_of(&self, session: SessionId) -> Option<SessionId> {
        match self.sessions.get(&session)?.role {
            Role::Side { parent } => Some(parent),
            _ => None,
        }
    }

    /// Whether this is the lease of a side session.
    pub(super) fn is_side_lease(&self, lease: LeaseKey) -> bool {
        let session = self.leases.get(&lease).and_then(|lease| lease.session);
        session.is_some_and(|session| self.parent_of(session).is_some())
    }

    pub(super) fn side_sessions_of(&self, parent: SessionId) -> impl Iterator<Item = SessionId> {
        self.side_sessions
            .get(&parent)
            .into_iter()
            .flat_map(|sides| &sides.slots)
            .flatten()
            .copied()
    }

    /// Returns the session in whose lines a new acquire belongs. Most stay with the parent, and wait for a
    /// side session's keys in the cluster.
    #[inline]
    pub(super) fn session_for(&self, op: &Op, shard: ShardId) -> SessionId {
        let depends_on_own_holds = op.options.reentrant || op.tries_once();
        if self.side_sessions.is_empty() || !depends_on_own_holds {
            return op.session;
        }
        let family = || [op.session].into_iter().chain(self.side_sessions_of(op.session));
        let holds_a_key = |session: &SessionId| {
            let ahead = self.lines_in(*session, shard, op).flat_map(|line| &line.ahead);
            ahead.filter_map(|id| self.ops.get(id)).any(|other| other.is_holding())
        };
        // The acquire enters that hold, or is refused because of it.
        if let Some(holder) = family().find(holds_a_key) {
            return holder;
        }
        if !op.tries_once() {
            return op.session;
        }
        // A single try must not overtake the release of its key, and is refused behind a wait for it.
        let uses_a_key = |session: &SessionId| self.lines_in(*session, shard, op).next().is_some();
        family().find(uses_a_key).unwrap_or(op.session)
    }

    /// Moves the parent's reentrant waiters for the keys of a new hold to the side session that has it.
    #[inline]
    pub(super) fn call_in_reentrants(&mut self, hold: OpId) {
        if self.side_sessions.is_empty() {
            return;
        }
        let Some(hold) = self.ops.get(&hold).filter(|op| op.is_holding()) else { return };
        let Some(parent) = self.parent_of(hold.session) else { return };
        let lines = self.lines_in(parent, self.leases[&hold.lease].shard, hold);
        // Those in line go first, so that none of them is sent in place of the one ahead.
        let waiters: Vec<OpId> =
            lines.flat_map(|line| line.reentrant.iter().chain(&line.ahead)).copied().collect();
        let can_enter = |op: &Op| {
            let waits = op.grant.is_none() && !op.is_leaving() && !op.tries_once();
            op.options.reentrant && waits
        };
        for id in waiters {
            let Some(op) = self.ops.get_mut(&id).filter(|op| can_enter(op)) else { continue };
            if op.number.is_some() {
                op.aside.is_moving = true;
                self.start_cancel(id, false);
            } else {
                self.restart(id);
            }
        }
    }

    /// Whether this error denies a side session its lease. Waiting for room could take for ever.
    pub(super) fn denies_side_session(&self, lease: LeaseKey, code: ErrorCode) -> bool {
        let lacks_room = matches!(code, ErrorCode::QUOTA_REACHED | ErrorCode::LEASES_FULL);
        lacks_room && self.is_side_lease(lease)
    }

    /// Notes that an acquire needs no side session any more.
    #[inline]
    pub(super) fn withdraw_application(&mut self, id: OpId, parent: SessionId) {
        if let Some(sides) = self.side_sessions.get_mut(&parent) {
            sides.applicants.remove(&id);
        }
    }

    /// Notes that a side session may be idle. Its timer closes it, because the caller still uses its lease.
    #[inline]
    pub(super) fn side_op_removed(&mut self, id: OpId, op: &Op) {
        if self.side_sessions.is_empty() {
            return;
        }
        self.withdraw_application(id, op.session);
        if self.parent_of(op.session).is_some() {
            self.timers.set(Timer::Session(op.session), self.now);
        }
    }

    pub(super) fn close_side_session_if_idle(&mut self, parent: SessionId, side: SessionId) {
        if !self.sessions[&side].leases.values().all(|lease| self.leases[lease].is_unused()) {
            return;
        }
        let sides = self.side_sessions.get_mut(&parent).expect("a side session has a parent");
        let slot = sides.slots.iter_mut().find(|slot| **slot == Some(side));
        *slot.expect("a side session has a slot") = None;
        self.close_dependent(side);
    }

    pub(super) fn close_side_sessions(&mut self, parent: SessionId) {
        let Some(sides) = self.side_sessions.remove(&parent) else { return };
        for side in sides.slots.into_iter().flatten() {
            self.close_dependent(side);
        }
    }
}
