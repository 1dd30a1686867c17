//! Collects the cluster's status from this node's cores and from its peers.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::peer::special;
use leasehold_protocol::reply::{NodeStatus, Reply, ShardStatus, StatusReply};
use leasehold_protocol::request::{Request, StatusRequest};
use openraft::AsyncRuntime;

use super::router::Router;
use crate::env::Env;
use crate::raft::{Class, Peers};
use crate::reply::{OneReply, ReplyTo};
use crate::shard::{Origin, Shard};

/// A peer that does not answer within this time counts as unreachable.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of statuses that a core collects for clients at a time. They share the connections to
/// other nodes with forwarded renewals.
const STATUSES_MAX: usize = 256;

impl<E: Env> Router<E> {
    /// Answers a `Status` request. A client gets the status of the whole cluster, a peer that of
    /// this node, and another core that of this core.
    pub fn status(self: &Rc<Self>, request: StatusRequest, to: ReplyTo, origin: Origin) {
        if origin == Origin::Client && Rc::strong_count(&self.statuses) > STATUSES_MAX {
            return to.error(ErrorCode::BUSY, NodeId(0));
        }
        let room = (origin == Origin::Client).then(|| Rc::clone(&self.statuses));
        let router = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let mut own = router.own_status();
            if origin != Origin::Core {
                for core in (0..router.cores()).filter(|core| *core != router.core()) {
                    let Some(other) = router.status_of_core(core, request).await else { continue };
                    own.shards.extend(other.shards);
                    // The versions of cores differ only if one has a further mark.
                    own.version = std::cmp::max_by_key(own.version, other.version, String::len);
                }
                own.shards.sort_by_key(|status| status.shard);
            }
            let mut nodes = vec![own];
            if origin == Origin::Client {
                nodes.extend(router.status_of_peers().await);
                nodes.sort_by_key(|status| status.node);
            }
            let (cluster, shards) = (router.cluster(), router.shards_total());
            to.send(&Reply::Status(StatusReply { cluster, shards, nodes }));
            drop(room);
        });
    }

    fn own_status(&self) -> NodeStatus {
        NodeStatus {
            node: self.peers().node(),
            client_addr: self.members().remove(&self.peers().node()).unwrap_or_default(),
            reachable: true,
            version: self.marked_version(),
            shards: self.shards().map(|shard| shard_status(shard, self.peers())).collect(),
            permissions: match self.access.borrow().digest() {
                0 => 0,
                digest => self.peers().seal(digest),
            },
        }
    }

    /// Returns the version with its marks, for which the frame has no other room.
    fn marked_version(&self) -> String {
        let version = [env!("CARGO_PKG_VERSION"), E::version_suffix()].concat();
        let mark = if self.peers().is_rolled_back() {
            special::ROLLED_BACK
        } else if self.shards().any(|shard| shard.group().is_stuck()) {
            special::STUCK
        } else {
            return version;
        };
        let separator = if version.contains('+') { '.' } else { '+' };
        format!("{version}{separator}{mark}")
    }

    async fn status_of_core(&self, core: usize, request: StatusRequest) -> Option<NodeStatus> {
        let (to, answer) = OneReply::pair();
        self.hop(core, Request::Status(request), to, Origin::Core);
        match E::Rt::timeout(PEER_TIMEOUT, answer).await {
            Ok(Ok(Reply::Status(reply))) => reply.nodes.into_iter().next(),
            _ => None,
        }
    }

    async fn status_of_peers(&self) -> Vec<NodeStatus> {
        let asked: Vec<_> = self
            .members()
            .into_iter()
            .filter(|(node, _)| *node != self.peers().node())
            .map(|(node, client_addr)| {
                let peers = Rc::clone(self.peers());
                let asked = E::Rt::spawn(async move { ask(&peers, node).await });
                (node, client_addr, asked)
            })
            .collect();
        let mut nodes = Vec::new();
        for (node, client_addr, asked) in asked {
            let unreachable = NodeStatus {
                node,
                client_addr,
                reachable: false,
                version: String::new(),
                shards: Vec::new(),
                permissions: 0,
            };
            nodes.push(asked.await.ok().flatten().unwrap_or(unreachable));
        }
        nodes
    }
}

async fn ask<E: Env>(peers: &Rc<Peers<E>>, node: NodeId) -> Option<NodeStatus> {
    let timeout_ms = u32::try_from(PEER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    match forward(peers, node, &Request::Status(StatusRequest { timeout_ms })).await? {
        Reply::Status(reply) => reply.nodes.into_iter().next(),
        _ => None,
    }
}

/// Returns a peer's reply to a request about that node itself.
pub(super) async fn forward<E: Env>(
    peers: &Rc<Peers<E>>,
    node: NodeId,
    request: &Request,
) -> Option<Reply> {
    let mut body = vec![request.kind()];
    request.encode_body(&mut body);
    let answer = peers.call(node, Class::Forward, peer::FORWARD, &body, PEER_TIMEOUT).await.ok()?;
    let (kind, body) = answer.split_first()?;
    Reply::decode(*kind, body).ok()
}

fn shard_status<E: Env>(shard: &Rc<Shard<E>>, peers: &Peers<E>) -> ShardStatus {
    let raft = shard.group().status();
    let quarantine_ms = shard.quarantine().encode();
    let state = shard.state().borrow();
    ShardStatus {
        shard: shard.id(),
        role: raft.role,
        term: raft.term,
        leader: shard.group().working_leader().unwrap_or(NodeId(0)),
        last_index: raft.last_index,
        applied_index: raft.applied_index,
        applied_revision: state.revision(),
        digest: peers.seal(state.digest()),
        snapshot_index: raft.snapshot_index,
        quarantine_ms,
        is_full: shard.is_full(),
    }
}
