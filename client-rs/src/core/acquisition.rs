//! `Acquisition`: where the time of one acquire went.

use std::time::Duration;

use leasehold_protocol::ids::NodeId;

use crate::clock::BootTime;

/// How a lock was acquired. It tells why an acquire was slow.
///
/// ```no_run
/// # fn example(guard: leasehold::Guard) {
/// let acquisition = guard.acquisition();
/// if acquisition.took.as_millis() >= 20 {
///     eprintln!("{} was slow: {acquisition:?}", guard.key());
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acquisition {
    /// The time from the request until the library had the lock.
    pub took: Duration,
    /// The part of that time since the request first had to wait for another holder or waiter.
    pub queued: Duration,
    /// How often it was sent. More than once means that a node was slow, failed or did not lead.
    /// A waiter also sends it again to show that it is alive, when a switch-over names it as the successor.
    pub sends: u32,
    /// The node that answered last; `None` for a lock that another client has handed over.
    pub node: Option<NodeId>,
}

/// What is known of an acquire so far. It outlasts the restarts of a patient request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    began: BootTime,
    queued_at: BootTime,
    pub(super) sends: u32,
    pub(super) node: Option<NodeId>,
}

impl Timeline {
    pub(super) const fn new(began: BootTime) -> Self {
        Self { began, queued_at: BootTime::NEVER, sends: 0, node: None }
    }

    pub(super) fn queued(&mut self, now: BootTime) {
        self.queued_at = self.queued_at.min(now);
    }

    pub(super) fn end(self, now: BootTime) -> Acquisition {
        let (took, queued) = (now.since(self.began), now.since(self.queued_at.min(now)));
        Acquisition { took, queued, sends: self.sends, node: self.node }
    }
}
