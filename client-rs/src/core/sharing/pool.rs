//! Pools: sessions that lend further sessions, their *members*, to their acquires.
//!
//! A session has one place in a key's queue, or one hold. So an acquire gets a member that does not
//! have its key, unless it must wait behind a writer of the same pool (`lobby`). Members count against
//! a quota in each shard, so each serves one shard, and idle ones are closed soon.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::LEASE_CLAIMS_MAX;

use super::local_queues::{LocalQueue, LocalQueues};
use super::sessions::{PoolKind, Role, Sessions};
use crate::clock::BootTime;
use crate::core::context::{Context, Timer};
use crate::core::id_table::IdTable;
use crate::core::ids::{CohortId, OpId, SessionId};
use crate::core::key::Key;
use crate::core::lease::Leases;
use crate::core::limit::Limit;
use crate::core::op::Ops;
use crate::error::Failure;

/// The maximum number of keys per member, with room for releases that are not confirmed yet.
const KEYS_MAX: usize = LEASE_CLAIMS_MAX - 96;

/// Identifies a cohort by what its members have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CohortKey {
    pub(super) pool: SessionId,
    pub(super) shard: ShardId,
    /// The members' label, if it is not the pool's.
    pub(super) label: Option<String>,
    /// Set for a lock with a progress timeout. It can end its lease, so it shares that with no other key.
    pub(super) only_key: Option<Vec<u8>>,
}

/// Members that can replace each other.
#[derive(Debug)]
pub(super) struct Cohort {
    pub(super) key: CohortKey,
    pub(super) kind: PoolKind,
    /// The members, each with the time of its last use.
    pub(super) members: BTreeMap<SessionId, BootTime>,
    pub(super) uses: BTreeMap<Key, KeyUse>,
    /// The keys whose acquires may have to move.
    pub(super) changed: BTreeSet<Key>,
    /// Whether a quota has just refused a request in this shard.
    pub(super) is_refused: bool,
    /// After such a refusal: until when acquires move only to members that are already open.
    pub(super) crowded_until: Option<BootTime>,
    /// When idle members are closed next.
    pub(super) sweep_at: BootTime,
}

/// The acquires and holds of one key in a cohort.
#[derive(Debug, Default)]
pub(super) struct KeyUse {
    pub(super) ops: BTreeSet<OpId>,
    /// The member in whose local queue new acquires of the key wait (`lobby`).
    pub(super) lobby: Option<SessionId>,
    /// Where the search for a free member resumes, so that a crowd needs no long search. Each earlier
    /// member has the key, or is in `maybe_free`.
    search_from: Option<SessionId>,
    /// The members whose use of the key has changed since the search passed them.
    pub(super) maybe_free: BTreeSet<SessionId>,
}

/// The cohorts of all pools of a client.
#[derive(Debug)]
pub(super) struct Pools {
    ids: BTreeMap<CohortKey, CohortId>,
    pub(super) cohorts: IdTable<CohortId, Cohort>,
}

impl Pools {
    pub(super) fn new() -> Self {
        Self { ids: BTreeMap::new(), cohorts: IdTable::new() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.cohorts.is_empty()
    }

    pub(super) fn key_use(&mut self, cohort: CohortId, key: &Key) -> &mut KeyUse {
        self.cohorts[&cohort].uses.entry(key.clone()).or_default()
    }

    /// Returns a cohort, which may be a new one.
    pub(super) fn cohort_of(
        &mut self,
        cx: &mut Context,
        key: CohortKey,
        kind: PoolKind,
    ) -> CohortId {
        if let Some(id) = self.ids.get(&key) {
            return *id;
        }
        let id = CohortId(cx.fresh_id());
        self.ids.insert(key.clone(), id);
        let cohort = Cohort {
            key,
            kind,
            members: BTreeMap::new(),
            uses: BTreeMap::new(),
            changed: BTreeSet::new(),
            is_refused: false,
            crowded_until: None,
            sweep_at: BootTime::NEVER,
        };
        self.cohorts.insert(id, cohort);
        id
    }

    fn cohorts_of(&self, pool: SessionId) -> Vec<CohortId> {
        let first = CohortKey { pool, shard: ShardId(0), label: None, only_key: None };
        let cohorts = self.ids.range(first..).take_while(|(key, _)| key.pool == pool);
        cohorts.map(|(_, id)| *id).collect()
    }

    /// Returns the members of a pool; none for another session.
    pub(super) fn members_of(&self, pool: SessionId) -> Vec<SessionId> {
        let cohorts = self.cohorts_of(pool).into_iter().map(|id| &self.cohorts[&id]);
        cohorts.flat_map(|cohort| cohort.members.keys().copied()).collect()
    }

    pub(super) fn remove_cohort(&mut self, cx: &mut Context, id: CohortId) {
        if let Some(cohort) = self.cohorts.remove(&id) {
            self.ids.remove(&cohort.key);
            cx.timers.cancel(Timer::Cohort(id));
        }
    }

    /// Forgets the members of a pool that is being closed, and returns them.
    pub(super) fn dissolve(&mut self, cx: &mut Context, pool: SessionId) -> Vec<SessionId> {
        let members = self.members_of(pool);
        for cohort in self.cohorts_of(pool) {
            self.remove_cohort(cx, cohort);
        }
        members
    }
}

/// The pools, together with all that their decisions depend on.
#[derive(Debug)]
pub(crate) struct Lender<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) pools: &'a mut Pools,
    pub(super) sessions: &'a mut Sessions,
    pub(super) queues: &'a LocalQueues,
    pub(super) ops: &'a Ops,
    pub(super) leases: &'a Leases,
}

impl Lender<'_> {
    pub(super) fn queue_of(
        &self,
        cohort: &Cohort,
        member: SessionId,
        key: &Key,
    ) -> Option<&LocalQueue> {
        self.queues.get(self.sessions.lease_in(member, cohort.key.shard)?, key)
    }

    /// Returns a member that does not have the key, which may be a new one.
    pub(super) fn free_member(&mut self, id: CohortId, key: &Key) -> Result<SessionId, Failure> {
        let cohort = &self.pools.cohorts[&id];
        let is_free = |member: &SessionId| self.is_free(cohort, *member, key);
        let usage = cohort.uses.get(key);
        let maybe_free = usage.and_then(|usage| usage.maybe_free.iter().copied().find(is_free));
        let from = usage.and_then(|usage| usage.search_from).unwrap_or(SessionId(0));
        let found =
            maybe_free.or_else(|| cohort.members.range(from..).map(|(id, _)| *id).find(is_free));
        let member = found.map_or_else(|| self.add_member(id), Ok)?;
        if let Some(usage) = self.pools.cohorts[&id].uses.get_mut(key) {
            if let Some(member) = maybe_free {
                usage.maybe_free = usage.maybe_free.split_off(&member);
            } else {
                (usage.search_from, usage.maybe_free) = (Some(member), BTreeSet::new());
            }
        }
        Ok(member)
    }

    /// Returns whether a member could send an acquire of the key now, or after one round trip.
    pub(super) fn is_free(&self, cohort: &Cohort, member: SessionId, key: &Key) -> bool {
        let Some(lease) = self.sessions.lease_in(member, cohort.key.shard) else {
            return cohort.members.contains_key(&member);
        };
        let Some(queue) = self.queues.get(lease, key) else {
            return self.queues.keys_of(lease) < Limit::KeysPerMember.of(KEYS_MAX);
        };
        queue.waiting.is_empty() && queue.ahead.iter().all(|op| self.awaits_last_reply(*op))
    }

    /// Returns whether only the reply to an op's release or cancel is outstanding.
    pub(super) fn awaits_last_reply(&self, op: OpId) -> bool {
        let op = &self.ops[&op];
        op.is_leaving() && !op.is_held_back(self.cx.now)
    }

    fn add_member(&mut self, id: CohortId) -> Result<SessionId, Failure> {
        let cohort = &mut self.pools.cohorts[&id];
        let (pool, label) = (cohort.key.pool, cohort.key.label.clone());
        let role = Role::Member { pool, cohort: id };
        let member = self.sessions.open_dependent(self.cx, pool, label, role)?;
        cohort.members.insert(member, self.cx.now);
        Ok(member)
    }
}
