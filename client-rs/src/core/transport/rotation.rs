//! A change of the client's credentials.
//!
//! A connection keeps the credentials that it was opened with, so the driver replaces it. The old
//! one is *retired*: it gets no further requests, and is closed when those under way are answered. Its
//! waits and streams then continue elsewhere as after any loss of a connection, so they keep their
//! places and positions.

use std::time::Duration;

use super::conn::{Conn, Role};
use super::exchange::{Exchange, State};
use super::{ConnId, Timer, Transport};
use crate::credentials::Credentials;
use crate::error::Failure;

/// How often retired connections are checked. They count against the client's quota.
const CHECK_EVERY: Duration = Duration::from_millis(10);

impl<T> Transport<T> {
    /// Handles a change of any credential: nodes that have refused the client are asked again at once.
    pub(crate) fn credentials_changed(&mut self, credentials: Credentials) {
        self.credentials = credentials;
        self.detector.forget_credential_refusals();
        let is_kept_out = |exchange: &Exchange<T>| {
            exchange.state == State::Resting
                && exchange.last_failure().is_some_and(Failure::refuses_credential)
        };
        for id in self.exchanges.ids(is_kept_out) {
            self.set_state(id, State::Resting, self.now);
        }
    }

    /// Retires a connection, and returns its successor, which the driver must open. `None` if the
    /// connection has ended.
    pub(crate) fn replace_conn(&mut self, old: ConnId) -> Option<ConnId> {
        let conn = self.conns.get_mut(old).filter(|conn| conn.role != Role::Retired)?;
        let role = std::mem::replace(&mut conn.role, Role::Retired);
        let Conn { target, lane, .. } = *conn;
        let new = self.enter_conn(target, lane, role);
        self.retired_due();
        Some(new)
    }

    pub(super) fn retired_due(&mut self) {
        for conn in self.conns.ids(|conn| conn.role == Role::Retired) {
            if self.conns.get(conn).is_some_and(Conn::has_unanswered) {
                self.timers.set(Timer::Retired, self.now.after(CHECK_EVERY));
            } else {
                self.close_conn(conn, &Failure::unreachable("the connection was replaced"));
            }
        }
    }

    /// Returns the refusal of the client's credential, if no node is left to ask.
    pub(crate) fn shut_out(&self) -> Option<&Failure> {
        self.all_refused().and_then(|_| self.credential_refusal())
    }
}
