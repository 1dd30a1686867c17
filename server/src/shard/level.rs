//! Switches a shard to later rules, when something needs them and every member knows them
//! (docs/contributing/decisions/029-new-rules-start-with-a-command.md).

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::command::{Command, Level, OwnLease};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::TTL_MS_MIN;
use leasehold_protocol::peer::envelope::Capabilities;
use leasehold_protocol::reply::ErrorReply;
use openraft::AsyncRuntime;

use super::Shard;
use super::batch::Slot;
use crate::env::{Env, within};
use crate::identity::is_absent;

/// Time in which a member must say what it knows, and the pause before it is asked again.
const ASK_TIME: Duration = Duration::from_secs(1);

/// Why a shard keeps its rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("node {0} runs a release before 0.7.0")]
    Old(NodeId),
    #[error("node {0} does not answer, and may run a release before 0.7.0")]
    Silent(NodeId),
    #[error("{}", .0.text())]
    Passing(ErrorCode),
}

impl Obstacle {
    /// Returns the refusal of `what`, which is impossible under the old rules. Only a node that is known to
    /// be old makes it final, with `code`.
    pub(super) fn refusal(self, code: ErrorCode, what: &str) -> ErrorReply {
        let code = if matches!(self, Self::Old(_)) { code } else { ErrorCode::BUSY };
        ErrorReply::new(code, format!("{what} needs 0.7.0 on every node: {self}"))
    }
}

const fn has_short_ttl(command: &Command) -> bool {
    matches!(
        command,
        Command::Open { ttl_ms: ..TTL_MS_MIN, .. }
            | Command::Acquire { own: Some(OwnLease { ttl_ms: ..TTL_MS_MIN, .. }), .. }
            | Command::AcquireAll { own: Some(OwnLease { ttl_ms: ..TTL_MS_MIN, .. }), .. }
    )
}

impl<E: Env> Shard<E> {
    /// Returns whether the shard has the rules of this release.
    pub fn is_upgraded(&self) -> bool {
        self.state.borrow().level() == Level::V2
    }

    /// Upgrades the shard without waiting for a need. A new cluster has no release to return to.
    pub fn upgrade_soon(self: &Rc<Self>) {
        self.is_upgrade_wanted.set(true);
        self.upgrade_if_needed();
    }

    /// Tries to upgrade the shard for as long as that is needed and this node leads.
    pub(super) fn upgrade_if_needed(self: &Rc<Self>) {
        if !self.needs_upgrade() || self.upgrades.replace(true) {
            return;
        }
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            while shard.needs_upgrade()
                && let Err(obstacle) = shard.upgrade().await
            {
                let is_lasting = !matches!(obstacle, Obstacle::Passing(_));
                if is_lasting && shard.obstacle.replace(Some(obstacle)) != Some(obstacle) {
                    tracing::info!(shard = shard.id.0, "keeps the rules of 0.6.0: {obstacle}");
                }
                E::Rt::sleep(ASK_TIME).await;
            }
            shard.upgrades.set(false);
        });
    }

    fn needs_upgrade(&self) -> bool {
        let state = self.state.borrow();
        let is_wanted = state.needs_upgrade() || self.is_upgrade_wanted.get() && state.begun();
        is_wanted && !self.is_upgraded() && self.leads().is_some()
    }

    /// Proposes a client's command, after an upgrade if the command needs one.
    #[inline]
    pub(super) fn push_upgraded(self: &Rc<Self>, command: Command, slot: Slot) {
        let is_short = has_short_ttl(&command);
        if !(is_short || matches!(command, Command::SetLimit { .. })) || self.is_upgraded() {
            return self.push(command, slot);
        }
        let Some(room) = self.room() else { return self.refuse(slot, ErrorCode::BUSY) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.upgrade().await {
                Err(obstacle) if is_short => {
                    let refusal = obstacle.refusal(ErrorCode::TTL_OUT_OF_RANGE, "a TTL below 1 s");
                    shard.refuse_with(slot, refusal);
                }
                // The command then does what it did in 0.6.0, which needed only a majority.
                Ok(()) | Err(Obstacle::Old(_) | Obstacle::Silent(_)) => shard.push(command, slot),
                Err(obstacle) => {
                    shard.refuse_with(slot, ErrorReply::new(ErrorCode::BUSY, obstacle.to_string()));
                }
            }
            drop(room);
        });
    }

    pub(super) async fn upgrade(self: &Rc<Self>) -> Result<(), Obstacle> {
        let leadership = self.leads().ok_or(Obstacle::Passing(ErrorCode::NOT_LEADER))?;
        let members = self.group.members();
        let others =
            members.iter().filter(|(node, it)| **node != self.peers.node() && !is_absent(it.disk));
        let answers = join_all(others.map(|(node, _)| self.check_release(*node))).await;
        answers.into_iter().collect::<Result<(), _>>()?;
        // No step may add a node between the question and the command.
        if !self.group.members().keys().eq(members.keys()) || self.stepping.replace(true) {
            return Err(Obstacle::Passing(ErrorCode::BUSY));
        }
        let outcome = self.propose_all(leadership, vec![Command::Upgrade { to: Level::V2 }]).await;
        self.stepping.set(false);
        if !self.is_upgraded() {
            return Err(Obstacle::Passing(outcome.err().unwrap_or(ErrorCode::NOT_READY)));
        }
        if !self.is_upgrade_wanted.get() {
            tracing::info!(shard = self.id.0, "uses the rules of 0.7.0, which ends any rollback");
        }
        Ok(())
    }

    /// Asks a node whether it knows the rules of this release.
    async fn check_release(&self, node: NodeId) -> Result<(), Obstacle> {
        match within::<E, _>(ASK_TIME, self.peers.is_capable(node, Capabilities::LEVEL_2)).await {
            Some(Ok(true)) => Ok(()),
            Some(Ok(false)) => Err(Obstacle::Old(node)),
            _ => Err(Obstacle::Silent(node)),
        }
    }

    /// Checks that a node that is no member yet could apply this shard's log.
    pub(super) async fn check_newcomer(&self, node: NodeId, addr: &str) -> Result<(), Obstacle> {
        if !self.is_upgraded() {
            return Ok(());
        }
        let kind = leasehold_protocol::peer::PING;
        match self.peers.ask_at(node, addr, kind, &[], ASK_TIME).await {
            Ok((_, known)) if known.contains(Capabilities::LEVEL_2) => Ok(()),
            Ok(_) => Err(Obstacle::Old(node)),
            Err(_) => Err(Obstacle::Silent(node)),
        }
    }
}
