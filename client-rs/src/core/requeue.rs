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
//! wait, and queues again under another session (`side_session`).
//!
//! **No deadlock remains.** A task that keeps byte order holds only keys before those that it waits for.
//! So along a chain of waits the keys rise, with one exception: from task 2, which waits in the line of
//! `c`, to task 1, which lacks `a` in the cluster. A cycle needs such a fall, and must then rise again
//! from `a` to a task that waits in this session's lines. So that task holds a key from `a` up to `c`.
//! `aside_due` looks for such a key, although it cannot know which task holds it.
//!
//! **Nobody starves.** In a side session, nobody waits behind the acquire. So it keeps its places from
//! then on, and the cluster lets no waiter starve. If all side sessions use one of its keys, it goes to
//! the back of its session's lines instead, which ends the deadlock just as well. One side session is
//! reserved for the oldest such acquire. If that one does not come free, the acquire gets a further one.
//!
//! An acquire can lose its places for ever in two cases. Endless waits for one of its keys may fill even the
//! further side sessions. Or the cluster may refuse side sessions: then the acquire stays twice as long after each
//! refusal, which is enough for every queue that moves in its presence.

use std::time::Duration;

use super::acquire::Op;
use super::line::Ticket;
use super::{Core, Key, OpId};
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
    /// Whether it has cancelled its wait in order to step aside, and is in no line again yet.
    pub(super) is_moving: bool,
    /// When it first stepped aside.
    pub(super) first_at: Option<BootTime>,
    /// How often the cluster has refused it a side session.
    refusals: u32,
    /// Its age in the lines since it stepped aside. With their old tickets, two acquires that got no side session
    /// could make way only for each other.
    pub(super) new_ticket: Option<Ticket>,
}

impl Aside {
    pub(super) const NEVER: Self = Self {
        check_at: BootTime::NEVER,
        is_moving: false,
        first_at: None,
        refusals: 0,
        new_ticket: None,
    };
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
        aside.is_moving |= may_deadlock;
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

    /// Starts an acquire that has left its queues again. `start_again` looks for its side session.
    pub(super) fn step_aside(&mut self, id: OpId) {
        let Aside { first_at, refusals, .. } = self.ops[&id].aside;
        let first_at = first_at.or(Some(self.now));
        let new_ticket = Some(Ticket(self.fresh()));
        self.restart(id).aside =
            Aside { is_moving: true, first_at, refusals, new_ticket, ..Aside::NEVER };
    }

    /// Returns an acquire to its own session, because the cluster has refused the side session.
    pub(super) fn return_to_parent(&mut self, id: OpId) {
        let aside = self.ops[&id].aside;
        self.restart(id).aside = Aside { refusals: aside.refusals + 1, ..aside };
    }
}
