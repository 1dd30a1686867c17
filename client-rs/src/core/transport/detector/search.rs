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
//!   copies of everything, because each answer of the doubted node gives its probe more time.
//! - A node that does not answer gets at most one probe per `RttEstimator::hedge_delay`. Otherwise the probes of many
//!   clients would keep a new leader too busy to answer, and so cause more probes.
//! - A copy is sent only to a node that has just proved that it can answer.
//! - A read begins no search and gets no copy while its connection is bringing a large answer.
//!
//! Only requests that may run twice are copied: numbered commands, releases, renewals, linearizable reads, and
//! the opening of a lease, whose second lease is closed. Stale reads, watches and operators' requests are not.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;

use super::{Action, Context, Detector, Service};
use crate::clock::BootTime;
use crate::core::transport::conn::Lane;
use crate::core::transport::nodes::Target;
use crate::core::transport::{ConnId, retry};

/// How long a search goes on after the last request that was not answered in time.
const SEARCH_FOR: Duration = Duration::from_millis(2_500);
/// Every so many turns, a search asks the suspect again and connects to a node that has no
/// connection yet.
const TURNS_PER_ROUND: u32 = 4;

/// A search for a node that can answer for a shard.
#[derive(Debug)]
pub(super) struct Search {
    /// The address whose node did not answer in time.
    doubted: Target,
    began: BootTime,
    ends: BootTime,
    next_turn: BootTime,
    /// How often other nodes were asked.
    turns: u32,
    /// The address asked last.
    asked: Target,
    /// When each connection got its last probe, if that has no answer.
    probes: BTreeMap<ConnId, BootTime>,
}

impl Search {
    pub(super) const fn due(&self) -> BootTime {
        self.next_turn
    }

    /// Whether the doubted node has had its time, and is a suspect.
    const fn asks_others(&self) -> bool {
        self.turns > 0
    }

    /// Returns a probe, unless the connection has one that still has time to be answered.
    fn probe(
        &mut self,
        shard: ShardId,
        conn: ConnId,
        now: BootTime,
        delay: Duration,
    ) -> Option<Action> {
        self.probes.retain(|_, sent_at| now.since(*sent_at) <= delay);
        if self.probes.contains_key(&conn) {
            return None;
        }
        self.probes.insert(conn, now);
        Some(Action::Probe { shard, conn })
    }
}

impl Detector {
    /// Signal: a request for this shard has had no answer on this connection for longer than usual.
    pub(in crate::core::transport) fn late(
        &mut self,
        context: &mut Context<'_>,
        shard: ShardId,
        conn: ConnId,
    ) {
        let now = context.now;
        let doubted = context.conns[conn].target;
        let ends = now.after(SEARCH_FOR);
        if let Some(search) = self.searches.get_mut(&shard) {
            search.ends = ends;
        } else if self.alternatives(context.nodes, doubted).next().is_some() {
            let search = Search {
                doubted,
                began: now,
                ends,
                next_turn: now.after(self.rtt.hedge_delay()),
                turns: 0,
                asked: context.nodes.any_target(context.rng),
                probes: BTreeMap::from([(conn, now)]),
            };
            self.searches.insert(shard, search);
            self.actions.push_back(Action::Probe { shard, conn });
        }
    }

    pub(super) fn search_due(&mut self, context: &mut Context<'_>, shard: ShardId) {
        let mut search = self.searches.remove(&shard).expect("it is due");
        let delay = self.rtt.hedge_delay();
        if context.now >= search.ends {
            return;
        }
        if context.now.since(search.next_turn) > delay {
            // This process was paused, and the answer may be waiting unread.
            search.next_turn = context.now.after(delay);
        } else {
            self.ask_next(context, shard, &mut search);
        }
        self.searches.insert(shard, search);
    }

    /// Asks the next node, because none has answered yet.
    fn ask_next(&mut self, context: &mut Context<'_>, shard: ShardId, search: &mut Search) {
        let Context { nodes, conns, now, .. } = *context;
        let Search { doubted, asked, began, .. } = *search;
        search.turns += 1;
        self.depose(context, doubted, Service::Shard(shard));
        let other = self.others(nodes, asked, doubted).find_map(|target| conns.ready(target));
        if let Some(conn) = other {
            search.asked = conns[conn].target;
            self.actions.extend(search.probe(shard, conn, now, self.rtt.hedge_delay()));
        }
        if other.is_none() || search.turns.is_multiple_of(TURNS_PER_ROUND) {
            // Besides the other node, not in its place: that one is the likelier to answer.
            if let Some(conn) = conns.ready(doubted) {
                self.actions.extend(search.probe(shard, conn, now, self.rtt.hedge_delay()));
            }
            self.connect_further(context, asked, doubted, began);
        }
        self.sense_silence(context);
        search.next_turn =
            now.after(self.rtt.scaled_for_news(retry::pause(search.turns, context.rng)));
    }

    /// Sends a probe on a connection that has just become ready, for each search under way.
    pub(super) fn join_searches(&mut self, context: &Context<'_>, conn: ConnId) {
        if context.conns[conn].lane == Lane::Stream {
            return;
        }
        for (shard, search) in self.searches.iter_mut().filter(|(_, search)| search.asks_others()) {
            self.actions.extend(search.probe(*shard, conn, context.now, self.rtt.hedge_delay()));
        }
    }

    /// Signal: a node has answered a probe with an error.
    pub(in crate::core::transport) fn probe_failed(
        &mut self,
        now: BootTime,
        shard: ShardId,
        conn: ConnId,
        sent_at: BootTime,
        code: ErrorCode,
    ) {
        let Some(search) = self.searches.get_mut(&shard) else { return };
        if search.probes.get(&conn) == Some(&sent_at) {
            search.probes.remove(&conn);
        }
        if search.asks_others() || sent_at < search.began {
            return;
        }
        if matches!(code, ErrorCode::BUSY | ErrorCode::TOO_MANY_IN_FLIGHT) {
            // The node is alive and already overloaded.
            self.searches.remove(&shard);
        } else {
            search.next_turn = now;
        }
    }

    /// Signal: a node has served a probe or a request that needs the shard's majority.
    pub(in crate::core::transport) fn served(
        &mut self,
        context: &Context<'_>,
        shard: ShardId,
        conn: ConnId,
        sent_at: BootTime,
    ) {
        let target = context.conns[conn].target;
        self.trust(context, target, Service::Shard(shard));
        let Some(search) = self.searches.get_mut(&shard) else { return };
        let is_doubted = context.nodes.is_same_node(target, search.doubted);
        // The node may have failed since it answered a request from before the search.
        let is_proof = sent_at >= search.began;
        if is_doubted && is_proof {
            self.searches.remove(&shard);
        } else if is_doubted {
            // It works through its requests, and the probe is behind them.
            search.turns = 0;
            search.next_turn = context.now.after(self.rtt.hedge_delay());
        } else if is_proof && search.asks_others() {
            self.searches.remove(&shard);
            self.actions.push_back(Action::Hedge { shard, conn });
        }
    }
}
