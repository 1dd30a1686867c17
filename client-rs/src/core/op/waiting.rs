//! What an op knows of its caller's wait. It is the same in all phases before the lock is reported.

use std::time::Duration;

use leasehold_protocol::ids::Number;

use crate::clock::BootTime;
use crate::core::acquisition::Timeline;
use crate::core::context::Context;
use crate::core::options::Wait;

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) limit: Wait,
    /// Nothing was sent for it before this time.
    pub(super) begun: BootTime,
    /// The end of its limit.
    pub(super) until: BootTime,
    /// When it fails if the cluster has not answered.
    pub(super) deadline: BootTime,
    pub(super) has_expired: bool,
    /// Whether no caller waits for its outcome any more.
    pub(super) is_abandoned: bool,
    /// The number under which the cluster has last queued it.
    pub(super) queued_as: Option<Number>,
    /// Whether it was sent under an earlier lease, which turned out to be dead.
    pub(super) has_moved: bool,
    pub(super) leftover_since: Option<BootTime>,
    pub(super) requeue: Requeue,
    pub(super) roll_call: RollCall,
    pub(super) timeline: Timeline,
}

impl Waiting {
    #[inline]
    pub(super) fn new(cx: &Context, limit: Wait) -> Self {
        let limit = match limit {
            // Longer than the protocol can express.
            Wait::For(wait) if wait >= Duration::from_millis(u32::MAX.into()) => Wait::Unlimited,
            limit => limit,
        };
        let (until, deadline) = match limit {
            // Without a limit: until it is known to wait.
            Wait::Try | Wait::Unlimited => (BootTime::NEVER, cx.call_deadline()),
            Wait::For(wait) => {
                let until = cx.now.after(wait);
                (until, until.after(cx.timing.call))
            }
        };
        Self {
            limit,
            begun: cx.now,
            until,
            deadline,
            has_expired: false,
            is_abandoned: false,
            queued_as: None,
            has_moved: false,
            leftover_since: None,
            requeue: Requeue::NEVER,
            roll_call: RollCall::AnsweredUntil(BootTime(0)),
            timeline: Timeline::new(cx.now),
        }
    }

    pub(super) const fn is_unlimited(&self) -> bool {
        matches!(self.limit, Wait::Unlimited)
    }

    /// Sets the deadline of an acquire without a limit. It has one only while it waits for an answer.
    pub(super) const fn set_unlimited_deadline(&mut self, deadline: BootTime) {
        if self.is_unlimited() {
            self.deadline = deadline;
        }
    }
}

/// The age of an acquire, from the counter of ids. In a local queue, the lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(super) u64);

/// What an acquire remembers about leaving the cluster's queue to make way for others (`requeue`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Requeue {
    /// When it next checks whether it is in the way.
    pub(super) check_at: BootTime,
    /// Whether it has cancelled its wait in order to queue elsewhere, and has no new session yet.
    pub(super) is_moving: bool,
    /// When it first made way.
    pub(super) first_at: Option<BootTime>,
    /// How often the cluster has refused it a side session.
    pub(super) refusals: u32,
    /// Its age since it made way. With their old tickets, two acquires that got no side session could make way
    /// only for each other.
    pub(super) new_ticket: Option<Ticket>,
}

impl Requeue {
    pub(super) const NEVER: Self = Self {
        check_at: BootTime::NEVER,
        is_moving: false,
        first_at: None,
        refusals: 0,
        new_ticket: None,
    };
}

/// The latest roll call of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RollCall {
    Open,
    /// That sign of life also answers the further calls until this time.
    AnsweredUntil(BootTime),
}
