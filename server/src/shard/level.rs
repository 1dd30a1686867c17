//! Switches a shard to later rules as soon as every member knows them, unless an operator holds it back
//! (docs/contributing/decisions/034-the-operator-decides-when-a-rollback-ends.md).

use std::cell::Cell;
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
use super::slot::Slot;
use crate::env::channels::Notify;
use crate::env::{Env, within};
use crate::identity::is_absent;
use crate::raft::Leadership;

/// Time in which a member must say what it knows, and the pause before it is asked again.
const ASK_TIME: Duration = Duration::from_secs(1);
/// The pause after an attempt that met an election or a change of members.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// How far a shard is with its switch to later rules.
#[derive(Default)]
pub(super) struct Upgrade {
    /// Why the last attempt under this leadership has failed.
    obstacle: Cell<Option<Obstacle>>,
    /// Raised when this node may have become able to make an attempt.
    pub(super) due: Notify,
    /// Raised after each attempt.
    attempted: Notify,
    /// The last node that was too old to join. It is asked again and again, but logged once.
    refused: Cell<Option<NodeId>>,
}

/// Why a shard keeps its rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("node {0} runs a release before 0.7.0")]
    Old(NodeId),
    #[error("node {0} has the setting rollback-to")]
    HeldBack(NodeId),
    #[error("node {0} does not answer, and may run a release before 0.7.0")]
    Silent(NodeId),
    #[error("the shard is still switching to them")]
    Unfinished,
}

impl Obstacle {
    /// Returns the refusal of `what`, which is impossible under the old rules. It is final, with `code`,
    /// only if an operator must act.
    pub(super) fn refusal(self, code: ErrorCode, what: &str) -> ErrorReply {
        let is_final = matches!(self, Self::Old(_) | Self::HeldBack(_));
        let text = format!("{what} needs the rules of 0.7.0 on every node: {self}");
        ErrorReply::new(if is_final { code } else { ErrorCode::BUSY }, text)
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

    /// Tries to upgrade the shard whenever this node leads it, until some leader has succeeded. Runs as
    /// one task, so nothing cancels an attempt halfway.
    pub async fn run_upgrade(self: Rc<Self>) {
        while !self.is_upgraded() {
            let has_begun = self.state.borrow().begun();
            let (Some(leadership), true) = (self.leads(), has_begun) else {
                self.upgrade.obstacle.set(None);
                within::<E, _>(ASK_TIME, self.upgrade.due.notified()).await;
                continue;
            };
            match self.try_upgrade(leadership).await {
                Ok(()) => tracing::info!(
                    shard = self.id.0,
                    "uses the newest rules, which need 0.7.0 or later"
                ),
                Err(Obstacle::Unfinished) => E::Rt::sleep(RETRY_AFTER).await,
                Err(obstacle) => {
                    if self.upgrade.obstacle.get() != Some(obstacle) {
                        tracing::info!(shard = self.id.0, "keeps the rules of 0.6.0: {obstacle}");
                    }
                    self.upgrade.obstacle.set(Some(obstacle));
                    self.upgrade.attempted.notify_all();
                    E::Rt::sleep(ASK_TIME).await;
                }
            }
        }
        self.upgrade.attempted.notify_all();
    }

    async fn try_upgrade(self: &Rc<Self>, leadership: Leadership) -> Result<(), Obstacle> {
        let members = self.group.members();
        let present = members.iter().filter(|(_, member)| !is_absent(member.disk));
        let answers = join_all(present.map(|(node, _)| self.check_release(*node))).await;
        let obstacles = answers.into_iter().filter_map(Result::err);
        // A silent node must not hide one at which an operator has to act.
        let is_silence = |obstacle: &Obstacle| matches!(obstacle, Obstacle::Silent(_));
        obstacles.min_by_key(is_silence).map_or(Ok(()), Err)?;

        // No step may add a node between the question and the command.
        if self.stepping.get() || self.group.members().keys().ne(members.keys()) {
            return Err(Obstacle::Unfinished);
        }
        self.stepping.set(true);
        let _outcome = self.propose_all(leadership, vec![Command::Upgrade { to: Level::V2 }]).await;
        self.stepping.set(false);
        if self.is_upgraded() { Ok(()) } else { Err(Obstacle::Unfinished) }
    }

    /// Asks a member whether it knows the rules of this release, and wants them.
    async fn check_release(&self, node: NodeId) -> Result<(), Obstacle> {
        let capabilities = if node == self.peers.node() {
            self.peers.capabilities.get()
        } else {
            let answer = within::<E, _>(ASK_TIME, self.peers.capabilities_of(node)).await;
            answer.and_then(Result::ok).ok_or(Obstacle::Silent(node))?
        };
        if capabilities.contains(Capabilities::LEVEL_2_HELD_BACK) {
            Err(Obstacle::HeldBack(node))
        } else if capabilities.contains(Capabilities::LEVEL_2) {
            Ok(())
        } else {
            Err(Obstacle::Old(node))
        }
    }

    /// Returns why the shard has the old rules, if it has. A new leader's first attempt is awaited.
    pub(super) async fn check_upgraded(&self) -> Result<(), Obstacle> {
        let is_known = || self.is_upgraded() || self.upgrade.obstacle.get().is_some();
        within::<E, _>(ASK_TIME, self.upgrade.attempted.until(is_known)).await;
        if self.is_upgraded() {
            return Ok(());
        }
        Err(self.upgrade.obstacle.get().unwrap_or(Obstacle::Unfinished))
    }

    /// Proposes a client's command, unless that needs rules which the shard does not have.
    #[inline]
    pub(super) fn push_if_supported(self: &Rc<Self>, command: Command, slot: Slot) {
        let is_short = has_short_ttl(&command);
        let depends_on_rules = is_short || matches!(command, Command::SetLimit { .. });
        if !depends_on_rules || self.is_upgraded() {
            return self.push(command, slot);
        }
        let Some(room) = self.room() else { return self.refuse(slot, ErrorCode::BUSY) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.check_upgraded().await {
                Err(obstacle) if is_short => {
                    let refusal = obstacle.refusal(ErrorCode::TTL_OUT_OF_RANGE, "a TTL below 1 s");
                    shard.refuse_with(slot, refusal);
                }
                Err(Obstacle::Unfinished) => shard.refuse(slot, ErrorCode::BUSY),
                // Under the old rules, `SetLimit` does what it did in 0.6.0.
                Ok(()) | Err(_) => shard.push(command, slot),
            }
            drop(room);
        });
    }

    /// Checks that a node that is no member yet could apply this shard's log.
    pub(super) async fn check_newcomer(&self, node: NodeId, addr: &str) -> Result<(), Obstacle> {
        if !self.is_upgraded() {
            return Ok(());
        }
        let kind = leasehold_protocol::peer::PING;
        match self.peers.ask_at(node, addr, kind, &[], ASK_TIME).await {
            Ok((_, known)) if known.contains(Capabilities::LEVEL_2) => Ok(()),
            Ok(_) => {
                let obstacle = Obstacle::Old(node);
                if self.upgrade.refused.replace(Some(node)) != Some(node) {
                    tracing::warn!(
                        shard = self.id.0,
                        "{obstacle}, and cannot join until it is upgraded"
                    );
                }
                Err(obstacle)
            }
            Err(_) => Err(Obstacle::Silent(node)),
        }
    }
}
