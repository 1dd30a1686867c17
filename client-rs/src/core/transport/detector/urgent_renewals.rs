//! What to do when a keepalive runs out of time.
//!
//! After an outage, TCP may not retransmit for as long as the outage has lasted, and the pauses between
//! connections grow alike. Only a new connection finds out at once that the network is back.
//!
//! But a new connection is no help against a node or a client that is merely stalled or overloaded. It would
//! multiply the work just when time is shortest. So the detector hears of a keepalive only if that has not
//! reached its node's host (`transport::keepalive`).
//!
//! Invariant: a node gets at most one handshake at a time, and none while it answers.
//!
//! In the last third of a TTL, a pause between attempts takes at most a third of the remaining time, down to a
//! small floor. Shorter pauses for all clients would be worse: thousands of idle ones would delay the election
//! after a node's loss.

use std::time::Duration;

use super::{Action, Context, Detector};
use crate::clock::BootTime;
use crate::core::rng::Rng;
use crate::core::transport::conn::{Conn, Lane, Role, StreamState};
use crate::core::transport::nodes::Target;

/// The least time between two new connections, however many keepalives are late.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The time that a keepalive has.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::transport) struct Urgency {
    pub(in crate::core::transport) needed_by: BootTime,
    pub(in crate::core::transport) attempt_timeout: Duration,
}

impl Urgency {
    /// From then on the keepalive is in a hurry. Until then, TCP's next retransmission would come in time.
    pub(in crate::core::transport) fn begins_at(self) -> BootTime {
        self.needed_by.before(2 * self.attempt_timeout)
    }

    fn shortest_pause(self) -> Duration {
        PAUSE_MIN.max(self.attempt_timeout / 10)
    }

    /// Returns the time of the next try. A pause takes at most a third of the time that is left, so the
    /// tries are few, and yet one of them follows soon enough after the outage.
    pub(in crate::core::transport) fn next_try(self, now: BootTime, rng: &mut Rng) -> BootTime {
        let shortest = (self.needed_by.since(now) / 6).max(self.shortest_pause());
        now.after(rng.between(shortest, 2 * shortest))
    }
}

impl Detector {
    /// Signal: at one of its tries, a keepalive has not reached any host.
    pub(in crate::core::transport) fn hurry(
        &mut self,
        context: &mut Context<'_>,
        urgency: Urgency,
    ) {
        let Context { nodes, conns, now, .. } = *context;
        if now < self.hurried_at.after(urgency.shortest_pause()) {
            return;
        }
        self.hurried_at = now;
        let silent_before = now.before(self.rtt.hedge_delay().max(urgency.attempt_timeout / 2));
        let is_alive = |conn: &Conn| {
            let is_usable = conn.lane != Lane::Stream && conn.role != Role::Retired;
            let is_silent = !conn.in_flight.is_empty() && conn.last_heard <= silent_before;
            is_usable && conn.stream != StreamState::Dialing && !is_silent
        };
        let needs_redial = |target: &Target| {
            let has_live_conn =
                conns.all().any(|conn| nodes.is_same_node(conn.target, *target) && is_alive(conn));
            !has_live_conn && !self.is_excluded(nodes, *target)
        };
        let last = self.redialled.unwrap_or_else(|| nodes.any_target(context.rng));
        if let Some(target) = nodes.after(last).find(needs_redial) {
            self.redialled = Some(target);
            self.actions.push_back(Action::Redial(target));
        }
    }
}
