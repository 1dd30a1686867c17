//! Side sessions: each gives one acquire that has stepped aside its own places in the queues (`aside`).
//!
//! To the program, a side session is part of its *parent*. It has the parent's TTL and label, and the
//! parent's tasks can enter its hold. It is closed with the parent, or as soon as it is idle.

use leasehold_protocol::error::ErrorCode;

use super::acquire::Op;
use super::exchange::Owner;
use super::session::Role;
use super::{Core, ExchangeId, LeaseKey, SessionId, Timer};
use crate::error::Failure;

impl Core {
    pub(super) fn open_side_session(&mut self, parent: SessionId) -> Result<SessionId, Failure> {
        let model = &self.sessions[&parent];
        let role = Role::Side { parent };
        let side = self.add_session(model.ttl, model.label.clone(), model.secret, role)?;
        self.side_sessions.insert((parent, side));
        Ok(side)
    }

    /// Returns the parent if this is a side session.
    #[inline]
    pub(super) fn parent_of(&self, session: SessionId) -> Option<SessionId> {
        if self.side_sessions.is_empty() {
            return None;
        }
        match self.sessions.get(&session)?.role {
            Role::Side { parent } => Some(parent),
            _ => None,
        }
    }

    /// Returns the parent if this is the lease of a side session.
    pub(super) fn parent_of_lease(&self, lease: LeaseKey) -> Option<SessionId> {
        self.parent_of(self.leases.get(&lease)?.session?)
    }

    pub(super) fn side_sessions_of(&self, parent: SessionId) -> impl Iterator<Item = SessionId> {
        let all = (parent, SessionId(0))..=(parent, SessionId(u64::MAX));
        self.side_sessions.range(all).map(|(_, side)| *side)
    }

    /// Returns the session in whose lines a new acquire belongs. One that enters a hold, or is refused
    /// because of it, must meet that hold. All others wait for a side session's keys in the cluster.
    #[inline]
    pub(super) fn session_for(&self, op: &Op) -> SessionId {
        let must_meet_hold = op.options.reentrant || op.tries_once();
        if self.side_sessions.is_empty() || !must_meet_hold {
            return op.session;
        }
        let holders = op.keys().flat_map(|key| self.held_keys.holders(key));
        let mut sessions = holders.map(|holder| self.ops[&holder].session);
        sessions.find(|session| self.parent_of(*session) == Some(op.session)).unwrap_or(op.session)
    }

    /// Whether this error denies a side session its lease. Waiting for room could take for ever.
    pub(super) fn denies_side_session(&self, id: ExchangeId, code: ErrorCode) -> bool {
        let Owner::Open(lease) = self.exchanges[&id].owner() else { return false };
        let lacks_room = matches!(code, ErrorCode::QUOTA_REACHED | ErrorCode::LEASES_FULL);
        lacks_room && self.parent_of_lease(*lease).is_some()
    }

    /// Notes that a side session may be idle. Its timer decides, because an acquire that starts again is
    /// removed first, and returns from an earlier timer.
    #[inline]
    pub(super) fn side_op_removed(&mut self, op: &Op) {
        if self.parent_of(op.session).is_some() {
            self.timers.set(Timer::Session(op.session), self.now);
        }
    }

    pub(super) fn close_side_session_if_idle(&mut self, parent: SessionId, side: SessionId) {
        if self.sessions[&side].leases.values().all(|lease| self.leases[lease].is_unused()) {
            self.close_side_session(parent, side);
        }
    }

    pub(super) fn close_side_sessions(&mut self, parent: SessionId) {
        for side in self.side_sessions_of(parent).collect::<Vec<_>>() {
            self.close_side_session(parent, side);
        }
    }

    fn close_side_session(&mut self, parent: SessionId, side: SessionId) {
        self.side_sessions.remove(&(parent, side));
        self.sessions.get_mut(&side).expect("only its parent closes it").role = Role::Single;
        self.end_session(side);
    }
}
