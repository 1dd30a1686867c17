//! The ticks of a group, one per heartbeat interval: a leader sends heartbeats, and a follower
//! counts its leader's silence.
//!
//! Waking up is most of what an idle node does. So while all is well, a group sleeps through every
//! second tick and counts it afterwards: a follower that hears its leader, and a leader with a
//! majority and without new entries, which then leaves out a heartbeat.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use openraft::{AsyncRuntime, Instant};

use super::group::{Group, until_stopped};
use super::silence::Silence;
use crate::env::Env;

impl<E: Env> Group<E> {
    /// Starts the task that ticks. A late tick counts once, however late it is.
    pub(super) fn start_ticks(self: &Rc<Self>) {
        let (group, heartbeat) = (self.clone(), self.spec.timings.heartbeat);
        let work = async move {
            let mut last = None;
            loop {
                group.tick().await;
                let last_before = std::mem::replace(&mut last, group.log.last());
                let is_busy = group.raft.is_leader() && last != last_before;
                if is_busy || !group.rounds.silence(|silence| silence.is_calm()) {
                    group.sleep_until_tick(heartbeat).await;
                    continue;
                }
                group.sleep_until_tick(2 * heartbeat).await;
                let heard_since = group.heard_at.get().is_some_and(|at| at.elapsed() < heartbeat);
                group.ticked(group.rounds.missed_tick(heard_since));
            }
        };
        drop(E::Rt::spawn(until_stopped::<E>(self.stopped.clone(), work)));
    }

    /// Returns whether this core has paused for a heartbeat interval since the last call.
    pub fn take_missed_tick(&self) -> bool {
        self.has_missed_tick.take()
    }

    async fn sleep_until_tick(&self, time: Duration) {
        let due = <E::Rt as AsyncRuntime>::Instant::now() + time;
        self.delays.tick_due.set(due);
        E::Rt::sleep(time).await;
        let late = due.elapsed();
        self.log_if_paused(late);
        if late > self.spec.timings.heartbeat {
            self.has_missed_tick.set(true);
        }
    }

    async fn tick(self: &Rc<Self>) {
        self.ticked(self.rounds.tick());
        if self.raft.is_leader() {
            if !self.gives_way() {
                // If openraft has stopped, `failed` reports it.
                let _stopped = self.raft.trigger().heartbeat().await;
            }
        } else if self.rounds.silence(Silence::waited_enough) {
            self.replace_silent_leader();
        }
    }

    /// `majority` says whether there is one, if that has changed.
    fn ticked(&self, majority: Option<bool>) {
        if let (Some(there_is_one), Some(NodeId(leader))) = (majority, self.leader_hint()) {
            let shard = self.spec.shard.0;
            if there_is_one {
                tracing::info!(shard, leader, "a majority answers again");
            } else {
                tracing::warn!(
                    shard,
                    leader,
                    "no sign of a majority: requests that need one are refused"
                );
            }
        }
        self.watch_progress();
    }
}
