//! Sends one request to a node that is not in the address book, at an address that is not stored.
//!
//! The request has a connection of its own. The caller decides whether the node belongs to the
//! cluster; until then nothing about the node is stored here.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use openraft::AsyncRuntime;

use super::dial::NotReached;
use super::identity::Class;
use super::lane::read_answers;
use super::link::{Connection, Inbox};
use super::{HandshakeError, PeerError, Peers};
use crate::env::{Clock, Env};

/// How long to wait for the node's name: longer than a resolver waits for a dead name server, and
/// shorter than the operator's client waits by default.
const LOOK_UP_WAIT: Duration = Duration::from_secs(7);

impl<E: Env> Peers<E> {
    /// Sends a request to `node` at `addr` over a new connection. Once it is made, the answer may
    /// take up to `timeout`.
    pub async fn ask_at(
        self: &Rc<Self>,
        node: NodeId,
        addr: &str,
        kind: u8,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let made = self.dial(node, Class::Forward, addr, LOOK_UP_WAIT).await;
        self.ask_once(made.map_err(refused)?, kind, body, timeout).await
    }

    /// Sends a request on a new connection, and then closes that.
    pub(super) async fn ask_once(
        &self,
        (connection, inbox): (Rc<Connection>, Inbox<E>),
        kind: u8,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let asked =
            connection.request(kind, self.clock.now(), None, |out| out.extend_from_slice(body));
        let reading = connection.clone();
        drop(E::Rt::spawn(async move {
            read_answers(&reading, inbox).await;
            reading.fail_all();
        }));
        let answered = match asked {
            Ok(answer) => E::Rt::timeout(timeout, answer).await,
            Err(error) => Ok(Err(error)),
        };
        connection.fail_all();
        answered.unwrap_or(Err(PeerError::TimedOut))
    }
}

fn refused(NotReached { reason, errors, .. }: NotReached) -> PeerError {
    let refusal = errors.into_iter().find_map(|error| match error {
        HandshakeError::Refused { code, message, .. }
        | HandshakeError::RefusedByPeer { code, message } => {
            Some(PeerError::Refused { code, message })
        }
        HandshakeError::NobodyListens(_)
        | HandshakeError::NotConnected(_)
        | HandshakeError::Insecure(_)
        | HandshakeError::Revoked(_)
        | HandshakeError::Alerted(_)
        | HandshakeError::Broken(_)
        | HandshakeError::Malformed(_)
        | HandshakeError::RefusedByStranger { .. } => None,
    });
    refusal.unwrap_or(PeerError::Unreachable(reason))
}
