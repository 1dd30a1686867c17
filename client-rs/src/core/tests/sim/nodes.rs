//! The cluster's three nodes: where a connection leads, who leads, and how a node fails.
//!
//! There is only one state machine, that of the majority. A failed node neither changes it nor
//! learns what happens in it.

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::LeaderHint;

use super::*;

/// Time until the other nodes have elected another leader.
const ELECTION: Duration = ms(250);
/// Time until a node that is cut off notices that it can answer nothing.
const NO_QUORUM_AFTER: Duration = ms(300);
/// Time without peers after which a node tells its waiting clients to ask elsewhere.
const VOUCHES_FOR: Duration = ms(500);

/// The ways in which a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The host neither receives nor sends anything.
    Silent,
    /// The process does not run, but the host still accepts connections and bytes.
    Frozen,
    /// The node can reach its clients, but no other node.
    CutOff,
}

/// The three nodes.
#[derive(Default)]
pub(super) struct Nodes {
    at: BTreeMap<(usize, ConnId), u64>,
    leader: u64,
    fault: Option<(u64, Fault, BootTime)>,
    /// No node leads before this time.
    elected_at: BootTime,
}

impl Nodes {
    pub(super) fn new() -> Self {
        Self { leader: 1, ..Self::default() }
    }

    /// For how long no node has failed; `None` while one has.
    pub(super) fn healthy_for(&self, now: BootTime) -> Option<Duration> {
        let ended = self.fault.map_or(BootTime(0), |(.., until)| until);
        (ended <= now).then(|| now.since(ended))
    }

    fn fault_at(&self, line: (usize, ConnId), now: BootTime) -> Option<(Fault, BootTime)> {
        let (node, fault, until) = self.fault?;
        (self.at.get(&line) == Some(&node) && until > now).then_some((fault, until))
    }

    /// Until when no traffic passes between this client and the node.
    pub(super) fn stalled(&self, line: (usize, ConnId), now: BootTime) -> Option<BootTime> {
        let (fault, until) = self.fault_at(line, now)?;
        (fault != Fault::CutOff).then_some(until)
    }

    /// Until when the node is without peers.
    pub(super) fn cut_off(&self, line: (usize, ConnId), now: BootTime) -> Option<BootTime> {
        let (fault, until) = self.fault_at(line, now)?;
        (fault == Fault::CutOff).then_some(until)
    }

    /// Connects a client to a node. Returns false if the attempt will get no answer.
    pub(super) fn connect(&mut self, line: (usize, ConnId), addr: &str, now: BootTime) -> bool {
        let node = addr.strip_prefix('n').and_then(|rest| rest.strip_suffix(":1"));
        self.at.insert(line, node.and_then(|node| node.parse().ok()).expect("a known address"));
        !self.is_host_silent(line, now)
    }

    pub(super) fn is_host_silent(&self, line: (usize, ConnId), now: BootTime) -> bool {
        matches!(self.fault_at(line, now), Some((Fault::Silent, _)))
    }

    /// Adds the answering node's id to a reply.
    pub(super) fn sign(&self, line: (usize, ConnId), mut reply: Reply) -> Reply {
        let leader = if self.at.get(&line) == Some(&self.leader) { 0 } else { self.leader };
        match &mut reply {
            Reply::Outcome(reply) => reply.leader = NodeId(leader),
            Reply::Renewed(reply) => reply.leader = NodeId(leader),
            _ => {}
        }
        reply
    }
}

impl Sim {
    /// One of the nodes fails for a while; half of the time it is the leader.
    pub(super) fn fail_node(&mut self) {
        let any = 1 + self.rng.below(3);
        let node = if self.chance(50) { self.nodes.leader } else { any };
        let fault = [Fault::Silent, Fault::Frozen, Fault::CutOff][self.rng.below(3) as usize];
        let lasts = ms(200 + self.rng.below(4_000));
        self.nodes.fault = Some((node, fault, self.now.after(lasts)));
        *self.seen.node_faults.entry(fault).or_default() += 1;
        if node == self.nodes.leader {
            self.nodes.leader = node % 3 + 1;
            self.nodes.elected_at = self.now.after(ELECTION);
            self.at(ELECTION, Step::Elected);
        }
        if fault == Fault::CutOff {
            self.at(VOUCHES_FOR, Step::LosesTrack);
        }
    }

    pub(super) fn heal_nodes(&mut self) {
        self.nodes.fault = None;
    }

    /// A node without peers loses the waits that are registered with it.
    pub(super) fn lose_track(&mut self) {
        let lost = |key: u64| self.nodes.cut_off(line_of(key), self.now).is_some();
        for (key, id, reply) in self.authority.resync_where(lost) {
            self.seen.resyncs += 1;
            let (client, conn) = line_of(key);
            self.at(ms(1), Step::Replied { client, conn, id, reply });
        }
    }

    /// The answer that a node gives without the majority, or because it cannot reach the leader.
    /// `None` if the majority must answer.
    pub(super) fn answer_alone(
        &mut self,
        line: (usize, ConnId),
        request: &Request,
    ) -> Option<(Duration, Reply)> {
        match request {
            Request::Hello(_) => {
                let mut hello = self.authority.hello(self.nodes.at[&line]);
                let leader = NodeId(self.nodes.leader);
                hello.shards = self.shards;
                hello.leaders =
                    vec![LeaderHint { shard: leasehold_protocol::ids::ShardId(0), leader }];
                return Some((Duration::ZERO, Reply::Hello(hello)));
            }
            Request::Ping => return Some((Duration::ZERO, Reply::Pong)),
            _ => {}
        }
        if self.nodes.cut_off(line, self.now).is_some() {
            return Some((NO_QUORUM_AFTER, error(ErrorCode::NO_QUORUM)));
        }
        if self.now >= self.nodes.elected_at {
            return None;
        }
        if self.chance(50) {
            return Some((Duration::ZERO, error(ErrorCode::NOT_LEADER)));
        }
        // The node had forwarded it to the leader that has failed.
        let elected = self.nodes.elected_at.since(self.now);
        Some((elected + ms(50), error(ErrorCode::OUTCOME_UNKNOWN)))
    }
}
