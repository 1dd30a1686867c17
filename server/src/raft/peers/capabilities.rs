//! Both sides of the exchange of capabilities, which is the first request on each connection. The
//! rules are in `leasehold_protocol::peer::envelope`.

use std::rc::Rc;

use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::peer::envelope::{
    self, CANVASS, CAPABILITIES, Capabilities, DEADLINES, ROLL_CALL, SNAPSHOT_PLACE,
};

use super::{Class, Connection, PeerError, Peers};
use crate::env::Env;

/// The id of the exchange on each connection. Other requests have higher ids.
pub(super) const EXCHANGE_ID: u64 = 1;

impl Connection {
    /// Sends this node's capabilities. Nothing waits for the answer, so an election gains no round
    /// trip.
    pub(super) fn ask_capabilities(&self) {
        let write = |out: &mut Vec<u8>| envelope::wrap(CAPABILITIES, &Capabilities::CURRENT, out);
        let _closed = self.outbox.push(peer::ENVELOPE, EXCHANGE_ID, None, write);
    }

    /// Returns the peer's capabilities. They are known once the peer has answered any request, and
    /// are empty until then, so that the caller uses what every release understands.
    pub(crate) fn capabilities(&self) -> Capabilities {
        self.capabilities.get()
    }

    /// Stores the answer to the exchange. An older node refuses it with `unknown_kind`, or with
    /// `not_ready` while it starts or has no cluster.
    pub(super) fn learn_capabilities(&self, answer: Result<Vec<u8>, PeerError>) {
        let capabilities = answer.ok().and_then(|body| codec::decode(&body).ok());
        self.capabilities.set(capabilities.map_or(Capabilities::NONE, Capabilities::with_implied));
    }
}

impl<E: Env> Peers<E> {
    /// Returns whether a node has the capability. Has no time limit.
    pub(crate) async fn is_capable(
        self: &Rc<Self>,
        node: NodeId,
        capability: Capabilities,
    ) -> Result<bool, PeerError> {
        let connection = self.connection_to(node, None, Class::Forward).await?;
        if !connection.capabilities().contains(capability) {
            // On a new connection, the node's capabilities arrive before this answer.
            self.queue(&connection, peer::PING, None, |_| {})?.await?;
        }
        Ok(connection.capabilities().contains(capability))
    }

    /// Returns the capabilities of a node that answers now. Has no time limit.
    pub(crate) async fn capabilities_of(
        self: &Rc<Self>,
        node: NodeId,
    ) -> Result<Capabilities, PeerError> {
        let connection = self.connection_to(node, None, Class::Forward).await?;
        self.queue(&connection, peer::PING, None, |_| {})?.await?;
        Ok(connection.capabilities())
    }

    /// Sends a message in an envelope if the node has the capability, and returns the answer. Has no
    /// time limit.
    pub(crate) async fn call_if_capable<T: Body>(
        self: &Rc<Self>,
        node: NodeId,
        capability: Capabilities,
        subkind: u16,
        message: &T,
    ) -> Result<Option<Vec<u8>>, PeerError> {
        if !self.is_capable(node, capability).await? {
            return Ok(None);
        }
        let connection = self.connection_to(node, None, Class::Forward).await?;
        let write = |out: &mut Vec<u8>| envelope::wrap(subkind, message, out);
        self.queue(&connection, peer::ENVELOPE, None, write)?.await.map(Some)
    }
}

/// Returns whether the message in an envelope is answered by a shard.
pub(super) fn is_for_shard(body: &[u8]) -> bool {
    matches!(envelope::open(body), Some((DEADLINES | SNAPSHOT_PLACE | CANVASS | ROLL_CALL, _)))
}

/// Answers the request in any other envelope.
pub(super) fn answer_envelope(body: &[u8], own: Capabilities) -> Result<Vec<u8>, ErrorCode> {
    match envelope::open(body).ok_or(ErrorCode::MALFORMED)? {
        // No answer depends on the sender's capabilities yet, so they are not kept.
        (CAPABILITIES, _) => Ok(codec::encode(&own)),
        _ => Err(ErrorCode::UNKNOWN_KIND),
    }
}
