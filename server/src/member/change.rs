//! Membership changes requested by an operator: checked here, then recorded in the member table.
//!
//! The state machine decides what the table allows. This module checks what the state machine
//! cannot see: whether the new node is reachable, fresh and configured alike, and whether the nodes
//! that stay could commit.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::{BirthAnswer, KIND_QUERY};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::{
    MemberChange, MemberChangeReply, MemberChangeRequest, MemberCommand, NewMember,
};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::peer::{ADDR_LEN_MAX, MemberEntry};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;
use rkyv::rancor;

use super::Membership;
use crate::env::Env;
use crate::raft::{Leadership, PeerError};
use crate::reply::{ReplyTo, error};
use crate::shard::Origin;

/// A node that does not answer within this time counts as unreachable.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// A refusal with its explanation.
struct Refusal(ErrorCode, String);

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self(code, code.text().to_owned())
    }
}

impl<E: Env> Membership<E> {
    /// Starts a change at the leader of shard 0, or aborts one; other nodes forward the request.
    pub fn change(self: &Rc<Self>, request: MemberChangeRequest, to: ReplyTo, origin: Origin) {
        let Some(leadership) = self.shard.leading() else {
            let timeout_ms = request.timeout_ms;
            let request = Request::MemberChange(request);
            return self.shard.pass_on(request, timeout_ms, to, origin);
        };
        let membership = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match membership.begin(leadership, request.change).await {
                Ok(operation) => to.send(&Reply::MemberChanged(MemberChangeReply { operation })),
                Err(Refusal(code, text)) => to.send(&error(code, text, NodeId(0), 0)),
            }
            membership.begun.notify_one();
        });
    }

    async fn begin(
        self: &Rc<Self>,
        leadership: Leadership,
        change: MemberChange,
    ) -> Result<u64, Refusal> {
        let command = match change {
            MemberChange::Add(new) => {
                MemberCommand::Start { add: Some(self.meet(new).await?), remove: None }
            }
            MemberChange::Remove { node } => {
                let node = self.peers.member_called(node);
                self.check_majority(node, None).await?;
                MemberCommand::Start { add: None, remove: Some(node) }
            }
            MemberChange::Replace { old, new } => {
                let (old, add) = (self.peers.member_called(old), self.meet(new).await?);
                self.check_majority(old, Some(add.node)).await?;
                MemberCommand::Start { add: Some(add), remove: Some(old) }
            }
            MemberChange::Abort { operation } => MemberCommand::Abort { operation },
        };
        match self.shard.member_command(leadership, command).await? {
            Outcome::Members { operation, .. } => Ok(operation),
            Outcome::Refused { code, .. } => Err(code.into()),
            _ => Err(ErrorCode::INTERNAL.into()),
        }
    }

    /// Queries a node that is to be added, and returns its table entry.
    async fn meet(&self, new: NewMember) -> Result<MemberEntry, Refusal> {
        let NewMember { node, peer_addr, client_addr } = new;
        if node == NodeId(0) || peer_addr.is_empty() {
            let text = "a node has an id above 0 and a peer address".to_owned();
            return Err(Refusal(ErrorCode::BAD_COMBINATION, text));
        }
        if peer_addr.len() > ADDR_LEN_MAX || client_addr.len() > ADDR_LEN_MAX {
            let text = format!("an address has at most {ADDR_LEN_MAX} bytes");
            return Err(Refusal(ErrorCode::BAD_COMBINATION, text));
        }
        if let Some(entry) = self.known(node)? {
            return Ok(entry);
        }
        // The members dial a seat at its configured address, whatever the table says.
        let seat = self.peers.configured_id(node);
        if let Some(configured) =
            self.peers.address(seat).filter(|it| seat != node && *it != peer_addr)
            && self.peers.ask_at(node, &configured, KIND_QUERY, &[], ASK_TIMEOUT).await.is_err()
        {
            let text = format!(
                "node {node} must answer at {configured}, like node {seat}; at another address, it needs a new node-id and `join`"
            );
            return Err(Refusal(ErrorCode::NODE_UNREACHABLE, text));
        }
        // Nothing about the node is stored until it is a member, in particular no wrong address.
        let asked = self.peers.ask_at(node, &peer_addr, KIND_QUERY, &[], ASK_TIMEOUT).await;
        let body = asked.map_err(|error| not_met(node, &peer_addr, &error))?;
        let answer = rkyv::from_bytes::<BirthAnswer, rancor::Error>(&body);
        let answer = answer.map_err(|_| Refusal::from(ErrorCode::MALFORMED))?;
        self.check_fresh(node, &answer)?;
        let is_too_old = |why| Refusal(ErrorCode::NODE_NOT_FRESH, why);
        self.shard.check_newcomer(node, &peer_addr).await.map_err(is_too_old)?;
        let told = answer.member.client_addr;
        let client_addr = if client_addr.is_empty() { told } else { client_addr };
        Ok(MemberEntry { node, disk: answer.member.disk, peer_addr, client_addr })
    }

    /// Returns the table's entry of a node if the operation in progress adds it, `None` if the id
    /// was never used, or else an error. The founding nodes may not be in the table yet, so they
    /// are looked up in the birth record.
    fn known(&self, node: NodeId) -> Result<Option<MemberEntry>, Refusal> {
        let state = self.shard.state().borrow();
        let members = state.members();
        let info = members.node(node);
        match (members.operation(), info) {
            (Some(operation), Some(info)) if operation.add == node => Ok(Some(info.entry.clone())),
            (Some(_), _) => Err(ErrorCode::MEMBER_CHANGE_UNDER_WAY.into()),
            (None, None) if self.record.member(node).is_none() && !self.has_forgotten(node) => {
                Ok(None)
            }
            (None, _) => {
                let text = format!("node id {node} is or was a member's: it is never used again");
                Err(Refusal(ErrorCode::NODE_ID_USED, text))
            }
        }
    }

    fn check_fresh(&self, node: NodeId, answer: &BirthAnswer) -> Result<(), Refusal> {
        let refuse = |what: String| Err(Refusal(ErrorCode::NODE_NOT_FRESH, what));
        let (plan, record) = (&answer.plan, &self.record);
        if answer.member.node != node {
            return refuse(format!("node {} answers there, not node {node}", answer.member.node));
        }
        if let Some(other) = &answer.promised {
            return refuse(format!("node {node} belongs to cluster {} already", other.cluster));
        }
        if plan.name != record.name {
            let (theirs, ours) = (&plan.name, &record.name);
            return refuse(format!("node {node} is configured for cluster {theirs}, not {ours}"));
        }
        if plan.shards != record.shards {
            let (theirs, ours) = (plan.shards, record.shards);
            return refuse(format!("node {node} is configured with {theirs} shards, not {ours}"));
        }
        if plan.key_hash != record.key_hash {
            return refuse(format!("node {node} has another key hash"));
        }
        Ok(())
    }

    /// Checks that the future voters could commit. The node that `comes` has already answered.
    async fn check_majority(&self, goes: NodeId, comes: Option<NodeId>) -> Result<(), Refusal> {
        let stay = self.voters().into_iter().filter(|node| *node != goes);
        self.shard.try_voters(&stay.chain(comes).collect()).await.map_err(|why| {
            let text = format!("without node {goes}, no majority could commit: {why}");
            Refusal(ErrorCode::NO_MAJORITY_LEFT, text)
        })
    }
}

/// Returns the refusal for a node that could not be queried at its address.
fn not_met(node: NodeId, peer_addr: &str, error: &PeerError) -> Refusal {
    let elsewhere = [ErrorCode::NO_SUCH_NODE, ErrorCode::NODE_ID_USED, ErrorCode::WRONG_CLUSTER];
    match error {
        PeerError::Refused { code, message } if elsewhere.contains(code) => {
            let text = format!("who answers at {peer_addr} is not a fresh node {node}: {message}");
            Refusal(ErrorCode::NODE_NOT_FRESH, text)
        }
        PeerError::TooOld => Refusal(ErrorCode::NODE_NOT_FRESH, format!("node {node}: {error}")),
        _ => {
            let text = format!("node {node} does not answer at {peer_addr}: {error}");
            Refusal(ErrorCode::NODE_UNREACHABLE, text)
        }
    }
}
