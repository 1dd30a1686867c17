//! Which cluster is mine? `decide` answers that from a node's files, its settings and its peers' reports.
//! It does no I/O: `node::start` asks the peers, carries the decision out, and asks again.
//!
//! - **A node with data** runs. If it finds no leader, it looks for the reason.
//! - **An empty node beside a working cluster** asks for admission, with `rejoin` under a new id.
//! - **Otherwise, empty nodes found a cluster.** Its members are the last ones in `keep-dir`; `peers` counts
//!   only for a first start or a restore. All members must be empty, or a majority if the data is known
//!   to be gone. One founder writes a record that names each founder's directory, and the others copy
//!   it. That is their *promise*. When all have promised, each stores the new heritage and runs.
//!
//! Why there are never two clusters: a directory promises once, and a member that is not among the
//! founders still counts as a voter. So each cluster needs the directories of a majority of the same
//! members. The founders were all empty at one moment, so the old cluster had lost its majority, and it
//! cannot admit anybody without one. They know its last members, because a majority stores each change
//! before that takes effect (`member::driver`).
//!
//! A node gives a promise up only with its directory's identity, which is as safe as a reboot.
//! `server/sim/tests/start` searches all orders of these steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_protocol::limits::MEMBERS_MAX;

use super::birth::{BirthError, difference, names};
use super::heritage::{Heritage, Roster};
use super::kept::Kept;
use super::reason::{Missing, Reason, Remedy};
use super::report::{Report, Settings, Stage};

/// How long a birth waits for a silent node, and each founder for the one before it. After a power cut,
/// machines start at about the same time, and one that is late has to rejoin.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// The first half of the disk id of a member that was not among the founders.
const ABSENT: [u8; 8] = [0xff; 8];

/// All that a decision depends on.
pub struct Facts<'a> {
    /// This node's configured id.
    pub seat: NodeId,
    /// Its own report.
    pub me: &'a Report,
    /// The key `peers`.
    pub peers: &'a BTreeMap<NodeId, String>,
    /// The reports of the other nodes that have answered, by configured id.
    pub answers: &'a BTreeMap<NodeId, Report>,
    /// Whether nothing suggests an earlier cluster (`first_start`).
    pub is_first_start: bool,
    /// For how long the node has been waiting for a birth.
    pub waited: Duration,
    /// The wall clock and the build's date, in Unix milliseconds.
    pub clock_ms: (u64, u64),
    /// A random id, in case the node founds a cluster.
    pub new_cluster: ClusterId,
}

/// What a node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run the shards, or go on running them.
    Run,
    /// Start again under this id, with an empty directory of a new identity.
    NewId(NodeId),
    /// Ask the members for admission.
    Join(Reason),
    /// Replace the copy of the access policy by that of this peer.
    FetchPolicy(NodeId),
    /// Store the heritage, and then promise to found this cluster.
    Promise(BirthRecord, Heritage),
    /// Store the heritage, and then that the cluster is founded.
    Found(BirthRecord, Heritage),
    /// Ask again later.
    Wait(Reason),
}

/// See the module.
pub fn decide(facts: &Facts<'_>) -> Result<Decision, BirthError> {
    match (&facts.me.stage, &facts.me.fault) {
        (Stage::Member(record), _) => Ok(facts.as_member(record.as_ref())),
        (_, Some(fault)) => Ok(Decision::Wait(Reason::KeepDir(fault.clone()))),
        (Stage::Promised(record), None) => Ok(facts.as_founder(record)),
        (Stage::Empty, None) => facts.as_empty(),
    }
}

/// Returns whether a member with this disk id never had a data directory.
pub fn is_absent(disk: DiskId) -> bool {
    disk.0.starts_with(&ABSENT)
}

impl Facts<'_> {
    fn as_member(&self, record: Option<&BirthRecord>) -> Decision {
        let is_later = |it: &Report| record.is_some_and(|own| it.heritage.supersedes(own));
        let works = self.all().any(|it| it.has_quorum && !is_later(it));
        if !works && self.all().any(is_later) {
            let waits = Decision::Wait(Reason::Superseded(self.me.member.node));
            return if self.settings().is_ephemeral { Decision::NewId(self.seat) } else { waits };
        }
        let roster = self.roster(&self.heritage());
        if self.me.heritage.ttl_ms < self.settings().ttl_ms_max && !self.is_ttl_known(&roster) {
            return Decision::Wait(Reason::LongerTtl);
        }
        let missing = self.missing(&roster);
        if works
            || missing.empty.is_empty() && self.all().all(|it| !it.lacks_vote)
            || self.could_elect(&roster)
        {
            return Decision::Run;
        }
        Decision::Wait(Reason::Missing(missing))
    }

    fn as_founder(&self, record: &BirthRecord) -> Decision {
        let founders = record.members.iter().filter(|it| !is_absent(it.disk));
        let lacks =
            |it: &&BirthMember| self.report(it.node).is_none_or(|it| it.record() != Some(record));
        let pending: Vec<_> = founders.filter(lacks).collect();
        if pending.is_empty() || self.all().any(|it| it.heritage.cluster == record.cluster) {
            return Decision::Found(record.clone(), self.heritage_in(record, true));
        }
        let cannot = |founder: &&BirthMember| {
            self.report(founder.node)
                .is_some_and(|it| !is_free(it) || it.member.disk != founder.disk)
        };
        // A silent founder may be running already, so it is given up only if the others will do.
        let is_hopeless = if pending.iter().all(|it| self.report(it.node).is_some()) {
            pending.iter().any(cannot)
        } else {
            self.waited >= PATIENCE && self.founders(&self.heritage()).is_ok()
        };
        if is_hopeless || self.all().any(|it| it.has_quorum && it.settings.is_some()) {
            return Decision::NewId(self.seat);
        }
        Decision::Wait(match self.founders(&self.heritage()) {
            Err(reason) if self.waited >= PATIENCE => reason,
            _ => Reason::Birth(pending.iter().map(|it| it.node).collect()),
        })
    }

    fn as_empty(&self) -> Result<Decision, BirthError> {
        let heritage = self.heritage();
        for (peer, report) in self.answers {
            let Some(record) = report.record().filter(|it| names(it, &self.me.member)) else {
                continue;
            };
            match (report.is_member(), report.settings) {
                // The record of a node that has joined names those who are joining too.
                (true, _) if self.joins() => {}
                (true, Some(_)) => return Err(BirthError::RecordLost(*peer)),
                _ => return Ok(self.promise(record.clone())),
            }
        }
        if let Some(conflict) = self.conflict(false) {
            return Ok(Decision::Wait(conflict));
        }
        // A node of an earlier release does not say whether its cluster works.
        let may_work = self.all().any(|it| it.is_member() && it.settings.is_none());
        match self.founders(&heritage) {
            _ if self.all().any(|it| it.has_quorum) => Ok(self.beside_cluster(&heritage)),
            Ok(voters) => self.found(&heritage, &voters),
            Err(_) if may_work => Ok(self.beside_cluster(&heritage)),
            Err(reason) => Ok(Decision::Wait(reason)),
        }
    }

    fn beside_cluster(&self, heritage: &Heritage) -> Decision {
        let working = || {
            self.answers
                .iter()
                .filter(|(_, it)| it.has_quorum || it.is_member() && it.settings.is_none())
        };
        if let Some((peer, _)) = working()
            .next()
            .filter(|_| heritage.restore.is_some() && self.me.heritage.restore.is_some())
        {
            return Decision::Wait(Reason::Restore(*peer));
        }
        let (me, settings) = (self.me.member.node, self.settings());
        // A peer that lags offers an id that is spent, so a lower id needs the word of all.
        let offers = || working().map(|(_, it)| it.offer.id);
        let is_due = |id: &NodeId| *id > me || *id < me && offers().all(|it| it.is_some());
        if let Some(id) = offers().flatten().max().filter(is_due).filter(|_| settings.rejoin) {
            return Decision::NewId(id);
        }
        if !self.joins() {
            let is_listed = self.roster(heritage).seats().contains(&self.seat);
            let was_member = self.me.heritage.is_known();
            return Decision::Wait(if was_member && !is_listed {
                Reason::Removed
            } else {
                Reason::Outside
            });
        }
        if !self.is_ttl_known(&self.roster(heritage)) {
            return Decision::Wait(Reason::LongerTtl);
        }
        // From its admission on, this node's `keep-dir` speaks for that cluster.
        let sources = working().filter(|(_, it)| it.settings.is_some());
        let own = &self.me.heritage;
        if let Some((peer, newest)) = sources.max_by_key(|(_, it)| it.heritage.policy)
            && settings.has_keep_dir
            && newest.heritage.cluster != own.cluster
            && newest.heritage.policy != own.policy
        {
            return Decision::FetchPolicy(*peer);
        }
        let refusal = working().find_map(|(_, it)| it.offer.refusal.clone());
        Decision::Join(if me == self.seat { Reason::Admission } else { Reason::Rejoin(refusal) })
    }

    /// Returns the voters of the next cluster, if the nodes that have answered may found it.
    fn founders(&self, heritage: &Heritage) -> Result<Vec<(NodeId, String)>, Reason> {
        let (roster, settings) = (self.roster(heritage), self.settings());
        let is_from_peers = heritage.roster.is_none() || heritage.restore.is_some();
        if settings.join
            && is_from_peers
            && (!settings.rejoin || self.peers.len() == 1)
            && self.me.heritage.restore.is_none()
        {
            return Err(Reason::Admission);
        }
        if let Some(conflict) = self.conflict(is_from_peers) {
            return Err(conflict);
        }
        let missing = self.missing(&roster);
        let are_all_empty =
            roster.seats().iter().all(|it| self.report(*it).is_some_and(|it| !it.is_member()));
        // Only a node that still has its `keep-dir` can show that no later change of members is missed.
        let is_witness = |it: &Report| {
            it.heritage.roster.is_some() && it.settings.is_some_and(|it| it.is_ephemeral)
        };
        let witnesses =
            missing.empty.iter().copied().filter(|it| self.report(*it).is_some_and(is_witness));
        let is_certain = !is_from_peers
            && roster.next.is_empty()
            && is_majority(&witnesses.collect::<Vec<_>>(), &roster.voters);
        let voters = if self.all().any(|it| it.has_consent) {
            roster.lists().find(|it| is_majority(&missing.empty, it))
        } else {
            (is_certain || are_all_empty && is_majority(&missing.empty, &roster.voters))
                .then_some(&roster.voters[..])
        };
        let is_listed = |list: &[(NodeId, String)]| list.iter().any(|(seat, _)| *seat == self.seat);
        match voters {
            Some(voters) if voters.len() > MEMBERS_MAX => Err(Reason::TooMany),
            Some(voters) if is_listed(voters) => Ok(voters.to_vec()),
            // The cluster is only between two leaders.
            None if self.could_elect(&roster) => Err(self.outside()),
            None if self.is_first_start
                && !heritage.is_known()
                && !self.joins()
                && missing.survivors.is_empty() =>
            {
                Err(Reason::Birth(missing.silent))
            }
            None if roster.lists().any(is_listed) => Err(Reason::Missing(missing)),
            _ => Err(if settings.join { Reason::Admission } else { Reason::Removed }),
        }
    }

    fn found(
        &self,
        heritage: &Heritage,
        voters: &[(NodeId, String)],
    ) -> Result<Decision, BirthError> {
        if self.me.member.node != self.seat {
            return Ok(Decision::NewId(self.seat));
        }
        // Every founder has the policy before the birth, so that it depends on none of them.
        let has_policy = |it: &Report| it.heritage.policy == heritage.policy;
        if let Some((peer, _)) =
            self.answers.iter().find(|(_, it)| it.settings.is_some() && has_policy(it))
            && !has_policy(self.me)
            && heritage.policy.number > 0
        {
            return Ok(Decision::FetchPolicy(*peer));
        }
        let founder =
            |seat: NodeId| self.report(seat).filter(|it| !it.is_member() && it.fault.is_none());
        let seats = || voters.iter().map(|(seat, _)| *seat);
        let rank = seats().filter(|it| *it < self.seat && founder(*it).is_some()).count() as u32;
        let is_awaited = |seat: &NodeId| match self.report(*seat) {
            None => self.waited < PATIENCE,
            Some(_) if founder(*seat).is_none() => false,
            Some(it) if it.settings.is_none() => {
                *seat < self.seat || it.member.node != *seat || !is_free(it)
            }
            Some(it) if !is_free(it) || it.member.node != *seat => true,
            Some(it) if !has_policy(it) && heritage.policy.number > 0 => true,
            Some(_) => {
                *seat < self.seat && (!heritage.is_known() || self.waited < PATIENCE * (rank + 1))
            }
        };
        let awaited: Vec<_> = seats().filter(is_awaited).collect();
        if !awaited.is_empty() {
            return Ok(Decision::Wait(Reason::Birth(awaited)));
        }
        let (wall_ms, earliest_ms) = self.clock_ms;
        if wall_ms < earliest_ms && !heritage.is_known() && self.settings().token_floor == 0 {
            return Err(BirthError::Clock { wall_ms, earliest_ms });
        }
        let member = |(seat, address): &(NodeId, String)| {
            founder(*seat).map_or_else(|| absent(*seat, address), |it| it.member.clone())
        };
        let is_first_start = self.is_first_start && self.all().all(|it| !it.has_consent);
        let (token_base, restored) = heritage.terms(is_first_start);
        let (Plan { name, shards, key_hash, .. }, cluster) =
            (self.me.plan.clone(), self.new_cluster);
        let members = voters.iter().map(member).collect();
        Ok(self.promise(BirthRecord {
            cluster,
            name,
            members,
            shards,
            key_hash,
            token_base,
            restored,
        }))
    }

    /// The raised bound makes any later birth outrank this one, even if this one is never completed.
    fn promise(&self, record: BirthRecord) -> Decision {
        let token_bound = self.me.heritage.token_bound.max(record.token_base);
        // A restore must not depend on the node that has run it any more.
        let restore = self.heritage().restore.filter(|it| it.plan.token_floor <= record.token_base);
        Decision::Promise(
            record,
            Heritage {
                token_bound,
                restore: restore.or(self.me.heritage.restore),
                ..self.me.heritage.clone()
            },
        )
    }

    /// Returns what this node must store before it runs in a cluster, which it has founded or else joined.
    pub fn heritage_in(&self, record: &BirthRecord, is_founder: bool) -> Heritage {
        let (own, all) = (&self.me.heritage, self.heritage());
        let ttl_ms = self.all().filter_map(|it| Some(it.settings?.ttl_ms_max)).max().unwrap_or(0);
        let BirthRecord { name, cluster, token_base, .. } = record.clone();
        let least = Heritage::from(Kept { name, cluster, token_base, ttl_ms });
        let mut known: Vec<_> =
            self.all().map(|it| &it.heritage).filter(|it| it.cluster == cluster).collect();
        let successor = all.successor(record, ttl_ms);
        known.extend(is_founder.then_some(&successor).filter(|_| all.cluster != cluster));
        if known.is_empty() {
            return Heritage { quarantine_ms: successor.quarantine_ms, ..least };
        }
        let merged = least.merge(known);
        // A node that has lost its `keep-dir` may have vouched for later members than its peers tell.
        let roster = if is_founder {
            successor.roster.clone()
        } else {
            merged.roster.clone().filter(|_| own.roster.is_some())
        };
        let token_bound = merged.token_bound.max(own.token_bound);
        Heritage { roster, token_bound, dated_ms: own.dated_ms, restore: None, ..merged }
    }

    /// Returns what the next cluster would inherit.
    pub fn heritage(&self) -> Heritage {
        let of_settings =
            |it: Settings| Heritage::of_settings(it.ttl_ms_max, it.token_floor, self.clock_ms.0);
        let settings: Vec<_> = self.all().filter_map(|it| it.settings.map(of_settings)).collect();
        let stored = self.answers.values().map(|it| &it.heritage);
        self.me.heritage.merge(stored.filter(|it| it.name == self.me.plan.name).chain(&settings))
    }

    fn roster(&self, heritage: &Heritage) -> Roster {
        match &heritage.roster {
            Some(roster) if heritage.restore.is_none() => roster.clone(),
            _ => Roster {
                version: 0,
                voters: self.peers.clone().into_iter().collect(),
                next: Vec::new(),
            },
        }
    }

    /// Whether enough voters still have their data.
    fn could_elect(&self, roster: &Roster) -> bool {
        let is_founding = |it: &Report| self.me.is_member() && it.record() == self.me.record();
        let votes = |seat: &NodeId| {
            self.report(*seat)
                .is_some_and(|it| (it.is_member() || is_founding(it)) && !it.lacks_vote)
        };
        let voters: Vec<_> = roster.seats().into_iter().filter(votes).collect();
        roster.lists().all(|it| is_majority(&voters, it))
    }

    fn missing(&self, roster: &Roster) -> Missing {
        let (mut silent, mut empty, mut survivors) = (Vec::new(), Vec::new(), Vec::new());
        for seat in roster.seats() {
            match self.report(seat) {
                Some(report) if report.is_member() => survivors.push(seat),
                Some(report) if report.fault.is_none() => empty.push(seat),
                _ => silent.push(seat),
            }
        }
        let suffice = |nodes: &[NodeId]| roster.lists().any(|it| is_majority(nodes, it));
        let remedy = match (suffice(&empty), suffice(&[&empty[..], &survivors].concat())) {
            // Only a missing node or a backup can tell how high the tokens were.
            _ if self.all().all(|it| !it.heritage.is_known() && it.heritage.restore.is_none()) => {
                Remedy::MoreMachines
            }
            (true, _) => Remedy::Found,
            (false, true) => Remedy::EmptySurvivors,
            (false, false) => Remedy::MoreMachines,
        };
        Missing { silent, empty, survivors, remedy }
    }

    /// Whether a majority that founds a cluster without this node would wait for its longest TTL.
    fn is_ttl_known(&self, roster: &Roster) -> bool {
        let knows =
            |it: &Report| it.settings.is_none() || it.heritage.ttl_ms >= self.settings().ttl_ms_max;
        let others = self.answers.iter().filter(|(_, it)| knows(it)).map(|(seat, _)| *seat);
        !self.settings().has_keep_dir
            || is_majority(&others.chain([self.seat]).collect::<Vec<_>>(), &roster.voters)
    }

    /// Finds a peer that belongs to no cluster with this node. `peers` must be equal only where it counts.
    fn conflict(&self, compares_peers: bool) -> Option<Reason> {
        let mut disks = BTreeMap::from([(self.me.member.disk, self.seat)]);
        self.answers.iter().filter(|(_, it)| it.stage != Stage::Member(None)).find_map(
            |(peer, it)| {
                if let Some(other) = disks.insert(it.member.disk, *peer) {
                    return Some(Reason::Conflict(format!(
                        "nodes {peer} and {other} run on copies of one data directory"
                    )));
                }
                let counts = (compares_peers && self.peers.contains_key(peer)) && !it.is_member();
                let nodes = if counts { &it.plan.nodes } else { &self.me.plan.nodes }.clone();
                let (what, theirs, ours) =
                    difference(&Plan { nodes, ..it.plan.clone() }, &self.me.plan)?;
                Some(Reason::Conflict(format!(
                    "node {peer} has {what} {theirs}, but this node has {ours}"
                )))
            },
        )
    }

    fn outside(&self) -> Reason {
        match self.settings() {
            Settings { rejoin: true, .. } => Reason::Rejoin(None),
            Settings { join: true, .. } => Reason::Admission,
            _ => Reason::Outside,
        }
    }

    fn joins(&self) -> bool {
        self.settings().join || self.me.member.node != self.seat
    }

    fn settings(&self) -> Settings {
        self.me.settings.unwrap_or_default()
    }

    fn report(&self, seat: NodeId) -> Option<&Report> {
        if seat == self.seat { Some(self.me) } else { self.answers.get(&seat) }
    }

    fn all(&self) -> impl Iterator<Item = &Report> {
        std::iter::once(self.me).chain(self.answers.values())
    }
}

impl Roster {
    /// Returns the sets of voters of which the cluster may need a majority.
    pub fn lists(&self) -> impl Iterator<Item = &[(NodeId, String)]> {
        [&self.voters[..], &self.next].into_iter().filter(|list| !list.is_empty())
    }

    fn seats(&self) -> BTreeSet<NodeId> {
        self.lists().flatten().map(|(seat, _)| *seat).collect()
    }
}

fn is_majority(nodes: &[NodeId], voters: &[(NodeId, String)]) -> bool {
    2 * voters.iter().filter(|(seat, _)| nodes.contains(seat)).count() > voters.len()
}

/// Whether a node can still make a promise.
fn is_free(report: &Report) -> bool {
    report.stage == Stage::Empty && report.fault.is_none()
}

/// Returns the entry of a voter that will have to be replaced, as if it had lost its data.
fn absent(node: NodeId, peer_addr: &str) -> BirthMember {
    let disk = u128::from(u64::from_le_bytes(ABSENT)) | u128::from(node.0) << 64;
    BirthMember {
        node,
        disk: DiskId(disk.to_le_bytes()),
        peer_addr: peer_addr.to_owned(),
        client_addr: String::new(),
    }
}
