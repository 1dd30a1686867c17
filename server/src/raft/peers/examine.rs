//! Questions from outside the cluster: those of a node that looks for its cluster, and of `doctor`.
//!
//! Each has a connection of the class `Inquiry`, for which the secret is enough.

use leasehold_protocol::frame::Decoder;
use leasehold_protocol::health::HealthReply;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::limits::POLICY_LEN_MAX;
use leasehold_protocol::peer;
use rkyv::{Archive, Deserialize, Serialize};

use super::handshake::{self, Dial, Wire};
use super::lane::LOOK_UP_WAIT;
use super::{Class, HandshakeError, Identity, Peers};
use crate::admin::Setting;
use crate::env::{Env, Net};
use crate::identity::Report;

/// The node id in the handshake of `doctor`.
const DOCTOR: NodeId = NodeId(0);
/// The longest answer is a policy.
pub(super) const ANSWER_LEN_MAX: usize = POLICY_LEN_MAX + 1024;

/// See the module.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// From this node, which allows TTLs of this many milliseconds, for a `Report`.
    Start((NodeId, DiskId), u32),
    /// For the access policy.
    Policy,
    /// About this node, for `Findings`.
    Doctor((NodeId, DiskId)),
}

/// The answer to a `Question`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// To `Start`.
    Start(Box<Report>),
    /// To `Policy`.
    Policy(Vec<u8>),
    /// To `Doctor`.
    Doctor(Findings),
    /// Never sent. As the largest variant, it decides where the fields of the others are.
    Padding([u8; 47]),
}

/// What a node tells `doctor`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Findings {
    /// About the node in question.
    pub verdict: Verdict,
    /// The cluster's problems, if it knows them.
    pub health: Option<HealthReply>,
    /// The CAs and revocation lists that it runs with.
    pub tls: Vec<Setting>,
    /// Why it waits for a cluster.
    pub reason: Option<String>,
}

/// What a peer knows about a node and its data directory. A later variant outweighs an earlier one,
/// which may come from a peer that lags behind.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The peer itself belongs to no cluster yet.
    NoCluster,
    /// Never sent. It keeps the numbers of the later variants.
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

impl<E: Env> Peers<E> {
    /// Asks the node with this configured id. Fails with a text for people.
    pub async fn inquire(
        &self,
        seat: NodeId,
        addr: &str,
        question: Question,
    ) -> Result<Statement, String> {
        let me = Identity { cluster: ClusterId::UNKNOWN, ..self.identity.borrow().clone() };
        let attempt = async |addr: &str, me: &Identity| {
            ask(&self.net, me, (seat, addr), Self::challenge(), &question).await
        };
        self.reach(me, addr, LOOK_UP_WAIT, &attempt).await.map_err(|unreached| {
            unreached.errors.iter().for_each(|error| self.report(seat, error));
            unreached.reason
        })
    }

    /// Answers the only question of a connection.
    pub(super) async fn answer_inquiry(
        &self,
        wire: &mut Wire<'_, <E::Net as Net>::Reader, <E::Net as Net>::Writer>,
    ) -> Result<(), HandshakeError> {
        let Some(statement) = self.statement(&wire.receive(peer::ENVELOPE).await?) else {
            return Ok(());
        };
        wire.send(peer::REPLY, &statement).await?;
        // Closing first could discard the end of the answer.
        wire.receive::<Question>(peer::ENVELOPE).await.map(drop)
    }

    /// Returns this node's own answer.
    pub(crate) fn statement(&self, question: &Question) -> Option<Statement> {
        match *question {
            Question::Doctor(about) => Some(Statement::Doctor(self.findings(about))),
            _ => self.service().ok()?.statement(question),
        }
    }

    fn findings(&self, (node, disk): (NodeId, DiskId)) -> Findings {
        let verdict = match self.book.borrow().get(&node).and_then(|known| known.disk) {
            _ if self.is_removed(node) => Verdict::Removed,
            Some(known) if known == disk => Verdict::Member,
            Some(_) => Verdict::OtherDisk,
            None if self.identity.borrow().cluster == ClusterId::UNKNOWN => Verdict::NoCluster,
            None => Verdict::Unknown,
        };
        let Ok(service) = self.service() else {
            return Findings { verdict, health: None, tls: Vec::new(), reason: None };
        };
        let health = service.health().map(|health| HealthReply { nodes: Vec::new(), ..health });
        let tls = service.settings().into_iter().filter(|it| it.name.starts_with("tls-")).collect();
        Findings { verdict, health, tls, reason: service.reason() }
    }
}

/// Succeeds if `node` answers at `addr`, which is not a name, and has the same secret.
pub async fn examine(
    net: &impl Net,
    secret: &[u8],
    node: NodeId,
    addr: &str,
    about: (NodeId, DiskId),
) -> Result<Findings, HandshakeError> {
    let me = Identity {
        cluster: ClusterId::UNKNOWN,
        node: DOCTOR,
        disk: DiskId::UNKNOWN,
        boot: 0,
        nonce: [0; 16],
        secret: secret.into(),
        previous_secret: None,
        peer_addr: String::new(),
        client_addr: String::new(),
    };
    match ask(net, &me, (node, addr), rand::random(), &Question::Doctor(about)).await? {
        Statement::Doctor(findings) => Ok(findings),
        _ => Err(HandshakeError::Malformed("it answers another question".to_owned())),
    }
}

async fn ask(
    net: &impl Net,
    me: &Identity,
    (to, addr): (NodeId, &str),
    challenge: [u8; 32],
    question: &Question,
) -> Result<Statement, HandshakeError> {
    let (mut reader, mut writer) = net.connect(addr).await?;
    let dial = Dial { me, to, class: Class::Inquiry, shard: ShardId(0), challenge };
    let mut wire = Wire::new(&mut reader, &mut writer);
    handshake::dial(&mut wire, dial, &|_| Ok(())).await?;
    wire.decoder = Decoder::new(ANSWER_LEN_MAX);
    wire.send(peer::ENVELOPE, question).await?;
    wire.receive(peer::REPLY).await
}
