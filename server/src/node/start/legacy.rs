//! A start beside nodes of 0.6.0 and earlier releases, whose lowest node proposes the record.

use leasehold_protocol::birth::{
    BirthAnswer, BirthMember, BirthPropose, BirthReply, KIND_KNOWS_POLICIES, KIND_PROPOSE,
    KIND_QUERY,
};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{DiskId, NodeId};

use super::{ASK_TIMEOUT, Start};
use crate::env::Clock as _;
use crate::identity::{Heritage, Offer, Report, Stage, build_unix_ms};
use crate::node::host::Host;
use crate::raft::PeerError;
use crate::raft::peers::{Seat, SeatAnswer};

impl<H: Host> Start<H> {
    /// Makes a report from such a node's two answers.
    pub(super) async fn complete_report(
        &self,
        node: NodeId,
        address: &str,
        answer: Option<SeatAnswer>,
    ) -> Option<Report> {
        let seat = answer.as_ref().map(|answer| answer.seat);
        let (member, mut plan, stage) =
            match self.peers.ask_at(node, address, KIND_QUERY, &[], ASK_TIMEOUT).await {
                Ok((body, _)) => {
                    let BirthAnswer { member, plan, promised } = codec::decode(&body).ok()?;
                    let stage = match promised {
                        None => Stage::Empty,
                        Some(record) if seat == Some(Seat::Blank) => Stage::Promised(record),
                        record => Stage::Member(record),
                    };
                    (member, plan, stage)
                }
                // Its cluster knows this node by another directory.
                Err(PeerError::Refused { .. }) if seat != Some(Seat::Blank) => {
                    let peer_addr = address.to_owned();
                    let client_addr = String::new();
                    let member =
                        BirthMember { node, disk: DiskId::UNKNOWN, peer_addr, client_addr };
                    (member, self.setup().plan.clone(), Stage::Member(None))
                }
                Err(_) => return None,
            };
        plan.nodes.iter_mut().filter(|id| **id == member.node).for_each(|id| *id = node);
        plan.nodes.sort_unstable();
        let heritage = answer
            .and_then(|answer| answer.kept)
            .map_or_else(|| Heritage::none(&plan.name), Heritage::from);
        let id = if let Some(Seat::Next(id)) = seat { Some(id) } else { None };
        Some(Report {
            member,
            plan,
            settings: None,
            stage,
            lacks_vote: false,
            has_quorum: false,
            heritage: heritage.as_of(self.host.clock().wall_ms(), build_unix_ms()),
            fault: None,
            has_consent: false,
            offer: Offer { id, refusal: None },
        })
    }

    /// Answers such a node, and the leader that is about to admit this one.
    pub(super) fn serve_birth(&self, kind: u8, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        let setup = self.setup();
        let promised = self.promise.borrow().clone().map(|promise| promise.record);
        match kind {
            KIND_QUERY => {
                let mut plan = setup.plan.clone();
                // That keeps the other node from founding a cluster with an id that is about to change.
                plan.nodes
                    .iter_mut()
                    .filter(|id| **id == setup.seat)
                    .for_each(|id| *id = setup.me.node);
                Ok(codec::encode(&BirthAnswer { member: setup.me.clone(), plan, promised }))
            }
            KIND_KNOWS_POLICIES => Ok(Vec::new()),
            // This node finds the record in its own next round, and the proposal is repeated.
            KIND_PROPOSE => {
                let BirthPropose { record } =
                    codec::decode(body).map_err(|_| ErrorCode::MALFORMED)?;
                let is_same = promised.ok_or(ErrorCode::NOT_READY)? == record;
                Ok(codec::encode(&if is_same {
                    BirthReply::Promised
                } else {
                    BirthReply::OtherRecord
                }))
            }
            _ => Err(ErrorCode::UNKNOWN_KIND),
        }
    }
}
