//! The client's side of a connection.
//!
//! Invariants: ids start at 1, rise, and are never reused on one connection; a request is in flight
//! until its final reply. A reply that cannot be decoded ends the connection, because the outcome
//! of its request is then unknown: the caller retries the request elsewhere under its number.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{CloseReason, Counters, NS_PER_MS, in_flight_max, swap_output};
use crate::codec::DecodeError;
use crate::error::ErrorCode;
use crate::frame::{Decoder, EncodeError, MAGIC, VERSION_MAX, VERSION_MIN};
use crate::ids::{ClusterId, RequestId};
use crate::limits::{
    HANDSHAKE_MS_MAX, IDLE_MS_MAX, IN_FLIGHT_MAX, LABEL_LEN_MAX, OUTPUT_LEN_MAX, PING_AFTER_MS,
    REPLY_BODY_MAX,
};
use crate::load::LabelRequest;
use crate::reply::{Reply, ServerHello, TAKES_LABEL};
use crate::request::{ClientHello, ProvedRequest, Request};
use crate::shard::{KEY_HASH, check_shards};
use crate::sorted::SortedSet;

/// What the driver must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// The handshake is complete; requests may be sent.
    Hello(ServerHello),
    /// The answer to a request. Its id stays in flight if another follows (`Reply::is_final`).
    Reply {
        /// The request.
        id: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// The cluster's nodes have changed. The content is that of a new hello from the answering
    /// node.
    News(ServerHello),
    /// An answer that nothing waits for, such as a `Queued` after the outcome; to be ignored.
    Unmatched {
        /// The id it names.
        id: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// The connection is over. Reported once. The outcome of the requests in flight is unknown.
    Closed(CloseReason),
}

/// Why a request was not sent. The output is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The handshake is not complete yet, or the connection is over.
    #[error("the connection is not open")]
    NotOpen,
    /// The connection has `IN_FLIGHT_MAX` unanswered requests; those that renew or end something
    /// have `IN_FLIGHT_RESERVE` more.
    #[error("{IN_FLIGHT_MAX} requests of this connection await their answers")]
    TooManyInFlight,
    /// `OUTPUT_LEN_MAX` bytes of output were not taken yet.
    #[error("the connection has {OUTPUT_LEN_MAX} bytes of unsent requests")]
    OutputFull,
    /// The request does not fit a frame.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    AwaitHello { id: RequestId },
    Open { version: u8 },
    Over,
}

/// A received frame with its decoded body.
struct Received {
    version: u8,
    flags: u16,
    id: RequestId,
    reply: Result<Reply, DecodeError>,
}

/// Adds proofs to operators' requests.
#[derive(Default)]
struct Prover {
    /// The cluster secret. If it is empty, operators' requests are sent without a proof.
    secret: Vec<u8>,
    nonce: Option<[u8; 32]>,
    /// The request for the nonce, until it is answered.
    challenge: Option<RequestId>,
    /// Operators' requests that wait for the nonce. Other requests may overtake them.
    held: Vec<(RequestId, Request)>,
}

impl core::fmt::Debug for Prover {
    /// Omits the secret.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Prover").field("held", &self.held).finish_non_exhaustive()
    }
}

/// The client's side of one connection.
#[derive(Debug)]
pub struct ClientConn {
    prover: Prover,
    /// Until it is sent.
    label: Option<String>,
    cluster: ClusterId,
    phase: Phase,
    decoder: Decoder,
    output: Vec<u8>,
    in_flight: SortedSet<RequestId>,
    last_id: RequestId,
    /// The unanswered ping that keeps the connection open.
    ping: Option<RequestId>,
    /// Whether anything was sent since `tick` last checked whether a ping is due.
    sent: bool,
    ping_ns: u64,
    deadline_ns: u64,
    fed_ns: u64,
    closed: Option<CloseReason>,
    counters: Counters,
}

impl ClientConn {
    /// Creates the state of a new connection, with the hello in its output. `cluster` is the
    /// expected cluster, or `ClusterId::UNKNOWN` for any.
    pub fn new(cluster: ClusterId, auth: Vec<u8>, now_ns: u64) -> Result<Self, EncodeError> {
        let mut conn = Self {
            prover: Prover::default(),
            label: None,
            cluster,
            phase: Phase::Over,
            decoder: Decoder::new(REPLY_BODY_MAX),
            output: Vec::new(),
            in_flight: SortedSet::new(),
            last_id: RequestId(0),
            ping: None,
            sent: false,
            ping_ns: u64::MAX,
            deadline_ns: now_ns.saturating_add(HANDSHAKE_MS_MAX * NS_PER_MS),
            fed_ns: now_ns,
            closed: None,
            counters: Counters::default(),
        };
        let hello = Request::Hello(ClientHello {
            magic: MAGIC,
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            cluster,
            features: 0,
            auth,
        });
        let id = conn.send(&hello)?;
        conn.phase = Phase::AwaitHello { id };
        Ok(conn)
    }

    /// Proves `secret` with every operator's request. Call it before the handshake.
    pub fn prove(&mut self, secret: &[u8]) {
        self.prover.secret = secret.to_vec();
    }

    /// Tells a node that takes it what this client is called. The label follows the first request, so it needs no
    /// packet of its own. Call it before the handshake.
    pub fn introduce(&mut self, label: &str) {
        self.label = (1..=LABEL_LEN_MAX).contains(&label.len()).then(|| label.into());
    }

    /// Queues a request and returns the id of its answers. An operator's request may first have to
    /// wait for the nonce of its proof.
    pub fn request(&mut self, request: &Request) -> Result<RequestId, RequestError> {
        if !self.is_open() {
            return Err(RequestError::NotOpen);
        }
        if self.in_flight.len() >= in_flight_max(request) {
            return Err(RequestError::TooManyInFlight);
        }
        if self.output.len() >= OUTPUT_LEN_MAX {
            return Err(RequestError::OutputFull);
        }
        let id = if request.is_operator() && !self.prover.secret.is_empty() {
            self.send_proved(request)?
        } else {
            self.send(request)?
        };
        self.in_flight.insert(id);
        self.sent = true;
        if let Some(label) = self.label.take() {
            self.send(&Request::Label(LabelRequest { label })).expect("a label fits");
        }
        Ok(id)
    }

    fn send_proved(&mut self, request: &Request) -> Result<RequestId, EncodeError> {
        let id = RequestId(self.last_id.0 + 1);
        match (self.prover.nonce, self.prover.challenge) {
            (Some(nonce), _) => {
                let proved = ProvedRequest::new(&self.prover.secret, &nonce, id, request);
                return self.send(&Request::Proved(proved));
            }
            // The node answered without a nonce.
            (None, None) => return self.send(request),
            (None, Some(_)) => {}
        }
        // Checks now whether the request fits a frame: the proof's length does not depend on the
        // nonce.
        let proved = ProvedRequest::new(&self.prover.secret, &[0; 32], id, request);
        Request::Proved(proved).encode_frame(id, &mut Vec::new())?;
        self.last_id = id;
        self.prover.held.push((id, request.clone()));
        Ok(id)
    }

    /// Sends the requests that waited for the nonce; without proofs if the node has no nonce.
    fn take_nonce(&mut self, reply: &Reply) {
        self.prover.challenge = None;
        if let Reply::Nonce(reply) = reply {
            self.prover.nonce = Some(reply.nonce);
        }
        for (id, request) in core::mem::take(&mut self.prover.held) {
            let request = match &self.prover.nonce {
                Some(nonce) => {
                    Request::Proved(ProvedRequest::new(&self.prover.secret, nonce, id, &request))
                }
                None => request,
            };
            self.put(id, &request).expect("it was found to fit");
        }
    }

    fn send(&mut self, request: &Request) -> Result<RequestId, EncodeError> {
        let id = RequestId(self.last_id.0 + 1);
        self.put(id, request)?;
        self.last_id = id;
        Ok(id)
    }

    fn put(&mut self, id: RequestId, request: &Request) -> Result<(), EncodeError> {
        let before = self.output.len();
        request.encode_frame(id, &mut self.output)?;
        self.counters.frames_out += 1;
        self.counters.bytes_out += (self.output.len() - before) as u64;
        Ok(())
    }

    /// Takes received bytes; poll events afterwards. Discards them if the connection is over.
    pub fn feed(&mut self, bytes: &[u8], now_ns: u64) {
        self.fed_ns = now_ns;
        self.counters.bytes_in += bytes.len() as u64;
        if self.phase != Phase::Over {
            self.decoder.feed(bytes);
        }
    }

    /// Returns the next event; `None` until more bytes have arrived.
    pub fn poll_event(&mut self) -> Option<ClientEvent> {
        loop {
            if self.phase == Phase::Over {
                return self.closed.take().map(ClientEvent::Closed);
            }
            let received = match self.decoder.next() {
                Ok(None) => return None,
                Ok(Some(frame)) => Received {
                    version: frame.version,
                    flags: frame.flags,
                    id: frame.id,
                    reply: Reply::decode(frame.kind, frame.body),
                },
                Err(error) => {
                    self.end(CloseReason::Frame(error));
                    continue;
                }
            };
            self.counters.frames_in += 1;
            if let Some(event) = self.take(received) {
                return Some(event);
            }
        }
    }

    fn take(&mut self, received: Received) -> Option<ClientEvent> {
        let reply = match received.reply {
            Ok(reply) => reply,
            Err(error) => return self.give_up(error.code(), format!("{error}")),
        };
        let Received { id, version, flags, .. } = received;
        match reply {
            Reply::Error(error) if id == RequestId(0) => {
                self.end(CloseReason::RefusedByPeer(error));
                None
            }
            _ => match self.phase {
                Phase::AwaitHello { id: sent } => self.take_hello(sent, id, reply),
                Phase::Open { version: agreed } if version != agreed || flags != 0 => {
                    let message = format!("a frame of version {version}, flags {flags} came");
                    self.give_up(ErrorCode::MALFORMED, message)
                }
                Phase::Open { .. } => match reply {
                    Reply::Hello(hello) if id == RequestId(0) => self.take_news(hello),
                    _ => self.take_reply(id, reply),
                },
                Phase::Over => None,
            },
        }
    }

    fn take_hello(&mut self, sent: RequestId, id: RequestId, reply: Reply) -> Option<ClientEvent> {
        match reply {
            Reply::Error(error) if id == sent => {
                self.end(CloseReason::RefusedByPeer(error));
                None
            }
            Reply::Hello(hello) if id == sent => match self.check_hello(&hello) {
                Ok(()) => {
                    self.phase = Phase::Open { version: hello.version };
                    self.cluster = hello.cluster;
                    self.extend_deadline();
                    self.plan_ping(self.fed_ns);
                    if hello.features & TAKES_LABEL == 0 {
                        self.label = None;
                    }
                    if !self.prover.secret.is_empty() {
                        let challenge = self.send(&Request::Challenge);
                        self.prover.challenge = Some(challenge.expect("an empty body fits"));
                    }
                    Some(ClientEvent::Hello(hello))
                }
                Err((code, message)) => self.give_up(code, message),
            },
            _ => {
                let message = String::from("the first answer is not the one to the hello");
                self.give_up(ErrorCode::HANDSHAKE_EXPECTED, message)
            }
        }
    }

    /// Handles another hello of the node, which may change everything except the cluster.
    fn take_news(&mut self, hello: ServerHello) -> Option<ClientEvent> {
        self.extend_deadline();
        match self.check_hello(&hello) {
            Ok(()) => Some(ClientEvent::News(hello)),
            Err((code, message)) => self.give_up(code, message),
        }
    }

    fn check_hello(&self, hello: &ServerHello) -> Result<(), (ErrorCode, String)> {
        if !(VERSION_MIN..=VERSION_MAX).contains(&hello.version) {
            let message = format!("the node chose version {}", hello.version);
            return Err((ErrorCode::UNSUPPORTED_VERSION, message));
        }
        if self.cluster != ClusterId::UNKNOWN && hello.cluster != self.cluster {
            let message = format!("the node belongs to cluster {}", hello.cluster);
            return Err((ErrorCode::WRONG_CLUSTER, message));
        }
        if hello.key_hash != KEY_HASH {
            let message = format!("the cluster uses key hash {}", hello.key_hash);
            return Err((ErrorCode::UNSUPPORTED_VERSION, message));
        }
        check_shards(hello.shards)
            .map_err(|code| (code, format!("a cluster of {} shards", hello.shards)))
    }

    fn take_reply(&mut self, id: RequestId, reply: Reply) -> Option<ClientEvent> {
        self.extend_deadline();
        if self.ping == Some(id) {
            self.ping = None;
            return None;
        }
        if self.prover.challenge == Some(id) {
            self.take_nonce(&reply);
            return None;
        }
        let known = if reply.is_final() {
            self.in_flight.remove(&id)
        } else {
            self.in_flight.contains(&id)
        };
        Some(if known {
            ClientEvent::Reply { id, reply }
        } else {
            ClientEvent::Unmatched { id, reply }
        })
    }

    fn give_up(&mut self, code: ErrorCode, message: String) -> Option<ClientEvent> {
        self.end(CloseReason::Refused { code, message });
        None
    }

    fn end(&mut self, reason: CloseReason) {
        self.phase = Phase::Over;
        self.closed = Some(reason);
        self.in_flight = SortedSet::new();
        self.ping = None;
        self.decoder = Decoder::new(0);
    }

    fn extend_deadline(&mut self) {
        self.deadline_ns = self.fed_ns.saturating_add(IDLE_MS_MAX * NS_PER_MS);
    }

    fn plan_ping(&mut self, now_ns: u64) {
        self.ping_ns = now_ns.saturating_add(PING_AFTER_MS * NS_PER_MS);
        self.sent = false;
    }

    /// Handles the time: sends a ping if nothing was sent for a while, and ends the connection if a
    /// deadline has passed. Poll events and take output afterwards.
    pub fn tick(&mut self, now_ns: u64) {
        if self.phase == Phase::Over {
            return;
        }
        if now_ns >= self.deadline_ns {
            self.end(match self.phase {
                Phase::Open { .. } => CloseReason::IdleTimeout,
                _ => CloseReason::HandshakeTimeout,
            });
        } else if self.is_open() && now_ns >= self.ping_ns {
            if !self.sent && self.ping.is_none() {
                self.ping = Some(self.send(&Request::Ping).expect("an empty body fits"));
            }
            self.plan_ping(now_ns);
        }
    }

    /// Returns when `tick` has something to do, unless something is received before.
    pub fn next_deadline(&self) -> Option<u64> {
        match self.phase {
            Phase::AwaitHello { .. } => Some(self.deadline_ns),
            Phase::Open { .. } => Some(self.deadline_ns.min(self.ping_ns)),
            Phase::Over => None,
        }
    }

    /// Takes all output. `spare` is a buffer to reuse, ideally that of the previous write.
    pub fn take_output(&mut self, spare: Vec<u8>) -> Vec<u8> {
        swap_output(&mut self.output, spare)
    }

    /// Returns the number of bytes of output not taken yet.
    pub const fn output_len(&self) -> usize {
        self.output.len()
    }

    /// Returns the number of requests without a final answer, excluding the connection's own pings.
    pub fn in_flight_len(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether the handshake is complete and the connection is not over.
    pub const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    /// Returns whether the connection is over.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Returns the connection's traffic so far.
    pub const fn counters(&self) -> Counters {
        self.counters
    }
}
