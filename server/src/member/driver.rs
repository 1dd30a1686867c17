//! Carries out the membership operation in progress, at the leader of shard 0.
//!
//! Works from the member table alone. Again and again, it asks every shard's leader to bring its
//! Raft group closer to the goal of the present phase. When all of them report that they have
//! reached it, the driver records the next phase in the table. So it can be stopped at any step,
//! and another node's driver continues. Shard 0 changes its voters last, in both directions: a node
//! that has left shard 0 has left all other shards before.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::member::{
    GroupGoal, GroupStepRequest, MemberCommand, MemberOperation, MemberPhase, ShardProgress,
};
use leasehold_protocol::peer::{self, MemberEntry};
use leasehold_protocol::reply::{Reply, Role};
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::Membership;
use crate::env::Env;
use crate::raft::{Class, Leadership};
use crate::reply::OneReply;

/// Pause between two rounds over the shards while an operation is in progress.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// Interval between two checks of the table while there is no operation.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Time limit for one step of one shard.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl<E: Env> Membership<E> {
    /// Follows the member table and drives its operation as long as the node runs. Runs as one
    /// task.
    pub async fn run(self: Rc<Self>) {
        loop {
            self.follow();
            let pause = if let Some(leadership) = self.shard.leading() {
                self.lead(leadership).await
            } else {
                self.ask_if_outside().await;
                LOOK_EVERY
            };
            E::Rt::select2(E::Rt::sleep(pause), self.begun.notified()).await;
        }
    }

    /// Checks the table once, as the leader of shard 0. Returns the time until the next check.
    async fn lead(self: &Rc<Self>, leadership: Leadership) -> Duration {
        let (version, begun, operation) = {
            let state = self.shard.state().borrow();
            let members = state.members();
            (members.version(), state.begun(), members.operation())
        };
        if version == 0 && begun {
            let found = MemberCommand::Found(self.founders());
            // If this fails, the next leader does it.
            self.propose(leadership, found).await;
        }
        let Some(operation) = operation else {
            self.forget_if_long(leadership).await;
            return LOOK_EVERY;
        };
        self.round(leadership, version, operation).await;
        ROUND_PAUSE
    }

    fn founders(&self) -> Vec<MemberEntry> {
        let entry = |member: &leasehold_protocol::birth::BirthMember| MemberEntry {
            node: member.node,
            disk: member.disk,
            peer_addr: member.peer_addr.clone(),
            client_addr: member.client_addr.clone(),
        };
        self.record.members.iter().map(entry).collect()
    }

    async fn round(
        self: &Rc<Self>,
        leadership: Leadership,
        version: u64,
        operation: MemberOperation,
    ) {
        let Some(goal) = self.goal(operation) else { return };
        if operation.phase == MemberPhase::Vote && !self.is_roster_stored().await {
            let what = "a majority has yet to store the new members in keep-dir";
            return self.shard.set_member_progress(version, vec![waiting(ShardId(0), what)]);
        }
        let others = (1..self.record.shards).map(ShardId);
        let steps = others.map(|shard| self.step(shard, version, goal.clone()));
        let mut progress = join_all(steps).await;
        let own = if progress.iter().all(|other| other.done) {
            self.step(ShardId(0), version, goal).await
        } else {
            waiting(ShardId(0), "the other shards come first")
        };
        progress.insert(0, own);
        let done = progress.iter().all(|shard| shard.done);
        self.shard.set_member_progress(version, progress);
        if !done {
            return;
        }
        let MemberOperation { operation, phase, .. } = operation;
        let next = match phase {
            MemberPhase::Learn => MemberCommand::Promote { operation },
            MemberPhase::Vote | MemberPhase::Undo => MemberCommand::Finish { operation, version },
        };
        tracing::debug!(operation, ?phase, "done in all shards");
        self.propose(leadership, next).await;
    }

    /// Proposes a change of the table. If it is refused, or its outcome is unknown, the next round
    /// works with the table as it is then. The time limit is for a node that has left the group: it
    /// never learns what became of its proposals.
    pub(super) async fn propose(&self, leadership: Leadership, command: MemberCommand) {
        let proposed = self.shard.member_command(leadership, command);
        let _seen_later = E::Rt::timeout(STEP_TIMEOUT, proposed).await;
    }

    /// Returns the goal of every shard's group in this phase.
    fn goal(&self, operation: MemberOperation) -> Option<GroupGoal> {
        let state = self.shard.state().borrow();
        let members = state.members();
        match operation.phase {
            MemberPhase::Learn => {
                members.node(operation.add).map(|info| GroupGoal::Learner(info.entry.clone()))
            }
            MemberPhase::Vote => Some(GroupGoal::Voters(members.voters_after())),
            MemberPhase::Undo => Some(GroupGoal::Undone(members.voters_after())),
        }
    }

    /// Asks a shard's leader for one step. A node that is being removed may have left the shard
    /// already, and then no longer learns who leads it: in this case it asks the other nodes.
    async fn step(&self, shard: ShardId, version: u64, goal: GroupGoal) -> ShardProgress {
        let timeout_ms = STEP_TIMEOUT.as_millis() as u32;
        let request = Request::GroupStep(GroupStepRequest { shard, version, goal, timeout_ms });
        let (to, answer) = OneReply::pair();
        (self.route)(request.clone(), to);
        let mut answer = E::Rt::timeout(2 * STEP_TIMEOUT, answer).await.ok().and_then(Result::ok);
        if is_not_leader(answer.as_ref()) {
            answer = self.step_by_others(&request).await.or(answer);
        }
        match answer {
            Some(Reply::GroupStepped(progress)) => progress,
            Some(Reply::Error(error)) => waiting(shard, &error.message),
            _ => waiting(shard, "no answer"),
        }
    }

    /// Asks the other nodes of the table one after the other, until one takes the step or may have
    /// taken it.
    async fn step_by_others(&self, request: &Request) -> Option<Reply> {
        let mut body = vec![request.kind()];
        request.encode_body(&mut body);
        let mut last = None;
        for node in self.others() {
            let asked = self.peers.call(node, Class::Forward, peer::FORWARD, &body, STEP_TIMEOUT);
            let Ok(answer) = asked.await else { continue };
            let (kind, answer) = answer.split_first()?;
            last = Reply::decode(*kind, answer).ok();
            if !is_not_leader(last.as_ref()) {
                break;
            }
        }
        last
    }

    /// Asks the peers whether this node still belongs to the cluster, if it has left shard 0. If it
    /// was removed, they refuse it. The same applies to a node without a vote, which is not told
    /// when its admission is aborted.
    async fn ask_if_outside(&self) {
        if !matches!(self.shard.group().status().role, Role::Outside | Role::Learner) {
            return;
        }
        // A node whose admission was aborted before it received any of the log has no table. It
        // knows the nodes that admitted it.
        let admitted_by = self.record.members.iter().map(|member| member.node);
        let nodes: BTreeSet<NodeId> = self.others().into_iter().chain(admitted_by).collect();
        for node in nodes.into_iter().filter(|node| *node != self.peers.node()) {
            let _refused =
                self.peers.call(node, Class::Heartbeat, peer::PING, &[], LOOK_EVERY).await;
        }
    }
}

/// Returns whether the node neither leads the shard nor reaches its leader. Then nothing was done.
fn is_not_leader(answer: Option<&Reply>) -> bool {
    let elsewhere = [ErrorCode::NOT_LEADER, ErrorCode::NO_QUORUM];
    matches!(answer, Some(Reply::Error(error)) if elsewhere.contains(&error.code))
}

fn waiting(shard: ShardId, what: &str) -> ShardProgress {
    ShardProgress { shard, done: false, behind: 0, waits: what.to_owned() }
}
