//! One connection: its open requests, and how long it has been silent.

use std::collections::BTreeSet;

use leasehold_protocol::conn::{ClientConn, ClientEvent};
use leasehold_protocol::ids::{RequestId, ShardId};
use leasehold_protocol::limits::IN_FLIGHT_MAX;
use leasehold_protocol::sorted::SortedMap;

use super::nodes::Target;
use super::{Class, ConnId, ExchangeId};
use crate::clock::BootTime;
use crate::core::limit::Limit;

/// Ids that blocking requests leave to the others, and that those leave to pings.
const IDS_FOR_OTHERS: usize = 256;
const IDS_FOR_PINGS: usize = 16;

/// A request borrows the other lane's connection only while that has fewer open requests than this. A node serves
/// a connection in order, so releases would wait for all the acquires on it. With a lower limit, many small clients
/// would all connect at once after a failover, and their handshakes would slow the new leader.
const BORROWED_MAX: usize = 64;

/// Renewals, cancels and releases get their own connection as soon as bulk traffic could delay them. Until then the
/// first two lanes share one, which saves a handshake, and lets each request carry TCP's acknowledgement of the last reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Acquires, opens and reads.
    Bulk,
    /// Renewals, cancels, releases, closes.
    Control,
    /// Watches, whose events must not delay anything else.
    Stream,
}

impl Lane {
    /// Returns the lane whose connection can stand in for this one's.
    pub(super) const fn partner(self) -> Option<Self> {
        match self {
            Self::Bulk => Some(Self::Control),
            Self::Control => Some(Self::Bulk),
            Self::Stream => None,
        }
    }
}

/// How much the requests on a connection can delay a renewal behind them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Light,
    /// A read, whose answer may be large.
    Read,
    /// A backlog or a listing, which can fill a narrow link for longer than a TTL.
    Heavy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The one that takes the requests for its address and lane.
    Primary,
    /// Takes the requests for which the primary one has no ids left.
    Overflow,
    /// Is being set up beside a silent primary one, and replaces that if it succeeds.
    Rival,
    /// Was replaced, and gets no further requests.
    Retired,
}

/// How far the driver has come with a connection's byte stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamState {
    Dialing,
    /// TCP has connected, and the TLS handshake has not ended.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(dead_code, reason = "only a build with TLS enters this state")
    )]
    Encrypting,
    Open,
}

/// The meaning of a request id on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InFlight {
    /// The answer is not needed.
    Ignored,
    /// A probe; see `detector::search`.
    Probe { shard: ShardId, sent_at: BootTime },
    /// One copy of an exchange's request.
    Exchange {
        exchange: ExchangeId,
        sent_at: BootTime,
        /// A first answer (`queued`) has arrived; another one follows.
        answered: bool,
    },
}

impl InFlight {
    /// The exchange to which this copy belongs.
    pub(super) const fn exchange(&self) -> Option<ExchangeId> {
        match self {
            Self::Exchange { exchange, .. } => Some(*exchange),
            Self::Ignored | Self::Probe { .. } => None,
        }
    }
}

/// A connection and its open requests.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) id: ConnId,
    pub(super) target: Target,
    pub(super) role: Role,
    pub(super) opened_at: BootTime,
    pub(super) lane: Lane,
    /// The protocol state; set once the byte stream is open.
    pub(super) wire: Option<ClientConn>,
    /// The first event of `wire`, if the driver has taken it.
    pub(super) greeting: Option<Box<ClientEvent>>,
    pub(super) last_heard: BootTime,
    /// When bytes last arrived that completed no frame.
    pub(super) last_fragment: Option<BootTime>,
    /// Of the last stream that has begun: when it was sent, and when it was first answered.
    pub(super) last_begun: Option<(BootTime, BootTime)>,
    /// When the last ping was sent.
    pub(super) pinged: Option<BootTime>,
    pub(super) in_flight: SortedMap<RequestId, InFlight>,
    /// Number of acquires that wait on this connection.
    waits: usize,
    /// Exchanges that wait for the connection to be set up.
    pub(super) parked: BTreeSet<ExchangeId>,
    pub(super) stream: StreamState,
    /// Whether the handshake has succeeded.
    pub(super) is_ready: bool,
    /// The driver was asked to write and has not fetched the output yet.
    pub(super) writing: bool,
    /// Whether the partner lane has used it.
    is_shared: bool,
    /// The heaviest traffic since the connection was opened.
    pub(super) traffic: Traffic,
}

impl Conn {
    pub(super) fn new(id: ConnId, target: Target, lane: Lane, role: Role, now: BootTime) -> Self {
        Self {
            id,
            target,
            role,
            opened_at: now,
            lane,
            wire: None,
            greeting: None,
            last_heard: now,
            last_fragment: None,
            last_begun: None,
            pinged: None,
            in_flight: SortedMap::default(),
            waits: 0,
            parked: BTreeSet::new(),
            stream: StreamState::Dialing,
            is_ready: false,
            writing: false,
            is_shared: false,
            traffic: Traffic::Light,
        }
    }

    #[inline]
    pub(super) fn has_room(&self, class: Class) -> bool {
        let reserved = match class {
            // The protocol has a reserve for keepalives, and nodes limit the streams.
            Class::Keepalive | Class::Stream => return true,
            Class::Blocking => IDS_FOR_OTHERS,
            _ => IDS_FOR_PINGS,
        };
        self.in_flight.len() < Limit::RequestsPerConn.of(IN_FLIGHT_MAX - reserved)
    }

    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        self.in_flight.len() >= BORROWED_MAX
    }

    /// Notes a request that was just sent. Returns the lane that now needs a connection of its own.
    #[inline]
    pub(super) fn note_request(&mut self, lane: Lane, traffic: Traffic) -> Option<Lane> {
        let traffic = if self.has_backlog() { Traffic::Heavy } else { traffic };
        let is_borrowed = lane != self.lane;
        let is_heavier = traffic > self.traffic;
        self.is_shared |= is_borrowed;
        self.traffic = self.traffic.max(traffic);
        let is_crowded = self.is_shared && self.traffic > Traffic::Light;
        // The detector may have declined during a storm, so a later or heavier request asks again.
        if is_crowded && (is_borrowed || is_heavier) { self.lane.partner() } else { None }
    }

    /// Whether any open request fits.
    pub(super) fn has(&self, fits: impl Fn(&InFlight) -> bool) -> bool {
        self.in_flight.entries().any(|(_, what)| fits(what))
    }

    /// The ids of the open requests that fit, in ascending order.
    pub(super) fn requests(&self, fits: impl Fn(&InFlight) -> bool) -> Vec<RequestId> {
        self.in_flight.entries().filter(|(_, what)| fits(what)).map(|(id, _)| *id).collect()
    }

    /// Whether no open request on it still matters.
    pub(super) fn is_idle(&self) -> bool {
        self.parked.is_empty() && !self.has(|what| *what != InFlight::Ignored)
    }

    /// Whether a request on it has not had its first answer.
    pub(super) fn has_unanswered(&self) -> bool {
        self.has(|what| matches!(what, InFlight::Exchange { answered: false, .. }))
    }

    /// The exchanges with a request on it, in the order of the requests.
    pub(super) fn open_exchanges(&self) -> Vec<ExchangeId> {
        self.in_flight.entries().filter_map(|(_, what)| what.exchange()).collect()
    }

    /// When the last ping was sent, if nothing has been received since.
    pub(super) fn unanswered_ping(&self) -> Option<BootTime> {
        self.pinged.filter(|sent| self.last_heard < *sent)
    }

    /// Restarts the silence timer, after a time in which silence meant nothing.
    pub(super) const fn quiet_since(&mut self, now: BootTime) {
        self.last_heard = now;
        self.pinged = None;
    }

    /// Returns the state that an answered id had before this answer. The final answer frees the id.
    pub(super) fn take_answered(&mut self, id: RequestId, is_final: bool) -> Option<InFlight> {
        // Apart from streams, which are answered without end, only acquires get two answers.
        let counted = usize::from(self.lane != Lane::Stream);
        if is_final {
            let before = self.in_flight.remove(&id)?;
            let waits = matches!(before, InFlight::Exchange { answered: true, .. });
            self.waits -= if waits { counted } else { 0 };
            return Some(before);
        }
        let what = self.in_flight.get_mut(&id)?;
        let before = *what;
        if let InFlight::Exchange { answered: answered @ false, .. } = what {
            *answered = true;
            self.waits += counted;
        }
        Some(before)
    }

    /// Returns true once when there is output, until the driver has fetched it.
    pub(super) fn starts_writing(&mut self) -> bool {
        let has_output = self.wire.as_ref().is_some_and(|wire| wire.output_len() > 0);
        has_output && !std::mem::replace(&mut self.writing, true)
    }

    /// Whether an acquire or a stream waits on it for news.
    pub(super) fn has_waits(&self) -> bool {
        self.waits > 0 || self.lane == Lane::Stream && !self.in_flight.is_empty()
    }
}
