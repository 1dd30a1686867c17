//! One shard's part in the cluster's access policy: its fence, and the requests about access that a
//! shard's leader answers.
//!
//! Clients are checked by the node to which they are connected, and that node may have missed a
//! change. So each request carries the edition under which its client was admitted, and a shard refuses
//! those below its fence. A leader knows its fence, so no node with an old policy gets a grant or a
//! renewal for a client.

use std::rc::Rc;

use futures_util::future::join_all;
use leasehold_protocol::access::{
    AccessAction, AccessReply, AccessRequest, InternalAction, PolicyCommand,
};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::Env;
use crate::env::channels::oneshot;
use crate::raft::Leadership;
use crate::reply::ReplyTo;

impl<E: Env> Shard<E> {
    /// Returns the refusal of a request whose client was admitted under too old a policy.
    pub fn fenced(&self, to: &ReplyTo) -> Option<Reply> {
        let fence = self.state.borrow().policy().fence();
        let is_behind = fence > 0 && to.pass().is_some_and(|pass| pass.edition < fence);
        is_behind.then(|| {
            let text =
                format!("This node does not enforce edition {fence} of the access policy yet.");
            Reply::Error(ErrorReply::new(ErrorCode::NOT_READY, text))
        })
    }

    /// Carries out the request if this node leads; otherwise forwards it.
    pub(super) fn access_request(
        self: &Rc<Self>,
        request: AccessRequest,
        to: ReplyTo,
        origin: Origin,
    ) {
        let timeout_ms = request.timeout_ms;
        let Some(leadership) = self.leads() else {
            return self.pass_on(Request::Access(request), timeout_ms, to, origin);
        };
        let Some(room) = self.room() else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let done = shard.carry_out(leadership, request, &to);
            match E::Rt::timeout(Self::timeout(timeout_ms), done).await {
                Ok(Ok(reply)) => to.send(&Reply::Access(reply)),
                Ok(Err(code)) => shard.fail(&to, code),
                Err(_) => to.error(ErrorCode::DEADLINE, shard.leader()),
            }
            drop(room);
        });
    }

    async fn carry_out(
        self: &Rc<Self>,
        leadership: Leadership,
        request: AccessRequest,
        to: &ReplyTo,
    ) -> Result<AccessReply, ErrorCode> {
        match request.action {
            AccessAction::EndSessions(end) => {
                self.barrier(leadership, request.timeout_ms).await?;
                self.end_sessions(leadership, &end).await
            }
            AccessAction::Internal(InternalAction::DropWaits { waits, .. }) => {
                let via = to.pass().unwrap_or_default().via;
                self.drop_waits(leadership, &waits, via).await
            }
            AccessAction::Internal(InternalAction::Propose { command, .. }) => {
                let is_fence = matches!(command, PolicyCommand::Fence { .. });
                let outcomes = self.propose_all(leadership, vec![Command::Policy(command)]).await?;
                if let [Outcome::Refused { code, .. }] = outcomes[..] {
                    return Err(code);
                }
                if is_fence {
                    // An edition is not in force while a wait that it forbids can be granted.
                    self.cancel_forbidden_waits(leadership).await?;
                }
                Ok(AccessReply::Done)
            }
            _ => Err(ErrorCode::UNKNOWN_KIND),
        }
    }

    /// Proposes commands in this order, under this leadership only, and returns their outcomes.
    pub(super) async fn propose_all(
        self: &Rc<Self>,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, ErrorCode> {
        let propose = |command| {
            let (sender, outcome) = oneshot();
            self.propose_internal(leadership, command, move |outcome| {
                // The waiting task may have ended.
                let _ = sender.send(outcome);
            });
            outcome
        };
        let outcomes = join_all(commands.into_iter().map(propose)).await.into_iter();
        outcomes.map(|outcome| outcome.unwrap_or(Err(ErrorCode::OUTCOME_UNKNOWN))).collect()
    }
}
