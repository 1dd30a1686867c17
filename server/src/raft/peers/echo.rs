//! Times one request to a peer, for the health of the link.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use openraft::AsyncRuntime;

use super::{Class, PeerError, Peers};
use crate::env::{Clock, Env, Packets};

/// Longest wait for the connection and the answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The answer to a probe.
#[derive(Debug)]
pub struct Echo {
    /// The time from the request to the answer, without the time to connect.
    pub round_trip: Duration,
    /// What the connection has sent and lost since the previous probe.
    pub packets: Packets,
    /// The answer; empty if it was an error.
    pub body: Vec<u8>,
}

impl<E: Env> Peers<E> {
    /// Sends an empty request on the connection for heartbeats. An error of the peer is an answer too.
    pub async fn echo(self: &Rc<Self>, node: NodeId, kind: u8) -> Option<Echo> {
        let ask = async {
            let connection = self.connection(node, Class::Heartbeat).await.ok()?;
            let began = self.clock.now();
            connection.outbox.count_packets();
            let body = match self.queue(&connection, kind, None, |_| {}).ok()?.await {
                Ok(body) => body,
                Err(PeerError::Refused { .. }) => Vec::new(),
                Err(_) => return None,
            };
            let round_trip = self.clock.now().since(began);
            Some(Echo { round_trip, packets: connection.outbox.take_packets(), body })
        };
        E::Rt::timeout(TIMEOUT, ask).await.ok()?
    }
}
