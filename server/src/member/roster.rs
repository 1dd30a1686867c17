//! The members as `keep-dir` has them, from which empty nodes found the next cluster (`identity::start`).

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::member::Standing;
use leasehold_protocol::quarantine::Quarantine;

use super::Membership;
use crate::env::Env;
use crate::identity::Roster;
use crate::raft::peers::{Question, Statement};

impl<E: Env> Membership<E> {
    /// Returns the members by the table that this node has applied.
    pub fn roster(&self) -> Option<Roster> {
        let state = self.shard.state().borrow();
        let (members, operation) = (state.members(), state.members().operation());
        let list = |is_listed: &dyn Fn(NodeId, Standing) -> bool| {
            let listed = members.nodes().filter(|it| is_listed(it.entry.node, it.standing));
            let mut seats: Vec<_> = listed
                .map(|it| (self.peers.configured_id(it.entry.node), it.entry.peer_addr.clone()))
                .collect();
            seats.sort();
            seats
        };
        let voters = list(&|_, standing| standing == Standing::Voter);
        let mut next = list(&|node, standing| {
            standing != Standing::Removed && operation.is_none_or(|it| it.remove != node)
        });
        if next.iter().map(|it| it.0).eq(voters.iter().map(|it| it.0)) {
            next.clear();
        }
        (members.version() > 0).then(|| Roster { version: members.version(), voters, next })
    }

    /// Returns whether this node has all that its cluster has decided lately.
    pub fn is_current(&self) -> bool {
        let is_listed = self.shard.state().borrow().members().node(self.peers.node()).is_some();
        is_listed && self.has_quorum() && self.shard.group().has_caught_up()
    }

    /// Returns whether this node follows a leader that has a majority.
    pub fn has_quorum(&self) -> bool {
        self.shard.known_leader().is_some()
    }

    /// Returns what is left of the cluster's quarantine, if this node knows.
    pub fn quarantine(&self) -> Option<Quarantine> {
        let has_begun = self.shard.state().borrow().begun();
        has_begun.then(|| self.shard.quarantine())
    }

    /// Resolves when that quarantine has ended.
    pub async fn until_opened(&self) {
        self.shard.until_opened().await;
    }

    /// Returns whether a majority of the voters has stored the change that is under way. Otherwise those
    /// voters could lose their data, and found a cluster beside the one that has gone on without them.
    pub(super) async fn is_roster_stored(&self) -> bool {
        let Some(roster) = self.roster().filter(|it| !it.next.is_empty()) else { return true };
        let (me, question) = (self.peers.node(), Question::Start((NodeId(0), DiskId::UNKNOWN), 0));
        if self.peers.statement(&question).is_none() {
            return true;
        }
        let ask = |node: NodeId| async move {
            if node == me {
                return self.peers.statement(&question);
            }
            self.peers.inquire(node, &self.peers.address(node)?, question).await.ok()
        };
        let has_stored = |answer: &Option<Statement>| match answer {
            Some(Statement::Start(report)) if report.settings().has_keep_dir => {
                let stored = report.heritage.roster.as_ref().map(|it| it.version);
                report.heritage.cluster == self.record.cluster && stored >= Some(roster.version)
            }
            // A node that keeps no members is never part of such a majority.
            answer => answer.is_some(),
        };
        let answers: FuturesUnordered<_> = self.voters().into_iter().map(ask).collect();
        let mut stored =
            answers.filter(|it| std::future::ready(has_stored(it))).skip(roster.voters.len() / 2);
        stored.next().await.is_some()
    }
}
