//! One shard's part in a membership change.
//!
//! Moves the shard's group towards a goal, one step at a time, for one version of the member table.
//! Before anything is changed, the shard is *fenced*: the version is committed in its log, and from
//! then on nothing is done for an older one. Invariants: a node gets a vote only if it passes a
//! canvass, or if it had a vote before the operation that is being undone; voters are removed
//! only while the future voters could commit.
//!
//! A leader takes a step only in the term of that fence, and only on the membership that it has checked. So in
//! each log, no change for an older version follows a newer fence, whatever a deposed driver still sends.
//! Checking only the membership's log position would not do: a step with nothing to do leaves no trace, so a
//! late step of an undone operation could still be accepted.
//!
//! Adding or removing one voter takes one log entry. That is safe because every old majority overlaps every new
//! one, and a leader first commits an entry of its own term. A replacement goes through a joint membership.
//! That can only be completed or undone, because the log's format has no room for a third set of voters. An
//! outgoing leader first hands over to the most up-to-date node that stays.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::{
    GroupGoal, GroupStepRequest, MemberCommand, MemberInfo, MembersReply, ShardProgress,
};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::peer::MemberEntry;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::Env;
use crate::raft::{GroupMembers, Leadership, Member, MemberError};
use crate::reply::ReplyTo;

/// A node that does not answer within this time counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of a step.
enum Step {
    Done,
    Waits { behind: u64, what: String },
}

impl Step {
    fn waits(what: impl Into<String>) -> Self {
        Self::Waits { behind: 0, what: what.into() }
    }
}

/// This shard's part in a change of the membership.
#[derive(Default)]
pub(super) struct Membership {
    /// Whether a step is in progress; there is one at a time.
    stepping: Cell<bool>,
    /// The progress of the operation as its driver last saw it, and the version of the member table to
    /// which it belongs.
    progress: RefCell<(u64, Vec<ShardProgress>)>,
}

impl Membership {
    /// Returns false if another step is in progress. Otherwise none begins until `end_step`.
    pub(super) fn begin_step(&self) -> bool {
        !self.stepping.replace(true)
    }

    pub(super) fn end_step(&self) {
        self.stepping.set(false);
    }
}

impl<E: Env> Shard<E> {
    /// Takes one step towards the goal if this node leads; otherwise forwards the request.
    pub(super) fn group_step(
        self: &Rc<Self>,
        request: GroupStepRequest,
        to: ReplyTo,
        origin: Origin,
    ) {
        let timeout_ms = request.timeout_ms;
        let Some(leadership) = self.leads() else {
            return self.pass_on(Request::GroupStep(request), timeout_ms, to, origin);
        };
        if !self.membership.begin_step() {
            return self.busy(&to);
        }
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let step = shard.step(leadership, &request);
            let step = E::Rt::timeout(Self::timeout(timeout_ms), step).await;
            shard.membership.end_step();
            let (done, behind, waits) = match step {
                Ok(Ok(Step::Done)) => (true, 0, String::new()),
                Ok(Ok(Step::Waits { behind, what })) => (false, behind, what),
                Ok(Err(code)) => return shard.fail(&to, code),
                Err(_) => return to.error(ErrorCode::DEADLINE, shard.leader()),
            };
            let progress = ShardProgress { shard: shard.id, done, behind, waits };
            to.send(&Reply::GroupStepped(progress));
        });
    }

    /// Forwards a request to the leader, unless the request's origin forbids that.
    pub(crate) fn pass_on(
        self: &Rc<Self>,
        request: Request,
        timeout_ms: u32,
        to: ReplyTo,
        origin: Origin,
    ) {
        match self.elsewhere(origin) {
            Some(leader) => self.forward(leader, request, timeout_ms, to),
            None => to.error(ErrorCode::NOT_LEADER, self.leader()),
        }
    }

    /// Returns the leadership under which this node may change the member table.
    pub(crate) fn leading(&self) -> Option<Leadership> {
        self.leads()
    }

    /// Proposes a member command under this leadership only.
    pub(crate) async fn member_command(
        self: &Rc<Self>,
        leadership: Leadership,
        command: MemberCommand,
    ) -> Result<Outcome, ErrorCode> {
        Ok(self.propose_all(leadership, vec![Command::Member(command)]).await?[0])
    }

    /// Stores the progress that the operation's driver last saw, to report it on request.
    pub(crate) fn set_member_progress(&self, version: u64, progress: Vec<ShardProgress>) {
        self.membership.progress.replace((version, progress));
    }

    /// Returns the member table as applied on this node, with the nodes' present addresses.
    pub(super) fn members_reply(&self) -> MembersReply {
        let state = self.state.borrow();
        let members = state.members();
        let (version, progress) = &*self.membership.progress.borrow();
        let current = *version == members.version() && members.operation().is_some();
        MembersReply {
            revision: state.revision(),
            version: members.version(),
            members: members.nodes().cloned().map(|member| self.with_addresses(member)).collect(),
            operation: members.operation(),
            progress: if current { progress.clone() } else { Vec::new() },
        }
    }

    fn with_addresses(&self, mut member: MemberInfo) -> MemberInfo {
        let entry = &mut member.entry;
        let (peer, client) =
            (self.peers.peer_address(entry.node), self.peers.client_address(entry.node));
        entry.peer_addr = peer.unwrap_or_else(|| std::mem::take(&mut entry.peer_addr));
        entry.client_addr = client.unwrap_or_else(|| std::mem::take(&mut entry.client_addr));
        member
    }

    async fn step(
        self: &Rc<Self>,
        leadership: Leadership,
        request: &GroupStepRequest,
    ) -> Result<Step, ErrorCode> {
        self.fence(leadership, request.version).await?;
        let seen = self.group.membership();
        let changed = match &request.goal {
            GroupGoal::Learner(entry) => self.learner(leadership, &seen, entry).await,
            GroupGoal::Voters(entries) => self.voters(leadership, &seen, entries).await,
            GroupGoal::Undone(entries) => self.undone(leadership, &seen, entries).await,
        };
        match changed {
            Ok(step) => Ok(step),
            Err(MemberError::NotLeader) => Err(ErrorCode::NOT_LEADER),
            Err(error) => Ok(Step::waits(error.to_string())),
        }
    }

    /// Commits the version of the member table in this shard's log. Because only one step runs at a
    /// time, whatever is appended after this fence under the same leadership comes before any later
    /// fence.
    async fn fence(self: &Rc<Self>, leadership: Leadership, version: u64) -> Result<(), ErrorCode> {
        if self.state.borrow().members().fence() == version {
            return Ok(());
        }
        match self.member_command(leadership, MemberCommand::Fence { version }).await? {
            Outcome::Members { .. } => Ok(()),
            Outcome::Refused { code, .. } => Err(code),
            _ => Err(ErrorCode::INTERNAL),
        }
    }

    async fn learner(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        entry: &MemberEntry,
    ) -> Result<Step, MemberError> {
        match seen.nodes.get(&entry.node) {
            None => {
                if let Err(why) = self.check_newcomer(entry.node, &entry.peer_addr).await {
                    return Ok(Step::waits(why));
                }
                let member = member_of(entry);
                self.group.add_learner(leadership, seen, entry.node, member).await?;
                Ok(Step::waits("the node begins to receive the log"))
            }
            Some(member) if member.disk != entry.disk => {
                Ok(Step::waits(format!("node {} is a member with another disk", entry.node)))
            }
            Some(_) => Ok(self.caught_up(entry.node).await),
        }
    }

    /// Returns `Step::Done` if a node has the log, and can store more.
    async fn caught_up(&self, node: NodeId) -> Step {
        let Some(behind) = self.group.lag_of(node) else {
            return Step::waits(format!("node {node} has not begun to take the log"));
        };
        match self.group.canvass(node, &[[node].into()]).await {
            Ok(()) => Step::Done,
            Err(refusal) => Step::Waits { behind, what: refusal.to_string() },
        }
    }

    /// Succeeds if these voters could commit: under this leader if it is among them, or else under any.
    pub(crate) async fn try_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), String> {
        let (me, members) = (self.peers.node(), self.group.members());
        let mut leaders = voters.clone();
        leaders.retain(|node| members.contains_key(node) && (*node == me || !voters.contains(&me)));
        // No member stays. Either the only one is replaced, or the state machine refuses the change.
        if leaders.is_empty() {
            return Ok(());
        }
        self.group.find_leader(&leaders, std::slice::from_ref(voters)).await.map(drop)
    }

    async fn voters(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        entries: &[MemberEntry],
    ) -> Result<Step, MemberError> {
        let voters = nodes_of(entries);
        if seen.are(&voters) {
            return Ok(Step::Done);
        }
        for node in voters.iter().filter(|node| !seen.votes(**node)) {
            if !seen.nodes.contains_key(node) {
                return Ok(Step::waits(format!("node {node} does not receive the log")));
            }
            let step = self.caught_up(*node).await;
            if !matches!(step, Step::Done) {
                return Ok(step);
            }
        }
        self.change_voters(leadership, seen, &voters).await
    }

    /// Returns those of the nodes that answer now.
    async fn answering(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let asked = nodes.iter().map(|node| self.group.answers(*node, ANSWER_TIMEOUT));
        let answers = join_all(asked).await;
        nodes.iter().zip(answers).filter(|(_, answers)| *answers).map(|(node, _)| *node).collect()
    }

    /// Makes these nodes the voters.
    async fn change_voters(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        voters: &BTreeSet<NodeId>,
    ) -> Result<Step, MemberError> {
        // One trial may pass in a good moment of a fault that comes and goes.
        let tried = self.try_voters(voters).await;
        if let Err(why) = tried.and_then(|()| self.metrics.health().have_been_sound(voters)) {
            return Ok(Step::waits(format!(
                "no majority of the future voters could commit: {why}"
            )));
        }
        let me = self.peers.node();
        let stays = |node: &&NodeId| seen.votes(**node) && **node != me;
        if !voters.contains(&me) && voters.iter().any(|node| stays(&node)) {
            return Ok(self.move_away(voters.iter().filter(stays).copied().collect()).await);
        }
        self.group.set_voters(leadership, seen, voters).await?;
        Ok(self.are_now(voters))
    }

    /// Returns `Step::Done` if the group has exactly these voters and that is committed.
    fn are_now(&self, voters: &BTreeSet<NodeId>) -> Step {
        if self.group.membership().are(voters) {
            Step::Done
        } else {
            Step::waits("the change is being committed")
        }
    }

    /// Transfers the leadership from a leader that will be removed to a node that stays. This comes
    /// before the change, so that the group is never led by a node that is not a member.
    async fn move_away(&self, mut stay: Vec<NodeId>) -> Step {
        stay.sort_by_key(|node| self.group.lag_of(*node).unwrap_or(u64::MAX));
        for node in stay {
            if self.group.transfer(Some(node)).await.is_ok() {
                return Step::waits("leadership moved to a node that stays");
            }
        }
        Step::waits("no node that stays takes the leadership")
    }

    /// Restores the voters from before the operation, however far it got in this group: not
    /// started, between two sets of voters, or completed.
    async fn undone(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        entries: &[MemberEntry],
    ) -> Result<Step, MemberError> {
        let voters = nodes_of(entries);
        if seen.are(&voters) {
            return Ok(Step::Done);
        }
        if seen.vote_alone(&voters) {
            let Some(came) = seen.nodes.keys().find(|node| !voters.contains(node)) else {
                return Ok(Step::waits("not committed yet"));
            };
            self.group.drop_learner(leadership, seen, *came).await?;
            return Ok(self.are_now(&voters));
        }
        if let Some(gone) = entries.iter().find(|entry| !seen.nodes.contains_key(&entry.node)) {
            self.group.add_learner(leadership, seen, gone.node, member_of(gone)).await?;
            return Ok(Step::waits(format!("node {} begins to receive the log again", gone.node)));
        }
        // A dead node becomes a voter again without answering, as before the operation: it may be
        // the reason for the operation, and waiting for it might never end.
        let answering = self.answering(&voters).await;
        for node in answering.iter().filter(|node| !seen.votes(**node)) {
            let step = self.caught_up(*node).await;
            if !matches!(step, Step::Done) {
                return Ok(step);
            }
        }
        self.change_voters(leadership, seen, &voters).await
    }
}

fn nodes_of(entries: &[MemberEntry]) -> BTreeSet<NodeId> {
    entries.iter().map(|entry| entry.node).collect()
}

fn member_of(entry: &MemberEntry) -> Member {
    Member {
        disk: entry.disk,
        peer_addr: entry.peer_addr.as_str().into(),
        client_addr: entry.client_addr.as_str().into(),
    }
}
