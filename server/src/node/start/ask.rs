//! The questions that a node asks its peers while it looks for its cluster.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use leasehold_protocol::birth::{BirthRecord, JoinAnswer, KIND_JOIN};
use leasehold_protocol::codec;
use leasehold_protocol::ids::NodeId;

use super::{ASK_TIMEOUT, Answers, Start};
use crate::identity::{BirthError, Promise, Report, Roster, check_promise};
use crate::node::host::Host;
use crate::node::setup::Setup;
use crate::raft::peers::{Question, Statement};

impl<H: Host> Start<H> {
    /// Returns the other nodes in `peers`, and the members that anybody remembers. A configured address
    /// replaces a remembered one.
    fn addresses(&self, answers: &Answers) -> BTreeMap<NodeId, String> {
        let heritage =
            self.heritage.borrow().merge(answers.values().map(|report| &report.heritage));
        let answering =
            answers.iter().map(|(peer, report)| (*peer, report.member.peer_addr.clone()));
        let remembered = heritage.roster.iter().flat_map(Roster::lists).flatten().cloned();
        let mut addresses = BTreeMap::new();
        addresses.extend(answering.chain(remembered).chain(self.setup().peers.clone()));
        addresses.remove(&self.setup().seat);
        addresses
    }

    /// Asks all peers for their reports, including those that the earlier answers have named.
    pub(super) async fn ask(&self, earlier: &Answers) -> Answers {
        let ask = async |(peer, address): (NodeId, String)| {
            let report = self.ask_for_report(peer, &address).await?;
            report.record().is_none_or(BirthRecord::is_well_formed).then_some((peer, report))
        };
        join_all(self.addresses(earlier).into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn ask_for_report(&self, peer: NodeId, address: &str) -> Option<Report> {
        let Setup { me, start, .. } = self.setup();
        let announced_ttl_ms = if start.has_keep_dir { start.ttl_ms_max } else { 0 };
        let question = Question::Start((me.node, me.disk), announced_ttl_ms);
        match self.peers.inquire(peer, address, question).await {
            Ok(Statement::Start(report)) => Some(*report),
            Ok(_) => None,
            Err(why) => {
                let logged = self.unreached.borrow_mut().insert(peer, why.clone());
                // Raft logs the same for a running node.
                if logged.as_ref() != Some(&why) && self.membership.get().is_none() {
                    tracing::warn!(peer = peer.0, "not reached: {address}: {why}");
                }
                None
            }
        }
    }

    pub(super) async fn ask_for_policy(&self, peer: NodeId, answers: &Answers) -> Option<Vec<u8>> {
        let address = &self.addresses(answers)[&peer];
        match self.peers.inquire(peer, address, Question::Policy).await {
            Ok(Statement::Policy(bytes)) => Some(bytes),
            _ => None,
        }
    }

    /// Returns the record of the cluster, once that has admitted this node.
    pub(super) async fn ask_for_admission(
        &self,
        answers: &Answers,
    ) -> Result<Option<BirthRecord>, BirthError> {
        let Setup { me, seat: configured_id, plan, .. } = self.setup();
        let addresses = self.addresses(answers);
        let request = codec::encode(me);
        let ask = async |(peer, _): (&NodeId, &Report)| {
            let asked =
                self.peers.ask_at(*peer, &addresses[peer], KIND_JOIN, &request, ASK_TIMEOUT);
            let body = asked.await.ok()?;
            Some((*peer, codec::decode::<JoinAnswer>(&body).ok()?))
        };
        let members = answers.iter().filter(|(_, report)| report.is_member());
        for (by, answer) in join_all(members.map(ask)).await.into_iter().flatten() {
            match answer {
                // A node that rejoins is offered the next id instead.
                JoinAnswer::Refused(code) if me.node == *configured_id => {
                    return Err(BirthError::NotAdmitted { by, code });
                }
                JoinAnswer::Admitted(record) if record.is_well_formed() => {
                    let promise = Promise { record, founded: true, joined: true };
                    return Ok(check_promise(&promise, me, plan).ok().map(|()| promise.record));
                }
                _ => {}
            }
        }
        Ok(None)
    }
}
