//! Whether a cluster is healthy, judged from what its nodes report of themselves.
//!
//! One node's view is not enough: if it is cut off, it sees nobody, and the others may be fine. So
//! the nodes that it does not reach are asked directly.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use leasehold::Client;
use leasehold::admin::{
    ClusterHealth, ClusterStatus, MemberOperation, NodeHealth, NodeStatus, Problem, Quarantine,
    Role, ShardStatus,
};
use leasehold::ids::{NodeId, ShardId};
use leasehold_protocol::peer::special::{ROLLED_BACK, STUCK};

use super::exit::CliError;
use super::options::Options;
use super::times::brief;

/// How long a node may take that another one did not reach.
const DIRECT_MAX: Duration = Duration::from_secs(1);
/// The kind of the problem that a node answers for another cluster. Only a client can see that.
pub(super) const OTHER_CLUSTER: &str = "other_cluster";
/// Number of log entries that a healthy node may lack, unless it says itself that it is not ready.
const BEHIND_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// All nodes take part in all their shards.
    Healthy,
    /// Every shard has a leader with a majority, but some node or link is missing or sick.
    Degraded,
    /// Some shard has no room for new locks.
    Full,
    /// The cluster is new or was restored, and some shard grants nothing yet.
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
    /// It takes part, but its disk, its network or its pauses are a problem.
    Sick,
    /// It has lost entries, and takes no part any more.
    RolledBack,
    /// It takes part, but admits other clients than the other nodes do.
    Differs,
    /// It runs on a data directory that the cluster does not know.
    Wiped,
    /// It runs with a revoked certificate.
    Revoked,
    /// It runs, but has another secret or fails the TLS handshake.
    Refused,
    Unreachable,
}

/// The states of nodes that run, but take no part until an operator acts.
const SHUT_OUT: [NodeState; 4] =
    [NodeState::RolledBack, NodeState::Wiped, NodeState::Revoked, NodeState::Refused];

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
            Self::Sick => "sick",
            Self::RolledBack => "rolled back",
            Self::Differs => "differs",
            Self::Wiped => "wiped",
            Self::Revoked => "revoked",
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
        }
    }

    /// Returns the state of a node that a degrading problem names.
    fn with(self, problem: &Problem) -> Self {
        match (self, problem.kind.as_str()) {
            (Self::Healthy, _) if problem.is_difference() => Self::Differs,
            (Self::Healthy, _) if problem.nodes.len() == 1 => Self::Sick,
            (Self::Unreachable | Self::NoLeader, "wiped_node") => Self::Wiped,
            (Self::Unreachable | Self::NoLeader, "revoked_node") => Self::Revoked,
            (Self::Unreachable | Self::NoLeader, "refused_node") => Self::Refused,
            _ => self,
        }
    }
}

/// What the nodes report.
#[derive(Debug)]
pub(super) struct Reported {
    /// The cluster's name.
    pub(super) name: String,
    pub(super) status: ClusterStatus,
    /// `None` if that request has failed.
    pub(super) health: Option<ClusterHealth>,
    /// Why the health is not confirmed.
    pub(super) doubts: Option<String>,
    /// The change of members that is under way. Only a quorum can tell.
    pub(super) change: Option<MemberOperation>,
    /// Whether the answering node is sure that no shard has the rules of this release.
    has_old_rules: bool,
}

impl Reported {
    async fn by(client: &Client) -> Result<Self, CliError> {
        let admin = client.admin();
        let (status, health) = tokio::join!(admin.status(), admin.health());
        let mut health = health.ok();
        let doubts = health
            .as_mut()
            .and_then(|it| it.problems.pop_if(|last| last.kind == Problem::UNCONFIRMED));
        let doubts = doubts.map(|problem| problem.text);
        let note = health
            .as_mut()
            .and_then(|it| it.problems.pop_if(|last| last.kind == Problem::OLD_RULES));
        let (name, has_old_rules) = (client.cluster_name(), note.is_some());
        Ok(Self { name, status: status?, health, doubts, change: None, has_old_rules })
    }

    /// Returns whether the cluster is known to keep the rules of the last release.
    pub(super) fn can_roll_back(&self) -> bool {
        let is_old =
            |node: &NodeStatus| node.version.starts_with("0.11.") && !node.shards.is_empty();
        self.has_old_rules || self.status.nodes.iter().any(is_old)
    }

    fn note_other_cluster(&mut self, node: NodeId) {
        let text = format!(
            "there are several clusters: node {node} answers for another one. Check the mounts of all nodes \
             before you open or empty any: docs/operate/troubleshoot.md#several-clusters"
        );
        let problem =
            Problem { kind: OTHER_CLUSTER.to_owned(), nodes: vec![node], degrades: true, text };
        self.health.get_or_insert_default().problems.insert(0, problem);
    }

    /// Returns what a node has measured.
    pub(super) fn measured(&self, node: NodeId) -> Option<&NodeHealth> {
        self.health.as_ref()?.nodes.iter().find(|report| report.node == node)
    }

    pub(super) fn problems(&self) -> &[Problem] {
        self.health.as_ref().map_or(&[], |health| &health.problems)
    }

    /// Turns the differences between the nodes' settings into warnings.
    pub(super) fn tolerate_differences(mut self) -> Self {
        for problem in self.health.iter_mut().flat_map(|health| &mut health.problems) {
            problem.degrades &= !problem.is_difference();
        }
        self
    }

    /// Returns whether nothing is overdue that may turn out to be a problem.
    pub(super) fn is_confirmed(&self) -> bool {
        self.health.as_ref().is_none_or(|health| health.is_confirmed)
    }
}

/// The cluster's status, from every node that can be reached.
pub(super) async fn read(client: &Client, options: &Options) -> Result<Reported, CliError> {
    let mut reported = Reported::by(client).await?;
    let knows_more = |node: &&NodeStatus| {
        let is_old = ["0.1.", "0.2.", "0.3."].iter().any(|old| node.version.starts_with(old));
        !node.reachable || reported.health.is_none() && !is_old
    };
    let ask = |node: &NodeStatus| {
        let options = options.for_node(&node.client_addr);
        let answer = tokio::spawn(tokio::time::timeout(DIRECT_MAX, async move {
            Reported::by(&options.connect().await.ok()?).await.ok()
        }));
        (node.node, answer)
    };
    let asked: Vec<_> = reported.status.nodes.iter().filter(knows_more).map(ask).collect();
    for (node, answer) in asked {
        if let Ok(Ok(Some(seen))) = answer.await {
            if seen.status.cluster != reported.status.cluster {
                reported.note_other_cluster(node);
                continue;
            }
            merge(&mut reported.status, seen.status);
            let reports = |health: &Option<ClusterHealth>| health.as_ref().map(|it| it.nodes.len());
            if reports(&seen.health) > reports(&reported.health) {
                (reported.health, reported.doubts) = (seen.health, seen.doubts);
            }
        }
    }
    let verdict = Verdict::of(&reported);
    // The nodes revise their warnings a moment after the leaders have ended a quarantine.
    if let Some(health) = &mut reported.health
        && verdict.has_begun
        && verdict.health != Health::Quarantined
    {
        health.problems.retain(|problem| problem.kind != Problem::QUARANTINE);
    }
    if verdict.health != Health::NoMajority {
        let members = tokio::time::timeout(DIRECT_MAX, client.admin().members()).await;
        reported.change = members.ok().and_then(|members| members.ok()?.operation);
    }
    Ok(reported)
}

/// Returns the explanation of a quarantine, if the cluster is in one and says so.
pub(super) async fn quarantine(client: &Client) -> Option<String> {
    let mut problems = client.admin().health().await.ok()?.problems.into_iter();
    Some(problems.find(|it| it.kind == Problem::QUARANTINE)?.text)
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
    /// Whether each shard has such a leader, which has applied the shard's first command.
    pub(super) has_begun: bool,
    /// The strictest one of the shards.
    pub(super) quarantine: Quarantine,
    /// The first problem that makes the cluster unhealthy.
    problem: Option<String>,
    /// How many more nodes may fail without the loss of the quorum.
    pub(super) may_fail: usize,
}

impl Verdict {
    pub(super) fn of(reported: &Reported) -> Self {
        let status = &reported.status;
        let shards = (0..status.shards).map(ShardId);
        let led: BTreeMap<_, _> =
            shards.filter_map(|shard| Some((shard, led(status, shard)?))).collect();
        let mut nodes: BTreeMap<_, _> =
            status.nodes.iter().map(|node| (node.node, state(node, reported, &led))).collect();
        let may_fail =
            if led.len() < status.shards as usize { 0 } else { may_fail(reported, &nodes) };
        let mut problems = reported.problems().iter().filter(|problem| problem.degrades);
        for (node, state) in &mut nodes {
            let own = problems.clone().filter(|problem| problem.nodes.contains(node));
            *state = own.fold(*state, NodeState::with);
        }
        let problem = problems.next().map(|problem| problem.text.clone());
        let quarantine_ms = led.values().map(|part| part.quarantine_ms).max().unwrap_or(0);
        let quarantine = Quarantine::decode(quarantine_ms);
        let begun = led.values().filter(|part| part.applied_revision.0 > 0);
        let has_begun = begun.count() == status.shards as usize;
        let health = if led.len() < status.shards as usize {
            Health::NoMajority
        } else if quarantine_ms > 0 {
            Health::Quarantined
        } else if led.values().any(|part| part.is_full) {
            Health::Full
        } else if problem.is_none() && nodes.values().all(|state| *state == NodeState::Healthy) {
            Health::Healthy
        } else {
            Health::Degraded
        };
        let leaders = led.into_iter().map(|(shard, part)| (shard, part.leader)).collect();
        Self { health, nodes, leaders, has_begun, quarantine, problem, may_fail }
    }

    /// The judgement in one line.
    pub(super) fn sentence(&self) -> String {
        let (of, with) = (self.nodes.len(), |state| self.with(state));
        let healthy = with(NodeState::Healthy).len();
        if self.health == Health::NoMajority {
            let answering = of - with(NodeState::Unreachable).len();
            let what = if self.could_elect() { "NO LEADER YET" } else { "NO MAJORITY" };
            let text = format!("{what}: {answering} of {of} nodes answer; nothing is granted");
            return text + &self.problems(&[NodeState::Stuck]) + &self.problems(&SHUT_OUT);
        }
        let mut text = format!("{healthy} of {of} nodes healthy, {}", self.led_by());
        if self.quarantine.closure.is_some() {
            text =
                format!("CLOSED: nothing is granted until an operator opens the cluster; {text}");
        } else if self.health == Health::Quarantined {
            let wait = brief(Duration::from_millis(self.quarantine.wait_ms.into()));
            text = format!("QUARANTINE: nothing is granted for {wait}; {text}");
        } else if self.health == Health::Full {
            text = format!("FULL: new locks are refused; {text}");
        } else if let Some(problem) = self.problem.as_ref().filter(|_| healthy == of) {
            text = format!("DEGRADED: {problem}; {text}");
        }
        text += &self.problems(&[
            NodeState::Unreachable,
            NodeState::NoLeader,
            NodeState::Behind,
            NodeState::NotVoting,
            NodeState::Stuck,
            NodeState::Sick,
            NodeState::Differs,
        ]);
        text + &self.problems(&SHUT_OUT)
    }

    /// Returns whether a majority of the nodes answers and takes part.
    pub(super) fn could_elect(&self) -> bool {
        let is_out =
            |state: &&NodeState| **state == NodeState::Unreachable || SHUT_OUT.contains(state);
        let voting = self.nodes.len() - self.nodes.values().filter(is_out).count();
        voting > self.nodes.len() / 2
    }

    /// Says how many more nodes may fail.
    pub(super) fn tolerance(&self) -> String {
        let noun = if self.may_fail == 1 { "node" } else { "nodes" };
        format!("{} more {noun} may fail", self.may_fail)
    }

    /// Names the nodes in these states.
    fn problems(&self, states: &[NodeState]) -> String {
        let mut text = String::new();
        for state in states {
            let those = self.with(*state);
            let is_lost = matches!(state, NodeState::RolledBack | NodeState::Wiped);
            let advice =
                if is_lost && self.health != Health::NoMajority { ", to be replaced" } else { "" };
            if !those.is_empty() {
                // Writing to a `String` cannot fail.
                let _ = write!(text, "; {}{advice}: {}", state.name(), list(&those));
            }
        }
        text
    }

    pub(super) fn with(&self, state: NodeState) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, of)| **of == state).map(|(node, _)| *node).collect()
    }

    fn led_by(&self) -> String {
        let leaders: BTreeSet<_> = self.leaders.values().copied().collect();
        let leaders: Vec<_> = leaders.into_iter().collect();
        let verb = if leaders.len() == 1 { "leads" } else { "lead" };
        format!("{} {verb}", list(&leaders))
    }
}

/// The nodes know of links and disks, but only their `states` are current.
fn may_fail(reported: &Reported, states: &BTreeMap<NodeId, NodeState>) -> usize {
    let count = |state| states.values().filter(|other| **other == state).count();
    let voters = states.len() - count(NodeState::NotVoting);
    let by_states = count(NodeState::Healthy).saturating_sub(voters / 2 + 1);
    reported.health.as_ref().map_or(by_states, |health| by_states.min(health.may_fail as usize))
}

/// `node 1`, `nodes 1, 2`.
pub(super) fn list(nodes: &[NodeId]) -> String {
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

fn state(
    node: &NodeStatus,
    reported: &Reported,
    led: &BTreeMap<ShardId, &ShardStatus>,
) -> NodeState {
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
    let is_ready = reported.measured(node.node).is_none_or(|report| report.is_ready);
    if node.shards.iter().any(|part| lacks(part) > if is_ready { BEHIND_MAX } else { 0 }) {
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
        let verdict = Verdict::of(&Reported {
            name: String::new(),
            status,
            health: None,
            doubts: None,
            change: None,
            has_old_rules: false,
        });
        (verdict.health, verdict.sentence())
    }

    #[test]
    fn a_problem_degrades_the_cluster_unless_it_is_only_a_warning() {
        let with = |nodes: &[u64], degrades, may_fail| {
            let (kind, text) = ("kind".to_owned(), "something is wrong".to_owned());
            let problem = Problem {
                kind,
                nodes: nodes.iter().copied().map(NodeId).collect(),
                degrades,
                text,
            };
            let health = Some(ClusterHealth {
                may_fail,
                problems: vec![problem],
                ..ClusterHealth::default()
            });
            let nodes = [1, 2, 3].map(|id| node(id, Some((3, 1)))).into();
            let status = ClusterStatus { cluster: ClusterId([1; 16]), shards: 1, nodes };
            let verdict = Verdict::of(&Reported {
                name: String::new(),
                status,
                health,
                doubts: None,
                change: None,
                has_old_rules: false,
            });
            (verdict.health, verdict.sentence(), verdict.may_fail)
        };
        let all = "3 of 3 nodes healthy, node 1 leads";
        assert_eq!(with(&[2], false, 1), (Health::Healthy, all.to_owned(), 1));
        let sick = "2 of 3 nodes healthy, node 1 leads; sick: node 2".to_owned();
        assert_eq!(with(&[2], true, 1), (Health::Degraded, sick, 1));
        let link = format!("DEGRADED: something is wrong; {all}");
        assert_eq!(with(&[2, 3], true, 0), (Health::Degraded, link, 0));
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
        let expected =
            "QUARANTINE: nothing is granted for 1m 2s; 3 of 3 nodes healthy, node 2 leads";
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
        let judge = |status: &ClusterStatus| {
            Verdict::of(&Reported {
                name: String::new(),
                status: status.clone(),
                health: None,
                doubts: None,
                change: None,
                has_old_rules: false,
            })
        };
        assert_eq!(judge(&status).health, Health::NoMajority);
        assert_eq!(judge(&status).nodes[&NodeId(1)], NodeState::NoLeader);
        let others = vec![node(1, None), node(2, Some((4, 2))), node(3, Some((4, 2)))];
        merge(&mut status, of(others));
        assert_eq!(judge(&status).health, Health::Degraded);
        assert_eq!(judge(&status).nodes[&NodeId(1)], NodeState::NoLeader);
    }
}
