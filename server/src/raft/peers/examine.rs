//! Checks a peer from outside the cluster, for `leaseholdd doctor`.
//!
//! The handshake is made without a node id. A peer refuses that, but only after both sides have
//! proved the secret, and it remembers nothing. To ask about a node, `doctor` sends that node's disk
//! id, and its node id in place of the boot number. The text of the refusal is the answer. To ask
//! about the health of the cluster, it sends `HEALTH` as its client address, and likewise `TLS`.

use data_encoding::BASE64;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::health::HealthReply;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::peer::{HANDSHAKE_BODY_MAX, PeerIdentity};

use super::handshake::{self, Dial, Refusal, Wire};
use super::{Class, HandshakeError, Identity, Peers};
use crate::admin::Setting;
use crate::env::{Env, Net};

/// The node id in the handshake of `doctor`.
pub(super) const DOCTOR: NodeId = NodeId(0);
/// The question about the cluster's health. The answer is this text, then a `HealthReply` in Base64.
const HEALTH: &str = "health:";
/// The question about the node's CAs and revocation lists. The answer has a list of `Setting`.
const TLS: &str = "tls:";
/// The question of an empty node about its seat. The answer has a `SeatAnswer`.
pub(super) const SEAT: &str = "seat:";
/// Length of an answer that fits into a frame of the handshake, in bytes.
const ANSWER_LEN_MAX: usize = HANDSHAKE_BODY_MAX - 128;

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
        if let Some(text) = self.answer_question(asked) {
            return Refusal::new(ErrorCode::MALFORMED, text);
        }
        let node = NodeId(asked.boot);
        let verdict = match self.book.borrow().get(&node).and_then(|known| known.disk) {
            _ if self.is_removed(node) => Verdict::Removed,
            Some(disk) if disk == asked.disk => Verdict::Member,
            Some(_) => Verdict::OtherDisk,
            None if self.identity.borrow().cluster == ClusterId::UNKNOWN => Verdict::NoCluster,
            None => Verdict::Unknown,
        };
        Refusal::new(ErrorCode::MALFORMED, verdict.text())
    }

    fn answer_question(&self, asked: &PeerIdentity) -> Option<String> {
        let service = self.service.borrow().clone()?;
        match &*asked.client_addr {
            SEAT => Some(answer(SEAT, &self.answer_about_seat(asked))),
            HEALTH => {
                let mut health = HealthReply { nodes: Vec::new(), ..service.health()? };
                while answer(HEALTH, &health).len() > ANSWER_LEN_MAX {
                    health.problems.pop();
                }
                Some(answer(HEALTH, &health))
            }
            TLS => {
                let mut settings = service.settings();
                settings.retain(|setting| setting.name.starts_with("tls-"));
                Some(answer(TLS, &settings))
            }
            _ => None,
        }
    }
}

fn answer(question: &str, body: &impl Body) -> String {
    question.to_owned() + &BASE64.encode(&codec::encode(body))
}

/// Returns whether the text of a refusal is the answer to a question.
pub(super) fn is_answer(text: &str) -> bool {
    [HEALTH, TLS, SEAT].iter().any(|question| text.starts_with(question))
}

pub(super) fn read_answer<T: Body>(question: &str, text: &str) -> Option<T> {
    codec::decode(&BASE64.decode(text.strip_prefix(question)?.as_bytes()).ok()?).ok()
}

/// Succeeds if `node` answers at `addr`, which is not a name, and has the same secret. Returns its
/// verdict on the node `about` with the data directory `disk`.
pub async fn examine(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
    about: (NodeId, DiskId),
) -> Result<Verdict, HandshakeError> {
    Ok(Verdict::of(&ask(net, secret, (node, addr), about, "").await?))
}

/// Returns the problems that `node` knows of; `None` if it does not say, as before 0.4.0.
pub async fn examine_health(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
) -> Option<HealthReply> {
    inquire(net, secret, (node, addr), HEALTH).await
}

/// Returns the CAs and revocation lists that `node` runs with; `None` if it does not say.
pub async fn examine_tls(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
) -> Option<Vec<Setting>> {
    inquire(net, secret, (node, addr), TLS).await
}

async fn inquire<T: Body>(
    net: &impl Net,
    secret: &[u8],
    peer: (NodeId, &str),
    question: &str,
) -> Option<T> {
    let text = ask(net, secret, peer, (DOCTOR, DiskId::UNKNOWN), question).await.ok()?;
    read_answer(question, &text)
}

/// Returns the text with which the peer refuses the handshake.
async fn ask(
    net: &impl Net,
    secret: &[u8],
    (node, addr): (NodeId, &str),
    (about, disk): (NodeId, DiskId),
    question: &str,
) -> Result<String, HandshakeError> {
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
        client_addr: question.to_owned(),
    };
    let (class, challenge) = (Class::Forward, rand::random());
    let dial = Dial { me: &me, to: node, class, shard: ShardId(0), challenge };
    match handshake::dial(&mut Wire::new(&mut reader, &mut writer), dial, &|_| Ok(())).await {
        Ok(_) => Ok(String::new()),
        Err(HandshakeError::RefusedByPeer { code: ErrorCode::MALFORMED, message }) => Ok(message),
        Err(error) => Err(error),
    }
}
