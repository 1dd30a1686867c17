//! Where requests go: the nodes, the connections to them, and who leads which shard.
//!
//! Any node can answer any request, so a leader hint is only an optimisation: if it fails, another
//! node is asked. A connection is opened when a request needs it. One to a second node is kept in
//! case the first node fails. A node that failed is tried again after a jittered, growing pause.
//!
//! *Another* node means one with another id, because one node may be known under several addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};
use leasehold_protocol::reply::{LeaderHint, NodeAddress, ServerHello};

use super::conn::{Conn, InFlight, Lane};
use super::retry::is_final_refusal;
use super::{ConnId, ExchangeId};
use crate::clock::BootTime;
use crate::config::TARGETS_MAX;
use crate::core::rng::{Backoff, Rng};
use crate::error::Failure;

/// How long the address of a node that was removed is left alone; by then another one may be there.
const REMOVED_REST: Duration = Duration::from_secs(5);
/// How long a node that could not answer for a shard remains the last choice, unless it answers
/// earlier.
const SUSPECT_FOR: Duration = Duration::from_secs(2);
/// Lanes whose connections can replace each other while one is being set up.
const ORDINARY: [Lane; 2] = [Lane::Control, Lane::Bulk];

/// One address.
#[derive(Debug)]
struct Target {
    addr: String,
    node: Option<NodeId>,
    /// Whether the user has configured it. Then it is never forgotten.
    given: bool,
    /// Whether its node was missing when a node last named the members. It is then tried after all
    /// others, because the information may come from a node that lags behind.
    departed: bool,
    failures: u32,
    not_before: BootTime,
    /// The reason if the handshake was refused for good. Valid until `not_before`: by then another
    /// node, or the same one in a better state, may answer at this address.
    refusal: Option<Failure>,
    /// Why its last connection ended, for people.
    last_failure: Option<String>,
    conns: [Option<ConnId>; 3],
}

/// Where a request may go now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// This connection is ready.
    Use(ConnId),
    /// This connection is being set up.
    Park(ConnId),
    /// A connection to this address must be opened.
    Connect(usize),
    /// No address may be tried before this time. If it has passed, all connections are full.
    Rest(BootTime),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Router {
    targets: Vec<Target>,
    conns: BTreeMap<ConnId, Conn>,
    leaders: BTreeMap<ShardId, NodeId>,
    /// Addresses whose node could not answer for a shard, each with the time until which that
    /// counts.
    suspects: BTreeMap<(ShardId, usize), BootTime>,
    /// As a node named them last.
    members: Vec<NodeAddress>,
    backoff: Backoff,
    /// When a successor of the cluster first answered while none of the cluster's own nodes was
    /// connected, if none has answered since.
    pub(super) replaced_at: Option<BootTime>,
    /// The first cluster that answered. `cluster.rs` says when another one may take its place.
    pub(super) cluster: ClusterId,
    /// Those whose place it took.
    former: Vec<ClusterId>,
    pub(super) cluster_name: String,
    /// The address at which it answered.
    pub(super) first_addr: String,
    pub(super) shards: u32,
}

impl Router {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        let targets = endpoints.into_iter().map(|addr| Target::new(addr, None, true)).collect();
        Self {
            targets,
            conns: BTreeMap::new(),
            leaders: BTreeMap::new(),
            suspects: BTreeMap::new(),
            members: Vec::new(),
            backoff: Backoff { first: Duration::from_millis(40), longest: Duration::from_secs(3) },
            replaced_at: None,
            cluster: ClusterId::UNKNOWN,
            former: Vec::new(),
            cluster_name: String::new(),
            first_addr: String::new(),
            shards: 0,
        }
    }

    /// Picks a connection for a request. `avoid` is an address that has just failed this request;
    /// its node is used only if there is no other.
    pub(super) fn choose(
        &self,
        shard: Option<ShardId>,
        lane: Lane,
        avoid: Option<usize>,
        now: BootTime,
        rng: &mut Rng,
    ) -> Choice {
        if avoid.is_none()
            && let Some(conn) = shard.and_then(|shard| self.ready_leader(shard, lane))
        {
            return Choice::Use(conn);
        }
        let choice = Rank::ALL.into_iter().find_map(|wanted| {
            let fits = |index: &usize| self.rank(*index, shard, avoid, now) == wanted;
            if lane == Lane::Stream && avoid.is_some() {
                return self.pick_any(lane, now, fits, rng);
            }
            self.pick(lane, now, fits, rng)
        });
        let earliest = || self.targets.iter().map(|t| t.not_before).min().unwrap_or(now);
        choice.unwrap_or_else(|| Choice::Rest(earliest()))
    }

    /// The usual result of `choose`: the lane's own connection to a leader that nothing speaks against.
    fn ready_leader(&self, shard: ShardId, lane: Lane) -> Option<ConnId> {
        let leader = *self.leaders.get(&shard).filter(|_| self.suspects.is_empty())?;
        let target = self.targets.iter().find(|target| target.node == Some(leader))?;
        let is_usable = |conn: &Conn| conn.is_ready() && conn.has_room();
        let is_sound = !target.departed && target.refusal.is_none();
        target.conns[lane as usize].filter(|id| is_sound && is_usable(&self.conns[id]))
    }

    /// The best ready connection for a request that does not wait for a better one.
    pub(super) fn best_ready(
        &self,
        shard: Option<ShardId>,
        avoid: Option<usize>,
        now: BootTime,
    ) -> Option<ConnId> {
        let ready = (0..self.targets.len()).filter_map(|index| {
            let rank = self.rank(index, shard, avoid, now);
            Some((rank, self.ordinary(index)?)).filter(|_| rank < Rank::Departed)
        });
        ready.min().map(|(_, conn)| conn)
    }

    fn rank(
        &self,
        index: usize,
        shard: Option<ShardId>,
        avoid: Option<usize>,
        now: BootTime,
    ) -> Rank {
        let target = &self.targets[index];
        let leader = shard.and_then(|shard| self.leaders.get(&shard)).copied();
        if avoid.is_some_and(|avoid| self.is_same_node(avoid, index)) {
            Rank::Avoided
        } else if target.departed || target.refusal.is_some() {
            Rank::Departed
        } else if shard.is_some_and(|shard| self.is_suspected(shard, index, now)) {
            Rank::Suspect
        } else if leader.is_some() && target.node == leader {
            Rank::Leader
        } else {
            Rank::Member
        }
    }

    /// Picks the best address that `fits` accepts, in this order: a ready connection, one being set
    /// up, one to open. Ties are broken at random, so that clients spread over the nodes. While the
    /// lane's own connection is being set up, another lane's is used.
    fn pick(
        &self,
        lane: Lane,
        now: BootTime,
        fits: impl Fn(&usize) -> bool,
        rng: &mut Rng,
    ) -> Option<Choice> {
        let (mut other, mut parked, mut idle) = (None, None, Vec::new());
        for index in (0..self.targets.len()).filter(fits) {
            let target = &self.targets[index];
            match target.conns[lane as usize].map(|conn| (conn, &self.conns[&conn])) {
                Some((id, conn)) if conn.is_ready() && conn.has_room() => {
                    return Some(Choice::Use(id));
                }
                Some((_, conn)) if conn.is_ready() => {}
                own => match (self.ordinary(index).filter(|_| lane != Lane::Stream), own) {
                    (Some(ready), _) => other = Some(Choice::Use(ready)),
                    (None, Some((id, _))) => parked = Some(Choice::Park(id)),
                    (None, None) if target.not_before <= now => idle.push(index),
                    (None, None) => {}
                },
            }
        }
        let open = other.or(parked);
        if open.is_some() || idle.is_empty() {
            return open;
        }
        Some(Choice::Connect(idle[rng.below(idle.len() as u64) as usize]))
    }

    /// Picks an address at random, connected or not. A stream that failed at one node must not keep
    /// moving between the nodes that happen to be connected.
    fn pick_any(
        &self,
        lane: Lane,
        now: BootTime,
        fits: impl Fn(&usize) -> bool,
        rng: &mut Rng,
    ) -> Option<Choice> {
        let choice = |index: usize| {
            let target = &self.targets[index];
            match target.conns[lane as usize].map(|id| (id, &self.conns[&id])) {
                Some((id, conn)) if conn.is_ready() => conn.has_room().then_some(Choice::Use(id)),
                Some((id, _)) => Some(Choice::Park(id)),
                None => (target.not_before <= now).then_some(Choice::Connect(index)),
            }
        };
        let mut choices: Vec<_> = (0..self.targets.len()).filter(fits).filter_map(choice).collect();
        let chosen = rng.below(choices.len().max(1) as u64) as usize;
        (chosen < choices.len()).then(|| choices.swap_remove(chosen))
    }

    /// A ready connection to an address, other than the one for streams.
    pub(super) fn ordinary(&self, target: usize) -> Option<ConnId> {
        let conns =
            ORDINARY.into_iter().filter_map(|lane| self.targets[target].conns[lane as usize]);
        let usable = |id: &ConnId| self.conns[id].is_ready() && self.conns[id].has_room();
        conns.into_iter().find(usable)
    }

    /// If this connection only replaces that of `lane`, and the latter can be opened: its address.
    pub(super) fn lacks(&self, id: ConnId, lane: Lane, now: BootTime) -> Option<usize> {
        let conn = self.conns.get(&id).filter(|conn| conn.lane != lane)?;
        let target = &self.targets[conn.target];
        let missing = target.conns[lane as usize].is_none() && target.not_before <= now;
        missing.then_some(conn.target)
    }

    fn is_same_node(&self, one: usize, other: usize) -> bool {
        let node = self.targets[one].node;
        one == other || node.is_some() && node == self.targets[other].node
    }

    /// Whether the connection leads to the node at this address.
    pub(super) fn is_at(&self, id: ConnId, target: usize) -> bool {
        self.target_of(id).is_some_and(|at| self.is_same_node(at, target))
    }

    /// Addresses of nodes other than the one at `than`, starting after `after`.
    fn others(&self, after: usize, than: usize) -> impl Iterator<Item = usize> + Clone {
        let count = self.targets.len();
        let turn = (1..=count).map(move |step| (after + step) % count);
        turn.filter(move |index| {
            let target = &self.targets[*index];
            !target.departed && target.refusal.is_none() && !self.is_same_node(*index, than)
        })
    }

    /// Whether there is another node than the one at this address.
    pub(super) fn has_other(&self, target: usize) -> bool {
        self.others(target, target).next().is_some()
    }

    pub(super) const fn any_target(&self, rng: &mut Rng) -> usize {
        rng.below(self.targets.len() as u64) as usize
    }

    /// The next other node, in turn, that has a ready connection.
    pub(super) fn next_ready(&self, after: usize, than: usize) -> Option<(usize, ConnId)> {
        self.others(after, than).find_map(|index| Some((index, self.ordinary(index)?)))
    }

    /// The next other node, in turn, that has no ordinary connection and may be connected to.
    pub(super) fn next_unconnected(
        &self,
        after: usize,
        than: usize,
        now: BootTime,
    ) -> Option<usize> {
        let free = |index: &usize| {
            let target = &self.targets[*index];
            let is_unconnected = ORDINARY.iter().all(|lane| target.conns[*lane as usize].is_none());
            is_unconnected && target.not_before <= now
        };
        self.others(after, than).find(free)
    }

    /// Addresses without any connection.
    pub(super) fn unconnected(&self) -> Vec<usize> {
        let free = |index: &usize| self.targets[*index].conns == [None; 3];
        (0..self.targets.len()).filter(free).collect()
    }

    /// Whether any connection is being set up.
    pub(super) fn is_connecting(&self) -> bool {
        self.conns.values().any(|conn| !conn.is_ready())
    }

    /// Whether any connection has completed its handshake.
    pub(super) fn is_connected(&self) -> bool {
        self.conns.values().any(|conn| conn.welcomed)
    }

    pub(super) fn last_failure(&self, addr: &str) -> Option<&str> {
        self.targets.iter().find(|target| target.addr == addr)?.last_failure.as_deref()
    }

    /// Idle connections beyond the first two nodes, except those to leaders.
    pub(super) fn surplus(&self) -> Vec<ConnId> {
        let leads = |conn: &Conn| {
            let node = self.targets[conn.target].node;
            self.leaders.values().any(|leader| Some(*leader) == node)
        };
        let ready = self.conns.iter().filter(|(_, conn)| conn.is_ready());
        let mut ready: Vec<_> = ready.map(|(id, conn)| (!leads(conn), *id)).collect();
        ready.sort_unstable();
        let unused =
            ready.into_iter().skip(2).filter(|(idle, id)| *idle && self.conns[id].is_idle());
        unused.map(|(_, id)| id).collect()
    }

    /// The member to which a second, idle connection should be opened, and the earliest time for
    /// it. `None` if two nodes or none are connected, or if there is no other member.
    pub(super) fn spare(&self, now: BootTime, rng: &mut Rng) -> Option<(BootTime, usize)> {
        let connected = |index: &usize| self.targets[*index].conns != [None; 3];
        let only = (0..self.targets.len()).find(connected)?;
        let others = self.others(only, only).filter(|index| self.targets[*index].node.is_some());
        if others.clone().any(|index| connected(&index)) {
            return None;
        }
        let free_at = |index: usize| self.targets[index].not_before.max(now);
        let first = others.clone().map(free_at).min()?;
        let count = others.clone().filter(|index| free_at(*index) == first).count();
        let chosen = rng.below(count as u64) as usize;
        Some((first, others.filter(|index| free_at(*index) == first).nth(chosen)?))
    }

    /// Marks the node at this address as unable to answer for this shard. Leader hints that name it
    /// are ignored for a while.
    pub(super) fn distrust(&mut self, shard: ShardId, target: usize, now: BootTime) {
        self.suspects.retain(|_, until| *until > now);
        self.suspects.insert((shard, target), now.after(SUSPECT_FOR));
        if let Some(node) = self.targets[target].node {
            self.not_led_by(shard, node);
        }
    }

    /// Clears that mark, because the node has answered for this shard.
    pub(super) fn trust(&mut self, shard: ShardId, id: ConnId) {
        if !self.suspects.is_empty()
            && let Some(target) = self.target_of(id)
        {
            let same = |other: usize| self.is_same_node(other, target);
            let keys = self.suspects.keys().filter(|(of, other)| *of == shard && same(*other));
            for key in keys.copied().collect::<Vec<_>>() {
                self.suspects.remove(&key);
            }
        }
    }

    fn is_suspected(&self, shard: ShardId, target: usize, now: BootTime) -> bool {
        let of_shard = self.suspects.range((shard, 0)..=(shard, usize::MAX));
        of_shard
            .filter(|(_, until)| **until > now)
            .any(|((_, suspect), _)| self.is_same_node(*suspect, target))
    }

    /// Whether the node of this connection recently failed to answer for the shard.
    pub(super) fn is_suspect(&self, shard: ShardId, id: ConnId, now: BootTime) -> bool {
        self.target_of(id).is_some_and(|target| self.is_suspected(shard, target, now))
    }

    /// The connections for streams that lead to a suspect, and have not answered their last ping.
    pub(super) fn silent_stream_conns(&self, shard: ShardId, now: BootTime) -> Vec<ConnId> {
        let is_silent = |conn: &Conn| {
            conn.lane == Lane::Stream
                && conn.unanswered_ping().is_some()
                && self.is_suspected(shard, conn.target, now)
        };
        self.conns.iter().filter(|(_, conn)| is_silent(conn)).map(|(id, _)| *id).collect()
    }

    /// Enters a connection that is being set up; returns the address to connect to.
    pub(super) fn open(&mut self, id: ConnId, target: usize, lane: Lane, now: BootTime) -> String {
        let slot = &mut self.targets[target].conns[lane as usize];
        assert!(slot.is_none(), "one connection per address and lane");
        *slot = Some(id);
        self.conns.insert(id, Conn::new(target, lane, now));
        self.targets[target].addr.clone()
    }

    pub(super) fn conn(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns.get_mut(&id)
    }

    pub(super) fn target_of(&self, id: ConnId) -> Option<usize> {
        self.conns.get(&id).map(|conn| conn.target)
    }

    /// The address of a connection, for messages.
    pub(super) fn addr_of(&self, id: ConnId) -> &str {
        self.conns.get(&id).map_or("?", |conn| &self.targets[conn.target].addr)
    }

    /// The handshake succeeded: learns the cluster from it.
    pub(super) fn welcome(&mut self, id: ConnId, hello: &ServerHello, now: BootTime) {
        let conn = self.conns.get_mut(&id).expect("a connection that answered is known");
        conn.last_heard = now;
        conn.welcomed = true;
        let target = &mut self.targets[conn.target];
        target.node = Some(hello.node);
        target.refusal = None;
        self.replaced_at = None;
        if self.cluster == ClusterId::UNKNOWN {
            self.first_addr.clone_from(&target.addr);
        }
        self.cluster = hello.cluster;
        self.cluster_name.clone_from(&hello.cluster_name);
        self.shards = hello.shards;
        self.learn_nodes(&hello.nodes);
        for hint in &hello.leaders {
            if hint.leader != NodeId(0) && !self.leaders.contains_key(&hint.shard) {
                self.leaders.insert(hint.shard, hint.leader);
            }
        }
    }

    /// Whether the client has belonged to this cluster and left it: a restored one took its place.
    pub(super) fn has_left(&self, cluster: ClusterId) -> bool {
        self.former.contains(&cluster)
    }

    /// Forgets what is true of this cluster only. The next node that is welcomed decides which one
    /// the client belongs to.
    pub(super) fn leave_cluster(&mut self) {
        self.former.push(std::mem::replace(&mut self.cluster, ClusterId::UNKNOWN));
        self.leaders.clear();
        self.suspects.clear();
        for target in &mut self.targets {
            (target.node, target.departed, target.refusal) = (None, false, None);
        }
    }

    /// A node answered something other than a hello on this connection: only now is its back-off
    /// over, so that a node which accepts and then drops connections is not hammered. Returns the node.
    pub(super) fn answered(&mut self, id: ConnId) -> Option<NodeId> {
        let target = &mut self.targets[self.conns.get(&id)?.target];
        target.failures = 0;
        target.node
    }

    /// Learns the members and their addresses, as a node named them.
    pub(super) fn learn_nodes(&mut self, nodes: &[NodeAddress]) {
        // A node with an empty disk has an empty log and knows no members. That does not mean that
        // the others were removed.
        if nodes.is_empty() {
            return;
        }
        self.members = nodes.to_vec();
        for target in &mut self.targets {
            target.departed =
                target.node.is_some_and(|node| nodes.iter().all(|known| known.node != node));
        }
        for node in nodes {
            if let Some(target) = self.target_for(&node.client_addr) {
                target.node = Some(node.node);
                target.departed = false;
            }
        }
    }

    /// Whether the client would connect to this address.
    #[cfg(feature = "sans-io")]
    pub(super) fn knows(&self, addr: &str) -> bool {
        self.targets.iter().any(|target| target.addr == addr)
    }

    /// The members that a node named last, by id.
    pub(super) fn nodes(&self) -> Vec<(NodeId, String)> {
        self.members.iter().map(|member| (member.node, member.client_addr.clone())).collect()
    }

    /// The entry of an address; a new one if there is room, or the place of a node that is gone.
    fn target_for(&mut self, addr: &str) -> Option<&mut Target> {
        if let Some(index) = self.targets.iter().position(|target| target.addr == addr) {
            return self.targets.get_mut(index);
        }
        let new = Target::new(addr.to_owned(), None, false);
        if self.targets.len() < TARGETS_MAX {
            self.targets.push(new);
            return self.targets.last_mut();
        }
        let gone = self.targets.iter_mut().find(|target| target.is_spare())?;
        *gone = new;
        Some(gone)
    }

    /// Takes a leader hint from a reply; `NodeId(0)` means that the answering node leads or that no
    /// leader is known.
    pub(super) fn hint(&mut self, hint: &LeaderHint) {
        self.leaders.insert(hint.shard, hint.leader);
    }

    /// Forgets the leader of a shard, because it does not answer.
    pub(super) fn forget_leader(&mut self, shard: ShardId) {
        self.leaders.remove(&shard);
    }

    /// Records that this node does not lead the shard.
    pub(super) fn not_led_by(&mut self, shard: ShardId, node: NodeId) {
        if self.leaders.get(&shard) == Some(&node) {
            self.leaders.remove(&shard);
        }
    }

    /// The node of a connection, if it is known.
    pub(super) fn node_of(&self, id: ConnId) -> Option<NodeId> {
        self.conns.get(&id).and_then(|conn| self.targets[conn.target].node)
    }

    /// Removes a connection that broke or was given up. The address rests; shards that its node
    /// led are looked for elsewhere. Returns what was in flight or waited for it.
    pub(super) fn drop_conn(
        &mut self,
        id: ConnId,
        why: &Failure,
        now: BootTime,
        rng: &mut Rng,
    ) -> Vec<ExchangeId> {
        let Some(conn) = self.conns.remove(&id) else { return Vec::new() };
        if self.is_retired(id, &conn) {
            return conn.open_exchanges();
        }
        let target = &mut self.targets[conn.target];
        target.conns[conn.lane as usize] = None;
        target.last_failure = Some(why.message.clone());
        // A refused handshake also ends the wire; only one that was made has carried requests.
        let refused = is_final_refusal(why.code, self.cluster != ClusterId::UNKNOWN);
        let (quiet, open) = (conn.welcomed && conn.is_idle(), conn.open_exchanges());
        let mut lost = conn.parked;
        lost.extend(open);
        if !quiet {
            target.failures = target.failures.saturating_add(1);
            target.not_before = now.after(self.backoff.pause(target.failures, rng));
            target.refusal = (refused && !conn.welcomed).then(|| why.clone());
            if let Some(node) = target.node {
                self.leaders.retain(|_, leader| *leader != node);
            }
        }
        lost.into_iter().collect()
    }

    /// Retires a connection: it stays open, but is not chosen any more. Returns its free place.
    pub(super) fn vacate(&mut self, id: ConnId) -> Option<(usize, Lane)> {
        let conn = self.conns.get(&id)?;
        self.targets[conn.target].conns[conn.lane as usize].take_if(|present| *present == id)?;
        Some((conn.target, conn.lane))
    }

    pub(super) fn retired(&self) -> Vec<ConnId> {
        let retired = self.conns.iter().filter(|(id, conn)| self.is_retired(**id, conn));
        retired.map(|(id, _)| *id).collect()
    }

    fn is_retired(&self, id: ConnId, conn: &Conn) -> bool {
        self.targets[conn.target].conns[conn.lane as usize] != Some(id)
    }

    /// Ends the pauses of the addresses that have refused the client's former credentials.
    pub(super) fn forget_credential_refusals(&mut self) {
        for target in &mut self.targets {
            if target.refusal.take_if(|refusal| refusal.refuses_credential()).is_some() {
                (target.failures, target.not_before) = (0, BootTime(0));
            }
        }
    }

    /// An address whose node is no longer a member: it rests, and leads nothing.
    pub(super) fn retire(&mut self, target: Option<usize>, now: BootTime) {
        let Some(target) = target.and_then(|target| self.targets.get_mut(target)) else { return };
        target.not_before = now.after(REMOVED_REST);
        if let Some(node) = target.node {
            self.leaders.retain(|_, leader| *leader != node);
        }
    }

    /// Whether a copy of this exchange's request still has no final answer.
    pub(super) fn awaits(&self, exchange: ExchangeId) -> bool {
        let copy = |what: &InFlight| what.exchange() == Some(exchange);
        self.conns.values().any(|conn| conn.has(copy))
    }

    /// Returns a refusal if every address has just refused the handshake for good, so that waiting
    /// is pointless. Nodes that are down do not hide a `credential_refusal`.
    pub(super) fn all_refused(&self, now: BootTime) -> Option<&Failure> {
        let mut known = self.targets.iter().filter(|target| !target.departed);
        if known.clone().any(|target| now >= target.not_before) {
            return None;
        }
        let first = known.clone().find_map(|target| target.refusal.as_ref());
        let is_unanimous = known.all(|target| target.refusal.is_some());
        first.filter(|_| is_unanimous).or_else(|| self.credential_refusal())
    }

    /// Returns the refusal of an identity or a certificate, if that was the last answer of at least
    /// half of the addresses, and no node is connected.
    pub(super) fn credential_refusal(&self) -> Option<&Failure> {
        let known = self.targets.iter().filter(|target| !target.departed);
        let refusals = known.clone().filter_map(|target| target.refusal.as_ref());
        let mut refusals = refusals.filter(|refusal| refusal.refuses_credential());
        let is_shut_out = !self.is_connected() && 2 * refusals.clone().count() >= known.count();
        refusals.next().filter(|_| is_shut_out)
    }
}

/// Preference among nodes, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Leader,
    Member,
    /// Recently could not answer for the shard.
    Suspect,
    /// Not a member any more, or of another cluster.
    Departed,
    /// Has just failed this request.
    Avoided,
}

impl Rank {
    const ALL: [Self; 5] =
        [Self::Leader, Self::Member, Self::Suspect, Self::Departed, Self::Avoided];
}

impl Target {
    const fn new(addr: String, node: Option<NodeId>, given: bool) -> Self {
        Self {
            addr,
            node,
            given,
            departed: false,
            failures: 0,
            not_before: BootTime(0),
            refusal: None,
            last_failure: None,
            conns: [None; 3],
        }
    }

    /// Another address may have its place.
    fn is_spare(&self) -> bool {
        self.departed && !self.given && self.conns == [None; 3]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_knows_no_members_makes_nobody_depart() {
        let mut router = Router::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        let address = |(node, addr): (u64, &str)| NodeAddress {
            node: NodeId(node),
            client_addr: addr.to_owned(),
        };
        router.learn_nodes(&[(1, "a:1"), (2, "b:1")].map(address));
        router.learn_nodes(&[]);
        assert!(router.has_other(0), "the other node can still be asked");
        assert_eq!(router.nodes().len(), 2);
    }
}
