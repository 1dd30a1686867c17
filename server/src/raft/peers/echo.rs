//! What shows the health of a link to a peer: the time of a request, and the end of the connection.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use openraft::AsyncRuntime;

use super::{Class, PeerError, Peers};
use crate::env::{Clock, Env, MonoTime, Packets};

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
    /// Resolves when a connection for heartbeats has closed.
    pub async fn until_link_closes(&self) {
        self.link_closed.notified().await;
    }

    /// Returns when the connection for heartbeats to a node closed last, and whether there is a new one.
    pub fn link_closed_at(&self, node: NodeId) -> Option<(MonoTime, bool)> {
        let lane = self.lane(node, Class::Heartbeat);
        Some((lane.closed_at.get()?, lane.is_live()))
    }

    /// Sends an empty request on the connection for heartbeats. An error of the peer is an answer too,
    /// unless the peer is still starting.
    pub async fn echo(self: &Rc<Self>, node: NodeId, kind: u8) -> Option<Echo> {
        let ask = async {
            let connection = self.connection(node, Class::Heartbeat).await.ok()?;
            let began = self.clock.now();
            connection.outbox.count_packets();
            let body = match self.queue(&connection, kind, None, |_| {}).ok()?.await {
                Ok(body) => body,
                Err(PeerError::Refused {
                    code: ErrorCode::NOT_READY | ErrorCode::BUSY, ..
                }) => return None,
                Err(PeerError::Refused { .. }) => Vec::new(),
                Err(_) => return None,
            };
            let round_trip = self.clock.now().since(began);
            Some(Echo { round_trip, packets: connection.outbox.take_packets(), body })
        };
        E::Rt::timeout(TIMEOUT, ask).await.ok()?
    }
}
