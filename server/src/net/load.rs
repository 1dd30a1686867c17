//! Collects the busiest clients of all nodes.

use std::rc::Rc;

use futures_util::future::join_all;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::load::{LoadReply, LoadRequest, Requests};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::router::Router;
use super::status::{PEER_TIMEOUT, forward};
use crate::env::{Env, within};
use crate::raft::Peers;
use crate::reply::ReplyTo;
use crate::shard::Origin;

/// Maximum number of listings that a core collects at a time. They are long, and share the connections to other
/// nodes with forwarded renewals.
const LISTINGS_MAX: usize = 8;

impl<E: Env> Router<E> {
    /// Answers a `Load` request. A client gets the clients of the whole cluster, and a peer those of this node.
    pub fn load(self: &Rc<Self>, request: LoadRequest, to: ReplyTo, origin: Origin) {
        let mut ranking = self.access.borrow().load().of(&request.identity);
        if origin != Origin::Client {
            return to.send(&Reply::Load(ranking.into_reply()));
        }
        if Rc::strong_count(&self.loads) > LISTINGS_MAX {
            return to.error(ErrorCode::BUSY, NodeId(0));
        }
        let (room, peers) = (Rc::clone(&self.loads), Rc::clone(self.peers()));
        let others: Vec<_> =
            self.members().into_keys().filter(|node| *node != peers.node()).collect();
        let _detached = E::Rt::spawn(async move {
            let asked = others
                .iter()
                .map(|node| within::<E, _>(PEER_TIMEOUT, ask(&peers, *node, &request)));
            let mut unanswered = Vec::new();
            for (answer, node) in join_all(asked).await.into_iter().zip(others) {
                match answer.flatten() {
                    Some(reply) => ranking.add_reply(reply),
                    None => unanswered.push(node),
                }
            }
            let mut reply = LoadReply { unanswered, ..ranking.into_reply() };
            // It would be incomplete, because a core does not know whose clients it has dropped.
            if !request.identity.is_empty() {
                reply.others = Requests::default();
            }
            to.send(&Reply::Load(reply));
            drop(room);
        });
    }
}

async fn ask<E: Env>(
    peers: &Rc<Peers<E>>,
    node: NodeId,
    request: &LoadRequest,
) -> Option<LoadReply> {
    match forward(peers, node, &Request::Load(request.clone())).await? {
        Reply::Load(reply) => Some(reply),
        _ => None,
    }
}
