//! Checks a peer from outside the cluster, for `leaseholdd doctor`.
//!
//! The handshake is made without a node id. A peer refuses that, but only after both sides have
//! proved the secret, and it remembers nothing.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};

use super::handshake::{self, Dial, Wire};
use super::{Class, HandshakeError, Identity};
use crate::env::Net;

/// Succeeds if `node` answers at `addr`, which is not a name, and has the same secret.
pub async fn examine(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
) -> Result<(), HandshakeError> {
    let (mut reader, mut writer) = net.connect(addr).await?;
    let me = Identity {
        cluster: ClusterId::UNKNOWN,
        node: NodeId(0),
        disk: DiskId::UNKNOWN,
        boot: 0,
        nonce: [0; 16],
        secret: secret.into(),
        peer_addr: String::new(),
        client_addr: String::new(),
    };
    let (class, challenge) = (Class::Forward, rand::random());
    let dial = Dial { me: &me, to: node, class, shard: ShardId(0), challenge };
    match handshake::dial(&mut Wire::new(&mut reader, &mut writer), dial, &|_| Ok(())).await {
        Ok(_) | Err(HandshakeError::RefusedByPeer { code: ErrorCode::MALFORMED, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
