//! Why a peer that runs is not connected, for the health of the cluster.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;

use super::{Class, HandshakeError, Peers};
use crate::env::Env;

/// Why the handshake with a peer fails until an operator acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The cluster knows the peer by another data directory.
    ForeignDisk,
    /// The peer has lost its data, and has taken a new id.
    Rejoins,
    /// The peer's certificate is revoked.
    Revoked,
    /// The two nodes have no secret in common.
    OtherSecret,
    /// They do not agree on encryption for another reason.
    Tls,
}

impl Rejection {
    pub(super) fn of(error: &HandshakeError) -> Option<Self> {
        match error {
            HandshakeError::Refused { code: ErrorCode::FOREIGN_DISK, .. } => {
                Some(Self::ForeignDisk)
            }
            HandshakeError::RefusedByPeer { code: ErrorCode::NODE_ID_USED, .. } => {
                Some(Self::Rejoins)
            }
            HandshakeError::Revoked(crate::tls::Revoked::Peer) => Some(Self::Revoked),
            HandshakeError::Insecure(_)
            | HandshakeError::RefusedByStranger {
                code: ErrorCode::TLS_REQUIRED | ErrorCode::CERTIFICATE_REQUIRED,
            } => Some(Self::Tls),
            _ => error.is_other_secret().then_some(Self::OtherSecret),
        }
    }
}

impl<E: Env> Peers<E> {
    /// Returns why the latest attempts to connect to a node have failed, if the node runs.
    pub fn rejection(&self, node: NodeId) -> Option<Rejection> {
        self.lanes.borrow().get(&(node, Class::Heartbeat))?.rejection()
    }
}
