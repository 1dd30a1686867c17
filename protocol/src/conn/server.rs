//! The server's side of a client connection.
//!
//! Invariants: only a hello is accepted before the driver calls `accept`. Every request passed to
//! the driver is in flight until its final answer, and no id is in flight twice. At most
//! `IN_FLIGHT_MAX` requests are in flight, plus `IN_FLIGHT_RESERVE` that only renew or end
//! something. A malformed body fails only its own request; a malformed frame, or an answer that
//! could not be matched, ends the connection.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{CloseReason, Counters, NS_PER_MS, in_flight_max, swap_output};
use crate::access::AccessReply;
use crate::codec::DecodeError;
use crate::error::ErrorCode;
use crate::frame::{Decoder, EncodeError, FrameError, MAGIC, VERSION_MAX, VERSION_MIN};
use crate::ids::{ClusterId, RequestId};
use crate::kind;
use crate::limits::{
    CLIENT_BODY_MAX, HANDSHAKE_MS_MAX, HELLO_BODY_MAX, IDLE_MS_MAX, OUTPUT_LEN_HIGH, OUTPUT_LEN_MAX,
};
use crate::reply::{ChallengeReply, ErrorReply, Reply, ServerHello};
use crate::request::{ClientHello, ProvedRequest, Request};
use crate::sorted::SortedSet;

/// Time after which a client that exceeded a limit may retry, in milliseconds.
const RETRY_AFTER_MS: u32 = 50;

/// What the driver must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerEvent {
    /// A hello with a suitable version and cluster. The driver checks `auth` and calls `accept` or
    /// `refuse`; no request is read before.
    Hello(ClientHello),
    /// A request, in flight from now on; the driver answers with `reply`.
    Request {
        /// The id for the reply.
        id: RequestId,
        /// The request; never `Hello`, `Ping`, `Label`, `Challenge` or `Proved`. For an operator's request,
        /// the cluster secret was proved, except after `without_proofs`.
        request: Request,
        /// The length of its frame's body, in bytes.
        len: usize,
    },
    /// The connection is over: write the remaining output, then close the stream. Reported once;
    /// pending replies are dropped.
    Closed(CloseReason),
}

/// What happened to a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It is in the output.
    Sent,
    /// The reply was too long, or too much output was waiting: the output has an error instead.
    Replaced(ErrorCode),
    /// No request waits for it: the id is not in flight, or the connection is over.
    Dropped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    AwaitHello,
    HelloPending { id: RequestId, version: u8 },
    Open { version: u8 },
    Over,
}

/// A received frame with its decoded body.
struct Received {
    version: u8,
    kind: u8,
    flags: u16,
    id: RequestId,
    len: usize,
    request: Result<Request, DecodeError>,
}

/// Checks the proofs of operators' requests.
struct Operators {
    /// Whether operators' requests need a proof; otherwise the driver checks who sends them.
    must_prove: bool,
    /// The cluster secret. If it is empty, all operators' requests are refused.
    secret: Arc<[u8]>,
    /// The secret that is being replaced.
    previous: Option<Arc<[u8]>>,
    nonce: [u8; 32],
    /// Id of the last proved request. Ids must ascend, so that each proof counts only once.
    last: RequestId,
}

impl core::fmt::Debug for Operators {
    /// Omits the secret.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Operators").field("last", &self.last).finish_non_exhaustive()
    }
}

/// The server's side of one client connection.
#[derive(Debug)]
pub struct ServerConn {
    operators: Operators,
    label: String,
    /// See `report_first_ping`.
    reports_ping: bool,
    cluster: ClusterId,
    phase: Phase,
    decoder: Decoder,
    output: Vec<u8>,
    in_flight: SortedSet<RequestId>,
    /// Deadline for the next complete frame.
    deadline_ns: u64,
    /// The time of the last `feed`.
    fed_ns: u64,
    closed: Option<CloseReason>,
    counters: Counters,
}

impl ServerConn {
    /// Creates the state of a connection that a node of `cluster` has just accepted
    /// (`ClusterId::UNKNOWN` while the node waits for its admission).
    pub fn new(cluster: ClusterId, now_ns: u64) -> Self {
        Self {
            operators: Operators {
                must_prove: true,
                secret: Arc::from([]),
                previous: None,
                nonce: [0; 32],
                last: RequestId(0),
            },
            label: String::new(),
            reports_ping: false,
            cluster,
            phase: Phase::AwaitHello,
            decoder: Decoder::new(HELLO_BODY_MAX),
            output: Vec::new(),
            in_flight: SortedSet::new(),
            deadline_ns: now_ns.saturating_add(HANDSHAKE_MS_MAX * NS_PER_MS),
            fed_ns: now_ns,
            closed: None,
            counters: Counters { frames_in: 0, bytes_in: 0, frames_out: 0, bytes_out: 0 },
        }
    }

    /// Accepts operators' requests that prove `secret`. `nonce` must be random and unique to this
    /// connection.
    #[must_use]
    pub fn with_operators(mut self, secret: Arc<[u8]>, nonce: [u8; 32]) -> Self {
        self.operators =
            Operators { must_prove: true, secret, previous: None, nonce, last: RequestId(0) };
        self
    }

    /// Also accepts proofs of a secret that is being replaced. Call it after `with_operators`.
    #[must_use]
    pub fn with_previous_secret(mut self, previous: Option<Arc<[u8]>>) -> Self {
        self.operators.previous = previous;
        self
    }

    /// Hands operators' requests over without a proof, because the driver knows who the client is
    /// and what it may do.
    #[must_use]
    pub fn without_proofs(mut self) -> Self {
        self.operators.must_prove = false;
        self
    }

    /// Takes received bytes; poll events afterwards. Discards them if the connection is over.
    pub fn feed(&mut self, bytes: &[u8], now_ns: u64) {
        self.fed_ns = now_ns;
        self.counters.bytes_in += bytes.len() as u64;
        if self.phase != Phase::Over {
            self.decoder.feed(bytes);
        }
    }

    /// Returns the next event. `None` until more bytes have arrived, the hello was answered, or
    /// output was taken: poll again after each of these.
    pub fn poll_event(&mut self) -> Option<ServerEvent> {
        loop {
            if self.phase == Phase::Over {
                return self.closed.take().map(ServerEvent::Closed);
            }
            if !self.wants_frames() {
                return None;
            }
            let received = match self.decoder.next() {
                Ok(None) => return None,
                Ok(Some(frame)) => Received {
                    version: frame.version,
                    kind: frame.kind,
                    flags: frame.flags,
                    id: frame.id,
                    len: frame.body.len(),
                    request: Request::decode(frame.kind, frame.body),
                },
                Err(error) => {
                    self.fail(error);
                    continue;
                }
            };
            self.counters.frames_in += 1;
            let event = match self.phase {
                Phase::Open { version } => self.take_request(version, received),
                _ => self.take_hello(received),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    /// Returns whether to read from the stream. False while received requests are waiting, because
    /// the hello is not answered yet or the client does not take its replies.
    pub fn wants_frames(&self) -> bool {
        match self.phase {
            Phase::AwaitHello | Phase::Open { .. } => self.output.len() < OUTPUT_LEN_HIGH,
            Phase::HelloPending { .. } | Phase::Over => false,
        }
    }

    fn fail(&mut self, error: FrameError) {
        // Another protocol's peer could not read our answer.
        if !matches!(error, FrameError::Foreign(_)) {
            self.send_error(RequestId(0), ErrorReply::new(error.code(), format!("{error}")));
        }
        self.end(CloseReason::Frame(error));
    }

    fn take_hello(&mut self, received: Received) -> Option<ServerEvent> {
        let hello = match received.request {
            Ok(Request::Hello(hello)) => hello,
            Err(error) if received.kind == kind::HELLO => {
                self.refuse_as(received.id, ErrorReply::new(error.code(), format!("{error}")));
                return None;
            }
            _ => {
                let message = if kind::is_peer(received.kind) {
                    String::from("this is the client port, and a node's frame came")
                } else {
                    format!("the first frame is {}", kind::name(received.kind))
                };
                let error = ErrorReply::new(ErrorCode::HANDSHAKE_EXPECTED, message);
                self.refuse_as(received.id, error);
                return None;
            }
        };
        match self.check_hello(&hello) {
            Ok(version) => {
                self.phase = Phase::HelloPending { id: received.id, version };
                Some(ServerEvent::Hello(hello))
            }
            Err(error) => {
                self.refuse_as(received.id, error);
                None
            }
        }
    }

    /// Returns the common protocol version, or the error for a client with which there is none.
    fn check_hello(&self, hello: &ClientHello) -> Result<u8, ErrorReply> {
        if hello.magic != MAGIC {
            return Err(ErrorReply::new(ErrorCode::MALFORMED, "the hello's magic is not ours"));
        }
        let version = hello.version_max.min(VERSION_MAX);
        if version < hello.version_min.max(VERSION_MIN) {
            let (min, max) = (hello.version_min, hello.version_max);
            let message = format!(
                "this node speaks versions {VERSION_MIN} to {VERSION_MAX}, the client {min} to {max}"
            );
            return Err(ErrorReply::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
        if hello.cluster == ClusterId::UNKNOWN || hello.cluster == self.cluster {
            return Ok(version);
        }
        if self.cluster == ClusterId::UNKNOWN {
            let message = "this node waits for its admission to a cluster";
            return Err(ErrorReply::new(ErrorCode::NOT_READY, message));
        }
        let message = format!(
            "this node belongs to cluster {}, the client expects {}",
            self.cluster, hello.cluster
        );
        Err(ErrorReply::new(ErrorCode::WRONG_CLUSTER, message))
    }

    /// Answers the hello; requests are read from now on. The version in `hello` is set to the
    /// negotiated one. Does nothing unless a hello is waiting for its answer.
    pub fn accept(&mut self, mut hello: ServerHello) {
        let Phase::HelloPending { id, version } = self.phase else { return };
        hello.version = version;
        self.phase = Phase::Open { version };
        self.decoder.set_body_max(CLIENT_BODY_MAX);
        self.extend_deadline();
        self.send(id, &Reply::Hello(hello)).expect("a cluster's nodes and shards fit a reply");
    }

    /// Sends the hello again, because the cluster's nodes have changed. Returns false if the
    /// connection is not open or its client does not take its replies; try again later.
    pub fn news(&mut self, mut hello: ServerHello) -> bool {
        let Phase::Open { version } = self.phase else { return false };
        if self.output.len() >= OUTPUT_LEN_HIGH {
            return false;
        }
        hello.version = version;
        self.send(RequestId(0), &Reply::Hello(hello)).expect("it fitted the first time");
        true
    }

    /// Ends the connection with an error: either the answer to a hello, or a notice that belongs to
    /// no request, such as `shutting_down`.
    pub fn refuse(&mut self, error: ErrorReply) {
        match self.phase {
            Phase::HelloPending { id, .. } => self.refuse_as(id, error),
            Phase::AwaitHello | Phase::Open { .. } => self.refuse_as(RequestId(0), error),
            Phase::Over => {}
        }
    }

    /// If the client's first request is a ping, makes that an event, which the driver must answer. That does not
    /// apply once the client has asked for the nonce that operators need.
    pub const fn report_first_ping(&mut self) {
        self.reports_ping = true;
    }

    fn take_request(&mut self, version: u8, mut received: Received) -> Option<ServerEvent> {
        let (id, len) = (received.id, received.len);
        self.extend_deadline();
        if self.in_flight.contains(&id) {
            // An error under this id would be taken for the answer to the first request.
            let message = format!("request id {id} is in flight already");
            self.refuse_as(RequestId(0), ErrorReply::new(ErrorCode::MALFORMED, message));
            return None;
        }
        if let Err(error) = self.check_request(version, &mut received) {
            self.send_error(id, error);
            return None;
        }
        match received.request {
            Ok(Request::Ping) if !self.reports_ping => {
                self.send(id, &Reply::Pong).expect("an empty body fits");
                None
            }
            Ok(Request::Label(told)) => {
                self.label = told.label;
                None
            }
            Ok(Request::Challenge) => {
                self.reports_ping &= !self.operators.must_prove;
                let nonce = Reply::Nonce(ChallengeReply { nonce: self.operators.nonce });
                self.send(id, &nonce).expect("a nonce fits");
                None
            }
            Ok(request) => {
                self.reports_ping = false;
                self.in_flight.insert(id);
                Some(ServerEvent::Request { id, request, len })
            }
            Err(error) => {
                self.send_error(id, ErrorReply::new(error.code(), format!("{error}")));
                None
            }
        }
    }

    /// Replaces a proved request with its content. Requests are large, so no other one is moved.
    fn check_request(&mut self, version: u8, received: &mut Received) -> Result<(), ErrorReply> {
        let malformed = |message: String| Err(ErrorReply::new(ErrorCode::MALFORMED, message));
        if received.version != version {
            let message = format!(
                "a frame of version {} came on a connection of version {version}",
                received.version
            );
            return Err(ErrorReply::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
        if received.flags != 0 {
            return malformed(format!("flags {:#06x} are not defined", received.flags));
        }
        if received.id == RequestId(0) {
            return malformed(String::from("a request's id is never 0"));
        }
        let Ok(request) = &mut received.request else { return Ok(()) };
        if let Request::Proved(proved) = request {
            *request = self.open_proved(received.id, proved)?;
        } else if self.operators.must_prove && request.is_operator() {
            return Err(self.proof_required());
        }
        match request {
            Request::Hello(_) => malformed(String::from("the hello was made before")),
            Request::Ping | Request::Label(_) | Request::Challenge => Ok(()),
            _ if self.in_flight.len() >= in_flight_max(request) => {
                let message =
                    format!("{} requests of this connection await answers", self.in_flight.len());
                let error = ErrorReply::new(ErrorCode::TOO_MANY_IN_FLIGHT, message);
                Err(ErrorReply { retry_after_ms: RETRY_AFTER_MS, ..error })
            }
            _ => Ok(()),
        }
    }

    fn proof_required(&self) -> ErrorReply {
        let code = ErrorCode::PROOF_REQUIRED;
        if self.operators.secret.is_empty() {
            let message = "this node has no cluster secret, so it refuses operators' commands: set \
                           secret-file";
            return ErrorReply::new(code, message);
        }
        ErrorReply::new(code, code.text())
    }

    /// Checks a proved request and returns the operator's request in it.
    fn open_proved(
        &mut self,
        id: RequestId,
        proved: &ProvedRequest,
    ) -> Result<Request, ErrorReply> {
        let Operators { secret, previous, nonce, last, .. } = &mut self.operators;
        if secret.is_empty() {
            return Err(self.proof_required());
        }
        let proves = |secret: &[u8]| proved.is_right(secret, nonce, id);
        if id <= *last || !(proves(secret) || previous.as_deref().is_some_and(proves)) {
            return Err(ErrorReply::new(ErrorCode::AUTH_FAILED, ErrorCode::AUTH_FAILED.text()));
        }
        *last = id;
        match Request::decode(proved.kind, &proved.body) {
            Ok(request) if request.is_operator() => Ok(request),
            Ok(_) => {
                let message = "only operators' requests may be sent with a proof";
                Err(ErrorReply::new(ErrorCode::MALFORMED, message))
            }
            Err(error) => Err(ErrorReply::new(error.code(), format!("{error}"))),
        }
    }

    /// Answers a request in flight. The id is free afterwards, unless another reply follows
    /// (`Queued`).
    pub fn reply(&mut self, id: RequestId, reply: &Reply) -> Answer {
        let known = if reply.is_final() {
            self.in_flight.remove(&id)
        } else {
            self.in_flight.contains(&id)
        };
        if !known || !matches!(self.phase, Phase::Open { .. }) {
            return Answer::Dropped;
        }
        if self.output.len() >= OUTPUT_LEN_MAX && is_read(reply) {
            let message = "too many unread replies wait on this connection";
            let error = ErrorReply::new(ErrorCode::BUSY, message);
            self.send_error(id, ErrorReply { retry_after_ms: RETRY_AFTER_MS, ..error });
            return Answer::Replaced(ErrorCode::BUSY);
        }
        match self.send(id, reply) {
            Ok(()) => Answer::Sent,
            Err(error) => {
                let message = format!("the answer does not fit a frame: {error}");
                self.send_error(id, ErrorReply::new(ErrorCode::FRAME_TOO_LARGE, message));
                Answer::Replaced(ErrorCode::FRAME_TOO_LARGE)
            }
        }
    }

    fn send(&mut self, id: RequestId, reply: &Reply) -> Result<(), EncodeError> {
        let before = self.output.len();
        reply.encode_frame(id, &mut self.output)?;
        self.counters.frames_out += 1;
        self.counters.bytes_out += (self.output.len() - before) as u64;
        Ok(())
    }

    fn send_error(&mut self, id: RequestId, error: ErrorReply) {
        self.send(id, &Reply::Error(error)).expect("an error's message is bounded");
    }

    fn refuse_as(&mut self, id: RequestId, error: ErrorReply) {
        let reason = CloseReason::Refused { code: error.code, message: error.message.clone() };
        self.send_error(id, error);
        self.end(reason);
    }

    fn end(&mut self, reason: CloseReason) {
        self.phase = Phase::Over;
        self.closed = Some(reason);
        self.in_flight = SortedSet::new();
        self.decoder = Decoder::new(0);
    }

    /// Frees everything that is stored, once the stream has ended. Replies are dropped from now on.
    pub fn discard(&mut self) {
        self.phase = Phase::Over;
        self.closed = None;
        self.in_flight = SortedSet::new();
        self.decoder = Decoder::new(0);
        self.output = Vec::new();
    }

    fn extend_deadline(&mut self) {
        self.deadline_ns = self.fed_ns.saturating_add(IDLE_MS_MAX * NS_PER_MS);
    }

    /// Takes all output. `spare` is a buffer to reuse, ideally that of the previous write. Poll
    /// events again afterwards.
    pub fn take_output(&mut self, spare: Vec<u8>) -> Vec<u8> {
        swap_output(&mut self.output, spare)
    }

    /// Returns how much memory the output and incomplete frames take, in bytes.
    pub fn buffered_len(&self) -> usize {
        self.output.capacity() + self.decoder.buffer_capacity()
    }

    /// Frees the memory that is kept for later output and frames.
    pub fn give_back(&mut self) {
        self.output.shrink_to_fit();
        self.decoder.shrink();
    }

    /// Returns the number of bytes of output not taken yet.
    pub const fn output_len(&self) -> usize {
        self.output.len()
    }

    /// Handles the time: ends the connection if a deadline has passed. Poll events afterwards.
    pub fn tick(&mut self, now_ns: u64) {
        if self.phase == Phase::Over || now_ns < self.deadline_ns {
            return;
        }
        let reason = match self.phase {
            Phase::Open { .. } => CloseReason::IdleTimeout,
            _ => CloseReason::HandshakeTimeout,
        };
        let code = match self.phase {
            Phase::Open { .. } => ErrorCode::DEADLINE,
            _ => ErrorCode::HANDSHAKE_EXPECTED,
        };
        self.send_error(RequestId(0), ErrorReply::new(code, format!("{reason}")));
        self.end(reason);
    }

    /// Returns when `tick` has something to do, unless a frame is received before.
    pub fn next_deadline(&self) -> Option<u64> {
        (self.phase != Phase::Over).then_some(self.deadline_ns)
    }

    /// Returns what the client calls itself; empty if it has not told.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns the number of requests without a final answer.
    pub fn in_flight_len(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether this request has no final answer yet.
    pub fn is_in_flight(&self, id: RequestId) -> bool {
        self.in_flight.contains(&id)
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

/// True for the replies that can be long and whose request changed nothing.
const fn is_read(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Keys(_)
            | Reply::Sessions(_)
            | Reply::History(_)
            | Reply::Waiters(_)
            | Reply::Health(_)
            | Reply::Load(_)
            | Reply::Access(AccessReply::Policy(_) | AccessReply::Credentials(_))
            | Reply::Holds(_)
            | Reply::Claim(_)
            | Reply::Backup(_)
            | Reply::Status(_)
    )
}
