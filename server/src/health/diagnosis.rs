//! Turns the nodes' reports into what operators see: the problems, and how many nodes may fail.
//!
//! Slowness is a problem only beside something faster, so equally slow hardware is healthy. A link
//! must also be slower than it used to be, because distance is no sickness.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::health::{HealthReply, LinkHealth, NodeHealth, Problem};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::quarantine::Quarantine;

use super::kind::Kind;
use super::link::OVERDUE;
use super::reports::{REPORT_AGE_MS_MAX, Reports, hangs};
use super::series::{from_micros, millis};
use crate::admin::Diagnosis;
use crate::identity::QuarantineAdvice;
use crate::quorum::{self, Flaw, Refusal};
use crate::raft::is_clearly_slower;
use crate::raft::peers::Rejection;

/// Time without an answer after which a link is broken, in milliseconds.
pub(super) const BROKEN_MS: u32 = 3_000;
/// By how much a disk must be slower than the others.
const SYNC_MARGIN: Duration = Duration::from_millis(50);
/// By how much a link must lose more than the others, in thousandths.
const LOSS_MARGIN: u32 = 30;

type Pair = (NodeId, NodeId);

/// `voters` has every set of voters of any shard: one, or more during a change of members. The
/// `departed` nodes have closed their connections since their last reports. `margin` is that of
/// `is_clearly_slower`.
pub(super) fn diagnose(
    nodes: Vec<NodeHealth>,
    voters: &[BTreeSet<NodeId>],
    departed: &[NodeId],
    margin: Duration,
) -> Diagnosis {
    let cluster = Cluster { reports: Reports(&nodes), voters, margin };
    let flaws = cluster.flaws(departed, hangs, |pair| cluster.is_broken(pair));
    let is_overdue = |it: &NodeHealth| {
        it.unfinished_sync_ms >= millis(OVERDUE) || from_micros(it.sync_us.latest) >= OVERDUE
    };
    let doubts = cluster.flaws(departed, is_overdue, |pair| !cluster.is_confirmed(pair));
    let mut problems = cluster.hung_disks();
    problems.extend(cluster.broken_links());
    problems.extend(cluster.slowness());
    problems.extend(cluster.vital_zones(&flaws));
    let (may_fail, is_confirmed) = (quorum::may_fail(voters, &flaws), doubts.is_empty());
    Diagnosis { doubts, flaws, reply: HealthReply { may_fail, is_confirmed, problems, nodes } }
}

/// Returns the health for a client, with the reasons why it is not confirmed. Those come and go too
/// quickly for the log and the metrics.
pub fn answer_client(
    Diagnosis { reply, doubts, .. }: &Diagnosis,
    has_old_rules: bool,
) -> HealthReply {
    let mut reply = reply.clone();
    if has_old_rules {
        let text = "the cluster keeps the rules of 0.11.0: docs/operate/upgrade.md";
        reply.problems.push(Kind::OldRules.warning(&[], text.to_owned()));
    }
    if !doubts.is_empty() {
        let text = Refusal(doubts.clone()).to_string();
        reply.problems.push(Kind::Unconfirmed.warning(&[], text));
    }
    reply
}

/// Passes on why this node has no working cluster (`identity::Reason`).
pub(super) fn lost_majority(emptied: &[NodeId], reason: String) -> Problem {
    Kind::LostMajority.problem(emptied, reason)
}

/// Says why nothing is granted, and what an operator must do meanwhile.
pub(super) fn quarantine(quarantine: Quarantine) -> Problem {
    Kind::Quarantine.warning(&[], QuarantineAdvice(quarantine.closure).to_string())
}

/// Describes a peer that fails the handshake. If the secrets or the CAs differ, each side could blame
/// the other, so only a node that the majority accepts does.
pub(super) fn refusal(node: NodeId, rejection: Rejection, is_accepted: bool) -> Option<Problem> {
    let (kind, why) = match rejection {
        Rejection::ForeignDisk => {
            (Kind::WipedNode, "its data directory was wiped or restored, or is not its own")
        }
        Rejection::Rejoins => (
            Kind::WipedNode,
            "it has lost its data; its log and /readyz say what its rejoin waits for",
        ),
        Rejection::Revoked => (Kind::RevokedNode, "its certificate is revoked"),
        Rejection::OtherSecret if is_accepted => {
            (Kind::RefusedNode, "it has another cluster secret")
        }
        Rejection::Tls if is_accepted => (Kind::RefusedNode, "the TLS handshake with it fails"),
        Rejection::OtherSecret | Rejection::Tls => return None,
    };
    Some(kind.problem(&[node], format!("node {node} runs, but {why}")))
}

struct Cluster<'a> {
    reports: Reports<'a>,
    voters: &'a [BTreeSet<NodeId>],
    margin: Duration,
}

impl Cluster<'_> {
    /// A node may answer probes although its report is missing.
    fn is_alive(&self, node: NodeId) -> bool {
        let has_heard = |report: &NodeHealth| {
            let link = report.links.iter().find(|link| link.peer == node);
            let answered = link.filter(|link| link.baseline_us.is_some());
            answered
                .is_some_and(|it| it.silent_ms.saturating_add(report.age_ms) < REPORT_AGE_MS_MAX)
        };
        self.reports.0.iter().any(|report| report.node == node || has_heard(report))
    }

    /// Returns the voters and the links that do not count.
    fn flaws(
        &self,
        departed: &[NodeId],
        has_bad_disk: impl Fn(&NodeHealth) -> bool,
        is_cut: impl Fn(Pair) -> bool,
    ) -> Vec<Flaw> {
        let is_silent = |node| departed.contains(&node) || !self.is_alive(node);
        let of_node = |node| match self.reports.node(node) {
            _ if is_silent(node) => Some(Flaw::Silent(node)),
            Some(report) if has_bad_disk(report) => Some(Flaw::Disk(node)),
            report => report.filter(|it| !it.is_ready).map(|_| Flaw::Unready(node)),
        };
        let mut cut = self.living_pairs();
        cut.retain(|&(one, other)| !is_silent(one) && !is_silent(other) && is_cut((one, other)));
        let nodes = quorum::all_of(self.voters).into_iter().filter_map(of_node);
        nodes.chain(cut.into_iter().map(|(one, other)| Flaw::Link(one, other))).collect()
    }

    fn living_pairs(&self) -> Vec<Pair> {
        let living: Vec<_> =
            quorum::all_of(self.voters).into_iter().filter(|node| self.is_alive(*node)).collect();
        pairs(&living).collect()
    }

    /// The silence from before a node's restart does not count.
    fn is_broken(&self, (one, other): Pair) -> bool {
        let is_new = |node| self.reports.node(node).is_some_and(|it| it.uptime_ms < BROKEN_MS);
        let is_silent = self.reports.link(one, other).any(|link| link.silent_ms >= BROKEN_MS);
        is_silent && !is_new(one) && !is_new(other)
    }

    /// Each end that reports must have had an answer.
    fn is_confirmed(&self, (one, other): Pair) -> bool {
        let reporting = [one, other].into_iter().filter_map(|node| self.reports.node(node));
        let is_prompt =
            |link: &&LinkHealth| link.baseline_us.is_some() && link.silent_ms < millis(OVERDUE);
        self.reports.link(one, other).filter(is_prompt).count() == reporting.count()
    }

    fn hung_disks(&self) -> Vec<Problem> {
        let hung = |NodeHealth { node, unfinished_sync_ms, .. }: &NodeHealth| {
            let seconds = unfinished_sync_ms / 1_000;
            let text =
                format!("the disk of node {node} hangs: a sync has taken {seconds} s so far");
            Kind::HungDisk.problem(&[*node], text)
        };
        self.reports.0.iter().filter(|report| hangs(report)).map(hung).collect()
    }

    fn broken_links(&self) -> Vec<Problem> {
        let broken = |(one, other): Pair| {
            let text = format!("the link between nodes {one} and {other} is broken");
            Kind::BrokenLink.problem(&[one, other], text)
        };
        self.living_pairs().into_iter().filter(|pair| self.is_broken(*pair)).map(broken).collect()
    }

    fn slowness(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut pairs = self.living_pairs();
        pairs.retain(|(one, other)| {
            self.reports.link(*one, *other).all(|link| link.silent_ms < millis(2 * OVERDUE))
        });
        for (node, wait) in self.slower_nodes(|report| report.pause_us.typical, self.margin) {
            let text = format!("node {node} pauses: requests wait {wait:.0?} for it on average");
            problems.push(Kind::Pauses.problem(&[node], text));
            // Its pauses make its links look slow.
            pairs.retain(|(one, other)| ![*one, *other].contains(&node));
        }
        for (node, sync) in self.slower_nodes(|report| report.sync_us.typical, SYNC_MARGIN) {
            if !self.reports.node(node).is_some_and(hangs) {
                let text = format!("the disk of node {node} is slow: a sync takes {sync:.0?}");
                problems.push(Kind::SlowDisk.problem(&[node], text));
            }
        }
        let lossy = self.lossy_links(&pairs);
        let mut slow = self.slow_links(&pairs);
        slow.retain(|pair, _| !lossy.contains_key(pair));
        let losses = |permille| format!("{} % of the packets are lost", permille / 10);
        let delay = |micros| format!("a round trip takes {:.0?}", from_micros(micros));
        problems.extend(sick_links(lossy, &pairs, LOSSY, losses));
        problems.extend(sick_links(slow, &pairs, SLOW, delay));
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
    fn vital_zones(&self, flaws: &[Flaw]) -> Vec<Problem> {
        let mut zones = BTreeMap::<&str, Vec<NodeId>>::new();
        let voters = quorum::all_of(self.voters).into_iter().filter_map(|it| self.reports.node(it));
        for report in voters.filter(|report| report.is_ready && !report.zone.is_empty()) {
            zones.entry(&report.zone).or_default().push(report.node);
        }
        let can_spare = |nodes: &[NodeId]| quorum::can_spare(self.voters, nodes, flaws).is_ok();
        zones.retain(|_, nodes| can_spare(&[]) && !can_spare(nodes));
        let warning = |(zone, nodes): (&str, Vec<NodeId>)| {
            let text = format!("losing zone {zone} would lose the quorum");
            Kind::ZoneRisk.warning(&nodes, text)
        };
        zones.into_iter().map(warning).collect()
    }
}

/// What can be wrong with one link, or with all links of a node.
#[derive(Clone, Copy)]
struct LinkSickness {
    adjective: &'static str,
    of_link: Kind,
    of_network: Kind,
}

const LOSSY: LinkSickness =
    LinkSickness { adjective: "lossy", of_link: Kind::LossyLink, of_network: Kind::LossyNetwork };
const SLOW: LinkSickness =
    LinkSickness { adjective: "slow", of_link: Kind::SlowLink, of_network: Kind::SlowNetwork };

/// Names a node if all its links among `pairs` are `sick`, and the remaining sick links one by one.
fn sick_links(
    mut sick: BTreeMap<Pair, u32>,
    pairs: &[Pair],
    LinkSickness { adjective, of_link, of_network }: LinkSickness,
    describe: impl Fn(u32) -> String,
) -> Vec<Problem> {
    let (mut problems, all_sick) = (Vec::new(), sick.clone());
    for node in all_sick.keys().flat_map(|(one, other)| [*one, *other]).collect::<BTreeSet<_>>() {
        let is_own = |pair: &Pair| pair.0 == node || pair.1 == node;
        let own = pairs.iter().filter(|pair| is_own(pair)).map(|pair| all_sick.get(pair).copied());
        if let (2.., Some(Some(least))) = (own.clone().count(), own.min()) {
            let text = format!("the network of node {node} is {adjective}: {}", describe(least));
            problems.push(of_network.problem(&[node], text));
            sick.retain(|pair, _| !is_own(pair));
        }
    }
    for ((one, other), value) in sick {
        let link = format!("the link between nodes {one} and {other}");
        let text = format!("{link} is {adjective}: {}", describe(value));
        problems.push(of_link.problem(&[one, other], text));
    }
    problems
}

fn pairs(nodes: &[NodeId]) -> impl Iterator<Item = Pair> {
    let later =
        move |index: usize| nodes[index + 1..].iter().map(move |other| (nodes[index], *other));
    (0..nodes.len()).flat_map(later)
}

#[cfg(test)]
mod tests;
