//! What shows the health of a link to a peer: the time of a request, the end of the connection, and
//! whether a new connection can be made.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use openraft::AsyncRuntime;

use super::lane::{LOOK_UP_WAIT, SILENCE_MAX};
use super::{Class, PeerError, Peers, Rejection};
use crate::env::{Clock, Env, MonoTime, Packets};

/// Longest wait for the connection and the answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The body of a trial's ping. It fills a jumbo frame, because a link may drop only large packets.
static BALLAST: [u8; 9_000] = [0; 9_000];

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

    /// Returns whether a new connection to a node can be made, and carries large packets. An open
    /// connection shows neither a firewall's new rule nor a certificate that is no longer accepted.
    pub async fn can_connect(self: &Rc<Self>, node: NodeId) -> bool {
        let Some(addr) = self.address(node) else {
            return false;
        };
        let made = self.dial(node, Class::Forward, &addr, LOOK_UP_WAIT).await;
        let errors = made.as_ref().err().map_or(&[][..], |failure| &failure.errors);
        for error in errors {
            self.report(node, error);
        }
        self.lane(node, Class::Heartbeat).attempted(errors.iter().find_map(Rejection::of));
        let Ok(made) = made else { return false };
        let answer = self.ask_once(made, peer::PING, &BALLAST, SILENCE_MAX).await;
        matches!(answer, Ok(_) | Err(PeerError::Refused { .. }))
    }

    /// Returns whether the connection for entries to a node works. Makes it first if necessary.
    pub async fn can_send_entries(self: &Rc<Self>, node: NodeId) -> bool {
        self.call(node, Class::Bulk, peer::PING, &BALLAST, TIMEOUT).await.is_ok()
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
