//! Both sides of the exchange of capabilities, which is the first request on each connection. The
//! rules are in `leasehold_protocol::peer::envelope`.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::peer::envelope::{
    self, CANVASS, CAPABILITIES, CLOCK, Capabilities, DEADLINES, ROLL_CALL, SNAPSHOT_PLACE,
    WallClock,
};

use super::{Class, Connection, PeerError, Peers};
use crate::env::{Clock as _, Env};

/// The id of the exchange on each connection. Other requests have higher ids.
pub(super) const EXCHANGE_ID: u64 = 1;

impl Connection {
    /// Sends this node's capabilities. Nothing waits for the answer, so an election gains no round
    /// trip.
    pub(super) fn ask_capabilities(&self) {
        let write = |out: &mut Vec<u8>| envelope::wrap(CAPABILITIES, &Capabilities::CURRENT, out);
        let _closed = self.outbox.push(peer::ENVELOPE, EXCHANGE_ID, None, write);
    }

    /// Takes the answer to the exchange. A peer that lacks anything of the last release
    /// gets no further request on this connection, and none of its answers counts.
    pub(super) fn check_capabilities(&self, answer: Result<Vec<u8>, PeerError>) {
        let theirs = answer.ok().and_then(|body| codec::decode::<Capabilities>(&body).ok());
        if !theirs.is_some_and(|theirs| theirs.contains(Capabilities::REQUIRED)) {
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
        self.call_on(Class::Forward, node, subkind, message).await
    }

    async fn call_on<T: Body>(
        self: &Rc<Self>,
        class: Class,
        node: NodeId,
        subkind: u16,
        message: &T,
    ) -> Result<Vec<u8>, PeerError> {
        let connection = self.connection_to(node, None, class).await?;
        let write = |out: &mut Vec<u8>| envelope::wrap(subkind, message, out);
        self.queue(&connection, peer::ENVELOPE, None, write)?.await
    }

    /// Returns the capabilities of the process that answers for a member now. Has no time limit.
    pub(crate) async fn capabilities_of(
        self: &Rc<Self>,
        node: NodeId,
    ) -> Result<Capabilities, PeerError> {
        let own = self.capabilities.get();
        if node == self.node() {
            return Ok(own);
        }
        decode(&self.call_on(Class::Heartbeat, node, CAPABILITIES, &own).await?)
    }

    /// The same for a node that is no member yet.
    pub(crate) async fn capabilities_at(
        self: &Rc<Self>,
        node: NodeId,
        addr: &str,
        timeout: Duration,
    ) -> Result<Capabilities, PeerError> {
        let mut body = Vec::new();
        envelope::wrap(CAPABILITIES, &self.capabilities.get(), &mut body);
        decode(&self.ask_at(node, addr, peer::ENVELOPE, &body, timeout).await?)
    }

    /// Returns the time of day at a node with `LEVEL_3`. Asks on the connection that has just carried the votes,
    /// because a new leader's requests wait for the answer. Has no time limit.
    pub(crate) async fn wall_ms_of(self: &Rc<Self>, node: NodeId) -> Result<u64, PeerError> {
        let own = WallClock(self.clock.wall_ms());
        let WallClock(wall_ms) = decode(&self.call_on(Class::Heartbeat, node, CLOCK, &own).await?)?;
        Ok(wall_ms)
    }

    /// Answers the request in an envelope that is for no shard.
    pub(super) fn answer_envelope(&self, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        match envelope::open(body).ok_or(ErrorCode::MALFORMED)? {
            // No answer depends on the sender's capabilities yet, so they are not kept.
            (CAPABILITIES, _) => Ok(codec::encode(&self.capabilities.get())),
            (CLOCK, _) => Ok(codec::encode(&WallClock(self.clock.wall_ms()))),
            _ => Err(ErrorCode::UNKNOWN_KIND),
        }
    }
}

fn decode<T: Body>(answer: &[u8]) -> Result<T, PeerError> {
    codec::decode(answer).map_err(|_| PeerError::Malformed)
}

/// Returns whether the message in an envelope is answered by a shard.
pub(super) fn is_for_shard(body: &[u8]) -> bool {
    matches!(envelope::open(body), Some((DEADLINES | SNAPSHOT_PLACE | CANVASS | ROLL_CALL, _)))
}
