//! Takes a proposal from its upload into the log, and from there into force in all shards.
//!
//! The proposal is checked on another thread and written in parts, so that a large policy delays no heartbeat.
//! It is in force once every shard has committed its edition as a fence. The fences wait up to two seconds for
//! nodes that answer, so that clients of healthy nodes never meet one.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::access::{
    AccessAction, AccessReply, AccessRequest, Applied, Apply, InternalAction, PolicyCommand,
    PolicyStatus,
};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::limits::{POLICY_LEN_MAX, POLICY_PART_LEN_MAX};
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::document::Policy;
use super::nodes::MemberAccess;
use super::revise::{Change, too_large};
use super::{LOOK_EVERY, PolicyService, error_of, refusal};
use crate::env::{Clock as _, Env, within};
use crate::quorum::Flaw;
use crate::reply::OneReply;
use crate::shard::EVICTION_TIME;

/// Number of uploads that a leader keeps. It bounds their memory; a client repeats one that was dropped.
const UPLOADS_MAX: usize = 4;
/// How long the fences wait for nodes that answer, but do not enforce the edition yet.
const SPREAD_LIMIT: Duration = Duration::from_secs(2);
/// Pause before the lagging nodes are asked for their editions again.
const SPREAD_PAUSE: Duration = Duration::from_millis(50);

/// The latest uploads, each with its bytes so far.
#[derive(Default)]
pub(super) struct Uploads(VecDeque<(u64, Vec<u8>)>);

impl Uploads {
    pub(super) fn add(
        &mut self,
        upload: u64,
        offset: u32,
        part: &[u8],
    ) -> Result<AccessReply, ErrorReply> {
        let offset = offset as usize;
        if offset + part.len() > POLICY_LEN_MAX {
            return Err(refusal(too_large()));
        }
        if offset == 0 && self.0.iter().all(|(known, _)| *known != upload) {
            self.0.truncate(UPLOADS_MAX - 1);
            self.0.push_front((upload, Vec::new()));
        }
        match self.0.iter_mut().find(|(known, _)| *known == upload) {
            Some((_, bytes)) if bytes.len() == offset => bytes.extend_from_slice(part),
            // The part was sent twice.
            Some((_, bytes)) if bytes.len() > offset => {}
            _ => return Ok(AccessReply::UploadMissing),
        }
        Ok(AccessReply::Done)
    }

    fn take(&mut self, upload: u64, len: u32) -> Option<Vec<u8>> {
        let at = self.0.iter().position(|it| (it.0, it.1.len()) == (upload, len as usize))?;
        self.0.remove(at).map(|(_, bytes)| bytes)
    }
}

impl<E: Env> PolicyService<E> {
    /// Returns the policy, which is the newest one at some moment after this call.
    async fn present(&self, timeout_ms: u32) -> Result<Arc<Policy>, ErrorReply> {
        let shard = &self.context.shard;
        let leadership = shard.leading().ok_or_else(|| error_of(ErrorCode::NOT_LEADER))?;
        shard.barrier(leadership, timeout_ms).await.map_err(error_of)?;
        self.follow().await;
        let policy = self.context.enforcer.policy();
        if policy.edition == self.applied_edition() { Ok(policy) } else { Err(being_restored()) }
    }

    pub(super) async fn show(
        &self,
        with_permissions: bool,
        timeout_ms: u32,
    ) -> Result<AccessReply, ErrorReply> {
        let policy = self.present(timeout_ms).await?;
        let edition_of =
            |member: &MemberAccess| (member.node, member.access().map(|it| it.edition));
        Ok(AccessReply::Policy(PolicyStatus {
            nodes: self.members(false).await.iter().map(edition_of).collect(),
            edition: policy.edition,
            author: policy.author.clone(),
            applied_ms: policy.applied_ms,
            permissions: if with_permissions { policy.permissions.clone() } else { String::new() },
            revoked_certificates: policy.revoked_certificates() as u64,
            is_in_force: policy.edition > 0 && self.in_force.get() >= policy.edition,
        }))
    }

    pub(super) async fn apply(
        &self,
        apply: Apply,
        timeout_ms: u32,
    ) -> Result<AccessReply, ErrorReply> {
        let _turn = self.changing.acquire().await;
        let base = self.present(timeout_ms).await?;
        let replaced = base.edition;
        if replaced > 0 && base.upload == apply.upload {
            // The first answer was lost.
            let applied =
                Applied { replaced: replaced - 1, edition: replaced, changes: Vec::new() };
            return Ok(AccessReply::Applied(applied));
        }
        let members = self.members(false).await;
        if members.iter().filter_map(MemberAccess::access).any(|node| node.edition > replaced) {
            return Err(being_restored());
        }
        let Some(proposal) = self.uploads.borrow_mut().take(apply.upload, apply.len) else {
            return Ok(AccessReply::UploadMissing);
        };
        let (enforcer, now_ms) = (self.context.enforcer.clone(), self.context.clock.wall_ms());
        let (upload, is_dry_run) = (apply.upload, apply.is_dry_run);
        let silent = members.iter().filter(|member| member.access().is_none());
        let silent: Vec<_> = silent.map(|member| Flaw::Silent(member.node)).collect();
        let answering = members.iter().filter(|member| member.access().is_some());
        let answering: Vec<_> = answering.map(|member| member.node).collect();
        let change = Change { base, apply, members, enforcer, now_ms };
        let revision = E::offload(move || change.revise(&proposal)).await.map_err(refusal)?;
        self.check_quorum(&revision.cut_off, &silent).await.map_err(refusal)?;
        let edition = replaced + u64::from(revision.bytes.is_some());
        if let Some(bytes) = revision.bytes.filter(|_| !is_dry_run) {
            self.store(upload, (replaced, edition), &bytes).await?;
        }
        let mut changes = revision.changes;
        if is_dry_run && replaced == 0 {
            changes.extend(self.describe_files(&answering).await);
        }
        Ok(AccessReply::Applied(Applied { replaced, edition, changes }))
    }

    /// Fails unless the other nodes can commit without those that are `cut_off`.
    async fn check_quorum(&self, cut_off: &[NodeId], silent: &[Flaw]) -> Result<(), String> {
        /// A node that has just started needs a few rounds of probes before it counts.
        const PATIENCE: Duration = Duration::from_millis(1_200);
        let (health, began) = (self.context.metrics.health(), self.context.clock.now());
        while !cut_off.is_empty() {
            let now = self.context.clock.now();
            let Err(why) = health.can_spare(cut_off, silent, now) else { break };
            if now.since(began) >= PATIENCE {
                let nodes: Vec<_> = cut_off.iter().map(|node| format!("node {node}")).collect();
                return Err(format!(
                    "it revokes the certificate of {}, which leaves no quorum ({why}); repair that, or \
                     install new certificates first",
                    nodes.join(", ")
                ));
            }
            E::Rt::sleep(PATIENCE / 12).await;
        }
        Ok(())
    }

    /// The first edition is compared with the leader's files only. Returns lines about the nodes that
    /// have other files.
    async fn describe_files(&self, answering: &[NodeId]) -> Vec<String> {
        /// Nodes that have just started or reloaded need this long to compare their files.
        const PATIENCE: Duration = Duration::from_secs(4);
        let began = self.context.clock.now();
        loop {
            let published = self.context.metrics.health().published();
            let reply = published.as_ref().map(|published| &published.diagnosis.reply);
            let problems = reply.iter().flat_map(|reply| &reply.problems);
            let differences = problems
                .filter(|it| it.kind.ends_with("_permissions") || it.kind.ends_with("_tls_crl"));
            // An earlier comparison may have found the nodes alike because none had reloaded yet.
            let is_compared = |node: NodeId| {
                let heard = published.as_ref().and_then(|it| it.settings_heard.get(&node));
                heard.is_some_and(|at| *at >= began)
            };
            let unknown = answering.iter().filter(|node| !is_compared(**node));
            let mut lines: Vec<_> =
                unknown.map(|node| format!("! node {node} has not reported its files")).collect();
            lines.extend(differences.map(|problem| format!("! {}", problem.text)));
            if lines.is_empty() || self.context.clock.now().since(began) >= PATIENCE {
                return lines;
            }
            E::Rt::sleep(LOOK_EVERY).await;
        }
    }

    /// Writes a policy to the log, one part after the other, so that other entries pass between them.
    async fn store(
        &self,
        draft: u64,
        (replaces, edition): (u64, u64),
        policy: &[u8],
    ) -> Result<(), ErrorReply> {
        let mut offset = 0;
        for part in policy.chunks(POLICY_PART_LEN_MAX) {
            let bytes = part.to_vec();
            self.propose(ShardId(0), PolicyCommand::Part { draft, edition, offset, bytes }).await?;
            offset += part.len() as u32;
        }
        let commit = PolicyCommand::Commit { draft, len: offset, replaces, edition };
        self.propose(ShardId(0), commit).await
    }

    async fn propose(&self, shard: ShardId, command: PolicyCommand) -> Result<(), ErrorReply> {
        let action = AccessAction::Internal(InternalAction::Propose { shard, command });
        let (to, answer) = OneReply::pair();
        (self.context.route)(Request::Access(AccessRequest { timeout_ms: 0, action }), to);
        match answer.await {
            Ok(Reply::Access(AccessReply::Done)) => Ok(()),
            // Another draft came between. The client tries again, on top of its result.
            Ok(Reply::Error(error)) if error.code == ErrorCode::POLICY_REFUSED => {
                Err(error_of(ErrorCode::BUSY))
            }
            Ok(Reply::Error(error)) => Err(error),
            _ => Err(error_of(ErrorCode::OUTCOME_UNKNOWN)),
        }
    }

    /// Does what remains after a change or a restore, as long as the node runs. Works from the state
    /// alone, so that the next leader continues.
    pub(super) async fn run_completion(self: Rc<Self>) {
        loop {
            E::doze(LOOK_EVERY).await;
            let (applied, own) = (self.applied_edition(), self.context.enforcer.policy());
            // After a restore, or a return to older data, a node's copy may be all that has the policy.
            if own.edition > applied {
                let (draft, editions) = (own.upload, (applied, own.edition));
                let bytes = E::offload(move || own.encode()).await;
                // It is tried again until the log has this edition.
                let _ = self.store(draft, editions, &bytes).await;
            } else if applied > self.in_force.get() && self.context.shard.leading().is_some() {
                self.put_in_force(applied).await;
            }
        }
    }

    async fn put_in_force(&self, edition: u64) {
        // The clients of healthy nodes should not meet a fence.
        let lags =
            |member: &MemberAccess| member.access().is_some_and(|node| node.edition < edition);
        let spread = async {
            while self.members(false).await.iter().any(lags) {
                E::Rt::sleep(SPREAD_PAUSE).await;
            }
        };
        within::<E, _>(SPREAD_LIMIT, spread).await;
        let fence = |shard| self.propose(ShardId(shard), PolicyCommand::Fence { edition });
        if join_all((0..self.context.shards).map(fence)).await.iter().all(Result::is_ok) {
            E::Rt::sleep(EVICTION_TIME).await;
            self.in_force.set(edition);
        }
    }
}

fn being_restored() -> ErrorReply {
    ErrorReply::new(ErrorCode::NOT_READY, "The access policy is being changed or restored.")
}
