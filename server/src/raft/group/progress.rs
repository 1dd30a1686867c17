//! Whether a group moves on: a leader must commit its entries, and a follower must apply what is
//! committed.

use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::Role;

use super::Group;
use crate::env::Env;

/// Time after which a node is stuck if it has applied none of the entries that it waits for. A leader
/// has no other sign of followers whose disks hang, because they still answer heartbeats.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// For how long a group has stayed where it is, although there are further entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standstill {
    /// The term, and the last applied index.
    at: (u64, u64),
    ticks: u32,
}

/// A node is behind if it takes this long to apply what its leader has committed, or twice as long as a
/// failover on slow hardware.
const MOMENT: Duration = Duration::from_secs(1);

/// A follower's way to the entry that was the last committed one when the lap began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lap {
    /// `None` until the node has heard of a leader.
    goal: Option<u64>,
    ticks: u32,
    /// Whether the previous lap took less than a moment. A steady lag would show only near a lap's end.
    was_quick: bool,
}

impl<E: Env> Group<E> {
    /// Returns whether this node has applied what was committed a moment ago.
    pub fn has_caught_up(&self) -> bool {
        let lap = self.lap.get();
        lap.was_quick && self.is_quick(lap)
    }

    fn is_quick(&self, lap: Lap) -> bool {
        lap.ticks < self.spec.timings.ticks(MOMENT.max(2 * self.failover()))
    }

    fn run_lap(&self, applied: u64) {
        let (lap, committed) = (self.lap.get(), self.committed.get());
        if lap.goal.is_some_and(|goal| applied < goal) {
            self.lap.set(Lap { ticks: lap.ticks.saturating_add(1), ..lap });
        } else if self.raft.is_leader() || self.heard_at.get().is_some() {
            let was_quick = applied >= committed || lap.goal.is_some() && self.is_quick(lap);
            self.lap.set(Lap { goal: Some(committed), ticks: 0, was_quick });
        }
    }

    /// Returns whether this node leads and cannot commit, or follows and makes no progress.
    pub fn is_stuck(&self) -> bool {
        self.raft.is_leader() && self.network.followers.borrow().is_stuck()
            || self.standstill.get().ticks >= self.spec.timings.ticks(STUCK_AFTER)
    }

    /// Returns whether this leader sends no heartbeats for now, so that another one can be elected.
    pub(crate) fn gives_way(&self) -> bool {
        let serves = self.rounds.leadership().is_some();
        self.pauses_for_transfer()
            || self.rounds.pauses_heartbeats()
            || self.network.followers.borrow().is_pause(serves)
    }

    /// Records that a part of a snapshot has arrived.
    pub(crate) fn made_progress(&self) {
        self.standstill.take();
    }

    /// Returns whether too many voters lack all of this leader's last `entries` for a commit.
    fn followers_lack(&self, entries: u64) -> bool {
        let has_some = |node: &&NodeId| {
            if **node == self.spec.node {
                return self.log.wal().unfinished_sync() < STUCK_AFTER;
            }
            self.lag_of(**node).is_some_and(|lag| lag < entries)
        };
        let voters = self.membership().voters;
        voters.iter().any(|set| 2 * set.iter().filter(has_some).count() <= set.len())
    }

    /// Call it once per heartbeat interval.
    pub(crate) fn watch_progress(&self) {
        let (status, before, was_stuck) = (self.status(), self.standstill.get(), self.is_stuck());
        let leads = self.raft.is_leader();
        self.run_lap(status.applied_index);
        let at = (status.term, status.applied_index);
        let goal = if leads { status.last_index } else { self.committed.get() };
        // A node without a leader has another problem, which is reported as such.
        let is_led = leads || status.role != Role::Candidate && self.has_majority();
        let stands = at == before.at && !self.installing.get();
        let waits = stands && status.applied_index < goal && is_led;
        let counts = waits && (!leads || self.has_majority() && self.followers_lack(status.behind));
        let ticks = if counts { before.ticks.saturating_add(1) } else { 0 };
        self.standstill.set(Standstill { at, ticks });
        let mut followers = self.network.followers.borrow_mut();
        let gave_way = followers.is_stuck();
        if leads {
            let membership = self.log.membership();
            followers.tick(waits, self.has_majority(), membership.membership().get_joint_config());
        } else {
            followers.forget();
        }
        let starts_to_give_way = followers.is_stuck() && !gave_way;
        drop(followers);
        let shard = self.spec.shard.0;
        match (was_stuck, self.is_stuck()) {
            _ if starts_to_give_way => {
                tracing::warn!(shard, "cannot commit, since entries reach no majority: gives way");
            }
            (false, true) if leads => {
                tracing::warn!(shard, "cannot commit, since followers store no entries");
            }
            (false, true) => {
                let lacking = status.behind;
                tracing::warn!(shard, lacking, "makes no progress, although it hears its leader");
            }
            (true, false) => tracing::info!(shard, "is no longer stuck"),
            _ => {}
        }
    }
}
