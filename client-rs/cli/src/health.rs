//! Whether a cluster is healthy, judged from what its nodes report of themselves.
//!
//! One node's view is not enough: if it is cut off, it sees nobody, and the others may be fine. So
//! the nodes that it does not reach are asked directly.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use leasehold::Client;
use leasehold::admin::{ClusterStatus, NodeStatus, Role, ShardStatus};
use leasehold::ids::{NodeId, ShardId};

use super::exit::CliError;
use super::options::Options;
use super::times::brief;

/// How long a node may take that another one did not reach.
const DIRECT_MAX: Duration = Duration::from_secs(1);
/// Number of log entries that a healthy node may lack, as for `/readyz`.
const BEHIND_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// All nodes take part in all their shards.
    Healthy,
    /// Every shard has a leader with a majority, but some node is missing.
    Degraded,
    /// Some shard has no room for new locks.
    Full,
    /// The cluster was restored, and some shard grants nothing yet.
    Quarantined,
    /// Some shard has no leader with a majority: it grants nothing.
    NoMajority,
}

impl Health {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Full => "full",
            Self::Quarantined => "quarantined",
            Self::NoMajority => "no_majority",
        }
    }
}

/// What a node does at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    Healthy,
    /// It receives the log and has no vote yet, or is no member any more.
    NotVoting,
    /// It answers, but some shard has no leader, or one that it does not follow.
    NoLeader,
    /// It follows, but lacks much of what the leader has.
    Behind,
    /// It leads and cannot commit, or follows and makes no progress.
    Stuck,
    /// It has lost entries, and takes no part any more.
    RolledBack,
    Unreachable,
}

/// Marks that follow the version in a node's status.
pub(super) const STUCK: &str = "stuck";
pub(super) const ROLLED_BACK: &str = "rolled-back";

pub(super) fn has_mark(node: &NodeStatus, mark: &str) -> bool {
    node.version.split(['+', '.']).any(|part| part == mark)
}

impl NodeState {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::NotVoting => "no vote",
            Self::NoLeader => "no leader",
            Self::Behind => "behind",
            Self::Stuck => "stuck",
            Self::RolledBack => "rolled back",
            Self::Unreachable => "unreachable",
        }
    }
}

/// The cluster's status, from every node that can be reached.
pub(super) async fn read(client: &Client, options: &Options) -> Result<ClusterStatus, CliError> {
    let mut status = client.admin().status().await?;
    let missing = status.nodes.iter().filter(|node| !node.reachable);
    let missing: Vec<_> = missing.map(|node| node.client_addr.clone()).collect();
    let asked: Vec<_> = missing
        .into_iter()
        .map(|addr| {
            let options = options.for_node(&addr);
            tokio::spawn(tokio::time::timeout(DIRECT_MAX, async move {
                options.connect().await.ok()?.admin().status().await.ok()
            }))
        })
        .collect();
    for answer in asked {
        if let Ok(Ok(Some(seen))) = answer.await {
            merge(&mut status, seen);
        }
    }
    Ok(status)
}

/// Adds the nodes that another node reaches.
fn merge(status: &mut ClusterStatus, seen: ClusterStatus) {
    for node in seen.nodes.into_iter().filter(|node| node.reachable) {
        match status.nodes.iter_mut().find(|known| known.node == node.node) {
            Some(known) if !known.reachable => *known = node,
            _ => {}
        }
    }
}

/// The judgement on a cluster.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) health: Health,
    pub(super) nodes: BTreeMap<NodeId, NodeState>,
    /// Of the shards that have one with a majority.
    pub(super) leaders: BTreeMap<ShardId, NodeId>,
    /// For how long some shard grants nothing after a restore.
    quarantine: Duration,
}

impl Verdict {
    pub(super) fn of(status: &ClusterStatus) -> Self {
        let shards = (0..status.shards).map(ShardId);
        let led: BTreeMap<_, _> =
            shards.filter_map(|shard| Some((shard, led(status, shard)?))).collect();
        let nodes: BTreeMap<_, _> =
            status.nodes.iter().map(|node| (node.node, state(node, &led))).collect();
        let quarantine_ms = led.values().map(|part| part.quarantine_ms).max().unwrap_or(0);
        let quarantine = Duration::from_millis(quarantine_ms.into());
        let health = if led.len() < status.shards as usize {
            Health::NoMajority
        } else if !quarantine.is_zero() {
            Health::Quarantined
        } else if led.values().any(|part| part.is_full) {
            Health::Full
        } else if nodes.values().all(|state| *state == NodeState::Healthy) {
            Health::Healthy
        } else {
            Health::Degraded
        };
        let leaders = led.into_iter().map(|(shard, part)| (shard, part.leader)).collect();
        Self { health, nodes, leaders, quarantine }
    }

    /// The judgement in one line.
    pub(super) fn sentence(&self) -> String {
        let (of, with) = (self.nodes.len(), |state| self.with(state));
        let healthy = with(NodeState::Healthy).len();
        if self.health == Health::NoMajority {
            let answering = of - with(NodeState::Unreachable).len();
            let voting = answering - with(NodeState::RolledBack).len();
            let what = if voting > of / 2 { "NO LEADER YET" } else { "NO MAJORITY" };
            let text = format!("{what}: {answering} of {of} nodes answer; nothing is granted");
            return text + &self.problems(&[NodeState::Stuck, NodeState::RolledBack]);
        }
        let mut text = format!("{healthy} of {of} nodes healthy, {}", self.led_by());
        if self.health == Health::Quarantined {
            text = format!("RESTORED: nothing is granted for {}; {text}", brief(self.quarantine));
        } else if self.health == Health::Full {
            text = format!("FULL: new locks are refused; {text}");
        }
        text + &self.problems(&[
            NodeState::Unreachable,
            NodeState::NoLeader,
            NodeState::Behind,
            NodeState::NotVoting,
            NodeState::Stuck,
            NodeState::RolledBack,
        ])
    }

    /// Names the nodes in these states.
    fn problems(&self, states: &[NodeState]) -> String {
        let mut text = String::new();
        for state in states {
            let those = self.with(*state);
            let advice = if *state == NodeState::RolledBack { ", to be replaced" } else { "" };
            if !those.is_empty() {
                // Writing to a `String` cannot fail.
                let _ = write!(text, "; {}{advice}: {}", state.name(), list(&those));
            }
        }
        text
    }

    fn with(&self, state: NodeState) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, of)| **of == state).map(|(node, _)| *node).collect()
    }

    fn led_by(&self) -> String {
        let leaders: BTreeSet<_> = self.leaders.values().copied().collect();
        let leaders: Vec<_> = leaders.into_iter().collect();
        let verb = if leaders.len() == 1 { "leads" } else { "lead" };
        format!("{} {verb}", list(&leaders))
    }
}

/// `node 1`, `nodes 1, 2`.
fn list(nodes: &[NodeId]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    format!("{noun} {}", ids.join(", "))
}

/// Returns what the shard's leader says of it. A leader that has lost its majority names none, not even
/// itself; an old one that does not know of the next yet has a lower term.
fn led(status: &ClusterStatus, shard: ShardId) -> Option<&ShardStatus> {
    let parts = status.nodes.iter().flat_map(|node| {
        let leads = |part: &&ShardStatus| part.role == Role::Leader && part.leader == node.node;
        node.shards.iter().filter(move |part| part.shard == shard).filter(leads)
    });
    parts.max_by_key(|part| part.term)
}

fn state(node: &NodeStatus, led: &BTreeMap<ShardId, &ShardStatus>) -> NodeState {
    if !node.reachable {
        return NodeState::Unreachable;
    }
    if has_mark(node, ROLLED_BACK) {
        return NodeState::RolledBack;
    }
    if has_mark(node, STUCK) {
        return NodeState::Stuck;
    }
    if node.shards.iter().any(|part| matches!(part.role, Role::Learner | Role::Outside)) {
        return NodeState::NotVoting;
    }
    let leader_of =
        |part: &ShardStatus| led.get(&part.shard).filter(|leader| leader.leader == part.leader);
    if node.shards.iter().any(|part| leader_of(part).is_none()) {
        return NodeState::NoLeader;
    }
    let lacks = |part: &ShardStatus| {
        leader_of(part).map_or(0, |leader| leader.applied_index.saturating_sub(part.applied_index))
    };
    if node.shards.iter().any(|part| lacks(part) > BEHIND_MAX) {
        NodeState::Behind
    } else {
        NodeState::Healthy
    }
}

#[cfg(test)]
mod tests {
    use leasehold::ids::{ClusterId, Revision};

    use super::*;

    /// A node that names this leader of shard 0 in a term.
    fn node(id: u64, named: Option<(u64, u64)>) -> NodeStatus {
        let part = named.map(|(term, leader)| ShardStatus {
            shard: ShardId(0),
            role: if leader == id { Role::Leader } else { Role::Follower },
            term,
            leader: NodeId(leader),
            last_index: 9,
            applied_index: 9,
            applied_revision: Revision(9),
            digest: 1,
            snapshot_index: 0,
            quarantine_ms: 0,
            is_full: false,
        });
        NodeStatus {
            node: NodeId(id),
            client_addr: format!("127.0.0.1:{id}"),
            reachable: named.is_some(),
            version: "0".to_owned(),
            shards: part.into_iter().collect(),
            permissions: 0,
        }
    }

    fn verdict(nodes: [NodeStatus; 3]) -> (Health, String) {
        let status = ClusterStatus { cluster: ClusterId([1; 16]), shards: 1, nodes: nodes.into() };
        let verdict = Verdict::of(&status);
        (verdict.health, verdict.sentence())
    }

    #[test]
    fn nodes_without_a_vote_do_not_count() {
        // The second and third node are being added to a single one.
        let mut learner = node(2, Some((3, 1)));
        learner.shards[0].role = Role::Learner;
        let (health, text) = verdict([node(1, Some((3, 1))), learner, node(3, None)]);
        let expected = "1 of 3 nodes healthy, node 1 leads; unreachable: node 3; no vote: node 2";
        assert_eq!((health, &*text), (Health::Degraded, expected));
    }

    #[test]
    fn a_full_shard_and_a_node_that_lacks_much_are_not_healthy() {
        let nodes = [1, 2, 3].map(|id| node(id, Some((3, 1))));
        let [mut leader, follower, other] = nodes.clone();
        leader.shards[0].is_full = true;
        let (health, text) = verdict([leader, follower, other]);
        let expected = "FULL: new locks are refused; 3 of 3 nodes healthy, node 1 leads";
        assert_eq!((health, &*text), (Health::Full, expected));
        let [mut leader, mut follower, other] = nodes;
        leader.shards[0].applied_index = 5_000;
        follower.shards[0].applied_index = 5_000 - BEHIND_MAX;
        let (health, text) = verdict([leader, follower, other]);
        let expected = "2 of 3 nodes healthy, node 1 leads; behind: node 3";
        assert_eq!((health, &*text), (Health::Degraded, expected));
    }

    #[test]
    fn the_present_leader_decides() {
        let nodes = [node(1, Some((3, 2))), node(2, Some((3, 2))), node(3, Some((3, 2)))];
        let (health, text) = verdict(nodes.clone());
        assert_eq!((health, &*text), (Health::Healthy, "3 of 3 nodes healthy, node 2 leads"));
        // Only the leader knows the remaining time of a quarantine.
        let [mut follower, mut leader, other] = nodes;
        (follower.shards[0].quarantine_ms, leader.shards[0].quarantine_ms) = (70_000, 62_000);
        let (health, text) = verdict([follower, leader, other]);
        let expected = "RESTORED: nothing is granted for 1m 2s; 3 of 3 nodes healthy, node 2 leads";
        assert_eq!((health, &*text), (Health::Quarantined, expected));
        let (health, text) = verdict([node(1, Some((3, 2))), node(2, Some((3, 2))), node(3, None)]);
        let expected = "2 of 3 nodes healthy, node 2 leads; unreachable: node 3";
        assert_eq!((health, &*text), (Health::Degraded, expected));
        // Once it has lost its majority, a leader names none.
        let mut alone = node(1, Some((3, 1)));
        alone.shards[0].leader = NodeId(0);
        let (health, text) = verdict([alone, node(2, None), node(3, None)]);
        let expected = "NO MAJORITY: 1 of 3 nodes answer; nothing is granted";
        assert_eq!((health, &*text), (Health::NoMajority, expected));
        // Its followers still name a leader that was just killed.
        let (health, text) = verdict([node(1, Some((3, 2))), node(2, None), node(3, Some((3, 2)))]);
        let expected = "NO LEADER YET: 2 of 3 nodes answer; nothing is granted";
        assert_eq!((health, &*text), (Health::NoMajority, expected));
        // An old leader that does not know yet that the others follow another one.
        let (health, text) =
            verdict([node(1, Some((3, 1))), node(2, Some((4, 2))), node(3, Some((4, 2)))]);
        let expected = "2 of 3 nodes healthy, node 2 leads; no leader: node 1";
        assert_eq!((health, &*text), (Health::Degraded, expected));
    }

    #[test]
    fn a_cut_off_nodes_view_is_completed_by_the_others() {
        let of = |nodes: Vec<NodeStatus>| ClusterStatus {
            cluster: ClusterId([1; 16]),
            shards: 1,
            nodes,
        };
        let mut status = of(vec![node(1, Some((3, 0))), node(2, None), node(3, None)]);
        assert_eq!(Verdict::of(&status).health, Health::NoMajority);
        assert_eq!(Verdict::of(&status).nodes[&NodeId(1)], NodeState::NoLeader);
        let others = vec![node(1, None), node(2, Some((4, 2))), node(3, Some((4, 2)))];
        merge(&mut status, of(others));
        assert_eq!(Verdict::of(&status).health, Health::Degraded);
        assert_eq!(Verdict::of(&status).nodes[&NodeId(1)], NodeState::NoLeader);
    }
}
