//! An acquire's part in making way for its session's other tasks. `sharing::deadlock` says when and why.

use std::time::Duration;

use super::phase::Phase;
use super::state::Op;
use crate::clock::BootTime;
use crate::core::context::Context;

/// How long an acquire may hold others up. Most waits are over sooner, and need no side session.
const GRACE: Duration = Duration::from_millis(50);
/// How often an acquire that holds others up looks whether the client has taken a key in between.
const RECHECK: Duration = Duration::from_millis(250);

/// What a queued acquire does to the other tasks of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstruction {
    None,
    /// It holds up a waiter whom the cluster might let pass.
    Delay,
    /// That waiter may hold what the acquire waits for.
    Deadlock,
}

impl Op {
    pub(crate) const fn is_queued_for_several(&self) -> bool {
        self.has_several_keys() && matches!(self.phase, Phase::Queued(_))
    }

    /// Plans a check, because it was just queued, or another acquire has begun to wait behind it.
    pub(crate) fn plan_requeue(&mut self, cx: &mut Context) {
        if !self.is_queued_for_several() {
            return;
        }
        let requeue = &mut self.wait.requeue;
        let grace = GRACE * 2_u32.saturating_pow(requeue.refusals);
        requeue.check_at = requeue.check_at.min(cx.now.after(grace));
        self.arm(cx);
    }

    /// Takes the result of a check. After a deadlock it must be cancelled, and then restarts.
    pub(crate) fn requeue_checked(&mut self, cx: &mut Context, found: Obstruction) {
        let requeue = &mut self.wait.requeue;
        requeue.check_at =
            if found == Obstruction::Delay { cx.now.after(RECHECK) } else { BootTime::NEVER };
        requeue.is_moving |= found == Obstruction::Deadlock;
        self.arm(cx);
    }

    /// Makes it restart when its cancel has succeeded.
    pub(crate) const fn begin_move(&mut self) {
        self.wait.requeue.is_moving = true;
    }

    /// Whether it has restarted in order to queue under a side session.
    pub(crate) const fn is_moving(&self) -> bool {
        self.wait.requeue.is_moving
    }

    pub(crate) const fn end_move(&mut self) {
        self.wait.requeue.is_moving = false;
    }

    /// Returns when it first made way.
    pub(crate) const fn first_requeued_at(&self) -> Option<BootTime> {
        self.wait.requeue.first_at
    }
}
