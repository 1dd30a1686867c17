//! Checks a peer from outside the cluster, for `leaseholdd doctor`.
//!
//! The handshake is made without a node id. A peer refuses that, but only after both sides have
//! proved the secret, and it remembers nothing. To ask about a node, `doctor` sends that node's disk
//! id, and its node id in place of the boot number. The text of the refusal is the answer.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::peer::PeerIdentity;

use super::handshake::{self, Dial, Refusal, Wire};
use super::{Class, HandshakeError, Identity, Peers};
use crate::env::{Env, Net};

/// The node id in the handshake of `doctor`.
pub(super) const DOCTOR: NodeId = NodeId(0);

/// What a peer knows about a node and its data directory. A later variant outweighs an earlier one,
/// which may come from a peer that lags behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The peer itself belongs to no cluster yet.
    NoCluster,
    /// The peer runs 0.2.0 or earlier, and does not say.
    Untold,
    /// The cluster has never had a node with this id.
    Unknown,
    /// The node is a member, with this data directory.
    Member,
    /// The node is a member, with another data directory.
    OtherDisk,
    /// The node was removed.
    Removed,
}

impl Verdict {
    /// Other releases compare these texts, so they must never change.
    fn text(self) -> &'static str {
        match self {
            Self::NoCluster => "a check by `leaseholdd doctor`: no cluster yet",
            Self::Untold => "",
            Self::Unknown => "a check by `leaseholdd doctor`: not a member",
            Self::Member => "a check by `leaseholdd doctor`: a member",
            Self::OtherDisk => "a check by `leaseholdd doctor`: another data directory",
            Self::Removed => "a check by `leaseholdd doctor`: removed",
        }
    }

    fn of(text: &str) -> Self {
        let told = [Self::NoCluster, Self::Unknown, Self::Member, Self::OtherDisk, Self::Removed];
        told.into_iter().find(|verdict| verdict.text() == text).unwrap_or(Self::Untold)
    }
}

impl<E: Env> Peers<E> {
    pub(super) fn answer_doctor(&self, asked: &PeerIdentity) -> Refusal {
        let node = NodeId(asked.boot);
        let verdict = match self.book.borrow().get(&node).and_then(|known| known.disk) {
            _ if self.removed.borrow().contains(&node) => Verdict::Removed,
            Some(disk) if disk == asked.disk => Verdict::Member,
            Some(_) => Verdict::OtherDisk,
            None if self.identity.borrow().cluster == ClusterId::UNKNOWN => Verdict::NoCluster,
            None => Verdict::Unknown,
        };
        Refusal::new(ErrorCode::MALFORMED, verdict.text())
    }
}

/// Succeeds if `node` answers at `addr`, which is not a name, and has the same secret. Returns its
/// verdict on the node `about` with the data directory `disk`.
pub async fn examine(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
    (about, disk): (NodeId, DiskId),
) -> Result<Verdict, HandshakeError> {
    let (mut reader, mut writer) = net.connect(addr).await?;
    let me = Identity {
        cluster: ClusterId::UNKNOWN,
        node: DOCTOR,
        disk,
        boot: about.0,
        nonce: [0; 16],
        secret: secret.into(),
        previous_secret: None,
        peer_addr: String::new(),
        client_addr: String::new(),
    };
    let (class, challenge) = (Class::Forward, rand::random());
    let dial = Dial { me: &me, to: node, class, shard: ShardId(0), challenge };
    match handshake::dial(&mut Wire::new(&mut reader, &mut writer), dial, &|_| Ok(())).await {
        Ok(_) => Ok(Verdict::Untold),
        Err(HandshakeError::RefusedByPeer { code: ErrorCode::MALFORMED, message }) => {
            Ok(Verdict::of(&message))
        }
        Err(error) => Err(error),
    }
}
