//! A transport among nodes that have no state, on a network that retransmits like TCP.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::frame::Decoder;
use leasehold_protocol::ids::{
    ClusterId, HoldSetVersion, LeaseId, NodeId, Revision, Secret, ShardId,
};
use leasehold_protocol::lease::validity;
use leasehold_protocol::limits::CLIENT_BODY_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{
    ErrorReply, NodeAddress, OutcomeReply, RenewReply, Reply, ServerHello,
};
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};

use crate::clock::BootTime;
use crate::core::transport::conn::Lane;
use crate::core::transport::{Answer, Class, ConnId, Event, Exchange, Output, Timing, Transport};
use crate::credentials::Credentials;
use crate::error::Failure;

pub(super) const SHARD: ShardId = ShardId(0);
const FIRST_RETRANSMISSION: Duration = ms(200);

pub(super) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Packets are dropped.
    Silent,
    /// The host acknowledges all packets, but the node does not run.
    Frozen,
    /// Packets are rejected.
    Crashed,
    /// The node answers, but has no majority.
    CutOff,
}

struct Link {
    node: u64,
    is_open: bool,
    unread: Decoder,
    /// When the next packet reaches the node.
    arrives_at: BootTime,
    retransmission: Duration,
}

pub(super) struct World {
    transport: Transport<Class>,
    pub(super) now: BootTime,
    nodes: u64,
    pub(super) faults: BTreeMap<u64, Fault>,
    pub(super) round_trip: Duration,
    links: BTreeMap<ConnId, Link>,
    /// The last successful answer for each class.
    pub(super) served: BTreeMap<Class, Answer>,
    /// When each connection was begun.
    pub(super) dials: Vec<BootTime>,
    /// When each connection first lost a request other than a probe.
    pub(super) drops: BTreeMap<ConnId, BootTime>,
    ttl: Duration,
    keepalive_at: BootTime,
}

impl World {
    pub(super) fn new(nodes: u64, seed: u64) -> Self {
        let timing = Timing { connect: ms(1_000), attempt: ms(2_000), call: ms(10_000) };
        let endpoints = (1..=nodes).map(|node| node.to_string()).collect();
        let mut transport = Transport::new(timing, Credentials::default(), endpoints, seed);
        let now = BootTime(1_000_000_000_000);
        transport.set_time(now);
        Self {
            transport,
            now,
            nodes,
            faults: BTreeMap::new(),
            round_trip: ms(1),
            links: BTreeMap::new(),
            served: BTreeMap::new(),
            dials: Vec::new(),
            drops: BTreeMap::new(),
            ttl: Duration::ZERO,
            keepalive_at: BootTime::NEVER,
        }
    }

    /// Starts a request that waits at its node for ever.
    pub(super) fn wait(&mut self, class: Class) {
        self.transport.submit(Exchange::new(class, class, Some(SHARD), BootTime::NEVER));
    }

    /// Sends a keepalive every third of this TTL.
    pub(super) fn keep_alive(&mut self, ttl: Duration) {
        self.ttl = ttl;
        self.keepalive_at = self.now;
        self.transport.allow_for_ttl(ttl);
    }

    /// Returns the number of open requests on the connections of a lane.
    pub(super) fn open_on(&self, lane: Lane) -> usize {
        let conns = self.transport.conns.all().filter(|conn| conn.lane == lane);
        conns.map(|conn| conn.open_exchanges().len()).sum()
    }

    fn submit_keepalive(&mut self) {
        self.keepalive_at = BootTime::NEVER;
        let keepalive = Exchange::new(
            Class::Keepalive,
            Class::Keepalive,
            Some(SHARD),
            self.now.after(self.ttl),
        );
        let id = self.transport.submit(keepalive.with_attempt_timeout(self.ttl / 6));
        if let Some(last) = self.served.get(&Class::Keepalive) {
            self.transport.set_needed_by(id, last.sent_at.after(validity(self.ttl)));
        }
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Returns whether the condition came true in time.
    pub(super) fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now.after(limit);
        loop {
            self.drain();
            if is_done(self) {
                return true;
            }
            let timer = self.transport.next_deadline(end).unwrap_or(end).min(self.keepalive_at);
            self.now = self
                .links
                .values()
                .map(|link| link.arrives_at)
                .fold(timer, BootTime::min)
                .max(self.now);
            self.transport.set_time(self.now);
            if self.now == end {
                return false;
            } else if let Some((&conn, _)) =
                self.links.iter().find(|(_, link)| link.arrives_at <= self.now)
            {
                self.arrive(conn);
            } else if self.keepalive_at <= self.now {
                self.submit_keepalive();
            } else {
                self.transport.handle_timeout();
            }
        }
    }

    fn drain(&mut self) {
        while let Some(event) = self.transport.poll_event() {
            self.handle(event);
        }
        while let Some(output) = self.transport.poll_output() {
            let arrives_at = self.now.after(self.round_trip);
            match output {
                Output::Connect { conn, addr } => {
                    let node = addr.parse().expect("a number");
                    let unread = Decoder::new(CLIENT_BODY_MAX);
                    self.links.insert(
                        conn,
                        Link {
                            node,
                            is_open: false,
                            unread,
                            arrives_at,
                            retransmission: ms(1_000),
                        },
                    );
                    self.dials.push(self.now);
                }
                Output::Write { conn } => {
                    let link = self.links.get_mut(&conn).expect("it is open");
                    let bytes = self.transport.take_output(conn, Vec::new());
                    link.unread.feed(&bytes);
                    if self.faults.get(&link.node) == Some(&Fault::Silent) && !is_probe(&bytes) {
                        self.drops.entry(conn).or_insert(self.now);
                    }
                    if link.arrives_at == BootTime::NEVER {
                        link.arrives_at = arrives_at;
                    }
                }
                Output::Inspect { conn } => {
                    if self.links[&conn].retransmission > FIRST_RETRANSMISSION {
                        self.transport.conn_stuck();
                        return self.drain();
                    }
                }
                Output::Close { conn } => drop(self.links.remove(&conn)),
            }
        }
    }

    fn handle(&mut self, event: Event<Class>) {
        match event {
            Event::ReadyToSend(slot) => {
                let item = RenewItem {
                    lease: LeaseId(1),
                    secret: Secret([0; 16]),
                    version: HoldSetVersion(0),
                };
                let request = match self.transport.tag_mut(slot.id) {
                    Class::Keepalive => Request::Renew(RenewRequest {
                        shard: SHARD,
                        timeout_ms: slot.timeout_ms,
                        items: vec![item],
                    }),
                    // The transport does not look into requests, so any can stand for a wait.
                    _ => Request::Health,
                };
                assert!(self.transport.send(slot, &request));
            }
            Event::Progress { answer, .. } if self.transport.is_present(answer) => {
                self.served.insert(*self.transport.tag_mut(answer.id), answer);
            }
            Event::AttemptFailed(refusal) => {
                self.transport.retry(&refusal);
            }
            Event::Finished(finished) => {
                assert_eq!(finished.tag, Class::Keepalive);
                self.served.extend(finished.answer.map(|answer| (Class::Keepalive, answer)));
                self.keepalive_at =
                    finished.answer.map_or(self.now, |answer| answer.sent_at.after(self.ttl / 3));
            }
            _ => {}
        }
    }

    fn arrive(&mut self, conn: ConnId) {
        let mut link = self.links.remove(&conn).expect("just found");
        match self.faults.get(&link.node) {
            Some(Fault::Crashed) => {
                return self.transport.conn_down(conn, &Failure::unreachable("reset"));
            }
            Some(Fault::Silent) => {
                link.arrives_at = self.now.after(link.retransmission);
                link.retransmission *= 2;
            }
            Some(Fault::Frozen) if link.is_open => {
                link.arrives_at = self.now.after(self.round_trip);
            }
            _ => {
                link.arrives_at = BootTime::NEVER;
                link.retransmission = FIRST_RETRANSMISSION;
                self.serve(conn, &mut link);
            }
        }
        self.links.insert(conn, link);
    }

    fn serve(&mut self, conn: ConnId, link: &mut Link) {
        if !link.is_open {
            link.is_open = true;
            return self.transport.conn_up(conn);
        }
        let mut replies = Vec::new();
        while let Some(frame) = link.unread.next().expect("a sound frame") {
            let request = Request::decode(frame.kind, frame.body).expect("a sound body");
            self.reply(link.node, &request).encode_frame(frame.id, &mut replies).expect("it fits");
        }
        self.transport.feed(conn, &replies);
    }

    fn reply(&self, node: u64, request: &Request) -> Reply {
        let has_majority =
            !self.faults.contains_key(&node) && 2 * (self.faults.len() as u64) < self.nodes;
        let leader =
            NodeId((1..=self.nodes).find(|node| !self.faults.contains_key(node)).unwrap_or(0));
        let address = |node: u64| NodeAddress { node: NodeId(node), client_addr: node.to_string() };
        match request {
            Request::Hello(_) => Reply::Hello(ServerHello {
                version: 1,
                cluster: ClusterId([7; 16]),
                cluster_name: String::new(),
                node: NodeId(node),
                shards: 1,
                key_hash: 1,
                features: 0,
                nodes: (1..=self.nodes).map(address).collect(),
                leaders: Vec::new(),
                server_version: String::new(),
            }),
            Request::Ping | Request::Unwatch(_) => Reply::Pong,
            _ if !has_majority => Reply::Error(ErrorReply::new(ErrorCode::NO_QUORUM, "")),
            Request::Renew(_) => Reply::Renewed(RenewReply { results: Vec::new(), leader }),
            _ => Reply::Outcome(OutcomeReply {
                outcome: Outcome::Queued { position: 0, revision: Revision(1) },
                leader,
            }),
        }
    }
}

fn is_probe(bytes: &[u8]) -> bool {
    let mut decoder = Decoder::new(CLIENT_BODY_MAX);
    decoder.feed(bytes);
    let frame = decoder.next().expect("a sound frame").expect("a whole one");
    matches!(Request::decode(frame.kind, frame.body), Ok(Request::Renew(renew)) if renew.items.is_empty())
}
