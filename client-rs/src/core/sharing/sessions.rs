//! Sessions: a TTL, a label, a secret, and one lease in each shard they use.
//!
//! The close of a session is confirmed when all the leases that it has given up are gone: its own, those of
//! its members and side sessions, and those of single holds. It does not matter when they were given up.
//! A lease that was lost does not count, because the cluster ends that by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Secret, ShardId};
use leasehold_protocol::shard::check_label;

use crate::core::context::{Context, Timer};
use crate::core::event::Event;
use crate::core::id_table::IdTable;
use crate::core::ids::{CohortId, LeaseKey, SessionId};
use crate::core::lease::{Lease, SessionTerms};
use crate::error::Failure;

/// Maximum number of sessions of one client.
const SESSIONS_MAX: usize = 64 * 1024;

/// Whom a pool serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PoolKind {
    /// One program. Its writers wait for each other, and its oldest members stay open.
    Program,
    /// Many callers, each of which needs its own place in the queue.
    Gateway,
}

/// How a session is related to others.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Single,
    /// It has no leases; its members have them.
    Pool(PoolKind),
    Member {
        pool: SessionId,
        cohort: CohortId,
    },
    /// It serves acquires that have made way for the other tasks of its parent (`side_sessions`).
    Side {
        parent: SessionId,
    },
}

#[derive(Debug)]
struct Session {
    ttl: Duration,
    label: String,
    secret: Secret,
    leases: BTreeMap<ShardId, LeaseKey>,
    role: Role,
    is_closing: bool,
    /// The leases that it has given up, until the cluster confirms their ends.
    ending: BTreeSet<LeaseKey>,
    /// Whether an `Event::Closed` is due.
    is_close_awaited: bool,
    /// The first failure to end a lease since it was closed.
    failure: Option<Failure>,
}

/// The sessions that the program has opened, and those that depend on them.
#[derive(Debug)]
pub(crate) struct Sessions(IdTable<SessionId, Session>);

impl Sessions {
    pub(super) fn new() -> Self {
        Self(IdTable::new())
    }

    /// Nothing is sent: each of its leases is opened when it is first needed.
    pub(crate) fn open(
        &mut self,
        cx: &mut Context,
        ttl: Duration,
        label: String,
        secret: Secret,
    ) -> Result<SessionId, Failure> {
        check_label(label.as_bytes()).map_err(Failure::of)?;
        if self.0.len() >= SESSIONS_MAX {
            let text = format!("this client has {SESSIONS_MAX} sessions already");
            return Err(Failure::new(ErrorCode::BUSY, text));
        }
        cx.transport.allow_for_ttl(ttl);
        let id = SessionId(cx.fresh_id());
        let session = Session {
            ttl,
            label,
            secret,
            leases: BTreeMap::new(),
            role: Role::Single,
            is_closing: false,
            ending: BTreeSet::new(),
            is_close_awaited: false,
            failure: None,
        };
        self.0.insert(id, session);
        Ok(id)
    }

    /// Opens a member or a side session. It is like its `owner`, but may have another label.
    pub(super) fn open_dependent(
        &mut self,
        cx: &mut Context,
        owner: SessionId,
        label: Option<String>,
        role: Role,
    ) -> Result<SessionId, Failure> {
        let owner = &self.0[&owner];
        let label = label.unwrap_or_else(|| owner.label.clone());
        let id = self.open(cx, owner.ttl, label, owner.secret)?;
        self.0[&id].role = role;
        Ok(id)
    }

    /// Makes a pool of a session that has not been used.
    pub(crate) fn make_pool(&mut self, id: SessionId, kind: PoolKind) {
        if let Some(session) = self.0.get_mut(&id) {
            session.role = Role::Pool(kind);
        }
    }

    #[inline]
    pub(super) fn role(&self, id: SessionId) -> Option<Role> {
        self.0.get(&id).map(|session| session.role)
    }

    /// Returns the parent if this is a side session.
    pub(crate) fn parent_of(&self, id: SessionId) -> Option<SessionId> {
        match self.role(id)? {
            Role::Side { parent } => Some(parent),
            _ => None,
        }
    }

    pub(crate) fn is_side_lease(&self, lease: &Lease) -> bool {
        lease.session().is_some_and(|session| self.parent_of(session).is_some())
    }

    /// Whether it takes new acquires.
    #[inline]
    pub(crate) fn is_open(&self, id: SessionId) -> bool {
        self.0.get(&id).is_some_and(|session| !session.is_closing)
    }

    pub(crate) fn ttl(&self, id: SessionId) -> Option<Duration> {
        self.0.get(&id).map(|session| session.ttl)
    }

    /// Returns the sessions and pools that the program knows.
    pub(crate) fn of_program(&self) -> Vec<SessionId> {
        self.0.ids(|session| matches!(session.role, Role::Single | Role::Pool(_)))
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(crate) fn lease_in(&self, id: SessionId, shard: ShardId) -> Option<LeaseKey> {
        self.0.get(&id)?.leases.get(&shard).copied()
    }

    /// Returns its leases, in the order of their shards.
    pub(crate) fn leases_of(&self, id: SessionId) -> impl Iterator<Item = LeaseKey> {
        self.0.get(&id).into_iter().flat_map(|session| session.leases.values().copied())
    }

    pub(crate) fn terms(&self, id: SessionId) -> SessionTerms {
        let Session { ttl, label, secret, role, .. } = &self.0[&id];
        let (family, owner) = match *role {
            Role::Single | Role::Pool(_) => (id, id),
            Role::Member { pool, .. } => (id, pool),
            Role::Side { parent } => (parent, parent),
        };
        SessionTerms {
            session: id,
            family,
            owner,
            secret: *secret,
            ttl: *ttl,
            label: label.clone(),
        }
    }

    pub(super) fn add_lease(&mut self, id: SessionId, lease: &Lease) {
        self.0[&id].leases.insert(lease.shard(), lease.key());
    }

    /// Lets a lease's session open another one in that shard.
    pub(super) fn remove_lease(&mut self, lease: &Lease) {
        if let Some(session) = lease.session().and_then(|id| self.0.get_mut(&id)) {
            session.leases.remove(&lease.shard());
        }
    }
}

/// Closing.
impl Sessions {
    /// Returns whether a caller waits for its close; `None` if the session is gone.
    pub(crate) fn is_close_awaited(&self, id: SessionId) -> Option<bool> {
        self.0.get(&id).map(|session| session.is_close_awaited)
    }

    /// Awaits the ends of the leases that it has given up. `Event::Closed` follows.
    pub(crate) fn await_close(&mut self, cx: &mut Context, id: SessionId) {
        let session = &mut self.0[&id];
        (session.is_closing, session.is_close_awaited) = (true, true);
        cx.timers.set(Timer::Session(id), cx.call_deadline());
        self.finish_close(cx, id);
    }

    /// Makes a member or a side session stand alone: the ends of its ops no longer concern its owner's tables.
    pub(crate) fn detach(&mut self, id: SessionId) {
        self.0[&id].role = Role::Single;
    }

    /// Forgets a session that was detached. Its owner awaits the ends of its leases.
    pub(crate) fn remove(&mut self, cx: &mut Context, id: SessionId) {
        cx.timers.cancel(Timer::Session(id));
        self.0.remove(&id);
    }

    /// Makes a close of a lease's owner wait for the end of that lease.
    pub(crate) fn await_end_of(&mut self, lease: &Lease) {
        if let Some(owner) = self.0.get_mut(&lease.owner()) {
            owner.ending.insert(lease.key());
        }
    }

    pub(crate) fn end_is_unconfirmed(&mut self, lease: &Lease, failure: Failure) {
        if let Some(owner) = self.0.get_mut(&lease.owner()).filter(|owner| owner.is_closing) {
            owner.failure.get_or_insert(failure);
        }
    }

    pub(crate) fn stop_awaiting(&mut self, cx: &mut Context, lease: &Lease) {
        if self.0.get_mut(&lease.owner()).is_some_and(|owner| owner.ending.remove(&lease.key())) {
            self.finish_close(cx, lease.owner());
        }
    }

    /// Reports the result of a close and forgets the session, unless a lease is still ending.
    fn finish_close(&mut self, cx: &mut Context, id: SessionId) {
        let session = &self.0[&id];
        if session.is_closing && session.ending.is_empty() {
            self.report_close(cx, id, session.failure.clone().map_or(Ok(()), Err));
            self.0.remove(&id);
        }
    }

    pub(crate) fn report_close(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        result: Result<(), Failure>,
    ) {
        cx.timers.cancel(Timer::Session(id));
        if std::mem::take(&mut self.0[&id].is_close_awaited) {
            cx.events.push_back(Event::Closed { session: id, result });
        }
    }
}
