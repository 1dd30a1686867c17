//! Which cluster is mine? `decide` answers that from a node's files, its settings and its peers' reports.
//! It does no I/O: `node::start` asks the peers, carries the decision out, and asks again.
//!
//! | This node | It sees | Decision | In |
//! |---|---|---|---|
//! | has data | its cluster has no quorum, and was replaced | `NewId` if the data is ephemeral; otherwise `Retire` | `member` |
//! | | its rejoin was aborted | `NewId` | |
//! | | its members are no majority of `peers` | wait, and name a remedy | |
//! | | too few voters have their data | wait, and name a remedy | |
//! | | anything else | `Run`, with a warning if a peer's cluster descends from its own | |
//! | is empty | a record that names its directory | `Promise` | `empty` |
//! | | a working cluster | `Join`; with `rejoin`, first `NewId` | `join` |
//! | | enough empty nodes | `Promise` a new record, when it is its turn | `bootstrap` |
//! | | anything else | wait, and name a remedy | |
//! | has promised | every founder has promised the same | `Bootstrap` | `founder` |
//! | | a founder never will, or a cluster works | `NewId` | |
//!
//! To *bootstrap* a cluster, one empty node writes a record that names the data directories of all
//! *founders*, and the others copy it. That copy is their *promise*. The voters are the last ones in
//! `keep-dir`; `peers` counts only for a first start or a restore.
//!
//! Why there are never two clusters: a directory promises once, and a member that is not among the
//! founders still counts as a voter. So each cluster needs the directories of a majority of the same
//! members. The founders were all empty at one moment, so the old cluster had lost its majority, and it
//! cannot admit anybody without one. They know its last members, because a majority stores each change
//! before that takes effect (`member::driver`).
//!
//! Empty nodes cannot tell a first start from a disaster. So their cluster is *closed*, and grants nothing until
//! an operator opens it, unless a majority of them remembers its predecessor (`bootstrap`).
//!
//! A node gives a promise up only with its directory's identity, which is as safe as a reboot.
//! `server/sim/tests/start` searches all orders of these steps.
//!
//! `peers` cannot say who may bootstrap after a loss, because it may be out of date. A node that has lost
//! `keep-dir` too knows nothing else. An empty majority is enough if its data cannot return, or if an operator
//! says so. On other storage, two unmounted volumes would end a cluster that could be saved.

mod bootstrap;
mod census;
mod empty;
mod founder;
mod inherit;
mod join;
mod member;

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::limits::MEMBERS_MAX;

pub use self::bootstrap::is_absent;
use super::birth::BirthError;
use super::heritage::Heritage;
use super::reason::Reason;
use super::report::{Report, Settings, Stage};

/// How long a bootstrap waits for a silent node, and each founder for the one before it. After a power
/// cut, machines start at about the same time, and one that is late has to rejoin.
pub const PATIENCE: Duration = Duration::from_secs(3);

/// Time after which the founders that a bootstrap waits for need an operator. Each has had its turn by then.
const STALLED_AFTER: Duration = PATIENCE.saturating_mul(MEMBERS_MAX as u32 + 1);

/// All that a decision depends on.
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent of each other")]
pub struct Facts<'a> {
    /// The key `node-id`. After a rejoin, the node has another id in Raft.
    pub configured_id: NodeId,
    /// Its own report.
    pub me: &'a Report,
    /// The key `peers`.
    pub peers: &'a BTreeMap<NodeId, String>,
    /// The reports of the other nodes that have answered, by configured id.
    pub answers: &'a BTreeMap<NodeId, Report>,
    /// The same of the round before.
    pub earlier_answers: &'a BTreeMap<NodeId, Report>,
    /// Whether the cluster has removed this node before its rejoin was complete.
    pub is_rejoin_aborted: bool,
    /// Whether the data directory is marked by an earlier `Retire`.
    pub is_retired: bool,
    /// Whether the node belongs to `dev`, `test-node` or a test, whose clusters need no opening.
    pub is_disposable: bool,
    /// Whether the key `permissions` is set.
    pub has_permissions: bool,
    /// For how long the node has been waiting for a bootstrap.
    pub waited: Duration,
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// The date of this build. A clock that shows an earlier one is wrong.
    pub build_ms: u64,
    /// A random id, in case the node bootstraps a cluster.
    pub new_cluster: ClusterId,
}

/// What a node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run the shards, or go on running them.
    Run,
    /// Start again under this id, with an empty directory of a new identity. Nothing else deletes data.
    NewId(NodeId),
    /// Mark the data directory as superseded, and never vote or serve with it again.
    Retire,
    /// Ask the members for admission.
    Join(Reason),
    /// Replace the copy of the access policy by that of this peer.
    FetchPolicy(NodeId),
    /// Store the heritage, if any, and then promise to bootstrap this cluster.
    Promise(BirthRecord, Option<Heritage>),
    /// Store the heritage, and then that the cluster exists.
    Bootstrap(BirthRecord, Heritage),
    /// Ask again at once.
    AskAgain,
    /// Ask again later.
    Wait(Reason),
}

/// Returns a node's next step, by the table above.
pub fn decide(facts: &Facts<'_>) -> Result<Decision, BirthError> {
    match (&facts.me.stage, &facts.me.fault) {
        (Stage::Member(record), _) => Ok(facts.as_member(record.as_ref())),
        // Its `keep-dir` would not remember the cluster that it joined.
        (_, Some(fault)) => Ok(Decision::Wait(Reason::KeepDir(fault.clone()))),
        (Stage::Promised(record), None) => Ok(facts.as_founder(record)),
        (Stage::Empty, None) => facts.as_empty(),
    }
}

impl Facts<'_> {
    /// Whether every peer that answers had the same directory in the round before. Answers come at
    /// different times, but what a directory was in two rounds, it was in between.
    pub fn are_answers_steady(&self) -> bool {
        self.answers.iter().all(|(peer, report)| {
            self.earlier_answers.get(peer).is_some_and(|earlier| earlier.member == report.member)
        })
    }

    /// Returns the reason for waiting until these founders take their next step.
    fn awaiting(&self, founders: Vec<NodeId>) -> Reason {
        if self.waited < STALLED_AFTER {
            Reason::Birth(founders)
        } else {
            Reason::Stalled(founders)
        }
    }

    fn settings(&self) -> Settings {
        self.me.settings()
    }

    /// Whether this node has taken a new id, in order to replace its earlier self.
    fn has_new_id(&self) -> bool {
        self.me.member.node != self.configured_id
    }

    /// Whether this node may ask a cluster for admission.
    fn may_join(&self) -> bool {
        self.settings().join || self.has_new_id()
    }

    /// Returns the report of the node with this configured id, unless that node is silent.
    fn report(&self, node: NodeId) -> Option<&Report> {
        if node == self.configured_id { Some(self.me) } else { self.answers.get(&node) }
    }

    /// Returns this node's report, and those of its peers.
    fn reports(&self) -> impl Iterator<Item = &Report> {
        std::iter::once(self.me).chain(self.answers.values())
    }
}
