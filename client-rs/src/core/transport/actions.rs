//! Gives the detector its signals, and carries out what it decides.

use std::collections::BTreeSet;

use leasehold_protocol::ids::ShardId;
use leasehold_protocol::request::{RenewRequest, Request};

use super::conn::{InFlight, Lane};
use super::detector::{Action, Context, Detector, Service, Standing};
use super::exchange::{Exchange, State};
use super::{ConnId, Timer, Transport};

/// Time-out of a probe: the longest time after which a node reports that it cannot answer.
const PROBE_TIMEOUT_MS: u32 = 1_000;

impl<T> Transport<T> {
    /// Passes a signal to the detector. Its actions are left to `poll_event`.
    pub(super) fn signal(&mut self, signal: impl FnOnce(&mut Detector, &mut Context<'_>)) {
        let mut context =
            Context { nodes: &self.nodes, conns: &self.conns, now: self.now, rng: &mut self.rng };
        signal(&mut self.detector, &mut context);
        self.timers.set(Timer::Detector, self.detector.next_deadline());
    }

    pub(super) fn carry_out(&mut self, action: Action) {
        match action {
            Action::Connect { target, lane } => {
                self.connect_to(target, lane);
            }
            Action::Redial(target) => self.redial(target),
            Action::ForgetLeader { target, shard: Some(shard) } => {
                self.nodes.not_led_by(shard, target);
            }
            Action::ForgetLeader { target, shard: None } => self.nodes.none_led_by(target),
            // An earlier action may have closed the connection.
            Action::Ping(conn)
            | Action::ReportLate(conn)
            | Action::Probe { conn, .. }
            | Action::Hedge { conn, .. }
            | Action::Close { conn, .. }
                if self.conns.get(conn).is_none() => {}
            Action::Ping(conn) => self.ping(conn),
            Action::ReportLate(conn) => self.report_late(conn),
            Action::Probe { shard, conn } => self.probe(shard, conn),
            Action::Hedge { shard, conn } => {
                self.copy_requests(shard, conn);
                self.move_streams(shard, conn);
            }
            Action::Close { conn, why } => self.close_conn(conn, &self.unreachable(conn, why)),
        }
    }

    fn ping(&mut self, conn: ConnId) {
        let last_heard = self.conns[conn].last_heard;
        // If there is no room for a ping, the open requests will show whether the node is alive.
        let _ = self.put_out(conn, &Request::Ping, InFlight::Ignored);
        // The first request of an idle connection restarts its silence, which would look like the answer.
        self.conns[conn].last_heard = last_heard;
        self.conns[conn].pinged = Some(self.now);
        self.arm_conn(conn);
    }

    fn report_late(&mut self, conn: ConnId) {
        let link = &self.conns[conn];
        let open = link.open_exchanges();
        let exchanges = open.iter().filter_map(|id| self.exchanges.get(*id));
        let shards: BTreeSet<ShardId> = if link.lane == Lane::Stream {
            // All streams of a connection move together, so one of their shards is enough.
            exchanges.filter_map(|stream| stream.shard).take(1).collect()
        } else {
            exchanges
                .filter(|exchange| exchange.class.is_hedged())
                .filter_map(|exchange| exchange.shard)
                .collect()
        };
        for shard in shards {
            self.signal(|detector, context| detector.late(context, shard, conn));
        }
    }

    fn probe(&mut self, shard: ShardId, conn: ConnId) {
        let renew = RenewRequest { shard, timeout_ms: PROBE_TIMEOUT_MS, items: Vec::new() };
        // If there is no room on the connection, another node is asked soon.
        let _ = self.put_out(
            conn,
            &Request::Renew(renew),
            InFlight::Probe { shard, sent_at: self.now },
        );
    }

    pub(super) fn standing_at(&self, conn: ConnId, service: Service) -> Standing {
        self.detector.standing(&self.nodes, self.conns[conn].target, service, self.now)
    }

    fn is_suspect(&self, conn: ConnId, shard: ShardId) -> bool {
        self.standing_at(conn, Service::Shard(shard)) != Standing::Healthy
    }

    /// Sends copies to the node that can answer for this shard: of all requests open at a suspect,
    /// and of those unanswered elsewhere for longer than usual.
    fn copy_requests(&mut self, shard: ShardId, conn: ConnId) {
        let late_until = self.now.before(self.detector.rtt.hedge_delay());
        let is_stuck = |exchange: &Exchange<T>| match exchange.state {
            State::Sent(at) => exchange.last_sent <= late_until || self.is_suspect(at, shard),
            State::Queued(at) => self.is_suspect(at, shard),
            _ => false,
        };
        let is_copied = |exchange: &Exchange<T>| {
            let may_be_copied = exchange.class.is_hedged() && exchange.shard == Some(shard);
            may_be_copied && is_stuck(exchange) && !self.is_slowed_by_link(exchange)
        };
        for id in self.exchanges.ids(is_copied) {
            self.send_soon(id, conn);
        }
    }

    /// Moves the streams of silent suspects to the node that has answered. A stream cannot run twice, so
    /// its old connection is closed.
    fn move_streams(&mut self, shard: ShardId, answering: ConnId) {
        let target = self.conns[answering].target;
        let silent = self.conns.ids(|conn| {
            conn.lane == Lane::Stream
                && conn.unanswered_ping().is_some()
                && self.is_suspect(conn.id, shard)
        });
        for old in silent {
            let streams = self.exchanges.ids(|exchange| exchange.conn() == Some(old));
            self.close_conn(old, &self.unreachable(old, "the connection is silent"));
            for id in streams {
                let new = self.connect_to(target, Lane::Stream);
                self.send_soon(id, new);
            }
        }
    }
}
