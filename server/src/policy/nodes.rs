//! Asks the members what they enforce, and which credentials their clients use.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::access::{
    AccessAction, AccessReply, AccessRequest, CredentialsInUse, InternalAction, NodeAccess,
};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use super::PolicyService;
use crate::access::merge_credentials;
use crate::env::Env;
use crate::raft::Class;

/// A peer that does not answer within this time counts as down.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// A member of the cluster, and what it enforces.
#[derive(Clone, Debug)]
pub(super) struct MemberAccess {
    pub(super) node: NodeId,
    /// `None` if the member does not answer.
    pub(super) answer: Option<NodeAccess>,
}

impl MemberAccess {
    pub(super) const fn access(&self) -> Option<&NodeAccess> {
        self.answer.as_ref()
    }
}

impl<E: Env> PolicyService<E> {
    /// Asks all members, this node included.
    pub(super) async fn members(&self, with_credentials: bool) -> Vec<MemberAccess> {
        let members = &self.context.shard.group().membership();
        let ask = |&node: &NodeId| async move {
            MemberAccess { node, answer: self.ask(node, with_credentials).await }
        };
        join_all(members.nodes.keys().map(ask)).await
    }

    async fn ask(&self, node: NodeId, with_credentials: bool) -> Option<NodeAccess> {
        if node == self.context.peers.node() {
            return Some(self.context.enforcer.describe(with_credentials));
        }
        let action = AccessAction::Internal(InternalAction::Describe { with_credentials });
        let request = Request::Access(AccessRequest { timeout_ms: 0, action });
        let mut body = vec![request.kind()];
        request.encode_body(&mut body);
        let answer =
            self.context.peers.call(node, Class::Forward, peer::FORWARD, &body, PEER_TIMEOUT).await;
        let reply = answer.ok().and_then(|bytes| Reply::decode(*bytes.first()?, &bytes[1..]).ok());
        match reply {
            Some(Reply::Access(AccessReply::Node(access))) => Some(access),
            _ => None,
        }
    }

    /// Returns the credentials in use at all members.
    pub(super) async fn credentials(&self) -> CredentialsInUse {
        let (mut lists, mut unanswered) = (Vec::new(), Vec::new());
        for member in self.members(true).await {
            match member.answer {
                Some(access) => lists.push(access.credentials),
                None => unanswered.push(member.node),
            }
        }
        CredentialsInUse { unanswered, ..E::offload(move || merge_credentials(lists)).await }
    }
}
