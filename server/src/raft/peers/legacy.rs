//! The questions of `examine` in the form of 0.6.0 and earlier releases. Do not add to them.
//!
//! The handshake is made without a node id, and the text of its refusal is the answer. The question is in
//! place of the client address, and the node in question in place of the boot number.

use data_encoding::BASE64;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::peer::{HANDSHAKE_BODY_MAX, PeerIdentity};

use super::examine::{DOCTOR, Findings, Question, Statement, Verdict};
use super::handshake::{self, Dial, Refusal, Wire};
use super::{Class, HandshakeError, Identity, Peers};
use crate::env::{Env, Net};
use crate::identity::Kept;

/// The question about the cluster's health. The answer is this text, then a `HealthReply` in Base64.
const HEALTH: &str = "health:";
/// The question about the node's CAs and revocation lists. The answer has a list of `Setting`.
const TLS: &str = "tls:";
/// The question of an empty node about its seat. The answer has a `SeatAnswer`.
const SEAT: &str = "seat:";
/// Length of an answer that fits into a frame of the handshake, in bytes.
const ANSWER_LEN_MAX: usize = HANDSHAKE_BODY_MAX - 128;

/// What a peer knows about the seat of the node that asks.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// The peer belongs to no cluster itself.
    Blank,
    /// The peer has no other id for the node.
    Unchanged,
    /// A voter has the seat, and the next free id for it is this one.
    Next(NodeId),
}

/// The answer to the question.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SeatAnswer {
    /// See `Seat`.
    pub seat: Seat,
    /// What the peer remembers of its last cluster.
    pub kept: Option<Kept>,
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
        let about = (NodeId(asked.boot), asked.disk);
        let Findings { verdict, health, tls, .. } = self.findings(about);
        let text = match (&*asked.client_addr, health) {
            (SEAT, _) => match self.statement(&Question::Start(about, 0)) {
                Some(Statement::Start(report)) => {
                    let offered = report.offer.id.map_or(Seat::Unchanged, Seat::Next);
                    let seat = if report.is_member() { offered } else { Seat::Blank };
                    answer(SEAT, &SeatAnswer { seat, kept: report.heritage.kept() })
                }
                _ => verdict.text().to_owned(),
            },
            (HEALTH, Some(mut health)) => {
                while answer(HEALTH, &health).len() > ANSWER_LEN_MAX {
                    health.problems.pop();
                }
                answer(HEALTH, &health)
            }
            (TLS, _) => answer(TLS, &tls),
            _ => verdict.text().to_owned(),
        };
        Refusal::new(ErrorCode::MALFORMED, text)
    }
}

fn answer(question: &str, body: &impl Body) -> String {
    question.to_owned() + &BASE64.encode(&codec::encode(body))
}

/// Returns whether the text of a refusal is the answer to a question.
pub(super) fn is_answer(text: &str) -> bool {
    [HEALTH, TLS, SEAT].iter().any(|question| text.starts_with(question))
}

fn read_answer<T: Body>(question: &str, text: &str) -> Option<T> {
    codec::decode(&BASE64.decode(text.strip_prefix(question)?.as_bytes()).ok()?).ok()
}

/// Asks a node that knows no typed questions.
pub(super) async fn ask(
    net: &impl Net,
    addr: &str,
    dial: Dial<'_>,
    question: &Question,
) -> Result<Statement, HandshakeError> {
    let unknown = || HandshakeError::Malformed("its answer cannot be read".to_owned());
    let (&Question::Start((node, disk), _) | &Question::Doctor((node, disk))) = question else {
        return Err(unknown());
    };
    let refusal = async |question: &str| {
        let (cluster, client_addr) = (ClusterId::UNKNOWN, question.to_owned());
        let me =
            &Identity { cluster, node: DOCTOR, disk, boot: node.0, client_addr, ..dial.me.clone() };
        let (mut reader, mut writer) = net.connect(addr).await?;
        let dial = Dial { me, class: Class::Forward, ..dial };
        match handshake::dial(&mut Wire::new(&mut reader, &mut writer), dial, &|_| Ok(())).await {
            Err(HandshakeError::RefusedByPeer { code: ErrorCode::MALFORMED, message }) => {
                Ok(message)
            }
            other => other.map(|_| String::new()),
        }
    };
    if let Question::Doctor(_) = question {
        let verdict = Verdict::of(&refusal("").await?);
        let health = read_answer(HEALTH, &refusal(HEALTH).await?);
        let tls = read_answer(TLS, &refusal(TLS).await?).unwrap_or_default();
        return Ok(Statement::Doctor(Findings { verdict, health, tls, reason: None }));
    }
    // A node before 0.6.0 does not understand the question.
    let text = refusal(SEAT).await?;
    let answer = text.starts_with(SEAT).then(|| read_answer(SEAT, &text).ok_or_else(unknown));
    Ok(Statement::Seat(answer.transpose()?))
}
