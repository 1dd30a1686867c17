//! Keepalives whose answers are needed by a certain time. That time bounds all their pauses.

use super::conn::{Conn, Lane, Role};
use super::detector::Urgency;
use super::nodes::Target;
use super::{Class, ConnId, ExchangeId, Output, Timer, Transport};
use crate::clock::BootTime;

impl<T> Transport<T> {
    /// Declares that something is lost unless this keepalive is answered in time.
    pub(crate) fn set_needed_by(&mut self, id: ExchangeId, needed_by: BootTime) {
        let exchange = &self.exchanges[id];
        assert_eq!(exchange.class, Class::Keepalive);
        let urgency = Urgency { needed_by, attempt_timeout: exchange.attempt_timeout };
        self.urgencies.insert(id, urgency);
        // Even a keepalive that starts late gets the usual time for its answer.
        let late_at = self.now.after(self.detector.rtt.hedge_delay());
        self.timers.set(Timer::Hurry(id), urgency.begins_at().max(late_at));
    }

    pub(super) fn end_urgency(&mut self, id: ExchangeId) {
        self.urgencies.remove(&id);
        self.timers.cancel(Timer::Hurry(id));
    }

    pub(super) fn hurry_due(&mut self, id: ExchangeId) {
        let urgency = self.urgencies[&id];
        if self.now >= urgency.needed_by {
            return self.end_urgency(id);
        }
        // TCP has had the most time to deliver the oldest copy.
        match self.conns.with_oldest_copy(id) {
            Some(conn) => self.outputs.push_back(Output::Inspect { conn }),
            None => self.signal(|detector, context| detector.hurry(context, urgency)),
        }
        if self.exchanges[id].conn().is_none() {
            self.dispatch_soon(id);
        }
        self.timers.set(Timer::Hurry(id), urgency.next_try(self.now, &mut self.rng));
    }

    /// Handles the answer to `Output::Inspect` that the node's host does not acknowledge what it is sent.
    pub(crate) fn conn_stuck(&mut self) {
        for id in self.hurried_keepalives() {
            let urgency = self.urgencies[&id];
            self.signal(|detector, context| detector.hurry(context, urgency));
        }
    }

    fn hurried_keepalives(&self) -> Vec<ExchangeId> {
        self.urgencies.ids(|urgency| urgency.begins_at() <= self.now)
    }

    /// Opens a connection, whatever the address's pause. Earlier ones stay, because they may just be slow.
    pub(super) fn redial(&mut self, target: Target) {
        let has_primary = self.conns.primary(target, Lane::Control).is_some();
        self.open_conn(
            target,
            Lane::Control,
            if has_primary { Role::Rival } else { Role::Primary },
        );
    }

    /// Makes a rival the primary connection, because it has answered. The others are retired.
    pub(super) fn promote(&mut self, winner: ConnId) {
        let Conn { target, lane, .. } = self.conns[winner];
        let has_lost =
            |conn: &Conn| conn.target == target && conn.lane == lane && conn.role != Role::Overflow;
        for loser in self.conns.ids(has_lost) {
            self.conns[loser].role = Role::Retired;
        }
        self.conns[winner].role = Role::Primary;
        self.retired_due();
    }

    /// Sends the keepalives that are in a hurry on a connection that has just proved to work.
    pub(super) fn send_urgent(&mut self, conn: ConnId) {
        if self.conns[conn].lane == Lane::Stream {
            return;
        }
        for id in self.hurried_keepalives() {
            self.send_soon(id, conn);
        }
    }
}
