//! Pools: sessions that lend further sessions, their *members*, to their acquires.
//!
//! A session has one place in a key's queue, or one hold. So an acquire gets a member that does not
//! have its key, unless it must wait behind a writer of the same pool (`lobby`). Members count against
//! a quota in each shard, so each serves one shard, and idle ones are closed soon.
//!
//! Nothing is moved or closed while another acquire is being handled: changes are noted, and the
//! timer of their class acts on them.

mod lobby;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::LEASE_CLAIMS_MAX;

use super::acquire::{AcquireRequest, Op};
use super::lease::Lease;
use super::limit::Limit;
use super::session::Role;
use super::{ClassId, Core, IdTable, Key, OpId, SessionId, Timer};
use crate::clock::BootTime;
use crate::core::lease_state::LeaseState;
use crate::error::Failure;

/// The maximum number of keys per member, with room for releases that are not confirmed yet.
const KEYS_MAX: usize = LEASE_CLAIMS_MAX - 96;
/// How long a spare member stays open.
const IDLE: Duration = Duration::from_secs(1);

/// Whom a pool serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PoolKind {
    /// One program. Its writers wait for each other, and its oldest members stay open.
    Program,
    /// Many callers, each of which needs its own place in the queue.
    Gateway,
}

/// Identifies a class by what its members have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClassKey {
    pool: SessionId,
    shard: ShardId,
    /// The members' label, if it is not the pool's.
    label: Option<String>,
    /// Set for a lock with a progress timeout. It can end its lease, so it shares that with no other key.
    only_key: Option<Vec<u8>>,
}

/// Members that can replace each other.
#[derive(Debug)]
struct Class {
    key: ClassKey,
    kind: PoolKind,
    /// The members, each with the time of its last use.
    members: BTreeMap<SessionId, BootTime>,
    uses: BTreeMap<Key, KeyUse>,
    /// The keys whose acquires may have to move.
    changed: BTreeSet<Key>,
    /// Whether a quota has just refused a request in this shard.
    is_refused: bool,
    /// After such a refusal: until when acquires move only to members that are already open.
    crowded_until: Option<BootTime>,
    /// When idle members are closed next.
    sweep_at: BootTime,
}

/// The acquires and holds of one key in a class.
#[derive(Debug, Default)]
struct KeyUse {
    ops: BTreeSet<OpId>,
    /// The member in whose line new acquires of the key wait (`lobby`).
    lobby: Option<SessionId>,
    /// Where the search for a free member resumes, so that a crowd needs no long search. Each earlier
    /// member has the key, or is in `maybe_free`.
    search_from: Option<SessionId>,
    /// The members whose use of the key has changed since the search passed them.
    maybe_free: BTreeSet<SessionId>,
}

/// The classes of all pools of a client.
#[derive(Debug)]
pub(super) struct Pools {
    ids: BTreeMap<ClassKey, ClassId>,
    classes: IdTable<ClassId, Class>,
}

impl Pools {
    pub(super) fn new() -> Self {
        Self { ids: BTreeMap::new(), classes: IdTable::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.classes.is_empty()
    }

    pub(super) fn owner_of(&self, class: ClassId) -> SessionId {
        self.classes[&class].key.pool
    }

    fn class(&mut self, id: ClassId) -> &mut Class {
        self.classes.get_mut(&id).expect("a class lives as long as its members")
    }

    fn key_use(&mut self, class: ClassId, key: &Key) -> &mut KeyUse {
        self.class(class).uses.entry(key.clone()).or_default()
    }
}

impl Class {
    /// Returns the members that are closed when they are idle.
    fn spare_members(&self) -> impl Iterator<Item = (&SessionId, &BootTime)> {
        let keeps_oldest = self.kind == PoolKind::Program && self.key.only_key.is_none();
        self.members.iter().skip(usize::from(keeps_oldest && !self.is_refused))
    }
}

impl Op {
    /// Returns whether only the reply to its release or cancel is outstanding.
    fn awaits_last_reply(&self, now: BootTime) -> bool {
        self.is_leaving() && (self.kept_until <= now || self.own.is_some())
    }
}

impl Core {
    /// Makes a pool of a session that has not been used.
    pub(crate) fn make_pool(&mut self, id: SessionId, kind: PoolKind) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.role = Role::Pool(kind);
        }
    }

    /// Returns the session under which to make a request: a member if it names a pool.
    pub(crate) fn lend(
        &mut self,
        now: BootTime,
        request: &AcquireRequest,
        label: Option<String>,
    ) -> Result<SessionId, Failure> {
        self.admit(now)?;
        let pool = request.session;
        let Some(&Role::Pool(kind)) = self.sessions.get(&pool).map(|session| &session.role) else {
            return Ok(pool);
        };
        if request.options.reentrant || !request.more.is_empty() {
            let text =
                "a pool takes no reentrant request, and none for several keys: use a session";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        let is_alone = request.options.progress_timeout.is_some() && request.own.is_none();
        let only_key = is_alone.then(|| request.key.to_vec());
        let class = self.class_of(
            ClassKey { pool, shard: self.shard_of(&request.key)?, label, only_key },
            kind,
        );
        let member = self.member_for(class, request);
        self.plan_sweep(class);
        member
    }

    /// Returns the members of a pool; none for another session.
    pub(super) fn members_of(&self, pool: SessionId) -> Vec<SessionId> {
        let classes = self.classes_of(pool).into_iter().map(|id| &self.pools.classes[&id]);
        classes.flat_map(|class| class.members.keys().copied()).collect()
    }

    pub(super) fn close_members(&mut self, pool: SessionId) {
        let members = self.members_of(pool);
        for class in self.classes_of(pool) {
            self.remove_class(class);
        }
        for member in members {
            self.close_dependent(member);
        }
    }

    /// Notes that an acquire has lined up under a session.
    pub(super) fn pooled_op_entered(&mut self, id: OpId) {
        let Some((op, class)) = self.pooled_op(id) else { return };
        let (session, key) = (op.session, op.key.clone());
        self.pools.class(class).members.insert(session, self.now);
        self.pools.key_use(class, &key).ops.insert(id);
        self.open_lobby(class, id);
    }

    /// Notes that an acquire was sent or reported, or is being given back.
    pub(super) fn pooled_op_changed(&mut self, id: OpId) {
        let Some((op, class)) = self.pooled_op(id) else { return };
        // A hold with a lease of its own needs no member any more.
        let ended = (op.own_lease.is_some() && op.cell.is_some()).then_some(id);
        self.note_change(class, op.session, op.key.clone(), ended);
    }

    pub(super) fn pooled_op_removed(&mut self, id: OpId, op: &Op) {
        if let Some(class) = self.class_of_op(op) {
            self.note_change(class, op.session, op.key.clone(), Some(id));
        }
    }

    /// Notes that a quota has refused any request of this client, for which pools may have to make room.
    pub(super) fn quota_reached(&mut self, shard: ShardId) {
        for id in self.pools.classes.ids(|class| class.key.shard == shard) {
            self.pools.class(id).is_refused = true;
            self.timers.set(Timer::Class(id), self.now);
        }
    }

    pub(super) fn class_due(&mut self, id: ClassId) {
        let now = self.now;
        let class = self.pools.class(id);
        let is_refused = class.is_refused;
        let may_grow_again = class.crowded_until.take_if(|until| *until <= now).is_some();
        if is_refused {
            class.crowded_until = Some(now.after(lobby::CROWDED));
        }
        let mut changed = std::mem::take(&mut class.changed);
        if is_refused || may_grow_again {
            changed = class.uses.keys().cloned().collect();
        }
        for key in changed {
            if is_refused {
                self.gather_refused(id, &key);
            }
            self.empty_lobby(id, &key);
        }
        if is_refused || self.pools.class(id).sweep_at <= now {
            self.sweep(id);
        }
        if self.pools.class(id).members.is_empty() {
            return self.remove_class(id);
        }
        self.plan_sweep(id);
    }

    fn note_change(&mut self, id: ClassId, member: SessionId, key: Key, ended: Option<OpId>) {
        let may_move = self.may_leave_lobby(&self.pools.classes[&id], &key);
        let class = self.pools.class(id);
        class.members.insert(member, self.now);
        let Some(usage) = class.uses.get_mut(&key) else { return };
        usage.maybe_free.insert(member);
        if ended.is_some_and(|op| usage.ops.remove(&op)) && usage.ops.is_empty() {
            class.uses.remove(&key);
        } else if may_move {
            class.changed.insert(key);
            self.timers.set(Timer::Class(id), self.now);
        }
    }

    fn plan_sweep(&mut self, id: ClassId) {
        let class = self.pools.class(id);
        if class.members.is_empty() || class.spare_members().next().is_some() {
            class.sweep_at = class.sweep_at.min(self.now.after(IDLE));
        }
        let later = class.sweep_at.min(class.crowded_until.unwrap_or(BootTime::NEVER));
        let is_due = class.is_refused || !class.changed.is_empty();
        self.timers.set(Timer::Class(id), if is_due { self.now } else { later });
    }

    /// Closes the spare members that have been idle for a while, or at once if a quota needs room.
    fn sweep(&mut self, id: ClassId) {
        let class = &self.pools.classes[&id];
        // An acquire that has just lost its lease is about to start again under the same member.
        let idle_for = if class.is_refused { Duration::from_nanos(1) } else { IDLE };
        let unchanged =
            class.spare_members().filter(|(_, used)| self.now.since(**used) >= idle_for);
        let mut idle: BTreeSet<SessionId> = unchanged.map(|(member, _)| *member).collect();
        idle.retain(|it| self.lease_state(*it, class.key.shard) != LeaseState::Busy);
        if !idle.is_empty() {
            for op in class.uses.values().flat_map(|usage| &usage.ops) {
                idle.remove(&self.ops[op].session);
            }
        }
        let class = self.pools.class(id);
        (class.sweep_at, class.is_refused) = (BootTime::NEVER, false);
        for member in idle {
            self.pools.class(id).members.remove(&member);
            self.close_dependent(member);
        }
    }

    /// Returns a member that does not have the key, which may be a new one.
    fn free_member(&mut self, id: ClassId, key: &Key) -> Result<SessionId, Failure> {
        let class = &self.pools.classes[&id];
        let is_free = |member: &SessionId| self.is_free(class, *member, key);
        let usage = class.uses.get(key);
        let maybe_free = usage.and_then(|usage| usage.maybe_free.iter().copied().find(is_free));
        let from = usage.and_then(|usage| usage.search_from).unwrap_or(SessionId(0));
        let found =
            maybe_free.or_else(|| class.members.range(from..).map(|(id, _)| *id).find(is_free));
        let member = found.map_or_else(|| self.add_member(id), Ok)?;
        if let Some(usage) = self.pools.class(id).uses.get_mut(key) {
            if let Some(member) = maybe_free {
                usage.maybe_free = usage.maybe_free.split_off(&member);
            } else {
                (usage.search_from, usage.maybe_free) = (Some(member), BTreeSet::new());
            }
        }
        Ok(member)
    }

    /// Returns whether a member could send an acquire of the key now, or after one round trip.
    fn is_free(&self, class: &Class, member: SessionId, key: &Key) -> bool {
        let Some(lease) = self.lease_of_member(class, member) else {
            return class.members.contains_key(&member);
        };
        let Some(line) = lease.lines.get(key) else {
            return lease.lines.len() < Limit::KeysPerMember.of(KEYS_MAX);
        };
        line.waiting.is_empty()
            && line.ahead.iter().all(|op| self.ops[op].awaits_last_reply(self.now))
    }

    fn lease_of_member(&self, class: &Class, member: SessionId) -> Option<&Lease> {
        let key = self.sessions.get(&member)?.leases.get(&class.key.shard)?;
        Some(&self.leases[key])
    }

    fn add_member(&mut self, id: ClassId) -> Result<SessionId, Failure> {
        let class_key = &self.pools.classes[&id].key;
        let pool = &self.sessions[&class_key.pool];
        let label = class_key.label.as_ref().unwrap_or(&pool.label).clone();
        let member = self.add_session(pool.ttl, label, pool.secret, Role::Member(id))?;
        self.pools.class(id).members.insert(member, self.now);
        Ok(member)
    }

    fn class_of(&mut self, class_key: ClassKey, kind: PoolKind) -> ClassId {
        if let Some(id) = self.pools.ids.get(&class_key) {
            return *id;
        }
        let id = ClassId(self.fresh());
        self.pools.ids.insert(class_key.clone(), id);
        let class = Class {
            key: class_key,
            kind,
            members: BTreeMap::new(),
            uses: BTreeMap::new(),
            changed: BTreeSet::new(),
            is_refused: false,
            crowded_until: None,
            sweep_at: BootTime::NEVER,
        };
        self.pools.classes.insert(id, class);
        id
    }

    #[inline]
    fn pooled_op(&self, id: OpId) -> Option<(&Op, ClassId)> {
        let op = (!self.pools.is_empty()).then(|| self.ops.get(&id))??;
        Some((op, self.class_of_op(op)?))
    }

    fn class_of_op(&self, op: &Op) -> Option<ClassId> {
        let Role::Member(class) = self.sessions.get(&op.session)?.role else { return None };
        self.pools.classes.contains_key(&class).then_some(class)
    }

    fn classes_of(&self, pool: SessionId) -> Vec<ClassId> {
        let first = ClassKey { pool, shard: ShardId(0), label: None, only_key: None };
        let classes =
            self.pools.ids.range(first..).take_while(|(class_key, _)| class_key.pool == pool);
        classes.map(|(_, id)| *id).collect()
    }

    fn remove_class(&mut self, id: ClassId) {
        let class = self.pools.classes.remove(&id).expect("the caller has found it");
        self.pools.ids.remove(&class.key);
        self.timers.cancel(Timer::Class(id));
    }
}
