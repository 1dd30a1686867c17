//! What a shard answers while it has no majority.
//!
//! `Group::has_majority` alone decides whether there is one. This module derives from it which
//! leader is named, and which requests are refused at once because nobody could answer them. A
//! refusal with `no_quorum` always means that nothing was applied. It never names the refusing node
//! as leader, so the client asks another one.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::request::{Freshness, ListAheadRequest, Request};
use openraft::AsyncRuntime;

use super::Shard;
use crate::admin::Distribution;
use crate::env::{Clock, Env};
use crate::raft::{ConfirmError, Leadership};
use crate::reply::ReplyTo;

impl<E: Env> Shard<E> {
    /// Returns the leader to name to others; `None` if it shows no sign of a majority.
    pub fn known_leader(&self) -> Option<NodeId> {
        self.group.known_leader()
    }

    /// Returns the leader to name to others, or `NodeId(0)` if there is none.
    pub(super) fn leader(&self) -> NodeId {
        self.known_leader().unwrap_or(NodeId(0))
    }

    /// Returns the leader to name in an error reply. This is not `asked` if that node caused the
    /// error by its silence or its lack of a majority.
    pub(super) fn leader_beside(&self, code: ErrorCode, asked: NodeId) -> NodeId {
        let silent = matches!(code, ErrorCode::NO_QUORUM | ErrorCode::OUTCOME_UNKNOWN);
        let leader = self.leader();
        if silent && leader == asked { NodeId(0) } else { leader }
    }

    /// Answers with an error that this node itself has found.
    pub(super) fn fail(&self, to: &ReplyTo, code: ErrorCode) {
        to.error(code, self.leader_beside(code, self.peers.node()));
    }

    /// Returns the error for a request that changed nothing and was not done in time: there may be
    /// a majority that is slow.
    pub(super) fn too_late(&self) -> ErrorCode {
        if self.group.has_majority() { ErrorCode::BUSY } else { ErrorCode::NO_QUORUM }
    }

    /// Returns whether the request needs a majority while there is none.
    pub(super) fn is_hopeless(&self, request: &Request) -> bool {
        let needs_majority = match request {
            Request::Get(get) => get.freshness != Freshness::Stale,
            Request::List(list) | Request::ListAhead(ListAheadRequest { list, .. }) => {
                list.freshness != Freshness::Stale
            }
            // The later parts are stored on this node.
            Request::Backup(backup) => backup.ticket == 0,
            _ => true,
        };
        needs_majority && !self.group.has_majority()
    }

    /// Runs a read-index round for requests, under this leadership. Fails with `no_quorum` as soon
    /// as there is no majority.
    pub(crate) async fn barrier(
        &self,
        leadership: Leadership,
        timeout_ms: u32,
    ) -> Result<(), ErrorCode> {
        self.round(leadership, timeout_ms, self.group.confirm_or_give_up(leadership)).await
    }

    /// Runs a read-index round for the leader's own purposes. Waits for a majority to return.
    pub(super) async fn confirmed(
        &self,
        leadership: Leadership,
        timeout_ms: u32,
    ) -> Result<(), ErrorCode> {
        self.round(leadership, timeout_ms, self.group.confirm(leadership)).await
    }

    /// Like `barrier`, for a request that can wait `spare_time` for a round that happens anyway. That wait
    /// is not the duration of a round, so the metric leaves it out.
    pub(super) async fn shared_barrier(
        &self,
        leadership: Leadership,
        timeout_ms: u32,
        spare_time: Duration,
    ) -> Result<(), ErrorCode> {
        let round = self.group.confirm_sharing(leadership, spare_time);
        self.await_round(leadership, timeout_ms, round).await
    }

    async fn round(
        &self,
        leadership: Leadership,
        timeout_ms: u32,
        round: impl Future<Output = Result<(), ConfirmError>>,
    ) -> Result<(), ErrorCode> {
        let began = self.clock.now();
        self.await_round(leadership, timeout_ms, round).await?;
        let took = self.clock.now().since(began);
        self.metrics.record(Distribution::Confirm, took.as_nanos() as u64);
        Ok(())
    }

    async fn await_round(
        &self,
        leadership: Leadership,
        timeout_ms: u32,
        round: impl Future<Output = Result<(), ConfirmError>>,
    ) -> Result<(), ErrorCode> {
        match E::Rt::timeout(Self::timeout(timeout_ms), round).await {
            Ok(Ok(())) if self.leads() == Some(leadership) => Ok(()),
            Err(_) => Err(self.too_late()),
            Ok(Err(ConfirmError::NoMajority)) => Err(ErrorCode::NO_QUORUM),
            Ok(_) => Err(ErrorCode::NOT_LEADER),
        }
    }
}
