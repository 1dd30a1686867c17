//! Sessions: a TTL, a label, a secret, and one lease in each shard they use.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::shard::check_label;

use super::acquire::ttl;
use super::cell::LossCause;
use super::conn::Lane;
use super::exchange::{Exchange, Owner};
use super::interrupted::LeaseEnd;
use super::lease::refusal_of;
use super::{ClassId, Core, Event, LeaseKey, PoolKind, SESSIONS_MAX, SessionId, Timer};
use crate::clock::BootTime;
use crate::error::Failure;

/// See the module.
#[derive(Debug)]
pub(crate) struct Session {
    pub(super) ttl: Duration,
    pub(super) label: String,
    pub(super) secret: Secret,
    pub(super) leases: BTreeMap<ShardId, LeaseKey>,
    pub(super) role: Role,
    pub(super) closing: bool,
    /// Closes without an answer.
    closes: usize,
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
        self.allow_for_ttl(ttl);
        let id = SessionId(self.fresh());
        let leases = BTreeMap::new();
        let session = Session { ttl, label, secret, leases, role, closing: false, closes: 0 };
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

    /// Ends a session with everything it holds and waits for, except holds with a lease of their
    /// own. `Event::Closed` follows, even if the session is closed already. Its leases are not
    /// renewed any more.
    pub(crate) fn close_session(&mut self, now: BootTime, id: SessionId) {
        self.tick(now);
        self.close_members(id);
        self.close_side_sessions(id);
        self.end_session(id);
    }

    /// Returns the sessions that `close_session` ends, each with an `Event::Closed`.
    pub(crate) fn sessions_closed_with(&self, id: SessionId) -> Vec<SessionId> {
        self.members_of(id).into_iter().chain(self.side_sessions_of(id)).chain([id]).collect()
    }

    pub(super) fn end_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            let result = if self.broken { Err(Self::failure()) } else { Ok(()) };
            return self.events.push_back(Event::Closed { session: id, result });
        };
        if std::mem::replace(&mut session.closing, true) {
            return;
        }
        let keys: Vec<LeaseKey> = session.leases.values().copied().collect();
        let longest = self.now.after(session.ttl);
        let mut open = Vec::new();
        for key in keys {
            let lease = &self.leases[&key];
            if let Some(id) = lease.id {
                open.push((lease.shard, id, lease.secret, self.end_on_close(lease)));
            }
            if self.only_awaits_releases(lease) {
                self.leave_group(key);
            } else {
                self.end_lease(key, LossCause::SessionClosed);
            }
        }
        self.sessions.get_mut(&id).expect("still closing").closes = open.len();
        self.timers.set(Timer::Session(id), self.now.after(self.timing.call));
        for &(shard, lease, secret, end) in &open {
            let owner = Owner::Close { shard, lease, secret, session: Some(id), end };
            let close =
                self.enter_exchange(Exchange::new(owner, Some(shard), Lane::Lease, longest));
            match self.releasing_lease(id, shard).and_then(|lease| self.conn_of_releases(lease)) {
                Some(conn) => self.send(close, conn),
                None => self.begin_exchange(close),
            }
        }
        if open.is_empty() {
            self.session_gone(id, Ok(()));
        }
    }

    /// Ends all sessions and releases the holds with their own leases. `is_giving_back` is true
    /// until the cluster has confirmed it.
    pub(crate) fn close_all(&mut self, now: BootTime) {
        // Only what this close cannot confirm counts. A client that has failed confirms nothing.
        self.unconfirmed = self.broken.then(Self::failure);
        self.tick(now);
        for session in self.sessions.ids(|_| true) {
            self.close_session(now, session);
        }
        for id in self.ops.ids(|op| !op.is_leaving()) {
            // The end of an earlier one may have ended this one too.
            let Some(op) = self.ops.get(&id).filter(|op| !op.is_leaving()) else { continue };
            if op.cell.is_some() {
                self.lose_hold(id, LossCause::SessionClosed);
            } else {
                let failure = Failure::new(ErrorCode::LEASE_LOST, "the client was closed");
                self.give_up(id, Some(failure));
            }
        }
    }

    /// Whether a request is under way that ends a hold or a wait of this client.
    pub(crate) fn is_giving_back(&self) -> bool {
        self.exchanges.any(|exchange| exchange.owner().gives_back())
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
        session: Option<SessionId>,
        deadline: BootTime,
    ) {
        let owner = Owner::Close { shard, lease, secret, session, end: LeaseEnd::Close };
        self.start(Exchange::new(owner, Some(shard), Lane::Lease, deadline));
    }

    pub(super) fn close_answered(
        &mut self,
        session: Option<SessionId>,
        result: Result<Reply, Failure>,
    ) {
        let Some(id) = session else { return };
        let Some(owner) = self.sessions.get_mut(&id) else { return };
        owner.closes -= 1;
        let last = owner.closes == 0;
        let failure = match result {
            Ok(Reply::Outcome(OutcomeReply { outcome: Outcome::Closed { .. }, .. })) => None,
            Ok(reply) => Some(refusal_of(&reply)),
            Err(failure) => Some(failure),
        };
        match failure {
            // A lease that is already dead needs no closing.
            Some(failure) if failure.code != ErrorCode::LEASE_DEAD => {
                self.session_gone(id, Err(failure));
            }
            _ if last => self.session_gone(id, Ok(())),
            _ => {}
        }
    }

    /// Ends the wait for a close that was not confirmed in time, or closes an idle side session.
    pub(super) fn session_due(&mut self, id: SessionId) {
        match self.parent_of(id) {
            Some(parent) => self.close_side_session_if_idle(parent, id),
            None => self.session_gone(id, Err(Failure::of(ErrorCode::DEADLINE))),
        }
    }

    fn session_gone(&mut self, id: SessionId, result: Result<(), Failure>) {
        self.timers.cancel(Timer::Session(id));
        if self.sessions.remove(&id).is_some() {
            self.events.push_back(Event::Closed { session: id, result });
        }
    }
}
