//! Read-index rounds: confirming that this node still leads, and starting extra rounds.

use std::rc::Rc;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::{Group, until_stopped};
use crate::env::Env;
use crate::raft::rounds::Unconfirmed;
use crate::raft::types::Leadership;

/// Why it could not be confirmed that this node still leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfirmError {
    /// Its term has ended.
    #[error("this node does not lead any more")]
    NotLeader,
    /// No majority answers. That may be temporary.
    #[error("no majority answers")]
    NoMajority,
}

impl From<Unconfirmed> for ConfirmError {
    fn from(why: Unconfirmed) -> Self {
        match why {
            Unconfirmed::Ended => Self::NotLeader,
            Unconfirmed::NoMajority => Self::NoMajority,
        }
    }
}

impl<E: Env> Group<E> {
    /// Waits for a read-index round that started after this call
    /// (docs/contributing/PROOFS.md#renewal-a-read-index-round). It proves that at some moment after the
    /// call no other leader had been elected, and that everything any node reported to a client before the
    /// call is applied here. One round serves all callers. The caller sets its own time limit, and must act
    /// on the answer before its next `await`.
    pub async fn confirm(&self, leadership: Leadership) -> Result<(), ConfirmError> {
        self.confirm_with(leadership, true).await
    }

    /// Like `confirm`, but fails as soon as there is no majority, for callers that can turn to
    /// another node.
    pub async fn confirm_or_give_up(&self, leadership: Leadership) -> Result<(), ConfirmError> {
        self.confirm_with(leadership, false).await
    }

    /// Like `confirm_or_give_up`, but waits up to `spare_time` for a heartbeat, an entry or another caller's
    /// round before it starts one.
    pub async fn confirm_sharing(
        &self,
        leadership: Leadership,
        spare_time: Duration,
    ) -> Result<(), ConfirmError> {
        if self.leadership() != Some(leadership) {
            return Err(ConfirmError::NotLeader);
        }
        Ok(self.rounds.confirm_sharing(leadership, false, E::Rt::sleep(spare_time)).await?)
    }

    async fn confirm_with(
        &self,
        leadership: Leadership,
        patient: bool,
    ) -> Result<(), ConfirmError> {
        if self.leadership() != Some(leadership) {
            return Err(ConfirmError::NotLeader);
        }
        self.rounds.confirm(leadership, patient).await.map_err(Into::into)
    }

    /// Starts the task that runs an extra read-index round whenever a caller waits for one, one
    /// round at a time.
    pub(super) fn start_rounds(self: &Rc<Self>) {
        let (group, rounds, stopped) = (self.clone(), self.rounds.clone(), self.stopped.clone());
        let heartbeat = self.spec.timings.heartbeat;
        let work = async move {
            loop {
                let number = rounds.wanted().await;
                if !group.gives_way() && group.raft.trigger().heartbeat().await.is_err() {
                    return;
                }
                // If the round gets no answer, the usual heartbeats continue.
                E::Rt::select2(rounds.settled(number), E::Rt::sleep(heartbeat)).await;
            }
        };
        drop(E::Rt::spawn(until_stopped::<E>(stopped, work)));
    }
}
