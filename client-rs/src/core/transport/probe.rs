//! Finds out whether a node can still answer for a shard and, if not, which one can.
//!
//! Most hosts fail silently, and a leader that is cut off from its peers still answers pings. So a
//! slow request is not sent to another node on mere suspicion. Instead its node gets a *probe*, an
//! empty renewal, which is answered only after a majority has confirmed the shard's leader.
//!
//! 1. If a request has no answer after `RttEstimator::hedge_delay`, its node gets a probe, one for all
//!    requests of that shard.
//! 2. If the probe has no answer after the same time again, the node becomes a *suspect* and is the
//!    last choice from then on. The other nodes get probes, one after the other, with growing
//!    pauses. Now and then the suspect gets one too: it may have recovered and be the only node
//!    within reach.
//! 3. The first node that answers gets a copy of every unanswered request. The first final answer
//!    to any copy counts.
//!
//! Queued acquires and streams expect no answer, so for them an unanswered ping begins the search. A stream
//! cannot run twice: its silent connection is closed, and it resumes at the node that has answered.
//!
//! Invariants:
//! - A cluster that is merely busy gets one extra small request per client and shard. It never gets
//!   copies of everything, because then the first node answers before another one is asked.
//! - A node that does not answer gets at most one probe per `RttEstimator::hedge_delay`. Otherwise the probes of many
//!   clients would keep a new leader too busy to answer, and so cause more probes.
//! - A copy is sent only to a node that has just proved that it can answer.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{RenewRequest, Request};

use super::conn::{InFlight, Lane};
use super::exchange::{Class, Exchange, State};
use super::{ConnId, Timer, Transport, retry};
use crate::clock::BootTime;
use crate::error::Failure;

/// How long a search goes on after the last request that was not answered in time.
const SEARCH_FOR: Duration = Duration::from_millis(2_500);
/// Every so many turns, a search asks the suspect again and connects to a node that has no
/// connection yet.
const TURNS_PER_ROUND: u32 = 4;
/// Time-out of a probe: the longest time after which a node reports that it cannot answer.
const PROBE_TIMEOUT_MS: u32 = 1_000;

/// A search for a node that can answer for a shard.
#[derive(Debug)]
pub(super) struct Search {
    /// The address whose node did not answer in time.
    doubted: usize,
    began: BootTime,
    ends: BootTime,
    /// How often other nodes were asked.
    turns: u32,
    /// The address asked last.
    asked: usize,
}

impl<T> Transport<T> {
    /// Starts or extends a search, because a request of this shard has had no answer on this
    /// connection for longer than usual.
    pub(super) fn check_node(&mut self, shard: ShardId, conn: ConnId) {
        let Some(doubted) = self.router.target_of(conn) else { return };
        if !self.router.has_other(doubted) {
            return;
        }
        let ends = self.now.after(SEARCH_FOR);
        if let Some(search) = self.searches.get_mut(&shard) {
            search.ends = ends;
            let turns = search.turns;
            // The search had given up. It continues with the pause that it had reached.
            if self.timers.get(Timer::Search(shard)).is_none() {
                let pause = retry::pause(turns, &mut self.rng);
                self.timers.set(Timer::Search(shard), self.now.after(pause));
            }
            return;
        }
        let asked = self.router.any_target(&mut self.rng);
        let search = Search { doubted, began: self.now, ends, turns: 0, asked };
        self.searches.insert(shard, search);
        self.probe(shard, conn);
        self.timers.set(Timer::Search(shard), self.now.after(self.rtt.hedge_delay()));
    }

    /// Checks the node of a silent connection on which acquires or streams wait.
    pub(super) fn check_waits(&mut self, conn: ConnId) {
        let Some(link) = self.router.conn(conn) else { return };
        let open = link.open_exchanges();
        let hedged = |id| self.exchanges.get(id).filter(|exchange| exchange.class.is_hedged());
        let shards = open.iter().filter_map(|id| hedged(id)?.shard);
        // All streams of a connection move together, so one of their shards is enough.
        let stream = |id| self.exchanges.get(id).filter(|exchange| exchange.class == Class::Stream);
        let streamed_shard = open.iter().find_map(|id| stream(id)?.shard);
        for shard in shards.chain(streamed_shard).collect::<std::collections::BTreeSet<_>>() {
            self.check_node(shard, conn);
        }
    }

    fn probe(&mut self, shard: ShardId, conn: ConnId) {
        if self.has_fresh_probe(shard, conn) {
            return;
        }
        let renew = RenewRequest { shard, timeout_ms: PROBE_TIMEOUT_MS, items: Vec::new() };
        let what = InFlight::Probe { shard, sent_at: self.now };
        // If there is no room on the connection, another node is asked soon.
        let _ = self.put_out(conn, &Request::Renew(renew), what);
    }

    /// Returns whether this search has a probe on the connection that still has time to be answered.
    fn has_fresh_probe(&mut self, shard: ShardId, conn: ConnId) -> bool {
        let Some(search) = self.searches.get(&shard) else { return false };
        let fresh_from = self.now.before(self.rtt.hedge_delay()).max(search.began);
        let is_fresh_probe = |request: &InFlight| match *request {
            InFlight::Probe { shard: probed, sent_at } => probed == shard && sent_at >= fresh_from,
            InFlight::Exchange { .. } | InFlight::Ignored => false,
        };
        self.router.conn(conn).is_some_and(|link| link.has(is_fresh_probe))
    }

    /// Asks the next node, because none has answered yet.
    pub(super) fn search_due(&mut self, shard: ShardId) {
        let Some(search) = self.searches.get_mut(&shard) else { return };
        if self.now >= search.ends {
            // No request is waiting, or the search has run out of time. The entry stays, so that
            // the next search continues at the same pace.
            return;
        }
        search.turns += 1;
        let (turns, doubted, asked) = (search.turns, search.doubted, search.asked);
        self.router.distrust(shard, doubted, self.now);
        let other = self.router.next_ready(asked, doubted);
        let ends_round = other.is_none() || turns.is_multiple_of(TURNS_PER_ROUND);
        let suspect = self.router.ordinary(doubted).filter(|_| ends_round);
        // Besides the other node, not in its place: that one is the likelier to answer.
        if let Some((target, conn)) = other {
            search.asked = target;
            self.probe(shard, conn);
        }
        if let Some(conn) = suspect {
            self.probe(shard, conn);
        }
        if ends_round && let Some(target) = self.router.next_unconnected(asked, doubted, self.now) {
            self.connect_to(target, Lane::Control);
        }
        self.defer_conns();
        let pause = retry::pause(turns, &mut self.rng);
        self.timers.set(Timer::Search(shard), self.now.after(self.rtt.scaled_for_news(pause)));
    }

    /// Sends a probe on a connection that has just become ready, for each search under way.
    pub(super) fn join_searches(&mut self, conn: ConnId) {
        if self.router.conn(conn).is_none_or(|link| link.lane == Lane::Stream) {
            return;
        }
        let running = self.searches.iter().filter(|(_, search)| search.turns > 0);
        let shards: Vec<ShardId> = running.map(|(shard, _)| *shard).collect();
        for shard in shards {
            self.probe(shard, conn);
        }
    }

    pub(super) fn probe_answered(
        &mut self,
        conn: ConnId,
        shard: ShardId,
        sent_at: BootTime,
        reply: &Reply,
    ) {
        self.take_hint(self.router.node_of(conn), shard, reply);
        let Reply::Error(error) = reply else { return self.served(conn, shard, sent_at) };
        match self.searches.get(&shard) {
            Some(search) if search.turns == 0 && sent_at >= search.began => {}
            _ => return,
        }
        if matches!(error.code, ErrorCode::BUSY | ErrorCode::TOO_MANY_IN_FLIGHT) {
            // The node is alive and already overloaded.
            self.end_search(shard);
        } else {
            self.timers.set(Timer::Search(shard), self.now);
        }
    }

    /// Records that a node has answered a request for this shard that was sent at `sent_at`.
    pub(super) fn served(&mut self, conn: ConnId, shard: ShardId, sent_at: BootTime) {
        self.router.trust(shard, conn);
        let Some(search) = self.searches.get(&shard) else { return };
        if self.router.target_of(conn).is_none() {
            // The connection was closed because of this very answer.
            return;
        }
        let is_doubted = self.router.is_at(conn, search.doubted);
        // Answers to requests sent before the search began prove nothing: the node may have failed
        // since. Another node's answer does not count either while the suspected node still has
        // time to answer.
        if sent_at < search.began || !is_doubted && search.turns == 0 {
            return;
        }
        self.end_search(shard);
        if !is_doubted {
            self.copy_requests(shard, conn);
            self.move_streams(shard, conn);
        }
    }

    /// Moves the streams of silent suspects to the node of this connection.
    fn move_streams(&mut self, shard: ShardId, answering: ConnId) {
        for silent in self.router.silent_stream_conns(shard, self.now) {
            if let Some(target) = self.router.lacks(answering, Lane::Stream, self.now) {
                self.connect_to(target, Lane::Stream);
            }
            let message = format!("{}: the connection is silent", self.router.addr_of(silent));
            self.close_conn(silent, &Failure::unreachable(message));
        }
    }

    fn end_search(&mut self, shard: ShardId) {
        self.searches.remove(&shard);
        self.timers.cancel(Timer::Search(shard));
    }

    /// Sends copies to the node that can answer for this shard: of all requests open at a suspect,
    /// and of those unanswered elsewhere for longer than usual.
    fn copy_requests(&mut self, shard: ShardId, conn: ConnId) {
        let (now, hedge_delay) = (self.now, self.rtt.hedge_delay());
        let is_stuck = |exchange: &Exchange<T>| match exchange.state {
            State::Sent(at) => {
                exchange.last_sent.after(hedge_delay) <= now
                    || self.router.is_suspect(shard, at, now)
            }
            State::Queued(at) => self.router.is_suspect(shard, at, now),
            State::Resting | State::Parked(_) => false,
        };
        let copied = self.exchanges.ids(|exchange| {
            exchange.class.is_hedged() && exchange.shard == Some(shard) && is_stuck(exchange)
        });
        for id in copied {
            self.send_soon(id, conn);
        }
    }
}
