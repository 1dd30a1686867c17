//! Moves a queued acquire of several keys out of the way of its session's other tasks (G4).
//!
//! A session has one place in a key's queue. That can deadlock tasks that all keep byte order:
//!
//! | task | holds | waits for |
//! |---|---|---|
//! | 1, of this session | | `a` and `c`, in the cluster |
//! | 2, of this session | `b` | `c`, in the session's line behind task 1 |
//! | 3, anywhere | `a` | `b` |
//!
//! The cluster would let task 2 pass, but never hears of it. So task 1 *steps aside*: it cancels its
//! wait, and queues again under a session of its own (`side_session`).
//!
//! Why this makes progress:
//! - Every other wait leads to a later key or an older request. So a cycle must pass from a line to an
//!   acquire that lacks an earlier key in the cluster, and this client must hold a key in between.
//!   `aside_due` looks for exactly that, although it cannot know which task holds the key.
//! - Nobody waits in the lines of a side session. So an acquire steps aside once, then keeps its places,
//!   and the cluster lets no waiter starve.
//!
//! If the cluster refuses another session, the acquire goes to the back of its session's lines, and stays
//! twice as long the next time. That still ends every deadlock, but the acquire can lose its places again.

use std::time::Duration;

use super::acquire::Op;
use super::line::Ticket;
use super::{Core, Key, OpId, SessionId};
use crate::clock::BootTime;

/// How long an acquire may hold others up. Most waits are over sooner, and need no side session.
const GRACE: Duration = Duration::from_millis(50);
/// How often an acquire that holds others up looks whether the client has taken a key in between.
const RECHECK: Duration = Duration::from_millis(250);

/// What an acquire remembers about stepping aside.
#[derive(Clone, Copy, Debug)]
pub(super) struct Aside {
    /// When it next checks whether it is in the way.
    pub(super) check_at: BootTime,
    /// Whether its cancel was sent for this purpose.
    pub(super) is_leaving: bool,
    /// How often it was refused a side session.
    refusals: u32,
    /// Its age in the lines since the last refusal.
    pub(super) new_ticket: Option<Ticket>,
}

impl Aside {
    pub(super) const NEVER: Self =
        Self { check_at: BootTime::NEVER, is_leaving: false, refusals: 0, new_ticket: None };
}

impl Op {
    fn is_queued_for_several(&self) -> bool {
        let is_queued = self.queued_as.is_some() && self.queued_as == self.number;
        !self.more.is_empty() && is_queued && self.grant.is_none() && !self.is_leaving()
    }
}

impl Core {
    /// Plans a check of an acquire that was just queued, or behind which another has begun to wait.
    pub(super) fn plan_aside(&mut self, id: OpId) {
        let Some(op) = self.ops.get_mut(&id).filter(|op| op.is_queued_for_several()) else {
            return;
        };
        let grace = GRACE * 2_u32.saturating_pow(op.aside.refusals);
        op.aside.check_at = op.aside.check_at.min(self.now.after(grace));
        self.arm_op(id);
    }

    /// Cancels the wait of an acquire if it could be part of a deadlock. `step_aside` follows.
    pub(super) fn aside_due(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let lowest = op.lowest_key().clone();
        let blocked = self.highest_blocked_key(op).cloned();
        let may_deadlock = blocked.as_ref().is_some_and(|key| self.holds_between(&lowest, key));
        let needs_recheck = blocked.is_some() && !may_deadlock;

        let aside = &mut self.ops.get_mut(&id).expect("looked up above").aside;
        aside.check_at = if needs_recheck { self.now.after(RECHECK) } else { BootTime::NEVER };
        aside.is_leaving |= may_deadlock;
        self.arm_op(id);
        if may_deadlock {
            self.start_cancel(id, false);
        }
    }

    /// Returns the last key at which a queued acquire holds up a waiter whom the cluster might let pass.
    fn highest_blocked_key<'a>(&self, op: &'a Op) -> Option<&'a Key> {
        if !op.is_queued_for_several() {
            return None;
        }
        let has_waiter =
            |key: &&Key| self.line(op.lease, key).is_some_and(|line| !line.waiting.is_empty());
        let highest = op.keys().filter(has_waiter).max_by_key(|key| key.bytes())?;
        (highest != op.lowest_key()).then_some(highest)
    }

    /// Starts an acquire that has left its queues again, under a side session.
    pub(super) fn step_aside(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let refusals = op.aside.refusals;
        let parent = self.parent_of(op.session).unwrap_or(op.session);
        let Ok(side) = self.open_side_session(parent) else { return self.go_to_back(id, parent) };
        let again = self.restart(id);
        again.session = side;
        again.aside.refusals = refusals;
    }

    /// Starts an acquire that got no side session again, behind all whom it has held up. With its old
    /// ticket, two such acquires could make way only for each other.
    pub(super) fn go_to_back(&mut self, id: OpId, parent: SessionId) {
        let refusals = self.ops[&id].aside.refusals + 1;
        let new_ticket = Some(Ticket(self.fresh()));
        let again = self.restart(id);
        again.session = parent;
        again.aside = Aside { refusals, new_ticket, ..Aside::NEVER };
    }
}
