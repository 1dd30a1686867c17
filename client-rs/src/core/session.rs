//! Sessions: a TTL, a label, a secret, and one lease in each shard they use.
//!
//! The close of a session is confirmed when all the leases that it has given up are gone: its own, those of
//! its members and side sessions, and those of single holds. It does not matter when they were given up.
//! A lease that was lost does not count, because the cluster ends that by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::shard::check_label;

use super::acquire::{Op, ttl};
use super::cell::LossCause;
use super::exchange::Owner;
use super::interrupted::LeaseEnd;
use super::transport::Class;
use super::{ClassId, Core, Event, LeaseKey, PoolKind, SESSIONS_MAX, SessionId, Timer};
use crate::clock::BootTime;
use crate::error::Failure;
use crate::users::Caller;

/// See the module.
#[derive(Debug)]
pub(crate) struct Session {
    pub(super) ttl: Duration,
    pub(super) label: String,
    pub(super) secret: Secret,
    pub(super) leases: BTreeMap<ShardId, LeaseKey>,
    pub(super) role: Role,
    pub(super) closing: bool,
    /// The leases that it has given up, until the cluster confirms their ends.
    ending: BTreeSet<LeaseKey>,
    /// Whether an `Event::Closed` is due.
    is_close_awaited: bool,
    /// The first failure to end a lease since it was closed.
    failure: Option<Failure>,
}

/// How a session is related to others.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Single,
    /// It has no leases; its members have them.
    Pool(PoolKind),
    Member(ClassId),
    /// It serves acquires of its parent that have stepped aside (`side_session`).
    Side {
        parent: SessionId,
    },
}

impl Core {
    /// Creates a session. Nothing is sent: each of its leases is opened when it is first needed.
    pub(crate) fn open_session(
        &mut self,
        now: BootTime,
        ttl_ms: u64,
        label: String,
        secret: Secret,
    ) -> Result<SessionId, Failure> {
        self.admit(now)?;
        let ttl = Duration::from_millis(u64::from(ttl(ttl_ms)?));
        self.add_session(ttl, label, secret, Role::Single)
    }

    pub(super) fn add_session(
        &mut self,
        ttl: Duration,
        label: String,
        secret: Secret,
        role: Role,
    ) -> Result<SessionId, Failure> {
        check_label(label.as_bytes()).map_err(Failure::of)?;
        if self.sessions.len() >= SESSIONS_MAX {
            let text = format!("this client has {SESSIONS_MAX} sessions already");
            return Err(Failure::new(ErrorCode::BUSY, text));
        }
        self.transport.allow_for_ttl(ttl);
        let id = SessionId(self.fresh());
        let leases = BTreeMap::new();
        let session = Session {
            ttl,
            label,
            secret,
            leases,
            role,
            closing: false,
            ending: BTreeSet::new(),
            is_close_awaited: false,
            failure: None,
        };
        self.sessions.insert(id, session);
        Ok(id)
    }

    /// Returns the other leases of what the program knows as one session: those in other shards, and those of
    /// side sessions. A hold's own lease has none, nor has that of a pool's member.
    pub(super) fn siblings_of(&self, key: LeaseKey) -> impl Iterator<Item = LeaseKey> {
        let parent = self.leases[&key].session.map(|id| self.parent_of(id).unwrap_or(id));
        let sides = parent.into_iter().flat_map(|parent| self.side_sessions_of(parent));
        let sessions = parent.into_iter().chain(sides).filter_map(|id| self.sessions.get(&id));
        let leases = sessions.flat_map(|session| session.leases.values().copied());
        leases.filter(move |sibling| *sibling != key)
    }

    /// Returns the leases that are lost if this one is. The outage of one shard spares the others.
    pub(super) fn lost_with(&self, key: LeaseKey) -> Vec<LeaseKey> {
        let is_stuck = self.has_stuck_hold(key);
        let is_parent_of = |sibling: &LeaseKey| {
            !self.is_side_lease(key) && self.leases[sibling].shard == self.leases[&key].shard
        };
        self.siblings_of(key).filter(|sibling| is_stuck || is_parent_of(sibling)).collect()
    }

    /// Like `close_session_by`, where no guard exists.
    pub(crate) fn close_session(&mut self, now: BootTime, id: SessionId) {
        self.close_session_by(now, id, Caller::Unknown);
    }

    /// Ends a session with everything it holds and waits for, except holds with a lease of their
    /// own, and those that others use (`lingering`). `Event::Closed` follows, even if the session
    /// is closed already. Its leases are not renewed any more.
    pub(crate) fn close_session_by(&mut self, now: BootTime, id: SessionId, closer: Caller) {
        self.tick(now);
        let Some(session) = self.sessions.get_mut(&id) else {
            let result = if self.broken { Err(Self::failure()) } else { Ok(()) };
            return self.events.push_back(Event::Closed { session: id, result });
        };
        if session.is_close_awaited {
            return;
        }
        for key in self.leases_with_holds(id) {
            self.linger_if_in_use(key, closer);
        }
        self.close_members(id);
        self.close_side_sessions(id);
        self.close_leases(id);
        let session = self.sessions.get_mut(&id).expect("looked up above");
        session.closing = true;
        session.is_close_awaited = true;
        self.timers.set(Timer::Session(id), self.now.after(self.timing.call));
        self.finish_close(id);
    }

    /// Returns those leases of a session, its members and its side sessions that hold something.
    fn leases_with_holds(&self, id: SessionId) -> Vec<LeaseKey> {
        let family = self.members_of(id).into_iter().chain(self.side_sessions_of(id)).chain([id]);
        let leases = family.flat_map(|session| self.sessions[&session].leases.values().copied());
        leases.filter(|key| !self.leases[key].holds.is_empty()).collect()
    }

    /// Closes a member or a side session. Its owner awaits the confirmation.
    pub(super) fn close_dependent(&mut self, id: SessionId) {
        // The ends of its ops no longer concern its owner's tables.
        self.sessions.get_mut(&id).expect("only its owner closes it").role = Role::Single;
        self.close_leases(id);
        self.timers.cancel(Timer::Session(id));
        self.sessions.remove(&id);
    }

    fn close_leases(&mut self, id: SessionId) {
        while let Some(&key) = self.sessions[&id].leases.values().next() {
            self.close_lease(key);
        }
    }

    /// Returns the session or pool that the program knows.
    pub(super) fn owner_of(&self, id: SessionId) -> SessionId {
        match self.sessions[&id].role {
            Role::Single | Role::Pool(_) => id,
            Role::Member(class) => self.pools.owner_of(class),
            Role::Side { parent } => parent,
        }
    }

    fn owner_of_lease(&mut self, key: LeaseKey) -> Option<&mut Session> {
        self.sessions.get_mut(&self.leases.get(&key)?.owner)
    }

    /// Makes a close of a lease's owner wait for the end of that lease.
    pub(super) fn await_end_of(&mut self, key: LeaseKey) {
        if let Some(owner) = self.owner_of_lease(key) {
            owner.ending.insert(key);
        }
    }

    pub(super) fn end_is_unconfirmed(&mut self, key: LeaseKey, failure: Failure) {
        if let Some(owner) = self.owner_of_lease(key).filter(|owner| owner.closing) {
            owner.failure.get_or_insert(failure);
        }
    }

    pub(super) fn lease_is_gone(&mut self, owner: SessionId, key: LeaseKey) {
        if self.sessions.get_mut(&owner).is_some_and(|session| session.ending.remove(&key)) {
            self.finish_close(owner);
        }
    }

    /// Reports the result of a close and forgets the session, unless a lease is still ending.
    fn finish_close(&mut self, id: SessionId) {
        let session = &self.sessions[&id];
        if session.closing && session.ending.is_empty() {
            self.report_close(id, session.failure.clone().map_or(Ok(()), Err));
            self.sessions.remove(&id);
        }
    }

    fn report_close(&mut self, id: SessionId, result: Result<(), Failure>) {
        self.timers.cancel(Timer::Session(id));
        let session = self.sessions.get_mut(&id).expect("it is closing");
        if std::mem::take(&mut session.is_close_awaited) {
            self.events.push_back(Event::Closed { session: id, result });
        }
    }

    /// Ends all sessions and releases the holds with their own leases. `is_giving_back` is true
    /// until the cluster has confirmed it.
    pub(crate) fn close_all(&mut self, now: BootTime, closer: Caller) {
        // Only what this close cannot confirm counts. A client that has failed confirms nothing.
        self.unconfirmed = self.broken.then(Self::failure);
        self.tick(now);
        for session in
            self.sessions.ids(|session| matches!(session.role, Role::Single | Role::Pool(_)))
        {
            self.close_session_by(now, session, closer);
        }
        let is_wanted = |op: &Op| op.release.is_none() && !op.abandoned && !op.outlasts_close();
        for id in self.ops.ids(|op| is_wanted(op)) {
            if let Some(own) = self.ops.get(&id).and_then(|op| op.own_lease) {
                self.linger_if_in_use(own, closer);
            }
            // The end of an earlier one may have ended this one too.
            let Some(op) = self.ops.get(&id).filter(|op| is_wanted(op)) else { continue };
            if op.cell.is_some() {
                self.lose_hold(id, LossCause::SessionClosed);
            } else {
                let failure = Failure::new(ErrorCode::LEASE_LOST, "the client was closed");
                self.give_up(id, Some(failure));
            }
        }
    }

    /// Whether a request is under way that ends a hold or a wait of this client, or will soon be.
    pub(crate) fn is_giving_back(&self) -> bool {
        // The last test would take long in a large backlog.
        !self.lingering.is_empty()
            || self.transport.is_sending(Class::Control)
            || self.transport.exchanges().any(|exchange| exchange.tag().owner.gives_back())
    }

    /// Takes the first failure to confirm the end of a hold, a wait or a session.
    pub(crate) const fn take_unconfirmed(&mut self) -> Option<Failure> {
        self.unconfirmed.take()
    }

    /// Tells the cluster that a lease is no longer needed. This is given up after the lease's TTL,
    /// when it has ended anyway.
    pub(super) fn start_close(
        &mut self,
        shard: ShardId,
        lease: LeaseId,
        secret: Secret,
        key: LeaseKey,
        deadline: BootTime,
    ) {
        let owner = Owner::Close { shard, lease, secret, key, end: LeaseEnd::Close };
        self.submit(owner, shard, deadline);
    }

    /// Ends the wait for a close that was not confirmed in time, or closes an idle side session.
    pub(super) fn session_due(&mut self, id: SessionId) {
        match self.parent_of(id) {
            Some(parent) => self.close_side_session_if_idle(parent, id),
            None => self.report_close(id, Err(Failure::of(ErrorCode::DEADLINE))),
        }
    }
}
