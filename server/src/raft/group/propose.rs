//! Proposals: appending a batch to the log and waiting for its outcomes.

use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::outcome::Outcome;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::OneshotResponder;

use super::Group;
use crate::env::Env;
use crate::raft::types::{EntryData, Leadership};

/// Maximum length of a proposed batch, in bytes. It fits into any WAL whose segments have at least
/// 1 MiB.
pub const BATCH_LEN_MAX: usize = 128 * 1024;

/// How long the links and disks need for a commit of this node; zero until they are measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitTimes {
    /// With the present round trips, which include the queue of a full link.
    pub expected: Duration,
    /// With the shortest round trips that there have been.
    pub on_empty_links: Duration,
}

/// Why a batch was not, or may not have been, applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Not appended: this node no longer leads, or is handing over the leadership.
    #[error("this node does not lead any more")]
    NotLeader {
        /// The leader, if it is known.
        hint: Option<NodeId>,
    },
    /// Not appended: no quorum answered for too long.
    #[error("no quorum answers")]
    NoQuorum,
    /// Not appended: longer than `BATCH_LEN_MAX`.
    #[error("the batch is too long")]
    TooLong,
    /// Appended, and then replaced by another leader's entries, or openraft stopped: the batch
    /// may have been applied, here or elsewhere.
    #[error("whether it was applied is not known")]
    Unknown,
}

impl<E: Env> Group<E> {
    /// Returns the times by which the caller of `propose` limits its proposals.
    pub fn commit_times(&self) -> CommitTimes {
        self.commit_times.get()
    }

    /// Stores those times.
    pub fn set_commit_times(&self, times: CommitTimes) {
        self.commit_times.set(times);
    }

    /// Tells the followers without delay that the entry which is being applied is committed.
    pub fn announce_commit(&self) {
        self.network.awaited.raise(self.rounds.applied_index() + 1);
    }

    /// Appends a batch, if this leadership still lasts, and waits for its outcomes, one per
    /// command.
    ///
    /// Batches enter the log in the order in which these futures are first polled. Several may be
    /// in flight; the caller limits their number and how long it waits. A transfer refuses them, unless
    /// the caller waits with `until_entries_are_taken`.
    pub async fn propose(
        &self,
        leadership: Leadership,
        batch: EntryData,
    ) -> Result<Vec<Outcome>, ProposeError> {
        if batch.bytes().len() > BATCH_LEN_MAX {
            return Err(ProposeError::TooLong);
        }
        if self.leadership() != Some(leadership) || self.holds_entries() {
            return Err(ProposeError::NotLeader { hint: self.leader_hint() });
        }
        if !self.has_majority() {
            return Err(ProposeError::NoQuorum);
        }
        let (responder, outcome) = OneshotResponder::new_pair();
        let write = self.raft.write(batch).with_leader(leadership.leader_id()).responder(responder);
        write.await.map_err(|_| ProposeError::Unknown)?;
        match outcome.await {
            Ok(Ok(written)) => Ok(written.data.0),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(match forward.reason {
                ForwardReason::LeaseExpired => ProposeError::NoQuorum,
                _ => ProposeError::NotLeader { hint: forward.leader_id.map(NodeId) },
            }),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }
}
