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

    /// Takes the answer to the exchange. This is the only place that asks for a peer's release: one that lacks
    /// anything gets no further request on this connection, and none of its answers counts.
    pub(super) fn check_capabilities(&self, answer: Result<Vec<u8>, PeerError>) {
        let theirs = answer.ok().and_then(|body| codec::decode::<Capabilities>(&body).ok());
        if !theirs.is_some_and(|theirs| theirs.contains(Capabilities::CURRENT)) {
            tracing::error!(peer = self.info.node().0, "{}", PeerError::TooOld);
            self.is_too_old.set(true);
        }
    }
}

impl<E: Env> Peers<E> {
    /// Sends a message in an envelope, and returns the answer. Has no time limit.
    pub(crate) async fn call_in_envelope<T: Body>(
        self: &Rc<Self>,
        node: NodeId,
        subkind: u16,
        message: &T,
    ) -> Result<Vec<u8>, PeerError> {
        let connection = self.connection_to(node, None, Class::Forward).await?;
        let write = |out: &mut Vec<u8>| envelope::wrap(subkind, message, out);
        self.queue(&connection, peer::ENVELOPE, None, write)?.await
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
