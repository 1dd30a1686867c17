//! How fresh data directories become one cluster, as a state machine without I/O.
//!
//! 1. Every fresh node asks all others for their identity and for the record that they have
//!    promised to follow, if any.
//! 2. When *all* of them are fresh and configured alike, the lowest node mints a record (cluster
//!    id, every disk id, token base), promises durably to follow it, and proposes it to the others.
//! 3. A fresh node that is named in a record with its own disk id promises durably to follow it,
//!    whether the record was proposed to it or found at another node. Then it may run its shards.
//! 4. When *all* have promised, the lowest node records that durably; only then may it initialise
//!    shards. So even two machines that both consider themselves the lowest node cannot found two
//!    clusters: every other node promises only once, ever.
//!
//! Invariants: a promise is never replaced by one for another record; only the lowest node mints,
//! and only while it has promised nothing; a node whose disk id is not the recorded one never
//! promises, so a wiped node stays out until it is admitted. A crash may follow any step: a
//! restarted node continues from its stored promise.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leasehold_protocol::birth::{
    BirthAnswer, BirthMember, BirthPropose, BirthRecord, BirthReply, JoinAnswer,
    KIND_KNOWS_POLICIES, KIND_PROPOSE, KIND_QUERY, Plan,
};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use rkyv::rancor;

use super::file::FileError;
use super::notice::Notice;
use super::restore::{RestorePlan, token_base};
use crate::exit::Exit;

/// A node's durable promise to belong to the cluster of one birth record.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The record.
    pub record: BirthRecord,
    /// Whether the node may run its shards. False only at the lowest node, until all have promised.
    pub founded: bool,
    /// Whether the node was admitted to an existing cluster; then it initialises no shards.
    pub joined: bool,
}

/// Storage for a node's promise.
pub trait BirthStore {
    /// Replaces the stored promise, which is durable on return. After an error the node must stop.
    fn save(&mut self, promise: &Promise) -> Result<(), FileError>;
}

/// The values from which the lowest node mints a record.
#[derive(Clone, Copy, Debug)]
pub struct Mint {
    /// A new random cluster id.
    pub cluster: ClusterId,
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// The build's date, in Unix milliseconds.
    pub earliest_ms: u64,
    /// The configuration key `token-floor`; 0 for none.
    pub token_floor: u64,
    /// What `leaseholdd restore` or `recover` stored for this birth, if this is a restore.
    pub restore: Option<RestorePlan>,
}

/// The next step of a birth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Query these nodes and pass their answers to `answered`.
    Ask(Vec<NodeId>),
    /// Propose the record to these nodes and pass their replies to `replied`.
    Propose(BirthPropose, Vec<NodeId>),
    /// The cluster is founded as far as this node is concerned: it may run its shards.
    Done,
}

/// Why a node cannot take part in its cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BirthError {
    /// The cluster was born with a configuration that differs from the present one.
    #[error("the cluster was born with {what} {stored}, but {what} {configured} is configured")]
    OtherPlan {
        /// What differs.
        what: &'static str,
        /// The value at the cluster's birth.
        stored: String,
        /// The configured value.
        configured: String,
    },
    /// The stored promise does not name this data directory.
    #[error("the birth record does not name node {0} with this data directory")]
    NotMember(NodeId),
    /// Another node has a record that only this directory can have minted.
    #[error("node {0} has a birth record with this data directory, which has lost it")]
    RecordLost(NodeId),
    /// The data directory was restored, but this node is not the lowest one, which founds the
    /// cluster.
    #[error(
        "the data directory was restored for the lowest node of its cluster, which node {0} is not"
    )]
    NotLowest(NodeId),
    /// The wall clock is behind the build's date.
    #[error(
        "the wall clock ({wall_ms} ms since 1970) is behind this build's date ({earliest_ms} ms); \
         tokens would start too low: set the clock, or give token-floor"
    )]
    Clock {
        /// The wall clock, in Unix milliseconds.
        wall_ms: u64,
        /// The build's date, in Unix milliseconds.
        earliest_ms: u64,
    },
    /// A member of the cluster refuses this node permanently.
    #[error("node {by} refuses this node: {}", code.text())]
    NotAdmitted {
        /// The refusing member.
        by: NodeId,
        /// The reason.
        code: ErrorCode,
    },
    /// The promise could not be stored.
    #[error(transparent)]
    Store(#[from] FileError),
}

impl BirthError {
    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::OtherPlan { .. }
            | Self::NotMember(_)
            | Self::NotLowest(_)
            | Self::NotAdmitted { .. } => Exit::DataDirForeign,
            Self::RecordLost(_) => Exit::DataDirUnusable,
            Self::Clock { .. } => Exit::Clock,
            Self::Store(_) => Exit::StorageFailed,
        }
    }
}

/// The state machine of a birth. If a method returns a promise, the caller must save it and then
/// call `saved` before anything else happens.
#[derive(Debug)]
pub struct Birth {
    me: BirthMember,
    plan: Plan,
    promise: Option<Promise>,
    /// Nodes that have promised to follow this node's own record since this process started.
    promised: BTreeSet<NodeId>,
    admission: bool,
    notices: VecDeque<Notice>,
    last_notices: BTreeMap<NodeId, Notice>,
}

impl Birth {
    /// Starts a birth, or continues from a stored promise. Returns an error if the cluster was born
    /// with a different configuration.
    pub fn new(me: BirthMember, plan: Plan, stored: Option<Promise>) -> Result<Self, BirthError> {
        assert!(plan.nodes.contains(&me.node), "a checked configuration lists its own node");
        assert!(plan.nodes.is_sorted(), "plans are compared as sorted lists");
        if let Some(Promise { record, founded, .. }) = &stored {
            let mut planned = record.plan();
            // Members change after the birth; until then, all nodes must agree on the list.
            if *founded {
                planned.nodes.clone_from(&plan.nodes);
            }
            if let Some((what, stored, configured)) = difference(&planned, &plan) {
                return Err(BirthError::OtherPlan { what, stored, configured });
            }
            if record.member(me.node).is_none_or(|member| member.disk != me.disk) {
                return Err(BirthError::NotMember(me.node));
            }
        }
        Ok(Self {
            me,
            plan,
            promise: stored,
            promised: BTreeSet::new(),
            admission: false,
            notices: VecDeque::new(),
            last_notices: BTreeMap::new(),
        })
    }

    /// Returns what to do next.
    pub fn step(&self) -> Step {
        match &self.promise {
            None => Step::Ask(self.others().collect()),
            Some(Promise { founded: true, .. }) => Step::Done,
            Some(Promise { record, .. }) => {
                Step::Propose(BirthPropose { record: record.clone() }, self.unpromised())
            }
        }
    }

    /// Returns the record once the node may run its shards.
    pub fn record(&self) -> Option<&BirthRecord> {
        self.promise.as_ref().filter(|promise| promise.founded).map(|promise| &promise.record)
    }

    /// Returns whether a cluster exists that does not know this data directory.
    pub fn waits_for_admission(&self) -> bool {
        self.admission
    }

    /// Returns whether this node initialises the shards of its cluster.
    pub fn initialises(&self) -> bool {
        match &self.promise {
            Some(promise) => {
                let first = promise.record.members.first();
                !promise.joined && first.map(|member| member.node) == Some(self.me.node)
            }
            None => self.plan.nodes.first() == Some(&self.me.node),
        }
    }

    /// Returns this node's entry for birth records.
    pub fn me(&self) -> &BirthMember {
        &self.me
    }

    /// Handles the answer of a member of the cluster that this node wants to join. Returns the
    /// promise to save if the node was admitted.
    pub fn joined(
        &mut self,
        by: NodeId,
        answer: &JoinAnswer,
    ) -> Result<Option<Promise>, BirthError> {
        if self.promise.is_some() {
            return Ok(None);
        }
        self.admission = true;
        let record = match answer {
            JoinAnswer::Unknown => return Ok(None),
            JoinAnswer::Refused(code) => {
                return Err(BirthError::NotAdmitted { by, code: *code });
            }
            JoinAnswer::Admitted(record) => record,
        };
        let mine = record.member(self.me.node).is_some_and(|member| member.disk == self.me.disk);
        if !record.is_well_formed() || !mine {
            return Ok(None);
        }
        let mut planned = record.plan();
        planned.nodes.clone_from(&self.plan.nodes);
        if let Some((what, theirs, ours)) = difference(&planned, &self.plan) {
            self.notify(by, Notice::Differs { peer: by, what, theirs, ours });
            return Ok(None);
        }
        Ok(Some(Promise { record: record.clone(), founded: true, joined: true }))
    }

    /// Returns the next notice to log.
    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    /// Returns the answer to a query.
    pub fn answer(&self) -> BirthAnswer {
        BirthAnswer {
            member: self.me.clone(),
            plan: self.plan.clone(),
            promised: self.promise.as_ref().map(|promise| promise.record.clone()),
        }
    }

    /// Handles the answers of one round; nodes that did not answer are absent. Returns the promise
    /// to save, if this round led to one.
    pub fn answered(
        &mut self,
        answers: &BTreeMap<NodeId, BirthAnswer>,
        mint: impl FnOnce() -> Mint,
    ) -> Result<Option<Promise>, BirthError> {
        if self.promise.is_some() {
            return Ok(None);
        }
        self.admission = false;
        let mut founders = vec![self.me.clone()];
        for (node, answer) in answers {
            if let Some(adopted) = self.judge(*node, answer, &mut founders)? {
                return Ok(Some(Promise { record: adopted, founded: true, joined: false }));
            }
        }
        let others = self.others();
        let missing: Vec<_> = others.filter(|node| !answers.contains_key(node)).collect();
        let complete = founders.len() == self.plan.nodes.len();
        self.tell_waiting(missing);
        if !complete || !self.initialises() || self.same_disk(&founders) {
            return Ok(None);
        }
        founders.sort_by_key(|member| member.node);
        let record = self.mint(founders, &mint())?;
        // A single node has no other promises to wait for.
        let founded = record.members.len() == 1;
        Ok(Some(Promise { record, founded, joined: false }))
    }

    /// Handles a proposal. Returns the promise to save before `Promised` is replied, or else the
    /// reply.
    pub fn proposed(&self, record: &BirthRecord) -> Result<Promise, BirthReply> {
        if let Some(promise) = &self.promise {
            let same = promise.record == *record;
            return Err(if same { BirthReply::Promised } else { BirthReply::OtherRecord });
        }
        if !record.is_well_formed() {
            return Err(BirthReply::Malformed);
        }
        if record.plan() != self.plan {
            return Err(BirthReply::OtherPlan);
        }
        // The lowest node mints the record itself and accepts no proposal.
        if self.initialises() || record.member(self.me.node).is_none_or(|m| m.disk != self.me.disk)
        {
            return Err(BirthReply::OtherDisk);
        }
        Ok(Promise { record: record.clone(), founded: true, joined: false })
    }

    /// Handles the reply to a proposal. After the last promise, returns this node's own promise as
    /// `founded`, to be saved.
    pub fn replied(&mut self, peer: NodeId, reply: BirthReply) -> Option<Promise> {
        let record = match &self.promise {
            Some(Promise { founded: false, record, .. }) => record.clone(),
            _ => return None,
        };
        if reply == BirthReply::Promised {
            self.promised.insert(peer);
        } else {
            self.notify(peer, Notice::Refused { peer, reply });
        }
        let missing = self.unpromised();
        let founded = missing.is_empty();
        self.tell_waiting(missing);
        founded.then_some(Promise { record, founded, joined: false })
    }

    /// Takes over a promise that was saved.
    pub fn saved(&mut self, promise: Promise) {
        if let Some(old) = &self.promise {
            assert!(old.record == promise.record, "a promise is never replaced");
            assert!(promise.founded >= old.founded, "a founding is never taken back");
        }
        self.admission = false;
        self.promise = Some(promise);
    }

    /// Handles a peer's message of this kind and returns the body of the reply. A promise is saved
    /// before it is reported.
    pub fn serve(
        &mut self,
        kind: u8,
        body: &[u8],
        store: &mut impl BirthStore,
    ) -> Result<Result<Vec<u8>, ErrorCode>, BirthError> {
        if kind == KIND_QUERY {
            return Ok(Ok(pack(&self.answer())));
        }
        if kind == KIND_KNOWS_POLICIES {
            return Ok(Ok(Vec::new()));
        }
        if kind != KIND_PROPOSE {
            return Ok(Err(ErrorCode::UNKNOWN_KIND));
        }
        let Ok(proposal) = rkyv::from_bytes::<BirthPropose, rancor::Error>(body) else {
            return Ok(Err(ErrorCode::MALFORMED));
        };
        let reply = match self.proposed(&proposal.record) {
            Ok(promise) => {
                store.save(&promise)?;
                self.saved(promise);
                BirthReply::Promised
            }
            Err(reply) => reply,
        };
        Ok(Ok(pack(&reply)))
    }

    /// Evaluates one node's answer: returns a record to adopt, adds a founder, or queues a notice.
    fn judge(
        &mut self,
        peer: NodeId,
        answer: &BirthAnswer,
        founders: &mut Vec<BirthMember>,
    ) -> Result<Option<BirthRecord>, BirthError> {
        let found = answer.member.node;
        if found != peer {
            self.notify(peer, Notice::WrongNode { asked: peer, found });
            return Ok(None);
        }
        let promised = answer.promised.as_ref().filter(|record| record.is_well_formed());
        let theirs = promised.map_or_else(|| answer.plan.clone(), BirthRecord::plan);
        if let Some((what, theirs, ours)) = difference(&theirs, &self.plan) {
            self.notify(peer, Notice::Differs { peer, what, theirs, ours });
            return Ok(None);
        }
        let Some(record) = promised else {
            founders.push(answer.member.clone());
            return Ok(None);
        };
        let known = record.member(self.me.node).map(|member| member.disk);
        if known == Some(self.me.disk) {
            let lost = self.initialises();
            return if lost { Err(BirthError::RecordLost(peer)) } else { Ok(Some(record.clone())) };
        }
        self.admission = true;
        let (cluster, own) = (record.cluster, self.me.disk);
        self.notify(peer, Notice::WaitsForAdmission { by: peer, cluster, known, own });
        Ok(None)
    }

    fn mint(&self, members: Vec<BirthMember>, mint: &Mint) -> Result<BirthRecord, BirthError> {
        let Mint { cluster, wall_ms, earliest_ms, token_floor, restore } = *mint;
        if wall_ms < earliest_ms && token_floor == 0 {
            return Err(BirthError::Clock { wall_ms, earliest_ms });
        }
        let Plan { name, shards, key_hash, .. } = self.plan.clone();
        let old_floor = restore.map_or(0, |plan| plan.token_floor);
        let token_base = token_base(wall_ms, token_floor).max(old_floor);
        let restored = restore.map(|plan| plan.restored);
        let record = BirthRecord { cluster, name, members, shards, key_hash, token_base, restored };
        assert!(record.is_well_formed(), "minted from a checked configuration");
        Ok(record)
    }

    fn others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.plan.nodes.iter().copied().filter(|node| *node != self.me.node)
    }

    fn unpromised(&self) -> Vec<NodeId> {
        self.others().filter(|node| !self.promised.contains(node)).collect()
    }

    fn same_disk(&mut self, founders: &[BirthMember]) -> bool {
        for (index, member) in founders.iter().enumerate() {
            let twin = founders[..index].iter().find(|other| other.disk == member.disk);
            if let Some(twin) = twin {
                let (peer, other) = (member.node, twin.node);
                self.notify(peer, Notice::SameDisk { peer, other });
                return true;
            }
        }
        false
    }

    fn tell_waiting(&mut self, missing: Vec<NodeId>) {
        // Stored under this node's own id, which no peer has.
        let me = self.me.node;
        if missing.is_empty() {
            self.last_notices.remove(&me);
        } else {
            self.notify(me, Notice::WaitsFor(missing));
        }
    }

    fn notify(&mut self, about: NodeId, notice: Notice) {
        if self.last_notices.get(&about) != Some(&notice) {
            self.last_notices.insert(about, notice.clone());
            self.notices.push_back(notice);
        }
    }
}

/// Returns the first difference between two plans: its name, and the values in `a` and `b`.
fn difference(a: &Plan, b: &Plan) -> Option<(&'static str, String, String)> {
    let nodes = |plan: &Plan| {
        let nodes: Vec<_> = plan.nodes.iter().map(ToString::to_string).collect();
        nodes.join(",")
    };
    [
        ("the cluster name", a.name.clone(), b.name.clone()),
        ("the nodes", nodes(a), nodes(b)),
        ("a shard count of", a.shards.to_string(), b.shards.to_string()),
        ("key hash", a.key_hash.to_string(), b.key_hash.to_string()),
    ]
    .into_iter()
    .find(|(_, a, b)| a != b)
}

pub(super) fn pack<T>(value: &T) -> Vec<u8>
where
    T: for<'a> rkyv::Serialize<
            rkyv::api::high::HighSerializer<
                rkyv::util::AlignedVec,
                rkyv::ser::allocator::ArenaHandle<'a>,
                rancor::Error,
            >,
        >,
{
    rkyv::to_bytes::<rancor::Error>(value).expect("birth messages are plain data").to_vec()
}

#[cfg(test)]
mod tests;
