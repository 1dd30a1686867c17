//! What a new cluster inherits from earlier ones.
//!
//! A backup, a surviving disk, each node's `keep-dir` and the settings each give a `Heritage`, and `merge`
//! makes one of them. Without `keep-dir`, a node's file is in the data directory, and is lost with it.
//!
//! `keep-dir` follows these rules:
//!
//! - The bound on tokens has a date. A bootstrap adds only the time since then, so a restore's margin covers
//!   all bootstraps since its backup. No grant writes to `keep-dir`.
//! - Versions of the policy are compared only along one line of descent.
//! - Changing the members or raising `ttl-max-s` waits until a majority has stored that. For the members, the
//!   old voters store both lists. Otherwise they could lose their data in between, and bootstrap a cluster
//!   beside the new members.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use leasehold_protocol::birth::{BirthRecord, Restored};
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::quarantine::{Closure, Quarantine};
use rkyv::{Archive, Deserialize, Serialize};

use super::clocks::{advance, outrun, token_base};
use super::file::{self, FileError, FileKind};
use super::kept::{KEPT, Kept};
use super::restore::{RESTORE_WAIT_MS, RestorePlan, quarantine_ms};
use crate::config::HERITAGE_FILE;

/// Keeps the file small. An older backup counts as one of an unrelated cluster.
const ANCESTORS_MAX: usize = 64;

/// How long an operator's statement about the old cluster counts: that its data is gone, that it is
/// silent, or that its TTLs are short. Later, that cluster may have come back.
pub const STATEMENT_LASTS: Duration = Duration::from_mins(10);

/// One edition of the access policy. The default stands for none.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct Edition {
    /// Its number, which can repeat in another line of descent.
    pub number: u64,
    /// The random id of its upload.
    pub upload: u64,
}

/// The members of a cluster, by configured id and peer address.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// The version of the member table.
    pub version: u64,
    /// The voters.
    pub voters: Vec<(NodeId, String)>,
    /// The voters after the change that is under way; empty unless it changes the configured ids.
    pub next: Vec<(NodeId, String)>,
}

/// A restore whose cluster is not founded yet.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRestore {
    /// What the command has computed.
    pub plan: RestorePlan,
    /// The longest TTL that its quarantine allows for; `VOUCHED` if the operator has vouched for it.
    pub ttl_ms: u32,
}

impl PendingRestore {
    /// Allows for every TTL, so no founder extends the quarantine.
    pub const VOUCHED: u32 = u32::MAX;
    /// Allows for no TTL, so the founders decide on the quarantine.
    const UNVOUCHED: u32 = 0;

    /// Returns the restore with the full quarantine, whatever the operator has vouched for.
    pub(super) const fn without_statement(self) -> Self {
        if self.ttl_ms == Self::VOUCHED { Self { ttl_ms: Self::UNVOUCHED, ..self } } else { self }
    }
}

/// What the next cluster must know: the members, how high the tokens were, how long a lock could last,
/// and the access policy.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Heritage {
    /// The cluster's name.
    pub name: String,
    /// The latest cluster; `ClusterId::UNKNOWN` if none is known.
    pub cluster: ClusterId,
    /// Its tokens began above this. So of two clusters, the later one has the higher base.
    pub token_base: u64,
    /// The clusters before it, the latest first, each with the last of its editions that was inherited.
    pub ancestors: Vec<(ClusterId, u64)>,
    /// Its members, if they are known.
    pub roster: Option<Roster>,
    /// No token was above this at `dated_ms`.
    pub token_bound: u64,
    /// Unix milliseconds by the clock of the node that has this record; 0 if the time is not known.
    pub dated_ms: u64,
    /// The longest TTL that any member has allowed. A session keeps its TTL when the limit is lowered.
    pub ttl_ms: u32,
    /// The cluster's own quarantine, encoded, until that is over.
    /// If the cluster is lost while any node still has this, the next cluster waits at least as long.
    pub quarantine_ms: u32,
    /// The node's copy of the access policy.
    pub policy: Edition,
    /// An operator's restore, which replaces the members by `peers`.
    pub restore: Option<PendingRestore>,
    /// The token floor of the last restore that has led to a cluster.
    pub restored_floor: u64,
}

impl Heritage {
    /// Returns the record of a node that knows of no cluster.
    pub fn none(name: &str) -> Self {
        Kept { name: name.to_owned(), cluster: ClusterId::UNKNOWN, token_base: 0, ttl_ms: 0 }.into()
    }

    /// Returns what a node's settings and the clock say about any earlier cluster.
    pub fn of_settings(ttl_ms: u32, token_floor: u64, wall_ms: u64) -> Self {
        Self { token_bound: token_base(wall_ms, token_floor), ttl_ms, ..Self::none("") }
    }

    /// Returns what a backup or a surviving disk says.
    pub fn of_restore(restore: PendingRestore, policy: Edition) -> Self {
        Self { restore: Some(restore), policy, ..Self::none("") }
    }

    /// Returns whether it describes a cluster.
    pub fn is_known(&self) -> bool {
        self.cluster != ClusterId::UNKNOWN
    }

    /// Returns the members, unless the key `peers` decides: at a first start, and in a restore.
    pub(super) fn binding_roster(&self) -> Option<&Roster> {
        if self.restore.is_some() { None } else { self.roster.as_ref() }
    }

    /// Moves the token bound to the present. Each node does that by its own clock, so clocks may differ.
    /// Only a clock that has gone back costs the large margin of a restore. An old statement expires.
    #[must_use]
    pub fn as_of(&self, wall_ms: u64, earliest_ms: u64) -> Self {
        let token_bound = if self.token_bound == 0 {
            0
        } else if self.dated_ms > 0 && wall_ms >= self.dated_ms.max(earliest_ms) {
            advance(self.token_bound, wall_ms - self.dated_ms)
        } else {
            outrun(self.token_bound, wall_ms.max(earliest_ms).max(self.dated_ms))
        };
        let dated_ms = if wall_ms >= earliest_ms { wall_ms } else { 0 };
        // Releases before 0.7.0 have left their restores without a date.
        let age = Duration::from_millis(wall_ms.abs_diff(self.dated_ms));
        let has_expired = self.dated_ms > 0 && age > STATEMENT_LASTS;
        let restore = if has_expired {
            self.restore.map(PendingRestore::without_statement)
        } else {
            self.restore
        };
        Self { token_bound, dated_ms, restore, ..self.clone() }
    }

    /// Merges records whose bounds are those of the present. The name and the date are this one's.
    #[must_use]
    pub fn merge<'a>(&'a self, others: impl IntoIterator<Item = &'a Self>) -> Self {
        let all: Vec<&Self> = std::iter::once(self).chain(others).collect();
        // Of several records of one cluster, some may lack its ancestors.
        let age = |record: &&Self| (record.token_base, record.ancestors.len());
        let latest = all.iter().copied().max_by_key(age).unwrap_or(self);

        // An earlier cluster has passed on all that matters, and its editions are numbered differently.
        let of_latest = || all.iter().filter(|record| record.cluster == latest.cluster);
        let of_no_cluster = all.iter().filter(|record| !record.is_known());
        let rosters = of_latest().filter_map(|record| record.roster.as_ref());
        let restored_floor = of_latest().map(|record| record.restored_floor).max().unwrap_or(0);

        // The latest restore counts, unless it has led to a cluster already. Of its copies, the most
        // cautious one does.
        let restores = all.iter().filter_map(|record| Some((record.restore?, record.policy)));
        let pending = restores.filter(|(restore, _)| restore.plan.token_floor != restored_floor);
        let restore =
            pending.max_by_key(|(restore, _)| (restore.plan.token_floor, Reverse(restore.ttl_ms)));

        // A backup must not undo the revocations that its own cluster has made since.
        let mut policy = of_latest().map(|record| record.policy).max().unwrap_or_default();
        if let Some((restore, restored_policy)) = restore
            && !latest.has_had(restore.plan.restored.from, restored_policy, policy)
        {
            policy = restored_policy;
        }
        Self {
            name: self.name.clone(),
            roster: rosters.max_by_key(|roster| roster.version).cloned(),
            token_bound: all.iter().map(|record| record.token_bound).max().unwrap_or(0),
            dated_ms: self.dated_ms,
            ttl_ms: of_latest().chain(of_no_cluster).map(|record| record.ttl_ms).max().unwrap_or(0),
            quarantine_ms: merge_quarantines(of_latest().map(|record| record.quarantine())),
            policy,
            restore: restore.map(|(restore, _)| restore),
            restored_floor,
            ..latest.clone()
        }
    }

    /// Returns whether a cluster's edition has led to this cluster's `present` one.
    fn has_had(&self, cluster: ClusterId, edition: Edition, present: Edition) -> bool {
        let mut descent = self.ancestors.iter().copied().chain([(self.cluster, present.number)]);
        edition.number == 0
            || descent.any(|(ancestor, last)| ancestor == cluster && edition.number <= last)
    }

    /// Returns the cluster's own quarantine.
    pub const fn quarantine(&self) -> Quarantine {
        Quarantine::decode(self.quarantine_ms)
    }

    /// Returns the token base of the next cluster, and its quarantine.
    pub fn terms(&self, closure: Option<Closure>) -> (u64, Restored) {
        let token_base = self.token_bound.saturating_add(self.is_known().into());
        let unfinished_ms = self.quarantine().wait_ms;
        let longest_ms = quarantine_ms(self.ttl_ms, 0).max(unfinished_ms);
        // Nothing may be granted before every shard enforces the policy.
        let least_ms = if self.policy.number > 0 { RESTORE_WAIT_MS } else { 0 };
        let encode = |wait_ms| Quarantine { closure, wait_ms }.encode();
        let Some(PendingRestore { plan, ttl_ms }) = self.restore else {
            let quarantine_ms = encode(longest_ms.max(least_ms));
            let restored =
                Restored { from: self.cluster, lease_base: 0, revision_base: 0, quarantine_ms };
            return (token_base, restored);
        };
        // Another founder may remember a longer TTL than the node that ran the command.
        let is_covered = self.ttl_ms.max(unfinished_ms) <= ttl_ms;
        let wait_ms =
            plan.restored.quarantine_ms.max(if is_covered { least_ms } else { longest_ms });
        let restored = Restored { quarantine_ms: encode(wait_ms), ..plan.restored };
        (token_base.max(plan.token_floor), restored)
    }

    /// Returns what the members of a cluster that was founded from this record pass on.
    #[must_use]
    pub fn successor(&self, record: &BirthRecord, ttl_ms: u32) -> Self {
        let parent =
            record.restored.filter(Restored::is_from_known_cluster).map(|restored| restored.from);
        let mut ancestors: Vec<_> = parent.map(|parent| (parent, u64::MAX)).into_iter().collect();
        if parent == Some(self.cluster) {
            ancestors.extend(self.ancestors.iter().take(ANCESTORS_MAX - 1));
        }
        // Later editions of an ancestor were not inherited.
        for (_, last) in &mut ancestors {
            *last = self.policy.number.min(*last);
        }
        let voters =
            record.members.iter().map(|member| (member.node, member.peer_addr.clone())).collect();
        Self {
            cluster: record.cluster,
            token_base: record.token_base,
            ancestors,
            roster: Some(Roster { version: 0, voters, next: Vec::new() }),
            token_bound: self.token_bound.max(record.token_base),
            ttl_ms,
            quarantine_ms: record.restored.map_or(0, |restored| restored.quarantine_ms),
            restore: None,
            restored_floor: self
                .restore
                .map_or(self.restored_floor, |restore| restore.plan.token_floor),
            ..self.clone()
        }
    }

    /// Returns whether this is a later cluster than that of `record`, with higher tokens. Nodes that have
    /// started without their volumes replace nothing until an operator opens their cluster.
    pub fn supersedes(&self, record: &BirthRecord) -> bool {
        let is_accident =
            self.quarantine().closure == Some(Closure::Empty) && !self.descends_from(record);
        self.name == record.name
            && !is_accident
            && self.cluster != record.cluster
            && self.token_base > record.token_base
    }

    /// Returns whether this cluster has inherited from that of `record`.
    pub(super) fn descends_from(&self, record: &BirthRecord) -> bool {
        self.ancestors.iter().any(|(ancestor, _)| *ancestor == record.cluster)
    }

    /// Reads the files in a directory, if it has any.
    pub fn load(dir: &Path) -> Result<Option<Self>, FileError> {
        Ok(match (file::load::<Self>(dir, HERITAGE_FILE, FileKind::Heritage)?, Kept::load(dir)?) {
            // Release 0.6.0 may have run in between.
            (Some(own), Some(kept)) if kept.token_base > own.token_base => Some(kept.into()),
            (Some(own), Some(kept))
                if kept.cluster == own.cluster && kept.ttl_ms > own.quarantine().wait_ms =>
            {
                Some(Self { ttl_ms: own.ttl_ms.max(kept.ttl_ms), ..own })
            }
            (own, kept) => own.or(kept.map(Self::from)),
        })
    }

    /// Replaces the files in a directory durably. `load` has merged the older one.
    pub fn store(&self, dir: &Path) -> Result<(), FileError> {
        file::store(dir, HERITAGE_FILE, FileKind::Heritage, self)?;
        if file::exists(&dir.join(KEPT))? {
            file::remove(&dir.join(KEPT))?;
            file::sync_dir(dir)?;
        }
        Ok(())
    }
}

/// Merges what the nodes of one cluster have stored. One that saw the cluster open outweighs those that were down.
fn merge_quarantines(stored: impl Iterator<Item = Quarantine>) -> u32 {
    let merged = stored.reduce(|one, other| Quarantine {
        closure: one.closure.and(other.closure),
        wait_ms: one.wait_ms.max(other.wait_ms),
    });
    merged.unwrap_or_default().encode()
}

impl From<Kept> for Heritage {
    fn from(Kept { name, cluster, token_base, ttl_ms }: Kept) -> Self {
        Self {
            name,
            cluster,
            token_base,
            ancestors: Vec::new(),
            roster: None,
            token_bound: token_base,
            dated_ms: 0,
            ttl_ms,
            quarantine_ms: 0,
            policy: Edition::default(),
            restore: None,
            restored_floor: 0,
        }
    }
}
