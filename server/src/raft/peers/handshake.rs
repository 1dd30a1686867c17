//! The handshake of a peer connection: both sides prove the cluster secret, and then each decides
//! whether to accept the other.
//!
//! ```text
//! connecting side                                  accepting side
//!   HELLO  identity, challenge        ───────▶
//!                                     ◀───────  WELCOME  identity, challenge
//!   PROOF  proof                      ───────▶
//!                                     ◀───────  READY    proof, and a refusal if there is one
//!   REFUSAL, only if it refuses       ───────▶
//! ```
//!
//! A proof covers the complete messages of both sides, including both challenges and both
//! identities. The connecting side proves first, so that a stranger who merely connects gets no
//! proof against which to test guessed secrets. While the secret is being replaced, the accepting
//! side answers with whichever of its two secrets was proved.
//!
//! Invariant: nothing that a side says is acted upon before it has proved the secret. Until then, a
//! refusal from it only ends this connection and is logged.

use std::io;

use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::frame::{self, Decoder, Header, MAGIC, VERSION_MAX, VERSION_MIN};
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, RequestId, ShardId};
use leasehold_protocol::member::seat_of;
use leasehold_protocol::peer::{
    self, ADDR_LEN_MAX, HANDSHAKE_BODY_MAX, PeerHello, PeerIdentity, PeerProof, PeerReady,
    PeerRefusal, PeerWelcome,
};
use leasehold_protocol::proof::{self, Proof};

use super::identity::{Class, Identity, PeerInfo};
use crate::env::{ByteReader, ByteWriter};
use crate::tls::Revoked;

/// Why a connection was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The other host refused to open a stream.
    #[error("{0}")]
    NobodyListens(String),
    /// No stream was opened, for another reason.
    #[error("{0}")]
    NotConnected(String),
    /// The two sides did not agree on encryption.
    #[error("{0}")]
    Insecure(String),
    /// A certificate is revoked.
    #[error(transparent)]
    Revoked(Revoked),
    /// The other side has refused this one's certificate after the TLS handshake.
    #[error("the connection broke off in its handshake: {0}")]
    Alerted(String),
    /// The stream ended or failed.
    #[error("the connection broke off in its handshake: {0}")]
    Broken(String),
    /// The bytes are not a handshake.
    #[error("not a peer of Leasehold: {0}")]
    Malformed(String),
    /// This side refused the other one.
    #[error("refused node {node}: {message} [{code}]")]
    Refused {
        /// The refused node.
        node: NodeId,
        /// The code that was sent.
        code: ErrorCode,
        /// The message that was sent with it.
        message: String,
    },
    /// The other side proved the secret and refused this side.
    #[error("the other side refuses this node: {message} [{code}]")]
    RefusedByPeer {
        /// The error code.
        code: ErrorCode,
        /// The message.
        message: String,
    },
    /// The other side refused this side without proving the secret.
    #[error("refused by somebody who did not prove the cluster secret: {} [{code}]", .code.text())]
    RefusedByStranger {
        /// The error code.
        code: ErrorCode,
    },
}

impl HandshakeError {
    /// In TLS 1.3, an alert arrives after the connecting side has finished its handshake.
    fn of_read(error: &io::Error) -> Self {
        match Revoked::of(error) {
            Some(revoked) => Self::Revoked(revoked),
            None if error.kind() == io::ErrorKind::InvalidData => Self::Alerted(error.to_string()),
            None => Self::Broken(error.to_string()),
        }
    }

    /// Returns whether the other side runs, and refuses this node.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::RefusedByPeer { .. } | Self::Revoked(_) | Self::Alerted(_))
    }

    /// Returns whether the accepting side has refused this side's proof of the secret.
    pub fn is_other_secret(&self) -> bool {
        matches!(self, Self::RefusedByStranger { code: ErrorCode::AUTH_FAILED })
    }
}

impl From<io::Error> for HandshakeError {
    /// Converts the error of `Net::connect`.
    fn from(error: io::Error) -> Self {
        if let Some(revoked) = Revoked::of(&error) {
            return Self::Revoked(revoked);
        }
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::NobodyListens(error.to_string()),
            io::ErrorKind::InvalidData => Self::Insecure(error.to_string()),
            _ => Self::NotConnected(error.to_string()),
        }
    }
}

/// Decides whether to accept the other side's identity, before any proof is sent to it.
pub(super) type Judge<'a> = &'a dyn Fn(&PeerIdentity) -> Result<(), Refusal>;

/// A refusal: a code and a sentence for a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) code: ErrorCode,
    pub(super) message: String,
}

impl Refusal {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(super) fn of(self, node: NodeId) -> HandshakeError {
        HandshakeError::Refused { node, code: self.code, message: self.message }
    }
}

/// The ends of a stream while they shake hands, and what was read beyond.
pub(super) struct Wire<'a, R, W> {
    pub(super) reader: &'a mut R,
    pub(super) writer: &'a mut W,
    pub(super) decoder: Decoder,
}

impl<'a, R: ByteReader, W: ByteWriter> Wire<'a, R, W> {
    pub(super) fn new(reader: &'a mut R, writer: &'a mut W) -> Self {
        Self { reader, writer, decoder: Decoder::new(HANDSHAKE_BODY_MAX) }
    }

    pub(super) async fn send<T: Body>(&mut self, kind: u8, body: &T) -> Result<(), HandshakeError> {
        let mut bytes = Vec::new();
        let header = Header::new(kind, RequestId(0));
        codec::encode_frame(header, body, super::examine::ANSWER_LEN_MAX, &mut bytes)
            .map_err(|error| HandshakeError::Malformed(error.to_string()))?;
        self.write(&bytes).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), HandshakeError> {
        let written = self.writer.write_all(bytes).await;
        written.map_err(|error| HandshakeError::Broken(error.to_string()))
    }

    /// Receives the next frame. A refusal instead of it is an error.
    pub(super) async fn receive<T: Body>(&mut self, kind: u8) -> Result<T, HandshakeError> {
        let body = self.frame(kind).await?;
        codec::decode(&body).map_err(|error| HandshakeError::Malformed(error.to_string()))
    }

    async fn frame(&mut self, kind: u8) -> Result<Vec<u8>, HandshakeError> {
        let mut bytes = [0; 1024];
        loop {
            let next = self.decoder.next();
            if let Some(frame) = next.map_err(|e| HandshakeError::Malformed(e.to_string()))? {
                return expect(kind, &frame);
            }
            let read = self.reader.read(&mut bytes).await;
            match read.map_err(|error| HandshakeError::of_read(&error))? {
                0 => return Err(HandshakeError::Broken("the stream ended".to_owned())),
                read => self.decoder.feed(&bytes[..read]),
            }
        }
    }

    /// Sends the refusal to the other side and ends the connection.
    async fn refuse(&mut self, node: NodeId, refusal: Refusal) -> HandshakeError {
        let Refusal { code, message } = refusal;
        let body = PeerRefusal { code, message };
        let _broken = self.send(peer::REFUSAL, &body).await;
        HandshakeError::Refused { node, code, message: body.message }
    }
}

fn expect(kind: u8, frame: &frame::Frame<'_>) -> Result<Vec<u8>, HandshakeError> {
    if frame.kind == kind {
        return Ok(frame.body.to_vec());
    }
    if frame.kind != peer::REFUSAL {
        let text = format!("a frame of kind {} where {kind} belongs", frame.kind);
        return Err(HandshakeError::Malformed(text));
    }
    match codec::decode::<PeerRefusal>(frame.body) {
        Ok(PeerRefusal { code, .. }) => Err(HandshakeError::RefusedByStranger { code }),
        Err(error) => Err(HandshakeError::Malformed(error.to_string())),
    }
}

/// What the connecting side needs for its handshake.
pub(super) struct Dial<'a> {
    pub(super) me: &'a Identity,
    pub(super) to: NodeId,
    pub(super) class: Class,
    pub(super) shard: ShardId,
    pub(super) challenge: [u8; 32],
}

/// The connecting side.
pub(super) async fn dial<R: ByteReader, W: ByteWriter>(
    wire: &mut Wire<'_, R, W>,
    dial: Dial<'_>,
    judge: Judge<'_>,
) -> Result<PeerInfo, HandshakeError> {
    let hello = PeerHello {
        magic: MAGIC,
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        lane: dial.class.lane(),
        shard: dial.shard,
        from: dial.me.public(),
        to: dial.to,
        challenge: dial.challenge,
    };
    wire.send(peer::HELLO, &hello).await?;
    let welcome: PeerWelcome = wire.receive(peer::WELCOME).await?;
    let transcript = Transcript::new(&hello, &welcome);
    let proof = transcript.prove(&dial.me.secret, CONNECTING, None);
    wire.send(peer::PROOF, &PeerProof { proof }).await?;
    let ready: PeerReady = wire.receive(peer::READY).await?;
    let node = welcome.from.node;
    let refusal = ready.refusal;
    if let Err(refusal) =
        transcript.check(&dial.me.secret, ACCEPTING, refusal.as_ref(), &ready.proof)
    {
        return Err(wire.refuse(node, refusal).await);
    }
    if let Some(PeerRefusal { code, message }) = refusal {
        return Err(HandshakeError::RefusedByPeer { code, message });
    }
    if dial.class == Class::Inquiry {
        return Ok(info(dial.me, welcome.from, dial.class));
    }
    let verdict = check_expected(dial.me.cluster, dial.to, node)
        .and_then(|()| check_identity(dial.me, &welcome.from))
        .and_then(|()| judge(&welcome.from));
    if let Err(refusal) = verdict {
        return Err(wire.refuse(node, refusal).await);
    }
    Ok(info(dial.me, welcome.from, dial.class))
}

/// The accepting side.
pub(super) async fn accept<R: ByteReader, W: ByteWriter>(
    wire: &mut Wire<'_, R, W>,
    me: &Identity,
    challenge: [u8; 32],
    judge: Judge<'_>,
) -> Result<PeerInfo, HandshakeError> {
    let hello: PeerHello = wire.receive(peer::HELLO).await?;
    let node = hello.from.node;
    let class = match check_hello(&hello) {
        Ok(class) => class,
        Err(refusal) => return Err(wire.refuse(node, refusal).await),
    };
    let welcome = PeerWelcome { version: VERSION_MAX, from: me.public(), challenge };
    let transcript = Transcript::new(&hello, &welcome);
    wire.send(peer::WELCOME, &welcome).await?;
    let proof: PeerProof = wire.receive(peer::PROOF).await?;
    let check = |secret: &[u8]| transcript.check(secret, CONNECTING, None, &proof.proof);
    let previous = me.previous_secret.as_deref().filter(|previous| check(previous).is_ok());
    let secret = previous.unwrap_or(&me.secret);
    if let Err(refusal) = check(secret) {
        return Err(wire.refuse(node, refusal).await);
    }
    let expected = check_expected(hello.from.cluster, hello.to, me.node);
    // A removed node may know only earlier ids of its peers, and must still learn of its removal.
    let is_in_seat = matches!(&expected, Err(refusal) if refusal.code == ErrorCode::NODE_ID_USED);
    let admit = || {
        (if is_in_seat { Ok(()) } else { expected.clone() })
            .and_then(|()| check_identity(me, &hello.from))
            .and_then(|()| judge(&hello.from))
            .and(expected.clone())
    };
    // A question changes nothing, so it may come from a node that is refused otherwise.
    let verdict = if class == Class::Inquiry { expected.clone() } else { admit() };
    let refusal = verdict.err().map(|Refusal { code, message }| PeerRefusal { code, message });
    let proof = transcript.prove(secret, ACCEPTING, refusal.as_ref());
    wire.send(peer::READY, &PeerReady { proof, refusal: refusal.clone() }).await?;
    match refusal {
        None => Ok(info(me, hello.from, class)),
        Some(PeerRefusal { code, message }) => Err(HandshakeError::Refused { node, code, message }),
    }
}

fn info(me: &Identity, identity: PeerIdentity, class: Class) -> PeerInfo {
    let joined = identity.cluster == me.cluster && me.cluster != ClusterId::UNKNOWN;
    PeerInfo { identity, class, joined }
}

fn check_hello(hello: &PeerHello) -> Result<Class, Refusal> {
    if hello.magic != MAGIC {
        return Err(Refusal::new(ErrorCode::MALFORMED, "the hello does not open with the magic"));
    }
    if hello.version_min > VERSION_MAX || hello.version_max < VERSION_MIN {
        let (theirs, theirs_max) = (hello.version_min, hello.version_max);
        let text =
            format!("versions {theirs} to {theirs_max} there, {VERSION_MIN} to {VERSION_MAX} here");
        return Err(Refusal::new(ErrorCode::UNSUPPORTED_VERSION, text));
    }
    Class::of_lane(hello.lane)
        .ok_or_else(|| Refusal::new(ErrorCode::MALFORMED, format!("no lane {}", hello.lane)))
}

/// A caller without a cluster knows only the configured ids, so it may address a seat.
fn check_expected(callers: ClusterId, expected: NodeId, actual: NodeId) -> Result<(), Refusal> {
    if expected == actual || callers == ClusterId::UNKNOWN && expected == seat_of(actual) {
        return Ok(());
    }
    if seat_of(expected) == seat_of(actual) && actual > expected {
        let text = format!("node {expected} has lost its data, and is here as node {actual}");
        return Err(Refusal::new(ErrorCode::NODE_ID_USED, text));
    }
    let text = format!("node {expected} was expected at this address, node {actual} is here");
    Err(Refusal::new(ErrorCode::NO_SUCH_NODE, text))
}

fn check_identity(me: &Identity, other: &PeerIdentity) -> Result<(), Refusal> {
    let known = |cluster| cluster != ClusterId::UNKNOWN;
    if known(me.cluster) && known(other.cluster) && me.cluster != other.cluster {
        let text = format!("cluster {} there, cluster {} here", other.cluster, me.cluster);
        return Err(Refusal::new(ErrorCode::WRONG_CLUSTER, text));
    }
    if other.disk == DiskId::UNKNOWN || other.node == NodeId(0) {
        return Err(Refusal::new(ErrorCode::MALFORMED, "it lacks a node id or a disk id"));
    }
    if other.disk == me.disk {
        let text = format!("the data directory {} is this node's own: a copy of it", me.disk);
        return Err(Refusal::new(ErrorCode::FOREIGN_DISK, text));
    }
    if other.node == me.node {
        let text = format!("node id {} is this node's own", me.node);
        return Err(Refusal::new(ErrorCode::FOREIGN_DISK, text));
    }
    if other.peer_addr.len() > ADDR_LEN_MAX || other.client_addr.len() > ADDR_LEN_MAX {
        return Err(Refusal::new(ErrorCode::MALFORMED, "an address is too long"));
    }
    Ok(())
}

const ACCEPTING: &str = "leasehold peer, accepting side";
const CONNECTING: &str = "leasehold peer, connecting side";

/// The messages of both sides, over which the proofs are computed.
struct Transcript {
    hello: Vec<u8>,
    welcome: Vec<u8>,
}

impl Transcript {
    fn new(hello: &PeerHello, welcome: &PeerWelcome) -> Self {
        Self { hello: codec::encode(hello), welcome: codec::encode(welcome) }
    }

    fn prove(&self, secret: &[u8], side: &str, refusal: Option<&PeerRefusal>) -> Proof {
        let refusal = refusal.map(codec::encode).unwrap_or_default();
        proof::prove(secret, side, &[&self.hello, &self.welcome, &refusal])
    }

    fn check(
        &self,
        secret: &[u8],
        side: &str,
        refusal: Option<&PeerRefusal>,
        proof: &Proof,
    ) -> Result<(), Refusal> {
        let refusal = refusal.map(codec::encode).unwrap_or_default();
        if proof::is_proved(secret, side, &[&self.hello, &self.welcome, &refusal], proof) {
            return Ok(());
        }
        Err(Refusal::new(ErrorCode::AUTH_FAILED, "the cluster secret was not proved"))
    }
}
