//! Forms a group whose first candidate has died before it sent the first entry.
//!
//! The other founders have voted by then, so openraft no longer lets them initialise the group, and without
//! members they cannot stand for election. Such a node sends itself that entry, in the name of a leader
//! with the id 0, which no node has. That commits nothing, and is as safe as a higher term.

use std::collections::BTreeMap;

use openraft::errors::{InitializeError, RaftError};
use openraft::raft::AppendEntriesRequest;

use super::Group;
use crate::env::Env;
use crate::raft::types::{Entry, LeaderId, LogId, Member, Payload, Vote};

impl<E: Env> Group<E> {
    /// Initialises the group if its log is empty, even if this node has voted. Returns `None` if nothing
    /// more needs doing, which includes that the engine has failed.
    pub async fn rescue(&self, members: &BTreeMap<u64, Member>) -> Option<()> {
        let term_if_empty = async || match self.raft.initialize(members.clone()).await {
            Err(RaftError::APIError(InitializeError::NotAllowed(it)))
                if it.last_log_id.is_none() =>
            {
                Some(it.vote.leader_id.term)
            }
            _ => None,
        };
        let vote = Vote::new_committed(term_if_empty().await? + 1, 0);
        let append = |entries| {
            self.raft.append_entries(AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries,
                leader_commit: None,
            })
        };
        // The entry must replace no real one. So the vote first shuts earlier leaders out, and then the log
        // is checked again. After a later leader, the entry is refused.
        let _accepted_or_not = append(Vec::new()).await.ok()?;
        term_if_empty().await?;
        let log_id = LogId::new(LeaderId { term: 0, node_id: 0 }, 0);
        append(vec![Entry { log_id, payload: Payload::Membership(members.clone().into()) }])
            .await
            .ok()
            .map(drop)
    }
}
