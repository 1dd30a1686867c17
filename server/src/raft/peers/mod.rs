//! The connections between nodes: one `Peers` per core.
//!
//! Owns the address book, the connections this core makes (one per peer and class, made anew with
//! back-off when they break) and the serving of those it accepted. Knows Raft only as "a group
//! answers these kinds"; never decides anything about it. Before a peer is heard it proves the
//! cluster secret (`handshake`); a peer whose data directory is not the one the cluster knows is
//! refused on both sides, loudly.

mod ask;
mod capabilities;
mod copies;
mod dial;
mod echo;
mod examine;
mod gone;
mod handshake;
mod identity;
mod lane;
mod link;
mod rejection;
mod rolled_back;
mod seat;
mod serve;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::health::HealthReply;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::peer::PeerIdentity;
use leasehold_protocol::peer::envelope::Capabilities;
use leasehold_protocol::proof;
use openraft::AsyncRuntime;
use rand::Rng;

pub use dial::CONNECT_TIMEOUT;
pub use echo::Echo;
pub use examine::{Findings, Question, Statement, Verdict, examine};
pub use handshake::HandshakeError;
use handshake::Refusal;
pub use identity::{Class, Identity, PeerInfo};
use identity::{Connected, Copied};
use lane::Lane;
pub(crate) use link::{Answer, Connection};
pub use rejection::Rejection;
pub use seat::Seats;

use crate::admin::Setting;
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MonoTime};
use crate::raft::message::RaftMessage;
use crate::raft::rounds::Stamp;
use crate::raft::types::Membership;

/// Why a request to a peer got no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The peer lacks a capability of the last release.
    #[error(
        "the node runs a release before 0.10.0; bring the cluster to 0.11.0 first, or stop all nodes and upgrade \
         them together"
    )]
    TooOld,
    /// No address is known for the node.
    #[error("no address is known for the node")]
    UnknownNode,
    /// Not sent: there is no connection, and none could be made.
    #[error("no connection to the node: {0}")]
    Unreachable(String),
    /// Not sent: too much is queued on the connection or waits for an answer.
    #[error("too much is queued for the node")]
    Busy,
    /// Not sent: it is longer than a frame between nodes may be.
    #[error("longer than a frame between nodes may be")]
    TooLarge,
    /// Not sent: the term in which it was queued has ended.
    #[error("the leadership it was queued under is over")]
    Superseded,
    /// It is not known whether the peer received it: the connection closed.
    #[error("the connection closed")]
    Closed,
    /// It is not known whether the peer received it: no answer came in time.
    #[error("no answer came in time")]
    TimedOut,
    /// The peer answered with an error, or one side refused the other in the handshake of `ask_at`.
    #[error("{message} [{code}]")]
    Refused {
        /// The error code.
        code: ErrorCode,
        /// The message for operators.
        message: String,
    },
    /// The answer cannot be decoded.
    #[error("the answer is malformed")]
    Malformed,
}

impl PeerError {
    /// Returns whether the request certainly did not reach the peer.
    pub fn not_sent(&self) -> bool {
        match self {
            Self::Closed
            | Self::TimedOut
            | Self::Refused { .. }
            | Self::Malformed
            | Self::TooOld => false,
            Self::UnknownNode
            | Self::Unreachable(_)
            | Self::Busy
            | Self::TooLarge
            | Self::Superseded => true,
        }
    }
}

/// The answer to a request, with a body or a code.
pub type PeerAnswer = LocalBoxFuture<'static, Result<Vec<u8>, ErrorCode>>;

/// Answers requests of peers that are not Raft's, and passes on Raft's for shards of other cores.
pub trait PeerService {
    /// Answers one request with a body, or with a code. `body` is unchecked.
    fn handle(&self, from: &PeerInfo, kind: u8, body: &[u8]) -> PeerAnswer;

    /// Returns whether the answer to a request of this kind may join `queued` of at most `max` unsent
    /// bytes. If not, the peer gets `busy` instead.
    fn may_queue(&self, _kind: u8, _answer: &[u8], _queued: usize, _max: usize) -> bool {
        true
    }

    /// Passes a message on to the core of its shard, if there are others.
    fn elsewhere(&self, _from: &PeerInfo, _message: RaftMessage) -> PeerAnswer {
        std::future::ready(Err(ErrorCode::WRONG_SHARD)).boxed_local()
    }

    /// Tells the other cores that the process of a node is gone, after its messages.
    fn gone(&self, _node: NodeId) {}

    /// Returns the health of the cluster for `doctor`, if this node knows it.
    fn health(&self) -> Option<HealthReply> {
        None
    }

    /// Answers a node that looks for its cluster.
    fn statement(&self, _question: &Question) -> Option<Statement> {
        None
    }

    /// Returns why this node waits for a cluster.
    fn reason(&self) -> Option<String> {
        None
    }

    /// See `Membership::has_forgotten`.
    fn has_forgotten(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns the settings that this node runs with, for `doctor` and `check-config`.
    fn settings(&self) -> Vec<Setting> {
        Vec::new()
    }
}

/// Returns what clients may see of a digest, that of a state or of the permissions. Nodes show the same
/// for the same, but only who knows the cluster secret can test guesses against it, such as who waits
/// for which key.
pub fn seal(secret: &[u8], digest: u64) -> u64 {
    let proof = proof::prove(secret, "digest", &[&digest.to_le_bytes()]);
    u64::from_le_bytes(*proof.first_chunk().expect("it is longer"))
}

/// A group answers Raft's requests.
pub(crate) trait RaftService {
    fn handle(self: Rc<Self>, from: &PeerInfo, message: RaftMessage) -> PeerAnswer;

    /// Handles the news that the process of a node is gone.
    fn gone(self: Rc<Self>, node: NodeId);
}

/// What is known about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The configured address, or else the one in the membership.
    peer_addr: Option<String>,
    /// The address that the node advertised last; used only if no other is known.
    advertised: Option<String>,
    client_addr: Option<String>,
    disk: Option<DiskId>,
}

impl Known {
    fn address(&self) -> Option<String> {
        self.peer_addr.as_ref().or(self.advertised.as_ref()).cloned()
    }
}

/// The connections of one core. Shared by its groups.
pub struct Peers<E: Env> {
    /// See `Seats`.
    pub seats: Seats,
    /// What this node answers when it is asked for its capabilities.
    pub capabilities: Cell<Capabilities>,
    net: E::Net,
    clock: E::Clock,
    identity: RefCell<Identity>,
    /// The first shard of this core, sent to peers so that they can assign the connection to a
    /// core.
    shard: ShardId,
    book: RefCell<BTreeMap<NodeId, Known>>,
    /// The nodes of the latest membership.
    members: RefCell<BTreeSet<NodeId>>,
    lanes: RefCell<BTreeMap<(NodeId, Class), Rc<Lane>>>,
    connected: RefCell<Connected>,
    leading: RefCell<gone::Leading>,
    groups: RefCell<BTreeMap<ShardId, Weak<dyn RaftService>>>,
    service: RefCell<Option<Rc<dyn PeerService>>>,
    said: RefCell<BTreeMap<(NodeId, ErrorCode), MonoTime>>,
    served: Cell<usize>,
    /// Former members, which are refused.
    removed: RefCell<BTreeSet<NodeId>>,
    /// Raised when a peer refused this node as one that is no longer a member.
    outside: Notify,
    /// Raised when this node has lost entries that it acknowledged.
    rolled_back: Notify,
    /// Raised when a connection that this core has made for heartbeats has closed.
    link_closed: Notify,
    /// Accepted connections that have not proved the secret; raised to end one.
    greeting: RefCell<Vec<Rc<Notify>>>,
}

/// Minimum interval between two log lines about the same refusal of the same node.
const SAY_AGAIN_AFTER: Duration = Duration::from_mins(1);

impl<E: Env> Peers<E> {
    /// Creates the connections of a core, without addresses, groups and service, which are set
    /// later. `shard` is any shard of this core.
    pub fn new(identity: Identity, net: E::Net, clock: E::Clock, shard: ShardId) -> Rc<Self> {
        Rc::new(Self {
            seats: Seats::default(),
            capabilities: Cell::new(Capabilities::CURRENT),
            net,
            clock,
            identity: RefCell::new(identity),
            shard,
            book: RefCell::default(),
            members: RefCell::default(),
            lanes: RefCell::default(),
            connected: RefCell::default(),
            leading: RefCell::default(),
            groups: RefCell::default(),
            service: RefCell::default(),
            said: RefCell::default(),
            served: Cell::new(0),
            removed: RefCell::default(),
            outside: Notify::default(),
            rolled_back: Notify::default(),
            link_closed: Notify::default(),
            greeting: RefCell::default(),
        })
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.identity.borrow().node
    }

    /// Returns the cluster to which this node belongs.
    pub fn cluster(&self) -> ClusterId {
        self.identity.borrow().cluster
    }

    /// Applies `seal` with this node's secret; 0 without one.
    pub fn seal(&self, digest: u64) -> u64 {
        let secret = &self.identity.borrow().secret;
        if secret.is_empty() { 0 } else { seal(secret, digest) }
    }

    /// Sets the cluster to which this node now belongs. Earlier connections are closed and made
    /// again.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.identity.borrow_mut().cluster = cluster;
        self.disconnect();
    }

    /// Sets a node's peer address.
    pub fn set_address(&self, node: NodeId, peer_addr: impl Into<String>) {
        let peer_addr = peer_addr.into();
        if node != self.node() {
            self.prefetch(&peer_addr);
        }
        self.book.borrow_mut().entry(node).or_default().peer_addr = Some(peer_addr);
    }

    /// Sets the only data directory with which a node is accepted.
    pub fn set_disk(&self, node: NodeId, disk: DiskId) {
        self.book.borrow_mut().entry(node).or_default().disk = Some(disk);
    }

    /// Marks a node as removed from the cluster: its connections end, and it is refused from now
    /// on.
    pub fn set_removed(&self, node: NodeId, disk: DiskId) {
        if self.removed.borrow_mut().insert(node) {
            self.connected.borrow().close(disk);
            let lanes = self.lanes.borrow();
            lanes.iter().filter(|((of, _), _)| *of == node).for_each(|(_, lane)| lane.close());
        }
    }

    /// Resolves when a peer has refused this node as one that was removed from the cluster.
    pub async fn until_outside(&self) {
        self.outside.since(0).await;
    }

    /// Returns the client address that a node advertised last. It may have moved since it became a
    /// member.
    pub fn client_address(&self, node: NodeId) -> Option<String> {
        let identity = self.identity.borrow();
        if node == identity.node {
            return Some(identity.client_addr.clone());
        }
        self.book.borrow().get(&node)?.client_addr.clone()
    }

    /// Returns the peer address that a node advertised last.
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        let identity = self.identity.borrow();
        if node == identity.node {
            return Some(identity.peer_addr.clone());
        }
        self.book.borrow().get(&node)?.advertised.clone()
    }

    /// Takes over the nodes of a membership. Configured addresses stay; addresses that nodes
    /// advertised no longer count.
    pub(crate) fn learn(&self, membership: &Membership) {
        self.members.replace(membership.nodes().map(|(node, _)| NodeId(*node)).collect());
        let mut book = self.book.borrow_mut();
        for (node, member) in membership.nodes() {
            let of_seat =
                book.get(&self.configured_id(NodeId(*node))).and_then(|it| it.peer_addr.clone());
            let known = book.entry(NodeId(*node)).or_default();
            known.disk = Some(member.disk);
            known.peer_addr = known.peer_addr.take().or(of_seat);
            if !member.peer_addr.is_empty() && known.peer_addr.is_none() {
                self.prefetch(&member.peer_addr);
                known.peer_addr = Some(member.peer_addr.to_string());
            }
            if !member.client_addr.is_empty() {
                known.client_addr.get_or_insert_with(|| member.client_addr.to_string());
            }
        }
    }

    /// Sets the service that answers requests other than Raft's.
    pub fn set_service(&self, service: Rc<dyn PeerService>) {
        self.service.replace(Some(service));
    }

    pub(crate) fn register(&self, shard: ShardId, group: Weak<dyn RaftService>) {
        self.groups.borrow_mut().insert(shard, group);
    }

    pub(crate) fn unregister(&self, shard: ShardId) {
        self.groups.borrow_mut().remove(&shard);
    }

    /// Sends a request to a node and waits for the answer. Connects first if necessary.
    pub async fn call(
        self: &Rc<Self>,
        node: NodeId,
        class: Class,
        kind: u8,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let ask = async {
            let connection = self.connection_to(node, None, class).await?;
            let write = |out: &mut Vec<u8>| out.extend_from_slice(body);
            self.queue(&connection, kind, None, write)?.await
        };
        E::Rt::timeout(timeout, ask).await.unwrap_or(Err(PeerError::TimedOut))
    }

    /// Returns the live connection to a node. Connects first if necessary, which may take long. If
    /// `disk` is given, as for Raft's messages, only that data directory is accepted.
    pub(crate) async fn connection_to(
        self: &Rc<Self>,
        node: NodeId,
        disk: Option<DiskId>,
        class: Class,
    ) -> Result<Rc<Connection>, PeerError> {
        let connection = self.connection(node, class).await?;
        // After connecting, so that a node that has withdrawn still learns of its removal.
        if disk.is_some_and(|disk| disk != connection.info.disk() || self.is_rolled_back()) {
            let code = ErrorCode::FOREIGN_DISK;
            return Err(PeerError::Refused { code, message: code.text().to_owned() });
        }
        Ok(connection)
    }

    /// Queues a request on a connection. A stamp gets its number when the frame is written.
    pub(crate) fn queue(
        &self,
        connection: &Rc<Connection>,
        kind: u8,
        stamp: Option<Rc<Stamp>>,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Answer, PeerError> {
        connection.request(kind, self.clock.now(), stamp, write_body)
    }

    /// Returns how often this core has tried to connect to a node.
    pub fn connects(&self, node: NodeId, class: Class) -> u64 {
        self.lanes.borrow().get(&(node, class)).map_or(0, |lane| lane.connects())
    }

    /// Returns the number of connections that peers have made to this core.
    pub fn accepted_len(&self) -> usize {
        self.served.get()
    }

    /// Returns the number of open connections that this core has made to each peer, 0 for those that
    /// it cannot reach.
    pub fn links(&self) -> BTreeMap<NodeId, usize> {
        let (lanes, removed) = (self.lanes.borrow(), self.removed.borrow());
        let mut links = BTreeMap::new();
        for ((node, _), lane) in lanes.iter().filter(|((node, _), _)| !removed.contains(node)) {
            *links.entry(self.configured_id(*node)).or_default() += usize::from(lane.is_live());
        }
        links
    }

    /// Returns the other members; before the membership is known, all nodes with an address.
    pub fn others(&self) -> Vec<NodeId> {
        let mut others = self.members.borrow().clone();
        if others.is_empty() {
            others.extend(self.book.borrow().keys());
        }
        others.remove(&self.node());
        others.into_iter().collect()
    }

    /// Closes every connection. New ones are made when needed.
    pub fn disconnect(&self) {
        self.lanes.borrow().values().for_each(|lane| lane.close());
        self.connected.borrow().close_all();
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.removed.borrow().contains(&node)
            || self.service().is_ok_and(|it| it.has_forgotten(node))
    }

    /// Decides whether to accept a node that has proved the secret.
    fn judge(&self, other: &PeerIdentity) -> Result<(), Refusal> {
        if self.is_removed(other.node) {
            let text = format!("node {} was removed from the cluster", other.node);
            return Err(Refusal::new(ErrorCode::NODE_REMOVED, text));
        }
        let known = self.book.borrow().get(&other.node).and_then(|known| known.disk);
        if let Some(known) = known.filter(|known| *known != other.disk) {
            let text = format!(
                "the cluster knows node {} by the data directory {known}, not {}: a wiped or \
                 foreign directory takes no part; `leasehold status` names the next step",
                other.node, other.disk
            );
            return Err(Refusal::new(ErrorCode::FOREIGN_DISK, text));
        }
        let Err(copied) = self.connected.borrow_mut().check(other, self.clock.now()) else {
            return Ok(());
        };
        Err(self.refuse_copy(other, copied))
    }

    /// Refuses a process while another one with its data directory is connected. That may be its own
    /// predecessor, so it counts as a copy only once the other one has given a sign of life.
    fn refuse_copy(&self, other: &PeerIdentity, copied: Copied) -> Refusal {
        let is_copy = copied.0.is_empty() || copied.lives_beside(other.nonce);
        self.probe(copied, other.nonce);
        if !is_copy {
            let text = format!("an earlier process of node {} is still connected", other.node);
            return Refusal::new(ErrorCode::NOT_READY, text);
        }
        let text = format!(
            "another live process uses the data directory {}: one of the two is a copy",
            other.disk
        );
        Refusal::new(ErrorCode::FOREIGN_DISK, text)
    }

    /// Handles a failed handshake and logs it, with a limited rate for repeated errors. Most
    /// failing peers have proved nothing, so values that they choose must not multiply the log
    /// lines: all unknown node ids count as one, and so do all codes of unproved refusals.
    fn report(&self, node: NodeId, error: &HandshakeError) {
        let code = match error {
            HandshakeError::Refused { code, .. } | HandshakeError::RefusedByPeer { code, .. } => {
                *code
            }
            HandshakeError::Malformed(_) | HandshakeError::RefusedByStranger { .. } => {
                ErrorCode::MALFORMED
            }
            HandshakeError::NobodyListens(_)
            | HandshakeError::NotConnected(_)
            | HandshakeError::Insecure(_)
            | HandshakeError::Revoked(_)
            | HandshakeError::Alerted(_)
            | HandshakeError::Broken(_) => return,
        };
        if matches!(error, HandshakeError::RefusedByPeer { code, .. }
            if *code == ErrorCode::NODE_REMOVED)
            // An empty node may still found a later cluster under this id.
            && self.identity.borrow().cluster != ClusterId::UNKNOWN
        {
            self.outside.notify_all();
        }
        let now = self.clock.now();
        let known = self.book.borrow().contains_key(&node);
        let key = (if known { node } else { NodeId(0) }, code);
        let mut said = self.said.borrow_mut();
        if said.get(&key).is_none_or(|at| now.since(*at) >= SAY_AGAIN_AFTER) {
            said.insert(key, now);
            tracing::warn!(peer = node.0, "peer connection: {error}");
        }
    }

    fn challenge() -> [u8; 32] {
        let mut challenge = [0; 32];
        E::Rt::thread_rng().fill_bytes(&mut challenge);
        challenge
    }
}

#[cfg(test)]
mod hostile;
#[cfg(test)]
mod tests;
