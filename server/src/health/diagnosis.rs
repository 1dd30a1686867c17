//! Turns the nodes' reports into what operators see: the problems, and how many nodes may fail.
//!
//! Slowness is a problem only beside something faster, so equally slow hardware is healthy. A link
//! must also be slower than it used to be, because distance is no sickness.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::health::{HealthReply, LinkHealth, NodeHealth, Problem};
use leasehold_protocol::ids::NodeId;

use super::reports::{REPORT_AGE_MS_MAX, Reports, hangs};
use super::series::from_micros;
use crate::admin::Diagnosis;
use crate::raft::is_clearly_slower;
use crate::raft::peers::Rejection;

/// Time without an answer after which a link is broken, in milliseconds.
const BROKEN_MS: u32 = 3_000;
/// Time after which a probe or a sync is overdue, in milliseconds. Before a restart, none may be.
const OVERDUE_MS: u32 = 500;
/// By how much a disk must be slower than the others.
const SYNC_MARGIN: Duration = Duration::from_millis(50);
/// By how much a link must lose more than the others, in thousandths.
const LOSS_MARGIN: u32 = 30;

type Pair = (NodeId, NodeId);

/// `voters` has every set of voters of any shard: one, or more during a change of members. The
/// `departed` nodes have closed their connections since their last reports. `margin` is that of
/// `is_clearly_slower`.
pub(super) fn diagnose(
    me: NodeId,
    nodes: Vec<NodeHealth>,
    voters: &[BTreeSet<NodeId>],
    departed: &[NodeId],
    margin: Duration,
) -> Diagnosis {
    let cluster = Cluster { reports: Reports(&nodes), voters, margin };
    let mut working = cluster.working();
    working.retain(|node| !departed.contains(node));
    let quorums = cluster.quorums(&working, |pair| !cluster.is_broken(pair));
    let mut problems = cluster.hung_disks();
    problems.extend(cluster.broken_links());
    problems.extend(cluster.slowness());
    problems.extend(cluster.vital_zones(&working, &quorums));
    let mut prompt = working.clone();
    let is_overdue = |report: &NodeHealth| report.unfinished_sync_ms >= OVERDUE_MS;
    prompt.retain(|node| !cluster.reports.node(*node).is_some_and(is_overdue));
    let confirmed = cluster.quorums(&prompt, |pair| cluster.is_confirmed(pair));
    let all = cluster.all();
    let may_stop = !all.contains(&me) || all.len() == 1 || survives(&confirmed, &[me]);
    let (may_fail, is_confirmed) = (may_fail(&working, &quorums), confirmed.contains(&all));
    Diagnosis { may_stop, reply: HealthReply { may_fail, is_confirmed, problems, nodes } }
}

/// Describes a peer that fails the handshake. If the secrets or the CAs differ, each side could blame
/// the other, so only a node that `is_ready`, and thus belongs to the majority, does.
pub(super) fn refusal(node: NodeId, rejection: Rejection, is_ready: bool) -> Option<Problem> {
    let (kind, why) = match rejection {
        Rejection::ForeignDisk => ("wiped_node", "its data directory was wiped, or is not its own"),
        Rejection::Revoked => ("revoked_node", "its certificate is revoked"),
        Rejection::OtherSecret if is_ready => ("refused_node", "it has another cluster secret"),
        Rejection::Tls if is_ready => ("refused_node", "the TLS handshake with it fails"),
        Rejection::OtherSecret | Rejection::Tls => return None,
    };
    Some(problem(kind, &[node], format!("node {node} runs, but {why}")))
}

struct Cluster<'a> {
    reports: Reports<'a>,
    voters: &'a [BTreeSet<NodeId>],
    margin: Duration,
}

impl Cluster<'_> {
    fn all(&self) -> Vec<NodeId> {
        self.voters.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// A node of an earlier release has no report, but answers probes.
    fn is_alive(&self, node: NodeId) -> bool {
        let has_heard = |report: &NodeHealth| {
            let link = report.links.iter().find(|link| link.peer == node);
            let answered = link.filter(|link| link.baseline_us.is_some());
            answered
                .is_some_and(|it| it.silent_ms.saturating_add(report.age_ms) < REPORT_AGE_MS_MAX)
        };
        self.reports.0.iter().any(|report| report.node == node || has_heard(report))
    }

    fn working(&self) -> Vec<NodeId> {
        let works = |node: &NodeId| match self.reports.node(*node) {
            Some(report) => report.is_ready && !hangs(report),
            None => self.is_alive(*node),
        };
        self.all().into_iter().filter(works).collect()
    }

    fn living_pairs(&self) -> Vec<Pair> {
        let living: Vec<_> = self.all().into_iter().filter(|node| self.is_alive(*node)).collect();
        pairs(&living).collect()
    }

    /// The silence from before a node's restart does not count.
    fn is_broken(&self, (one, other): Pair) -> bool {
        let is_new = |node| self.reports.node(node).is_some_and(|it| it.uptime_ms < BROKEN_MS);
        let is_silent = self.reports.link(one, other).any(|link| link.silent_ms >= BROKEN_MS);
        is_silent && !is_new(one) && !is_new(other)
    }

    fn is_confirmed(&self, (one, other): Pair) -> bool {
        let mut ends = self.reports.link(one, other);
        ends.all(|link| link.baseline_us.is_some() && link.silent_ms < OVERDUE_MS)
    }

    /// Returns the majorities of `nodes` in which each node reaches every other. With fewer links,
    /// the only node that reaches a majority may have too short a log to be elected.
    fn quorums(&self, nodes: &[NodeId], is_linked: impl Fn(Pair) -> bool) -> Vec<Vec<NodeId>> {
        let is_majority = |some: &Vec<NodeId>| {
            let among = |set: &BTreeSet<_>| some.iter().filter(|node| set.contains(*node)).count();
            self.voters.iter().all(|set| 2 * among(set) > set.len())
        };
        subsets(nodes).filter(is_majority).filter(|some| pairs(some).all(&is_linked)).collect()
    }

    fn hung_disks(&self) -> Vec<Problem> {
        let hung = |NodeHealth { node, unfinished_sync_ms, .. }: &NodeHealth| {
            let seconds = unfinished_sync_ms / 1_000;
            let text =
                format!("the disk of node {node} hangs: a sync has taken {seconds} s so far");
            problem("hung_disk", &[*node], text)
        };
        self.reports.0.iter().filter(|report| hangs(report)).map(hung).collect()
    }

    fn broken_links(&self) -> Vec<Problem> {
        let broken = |(one, other): Pair| {
            let text = format!("the link between nodes {one} and {other} is broken");
            problem("broken_link", &[one, other], text)
        };
        self.living_pairs().into_iter().filter(|pair| self.is_broken(*pair)).map(broken).collect()
    }

    fn slowness(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut pairs = self.living_pairs();
        pairs.retain(|(one, other)| {
            self.reports.link(*one, *other).all(|link| link.silent_ms < 2 * OVERDUE_MS)
        });
        for (node, wait) in self.slower_nodes(|report| report.pause_us.typical, self.margin) {
            let text = format!("node {node} pauses: requests wait {wait:.0?} for it on average");
            problems.push(problem("pauses", &[node], text));
            // Its pauses make its links look slow.
            pairs.retain(|(one, other)| ![*one, *other].contains(&node));
        }
        for (node, sync) in self.slower_nodes(|report| report.sync_us.typical, SYNC_MARGIN) {
            if !self.reports.node(node).is_some_and(hangs) {
                let text = format!("the disk of node {node} is slow: a sync takes {sync:.0?}");
                problems.push(problem("slow_disk", &[node], text));
            }
        }
        let lossy = self.lossy_links(&pairs);
        let mut slow = self.slow_links(&pairs);
        slow.retain(|pair, _| !lossy.contains_key(pair));
        let losses = |permille| format!("{} % of the packets are lost", permille / 10);
        let delay = |micros| format!("a round trip takes {:.0?}", from_micros(micros));
        problems.extend(sick_links(lossy, &pairs, "lossy", losses));
        problems.extend(sick_links(slow, &pairs, "slow", delay));
        problems
    }

    /// Returns the nodes whose time, in microseconds, is clearly longer than that of most nodes.
    fn slower_nodes(
        &self,
        time: impl Fn(&NodeHealth) -> u32,
        margin: Duration,
    ) -> Vec<(NodeId, Duration)> {
        let times = self.reports.0.iter().map(|report| (report.node, from_micros(time(report))));
        let mut sorted: Vec<_> = times.clone().map(|(_, time)| time).collect();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        times.filter(|(_, time)| is_clearly_slower(*time, median, margin)).collect()
    }

    /// Returns the higher of the values that the two ends of each link have measured.
    fn measured(&self, pairs: &[Pair], value: fn(&LinkHealth) -> u32) -> BTreeMap<Pair, u32> {
        let of = |pair: &Pair| Some((*pair, self.reports.link(pair.0, pair.1).map(value).max()?));
        pairs.iter().filter_map(of).collect()
    }

    fn lossy_links(&self, pairs: &[Pair]) -> BTreeMap<Pair, u32> {
        let mut losses = self.measured(pairs, |link| link.loss_permille.typical);
        let least = losses.values().copied().min().unwrap_or(0);
        losses.retain(|_, loss| *loss / 2 > least + LOSS_MARGIN / 2);
        losses
    }

    fn slow_links(&self, pairs: &[Pair]) -> BTreeMap<Pair, u32> {
        let mut round_trips = self.measured(pairs, |link| link.round_trip_us.typical);
        let least = round_trips.values().copied().min().unwrap_or(0);
        round_trips.retain(|(one, other), round_trip| {
            let baseline = self.reports.link(*one, *other).filter_map(|it| it.baseline_us).min();
            let expected = from_micros(least.max(baseline.unwrap_or(u32::MAX)));
            is_clearly_slower(from_micros(*round_trip), expected, self.margin)
        });
        round_trips
    }

    /// Returns a warning for each zone without which there is no quorum.
    fn vital_zones(&self, working: &[NodeId], quorums: &[Vec<NodeId>]) -> Vec<Problem> {
        let mut zones = BTreeMap::<&str, Vec<NodeId>>::new();
        for report in working.iter().filter_map(|node| self.reports.node(*node)) {
            zones.entry(&report.zone).or_default().push(report.node);
        }
        zones.retain(|zone, nodes| {
            !zone.is_empty() && !quorums.is_empty() && !survives(quorums, nodes)
        });
        let warning = |(zone, nodes): (&str, Vec<NodeId>)| {
            let text = format!("losing zone {zone} would lose the quorum");
            Problem { degrades: false, ..problem("zone_risk", &nodes, text) }
        };
        zones.into_iter().map(warning).collect()
    }
}

/// Names a node if all its links among `pairs` are `sick`, and the remaining sick links one by one.
fn sick_links(
    mut sick: BTreeMap<Pair, u32>,
    pairs: &[Pair],
    adjective: &str,
    describe: impl Fn(u32) -> String,
) -> Vec<Problem> {
    let (mut problems, all_sick) = (Vec::new(), sick.clone());
    for node in all_sick.keys().flat_map(|(one, other)| [*one, *other]).collect::<BTreeSet<_>>() {
        let is_own = |pair: &Pair| pair.0 == node || pair.1 == node;
        let own = pairs.iter().filter(|pair| is_own(pair)).map(|pair| all_sick.get(pair).copied());
        if let (2.., Some(Some(least))) = (own.clone().count(), own.min()) {
            let text = format!("the network of node {node} is {adjective}: {}", describe(least));
            problems.push(problem(&format!("{adjective}_network"), &[node], text));
            sick.retain(|pair, _| !is_own(pair));
        }
    }
    for ((one, other), value) in sick {
        let link = format!("the link between nodes {one} and {other}");
        let text = format!("{link} is {adjective}: {}", describe(value));
        problems.push(problem(&format!("{adjective}_link"), &[one, other], text));
    }
    problems
}

fn problem(kind: &str, nodes: &[NodeId], text: String) -> Problem {
    Problem { kind: kind.to_owned(), nodes: nodes.to_vec(), degrades: true, text }
}

fn may_fail(working: &[NodeId], quorums: &[Vec<NodeId>]) -> u32 {
    let fatal = subsets(working).filter(|failed| !survives(quorums, failed));
    fatal.map(|failed| failed.len() as u32).min().unwrap_or(0).saturating_sub(1)
}

fn survives(quorums: &[Vec<NodeId>], failed: &[NodeId]) -> bool {
    quorums.iter().any(|quorum| quorum.iter().all(|node| !failed.contains(node)))
}

/// A cluster has so few voters that all subsets can be tried.
fn subsets(nodes: &[NodeId]) -> impl Iterator<Item = Vec<NodeId>> {
    (0..1_u32 << nodes.len()).map(move |chosen| {
        let some = nodes.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 1);
        some.map(|(_, node)| *node).collect()
    })
}

fn pairs(nodes: &[NodeId]) -> impl Iterator<Item = Pair> {
    let later =
        move |index: usize| nodes[index + 1..].iter().map(move |other| (nodes[index], *other));
    (0..nodes.len()).flat_map(later)
}

#[cfg(test)]
mod tests;
