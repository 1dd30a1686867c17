//! Raft's own guarantees, checked during a run: the nodes' logs are sampled repeatedly and compared
//! with each other and with everything that was ever seen committed.
//!
//! - matching: entries with the same index and leader are equal, and so are all entries before
//!   them;
//! - safety: once an entry is committed at an index, every node that commits that index has this
//!   entry;
//! - completeness: a leader of a later term has every entry that was committed before;
//! - no node's term or applied position goes back while it runs;
//! - a node votes only if the member table permits it, and gets its first vote in a shard when it
//!   has the log;
//! - a leader votes in its own configuration, and what it applied under a committed configuration
//!   is in the logs of a majority of that configuration's voters, as far as they run.
//!
//! "One leader per term" is not among them: in openraft a leader is identified by term and node, so
//! several nodes may lead in one term.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_server::raft::EntryPrint;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Machine};
use crate::history::Violations;

/// How often all logs are sampled.
const EVERY: Duration = Duration::from_millis(250);

/// A node that lacks more entries than this had not caught up when it got its vote: the server's
/// limit (200), plus what may be appended between the server's check and this one.
const LAG_MAX: u64 = 400;

/// What is known about a shard's nodes beside their logs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Nodes {
    /// The founders, and all nodes that any version of the member table permits to vote.
    pub(crate) may_vote: BTreeSet<u64>,
    /// The end of the longest log that each node ever had.
    pub(crate) reached: BTreeMap<u64, u64>,
}

/// A sample of one node's log of one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Look {
    pub(crate) node: u64,
    /// Number of starts of its process.
    pub(crate) boot: u64,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) applied: u64,
    /// The index of its last entry.
    pub(crate) last: u64,
    pub(crate) entries: Vec<EntryPrint>,
    /// The sets of voters in the configuration of its log.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// Whether this configuration is committed, as far as the node knows.
    pub(crate) settled: bool,
}

impl Look {
    /// Whether its log has another entry, or none, at the entry's index.
    fn lacks(&self, entry: &EntryPrint) -> bool {
        let own = self.entries.iter().find(|own| own.index == entry.index);
        self.last < entry.index || own.is_some_and(|own| own != entry)
    }
}

/// Everything that was ever seen of one shard's logs.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Committed entries, each with the lowest term in which a node knew that it was committed.
    committed: BTreeMap<u64, (EntryPrint, u64)>,
    /// Boot, term and applied position of each node.
    last: BTreeMap<u64, (u64, u64, u64)>,
    /// The committed voters of each leader, and the end of its log when they were first seen.
    settled: BTreeMap<u64, (Vec<BTreeSet<u64>>, u64)>,
    /// The nodes that were seen as voters.
    voted: BTreeSet<u64>,
    /// The end of the longest log of a leader in the last sample.
    led_to: u64,
    looks: u64,
    /// Number of checks for a majority.
    pub(crate) majorities: u64,
    /// Number of nodes that got their vote after the first sample.
    pub(crate) votes: u64,
}

impl Seen {
    /// Compares the logs of all running nodes.
    pub(crate) fn take(
        &mut self,
        shard: ShardId,
        looks: &[Look],
        nodes: &Nodes,
        violations: &Violations,
    ) {
        let wrong = |what: String| violations.add("raft", &format!("shard {shard}: {what}"));
        self.votes(looks, nodes, &wrong);
        self.looks += 1;
        for (at, look) in looks.iter().enumerate() {
            self.goes_on(look, &wrong);
            self.commits(look, &wrong);
            looks[at + 1..].iter().for_each(|other| matching(look, other, &wrong));
        }
        for look in looks.iter().filter(|look| look.leads) {
            self.complete(look, &wrong);
            self.majority(look, looks, &wrong);
        }
    }

    /// Checks that each new voter is permitted to vote and had caught up at the last sample.
    fn votes(&mut self, looks: &[Look], nodes: &Nodes, wrong: &impl Fn(String)) {
        let voters: BTreeSet<u64> =
            looks.iter().flat_map(|look| look.voters.iter().flatten().copied()).collect();
        for node in voters {
            if !self.voted.insert(node) || self.looks == 0 {
                continue;
            }
            self.votes += 1;
            if !nodes.may_vote.contains(&node) {
                wrong(format!("node {node} votes, and no operation says so"));
            }
            let reached = nodes.reached.get(&node).copied().unwrap_or(0);
            if reached + LAG_MAX < self.led_to {
                let led_to = self.led_to;
                wrong(format!(
                    "node {node} votes with a log up to {reached}, leaders' to {led_to}"
                ));
            }
        }
        let leaders = looks.iter().filter(|look| look.leads);
        self.led_to = leaders.map(|look| look.last).max().unwrap_or(0);
    }

    /// Checks that what a leader applied under a committed configuration is at a majority of its
    /// voters.
    fn majority(&mut self, look: &Look, looks: &[Look], wrong: &impl Fn(String)) {
        let node = look.node;
        // If there is only one voter, the former leader continues to lead until that node has taken
        // over.
        let several = look.voters.iter().all(|set| set.len() > 1);
        if several && !look.voters.iter().any(|set| set.contains(&node)) {
            wrong(format!("node {node} leads voters {:?}", look.voters));
        }
        if !look.settled {
            self.settled.remove(&node);
            return;
        }
        let (voters, since) =
            self.settled.entry(node).or_insert_with(|| (look.voters.clone(), look.last));
        if *voters != look.voters {
            (*voters, *since) = (look.voters.clone(), look.last);
        }
        let applied = look.entries.iter().find(|entry| entry.index == look.applied);
        let Some(applied) = applied.filter(|applied| applied.index > *since) else { return };
        for set in &look.voters {
            let lack = |other: &&Look| set.contains(&other.node) && other.lacks(applied);
            let lacking: Vec<u64> = looks.iter().filter(lack).map(|other| other.node).collect();
            if lacking.len() > (set.len() - 1) / 2 {
                wrong(format!("node {node} applied {applied:?}; of {set:?} {lacking:?} lack it"));
            }
            self.majorities += 1;
        }
    }

    fn goes_on(&mut self, look: &Look, wrong: &impl Fn(String)) {
        let now = (look.boot, look.term, look.applied);
        let before = self.last.insert(look.node, now);
        let Some((boot, term, applied)) = before else { return };
        if boot == look.boot && (look.term < term || look.applied < applied) {
            wrong(format!("node {} went back from {before:?} to {now:?}", look.node));
        }
    }

    fn commits(&mut self, look: &Look, wrong: &impl Fn(String)) {
        for entry in look.entries.iter().filter(|entry| entry.index <= look.applied) {
            let known = self.committed.entry(entry.index).or_insert((*entry, look.term));
            known.1 = known.1.min(look.term);
            if known.0 != *entry {
                let node = look.node;
                wrong(format!("node {node} committed {entry:?}, somebody {:?}", known.0));
            }
        }
    }

    /// Checks that a leader has everything that was committed in earlier terms.
    fn complete(&self, look: &Look, wrong: &impl Fn(String)) {
        let Some(first) = look.entries.first() else { return };
        for (known, term) in self.committed.range(first.index..).map(|(_, known)| known) {
            let own = look.entries.get((known.index - first.index) as usize);
            if *term < look.term && own != Some(known) {
                let node = look.node;
                wrong(format!("node {node} leads with {own:?} in place of committed {known:?}"));
            }
        }
    }
}

/// Checks that two logs are equal up to the last entry that has the same index and leader in both.
fn matching(one: &Look, other: &Look, wrong: &impl Fn(String)) {
    let theirs: BTreeMap<u64, EntryPrint> =
        other.entries.iter().map(|entry| (entry.index, *entry)).collect();
    let mut shared = false;
    for entry in one.entries.iter().rev() {
        let Some(their) = theirs.get(&entry.index) else { continue };
        shared |= their.leader == entry.leader;
        if shared && their != entry {
            let (one, other) = (one.node, other.node);
            wrong(format!("nodes {one} and {other} have {entry:?} and {their:?}"));
        }
    }
}

/// All logs of a run.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    shards: RefCell<BTreeMap<ShardId, Seen>>,
}

impl Logs {
    /// Samples all nodes.
    pub(crate) fn look(&self, cluster: &Cluster) {
        let mut may_vote = cluster.tables.may_vote();
        may_vote.extend(cluster.born.members.iter().map(|member| member.node.0));
        for shard in cluster.shards() {
            let machines = cluster.machines();
            let looks: Vec<_> =
                machines.iter().filter_map(|machine| look(machine, shard)).collect();
            let reached = machines.iter().map(|machine| (machine.node, machine.reached(shard)));
            let nodes = Nodes { may_vote: may_vote.clone(), reached: reached.collect() };
            let mut shards = self.shards.borrow_mut();
            shards.entry(shard).or_default().take(shard, &looks, &nodes, &cluster.violations);
        }
    }

    /// Returns how often a node's first vote was compared with the table and with its log.
    pub(crate) fn votes(&self) -> u64 {
        self.shards.borrow().values().map(|seen| seen.votes).sum()
    }

    /// Returns how often an applied entry was searched for at a majority.
    pub(crate) fn majorities(&self) -> u64 {
        self.shards.borrow().values().map(|seen| seen.majorities).sum()
    }

    /// Returns the number of entries that were seen committed.
    pub(crate) fn committed(&self) -> u64 {
        self.shards.borrow().values().map(|seen| seen.committed.len() as u64).sum()
    }
}

/// Samples repeatedly until the end of the run.
pub(crate) async fn watch(cluster: Rc<Cluster>, logs: Rc<Logs>) {
    loop {
        logs.look(&cluster);
        cluster.bounds.look(&cluster);
        SimRt::sleep(EVERY).await;
    }
}

fn look(machine: &Rc<Machine>, shard: ShardId) -> Option<Look> {
    let running = machine.running()?;
    let group = &running.shard(shard).group;
    let (status, membership) = (group.status(), group.membership());
    let nodes = |set: &BTreeSet<NodeId>| set.iter().map(|node| node.0).collect();
    Some(Look {
        node: machine.node,
        boot: machine.boots(),
        term: status.term,
        leads: group.leadership().is_some(),
        applied: status.applied_index,
        // The log of a lost disk is unknown, so the node does not count as lacking entries.
        last: if machine.has_lost_log() { u64::MAX } else { status.last_index },
        entries: group.log_prints(),
        voters: membership.voters.iter().map(nodes).collect(),
        settled: membership.committed,
    })
}
