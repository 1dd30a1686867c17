//! Routes a request to the shard that answers it, on this core or another.
//!
//! A request hops at most once: its shard's core answers, and the answer returns through the
//! reverse lane. Invariant: the table of hopped requests is bounded by the capacity of the lanes
//! and by the connections' in-flight limits; each entry is removed with its last reply.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_protocol::access::{AccessAction, InternalAction};
use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};
use leasehold_protocol::reply::{ErrorReply, LeaderHint, Reply};
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::shard_of;

use openraft::AsyncRuntime;

use super::backlog::Reservation;
use super::lanes::Lanes;
use crate::access::{Access, Pass};
use crate::env::Env;
use crate::env::channels::{OneshotSender, oneshot};
use crate::member::Membership;
use crate::policy::PolicyService;
use crate::raft::{Member, PeerInfo, Peers, RaftMessage};
use crate::reply::{ReplySink, ReplyTo};
use crate::shard::{Origin, Shard, is_urgent};
use crate::watch::WatchName;

/// Time after which a peer's message to another core is given up if there is no answer; Raft sends
/// it again.
const PEER_HOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A group's answer to a peer's message: a body or an error code.
type PeerAnswer = Result<Vec<u8>, ErrorCode>;

/// A message from one core to another.
#[derive(Debug)]
pub enum Hop {
    /// A request for a shard of the receiving core.
    Request {
        /// The sending core.
        from: usize,
        /// The request's id, chosen by the sender.
        id: u64,
        /// Where the request came from.
        origin: Origin,
        /// The request, and how its sender was admitted.
        request: Box<(Request, Option<Pass>)>,
    },
    /// The answer to a `Request`.
    Reply {
        /// The request's id.
        id: u64,
        /// The answer.
        reply: Box<Reply>,
        /// Its room among the sender's replies.
        room: Reservation,
    },
    /// A peer's message to a group of the receiving core.
    Peer {
        /// The sending core.
        from: usize,
        /// The message's id, chosen by the sender.
        id: u64,
        /// The peer that sent the message, and the message.
        message: Box<(PeerInfo, RaftMessage)>,
    },
    /// The answer to a `Peer` message.
    PeerReply {
        /// The message's id.
        id: u64,
        /// The answer.
        answer: PeerAnswer,
    },
    /// The process of this node is gone.
    Gone(NodeId),
    /// The leaders of the sender's shards and the members known to these shards. Other cores need
    /// them to answer hellos.
    Known {
        /// The leaders.
        leaders: Vec<LeaderHint>,
        /// The members; `None` from a core without a shard.
        members: Option<BTreeMap<NodeId, String>>,
    },
    /// Ends a watch that the sender's connection no longer needs.
    Unwatch {
        /// The shard of the watch.
        shard: ShardId,
        /// The name of the watch.
        name: WatchName,
    },
}

/// The lanes to the other cores.
pub trait Hops {
    /// Sends, or gives the message back if the lane is full or closed.
    fn send(&self, core: usize, hop: Hop) -> Result<(), Hop>;
}

/// The router of one core.
pub struct Router<E: Env> {
    core: usize,
    cores: usize,
    cluster: ClusterId,
    shards_total: u32,
    pub(super) shards: BTreeMap<ShardId, Rc<Shard<E>>>,
    peers: Rc<Peers<E>>,
    pub(super) lanes: Rc<Lanes>,
    pub(super) hopped: RefCell<BTreeMap<u64, ReplyTo>>,
    hopped_peers: RefCell<BTreeMap<u64, OneshotSender<PeerAnswer>>>,
    pub(super) next_hop: Cell<u64>,
    /// The leaders of other cores' shards, as last reported by these cores.
    reported_leaders: RefCell<BTreeMap<ShardId, NodeId>>,
    /// The members as last reported by other cores, initially the founding nodes. Only a core
    /// without a shard uses them.
    reported_members: RefCell<BTreeMap<NodeId, String>>,
    /// Set on the core of shard 0 only.
    membership: RefCell<Option<Rc<Membership<E>>>>,
    /// Set on the core of shard 0 only.
    policy_service: RefCell<Option<Rc<PolicyService<E>>>>,
    /// For the digest of the permissions file in the node's status, and for the busiest clients.
    pub(super) access: RefCell<Access>,
    /// Each status that is being collected for a client holds a reference.
    pub(super) statuses: Rc<()>,
    /// The same for listings of the busiest clients.
    pub(super) loads: Rc<()>,
}

impl<E: Env> Router<E> {
    /// Creates the router of `core`, one of `cores`, over the shards that live there. Its long replies
    /// that wait for other cores may take about half of `backlog_max` bytes.
    pub fn new(
        (core, cores): (usize, usize),
        (cluster, shards_total): (ClusterId, u32),
        shards: Vec<Rc<Shard<E>>>,
        peers: Rc<Peers<E>>,
        founders: BTreeMap<NodeId, String>,
        hops: Rc<dyn Hops>,
        backlog_max: usize,
    ) -> Rc<Self> {
        Rc::new(Self {
            core,
            cores,
            cluster,
            shards_total,
            shards: shards.into_iter().map(|shard| (shard.id(), shard)).collect(),
            peers,
            lanes: Lanes::new(hops, backlog_max),
            hopped: RefCell::default(),
            hopped_peers: RefCell::default(),
            next_hop: Cell::new(0),
            reported_leaders: RefCell::default(),
            reported_members: RefCell::new(founders),
            membership: RefCell::default(),
            policy_service: RefCell::default(),
            access: RefCell::default(),
            statuses: Rc::new(()),
            loads: Rc::new(()),
        })
    }

    /// Reports the permissions file of `access` in the node's status from now on.
    pub fn set_access(&self, access: Access) {
        self.access.replace(access);
    }

    /// Creates the membership over `shard`, which is shard 0, and passes changes to it from now on.
    pub fn add_membership(
        self: &Rc<Self>,
        shard: Rc<Shard<E>>,
        record: Rc<BirthRecord>,
        table_len_usual: usize,
    ) -> Rc<Membership<E>> {
        let membership = Membership::new(
            shard,
            self.own_route(),
            Rc::clone(self.peers()),
            record,
            table_len_usual,
        );
        self.membership.replace(Some(Rc::clone(&membership)));
        membership
    }

    /// Passes requests about the access policy to `policy_service` from now on.
    pub fn set_policy_service(&self, policy_service: Rc<PolicyService<E>>) {
        self.policy_service.replace(Some(policy_service));
    }

    /// Returns a function that sends a request of this node itself to the leader of its shard.
    pub fn own_route(self: &Rc<Self>) -> impl Fn(Request, ReplyTo) + use<E> {
        let router = Rc::downgrade(self);
        move |request, to| {
            if let Some(router) = router.upgrade() {
                router.route(request, to, Origin::Client);
            }
        }
    }

    /// Returns the membership, which is set on the core of shard 0 only.
    pub fn membership(&self) -> Option<Rc<Membership<E>>> {
        self.membership.borrow().clone()
    }

    /// Returns this core's shards.
    pub fn shards(&self) -> impl Iterator<Item = &Rc<Shard<E>>> {
        self.shards.values()
    }

    /// Returns this core's connections to peers.
    pub fn peers(&self) -> &Rc<Peers<E>> {
        &self.peers
    }

    /// Returns the cluster's nodes and their advertised client addresses.
    pub fn members(&self) -> BTreeMap<NodeId, String> {
        self.own_members().unwrap_or_else(|| self.reported_members.borrow().clone())
    }

    fn own_members(&self) -> Option<BTreeMap<NodeId, String>> {
        let shard = self.shards.values().next()?;
        let address = |(node, member): (NodeId, Member)| {
            (
                node,
                self.peers.client_address(node).unwrap_or_else(|| member.client_addr.to_string()),
            )
        };
        Some(shard.group().members().into_iter().map(address).collect())
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the number of shards of the cluster.
    pub fn shards_total(&self) -> u32 {
        self.shards_total
    }

    /// Returns the number of cores of this node.
    pub fn cores(&self) -> usize {
        self.cores
    }

    /// Returns the number of this core.
    pub fn core(&self) -> usize {
        self.core
    }

    /// Routes a request that belongs to a shard.
    pub fn route(self: &Rc<Self>, request: Request, to: ReplyTo, origin: Origin) {
        let Some(shard) = self.shard_of(&request) else {
            return to.error(ErrorCode::UNKNOWN_KIND, NodeId(0));
        };
        if shard.0 >= self.shards_total {
            return to.error(ErrorCode::WRONG_SHARD, NodeId(0));
        }
        let here = self.shards.get(&shard);
        if let Some(refusal) = here.and_then(|it| it.fenced(&to)).filter(|_| !request.is_internal())
        {
            return to.send(&refusal);
        }
        match (here, request) {
            (Some(_), Request::Access(request)) if shard_of_action(&request.action).is_none() => {
                match &*self.policy_service.borrow() {
                    Some(policy_service) => policy_service.handle(request, to, origin),
                    None => to.error(ErrorCode::NOT_READY, NodeId(0)),
                }
            }
            (Some(_), Request::MemberChange(request)) => match &*self.membership.borrow() {
                Some(membership) => membership.change(request, to, origin),
                None => to.error(ErrorCode::NOT_READY, NodeId(0)),
            },
            (Some(shard), request) => shard.submit(request, to, origin),
            (None, request) => self.hop(shard.0 as usize % self.cores, request, to, origin),
        }
    }

    /// Sends a request to another core.
    pub fn hop(&self, core: usize, request: Request, to: ReplyTo, origin: Origin) {
        assert_ne!(core, self.core, "a request for this core does not hop");
        let id = self.next_hop.get();
        self.next_hop.set(id + 1);
        let urgent = is_urgent(&request);
        let hop =
            Hop::Request { from: self.core, id, origin, request: Box::new((request, to.pass())) };
        let sent = if urgent {
            self.lanes.send_urgent::<E>(core, hop)
        } else {
            self.lanes.send(core, hop)
        };
        match sent {
            Ok(()) => {
                self.hopped.borrow_mut().insert(id, to);
            }
            Err(_) => to.error(ErrorCode::BUSY, NodeId(0)),
        }
    }

    /// Passes a peer's message to a group on another core, and returns the answer.
    pub async fn hop_peer(
        &self,
        peer: PeerInfo,
        message: RaftMessage,
    ) -> Result<Vec<u8>, ErrorCode> {
        let shard = message.shard();
        let core = shard.0 as usize % self.cores;
        if shard.0 >= self.shards_total || core == self.core {
            return Err(ErrorCode::WRONG_SHARD);
        }
        let id = self.next_hop.get();
        self.next_hop.set(id + 1);
        let (sender, answer) = oneshot();
        self.hopped_peers.borrow_mut().insert(id, sender);
        let message = Box::new((peer, message));
        let hop = Hop::Peer { from: self.core, id, message };
        if self.lanes.send_urgent::<E>(core, hop).is_err() {
            self.hopped_peers.borrow_mut().remove(&id);
            return Err(ErrorCode::BUSY);
        }
        let answer = E::Rt::timeout(PEER_HOP_TIMEOUT, answer).await;
        self.hopped_peers.borrow_mut().remove(&id);
        answer.unwrap_or(Ok(Err(ErrorCode::DEADLINE))).unwrap_or(Err(ErrorCode::BUSY))
    }

    /// Handles a message from another core.
    pub fn hopped(self: &Rc<Self>, hop: Hop) {
        match hop {
            Hop::Request { from, id, origin, request } => {
                let (request, pass) = *request;
                let to = self.answer_to(from, id, pass);
                match request {
                    Request::Status(request) => self.status(request, to, origin),
                    Request::Watch(request) => {
                        self.open_watch(WatchName { core: from, id }, request, &to);
                    }
                    request => self.route(request, to, origin),
                }
            }
            Hop::Reply { id, reply, room } => {
                self.pass_on(id, &reply);
                drop(room);
            }
            Hop::Unwatch { shard, name } => {
                if let Some(shard) = self.shards.get(&shard) {
                    shard.unwatch(name);
                }
            }
            Hop::Peer { from, id, message } => {
                let (peer, message) = *message;
                let (router, answer) = (Rc::clone(self), self.peers.deliver(&peer, message));
                let mut reply = Box::pin(async move {
                    let answer = async { answer?.await }.await;
                    router.lanes.send_in_order::<E>(from, Hop::PeerReply { id, answer });
                });
                // The first poll hands the message to its group. New tasks may start in any order.
                if (&mut reply).now_or_never().is_none() {
                    drop(E::Rt::spawn(reply));
                }
            }
            Hop::PeerReply { id, answer } => {
                if let Some(waiting) = self.hopped_peers.borrow_mut().remove(&id) {
                    let _ = waiting.send(answer);
                }
            }
            Hop::Gone(node) => self.peers.tell_gone(node),
            Hop::Known { leaders, members } => {
                let leaders = leaders.into_iter().map(|hint| (hint.shard, hint.leader));
                self.reported_leaders.borrow_mut().extend(leaders);
                if let Some(members) = members {
                    self.reported_members.replace(members);
                }
            }
        }
    }

    /// Returns the address for answers to another core's request.
    pub fn answer_to(&self, core: usize, id: u64, pass: Option<Pass>) -> ReplyTo {
        let sink = HopSink::<E> { core, lanes: Rc::clone(&self.lanes), pass, env: PhantomData };
        ReplyTo::new(Rc::new(sink), id)
    }

    /// Reports the leaders of this core's shards, and the members, to the other cores.
    pub fn tell_cores(&self) {
        let (leaders, members) = (self.own_leaders(), self.own_members());
        for core in (0..self.cores).filter(|core| *core != self.core) {
            // If a lane is full, that core merely keeps an older hint.
            let known = Hop::Known { leaders: leaders.clone(), members: members.clone() };
            let _ = self.lanes.send(core, known);
        }
    }

    /// Tells the other cores that the process of a node is gone.
    pub(super) fn tell_gone(&self, node: NodeId) {
        for core in (0..self.cores).filter(|core| *core != self.core) {
            // If a lane is full, that core's groups notice the silence.
            let _ = self.lanes.send_urgent::<E>(core, Hop::Gone(node));
        }
    }

    /// Returns the leaders that this core knows.
    pub fn leaders(&self) -> Vec<LeaderHint> {
        let reported = self.reported_leaders.borrow();
        let reported =
            reported.iter().map(|(shard, leader)| LeaderHint { shard: *shard, leader: *leader });
        self.own_leaders().into_iter().chain(reported).collect()
    }

    fn own_leaders(&self) -> Vec<LeaderHint> {
        let hint = |shard: &Rc<Shard<E>>| LeaderHint {
            shard: shard.id(),
            leader: shard.known_leader().unwrap_or(NodeId(0)),
        };
        self.shards.values().map(hint).collect()
    }

    fn shard_of(&self, request: &Request) -> Option<ShardId> {
        match request {
            Request::Command(request) => Some(match &request.command {
                // The key determines the shard. If the request names a different one, this returns
                // an invalid shard, which `route` refuses.
                Command::Acquire { key, .. } if key.is_empty() => request.shard,
                Command::Acquire { key, .. }
                | Command::Release { key, .. }
                | Command::ReleaseOwn { key, .. }
                | Command::Convert { key, .. }
                | Command::SetLimit { key, .. }
                | Command::SetValue { key, .. }
                | Command::AskYield { key, .. }
                | Command::SwitchOver { key, .. }
                | Command::ForceRelease { key, .. }
                    if shard_of(key, self.shards_total) != request.shard =>
                {
                    ShardId(u32::MAX)
                }
                _ => request.shard,
            }),
            Request::Renew(request) => Some(request.shard),
            Request::Get(request) => Some(shard_of(&request.key, self.shards_total)),
            Request::List(request) => Some(request.shard),
            Request::ListAhead(request) => Some(request.list.shard),
            Request::Sessions(request) => Some(request.shard),
            Request::History(request) => Some(request.shard),
            Request::Holds(request) => Some(request.shard),
            Request::Claim(request) => Some(request.shard),
            Request::Abandon(request) => Some(request.shard),
            Request::Shorten(request) => Some(request.shard),
            Request::AbandonLater(request) => Some(request.abandon.shard),
            Request::Waiters(request) => Some(shard_of(&request.key, self.shards_total)),
            Request::Cause(request) => Some(shard_of(&request.key, self.shards_total)),
            Request::Backup(request) => Some(request.shard),
            Request::Transfer(request) => Some(request.shard),
            Request::Watch(request) => Some(request.shard),
            Request::GroupStep(request) => Some(request.shard),
            // Shard 0 holds the access policy and the member table.
            Request::Access(request) => {
                Some(shard_of_action(&request.action).unwrap_or(ShardId(0)))
            }
            Request::Members(_) | Request::MemberChange(_) => Some(ShardId(0)),
            Request::Hello(_)
            | Request::Status(_)
            | Request::Health
            | Request::Label(_)
            | Request::Load(_)
            | Request::Ping
            | Request::Challenge
            | Request::Proved(_)
            | Request::Unwatch(_)
            | Request::WhoAmI => None,
        }
    }
}

/// Returns the shard whose leader carries an action out; `None` if the policy service does.
const fn shard_of_action(action: &AccessAction) -> Option<ShardId> {
    match action {
        AccessAction::EndSessions(end) => Some(end.shard),
        AccessAction::Internal(
            InternalAction::Propose { shard, .. } | InternalAction::DropWaits { shard, .. },
        ) => Some(*shard),
        _ => None,
    }
}

struct HopSink<E> {
    core: usize,
    lanes: Rc<Lanes>,
    pass: Option<Pass>,
    env: PhantomData<E>,
}

impl<E: Env> HopSink<E> {
    /// Sends a reply, or returns false if the backlog has no room for it.
    fn try_send(&self, id: u64, reply: &Reply) -> bool {
        let Some(room) = self.lanes.backlog.reserve_reply(reply) else { return false };
        let hop = Hop::Reply { id, reply: Box::new(reply.clone()), room };
        self.lanes.send_in_order::<E>(self.core, hop);
        true
    }
}

impl<E: Env> ReplySink for HopSink<E> {
    fn reply(&self, id: u64, reply: &Reply) {
        if !self.try_send(id, reply) {
            self.reply(id, &Reply::Error(ErrorReply::new(ErrorCode::BUSY, ErrorCode::BUSY.text())));
        }
    }

    fn offer(&self, id: u64, reply: &Reply) -> bool {
        self.lanes.has_room(self.core) && self.try_send(id, reply)
    }

    fn pass(&self) -> Option<Pass> {
        self.pass.clone()
    }
}
