//! How long a handshake, a request or a connection may be silent.
//!
//! The protocol's own pings keep an idle connection open. One with open requests must be given up long
//! before it counts as idle.

use std::time::Duration;

use super::{Action, Context, Detector};
use crate::clock::BootTime;
use crate::core::transport::conn::{Conn, Role};
use crate::core::transport::{Class, ConnId};

/// How long a connection with open requests may be silent before it gets a ping.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// The same while an acquire or a stream waits on the connection. It must learn of a grant within a
/// second even if the host at which it waits has failed; the difference is the time to ask this
/// node and then another.
const QUIET_MAX_WAITING: Duration = Duration::from_millis(800);
/// How many hedge delays a request waits for a handshake before it also tries another node.
const HANDSHAKE_DELAYS: u32 = 4;

impl Detector {
    pub(in crate::core::transport) fn handshake_delay(&self) -> Duration {
        self.rtt.hedge_delay() * HANDSHAKE_DELAYS
    }

    /// Returns from when on a connection that is being set up is the last choice.
    pub(in crate::core::transport) fn hangs_from(&self, conn: &Conn) -> BootTime {
        conn.opened_at.after(self.handshake_delay())
    }

    /// Returns when an attempt that is sent now counts as `late`.
    #[inline]
    pub(in crate::core::transport) fn late_at(
        &self,
        class: Class,
        attempt_timeout: Duration,
        now: BootTime,
    ) -> BootTime {
        match class {
            // It has time, and the probes of many clients would delay the keepalives of all.
            Class::Keepalive if self.follows_crash(now) => {
                now.after(self.rtt.hedge_delay().max(attempt_timeout / 2))
            }
            _ if class.is_hedged() => now.after(self.rtt.hedge_delay()),
            _ => BootTime::NEVER,
        }
    }

    /// Returns when to call `check_conn` for a connection that is ready.
    pub(in crate::core::transport) fn next_check(&self, conn: &Conn, now: BootTime) -> BootTime {
        if conn.in_flight.is_empty() {
            return BootTime::NEVER;
        }
        let Some(pinged) = conn.unanswered_ping() else { return self.ping_at(conn) };
        let late_at = pinged.after(self.rtt.hedge_delay());
        let closes_at = pinged.after(self.timing.attempt);
        if now < late_at {
            late_at
        } else if conn.has_waits() {
            // A search may have ended meanwhile, without having suspected this node.
            now.after(now.since(pinged)).min(closes_at)
        } else {
            closes_at
        }
    }

    fn ping_at(&self, conn: &Conn) -> BootTime {
        let quiet = if conn.has_waits() {
            let limit = self.rtt.scaled_for_news(QUIET_MAX_WAITING);
            // A cluster that answers slowly must not get more and more pings.
            limit.saturating_sub(2 * self.rtt.hedge_delay()).max(limit * 3 / 8)
        } else {
            QUIET_MAX
        };
        conn.last_heard.after(quiet.min(self.timing.attempt))
    }

    /// Signal: the timer of a connection has run.
    pub(in crate::core::transport) fn check_conn(&mut self, context: &Context<'_>, id: ConnId) {
        let conn = &context.conns[id];
        let action = match conn.unanswered_ping().map(|sent| context.now.since(sent)) {
            _ if !conn.is_ready => {
                Action::Close { conn: id, why: "no handshake in time; is it a node's client port?" }
            }
            _ if conn.role == Role::Overflow && conn.is_idle() => {
                Action::Close { conn: id, why: "no longer needed" }
            }
            // Its timer runs only for the protocol's ping, so it has been unused for long.
            _ if conn.in_flight.is_empty() && self.is_surplus(context, conn) => {
                Action::Close { conn: id, why: "no longer needed" }
            }
            _ if conn.in_flight.is_empty() => return,
            Some(silence) if silence >= self.timing.attempt => {
                Action::Close { conn: id, why: "the connection is silent" }
            }
            Some(silence) if conn.has_waits() && silence >= self.rtt.hedge_delay() => {
                Action::ReportLate(id)
            }
            None if context.now >= self.ping_at(conn) => Action::Ping(id),
            _ => return,
        };
        self.actions.push_back(action);
    }
}
