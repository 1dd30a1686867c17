//! Switches a shard to the rules of this release, as soon as every member knows them and none has `rollback-to`
//! (docs/contributing/DECISIONS.md#new-rules-start-with-a-command). Every log begins with the first rules, so
//! that all replicas replay it alike.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::command::{Command, Level, OwnLease};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::{TTL_MS_MAX, TTL_MS_MIN};
use leasehold_protocol::peer::envelope::Capabilities;
use leasehold_protocol::reply::Reply;
use openraft::AsyncRuntime;

use super::Shard;
use super::expire::RETRY_AFTER;
use crate::env::channels::Notify;
use crate::env::{Env, within};
use crate::identity::is_absent;
use crate::raft::Leadership;
use crate::reply::error;

/// Time in which a member must say what it knows, and the pause before one that must be restarted is asked again.
const ASK_TIME: Duration = Duration::from_secs(1);

/// Returns the lowest level that accepts this command, and gives it its present effect.
const fn level_needed(command: &Command) -> Level {
    let ttl_ms = match command {
        Command::RestoreLimit(_) => return Level::V3,
        Command::SetLimit { .. } | Command::SwitchOver { .. } => return Level::V2,
        Command::Open { ttl_ms, .. } => *ttl_ms,
        Command::Acquire { own: Some(own), .. } | Command::AcquireAll { own: Some(own), .. } => {
            own.ttl_ms & !OwnLease::MIN_HOLD
        }
        _ => return Level::V1,
    };
    match ttl_ms {
        ..TTL_MS_MIN => Level::V2,
        TTL_MS_MIN..=TTL_MS_MAX => Level::V1,
        _ => Level::V3,
    }
}

/// Why a shard keeps the rules of the last release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("node {0} runs a release before 0.12.0")]
    Old(NodeId),
    #[error("node {0} has the setting rollback-to")]
    HeldBack(NodeId),
    #[error("node {0} does not answer, and may run a release before 0.12.0")]
    Silent(NodeId),
}

impl Obstacle {
    const fn needs_operator(self) -> bool {
        !matches!(self, Self::Silent(_))
    }
}

/// How far a shard is with its switch.
#[derive(Default)]
pub(super) struct Upgrade {
    /// Wakes the task that proposes it.
    due: Notify,
    /// Why the last attempt under this leadership has failed.
    obstacle: Cell<Option<Obstacle>>,
}

impl Upgrade {
    /// Notes that this node may have become able to propose it.
    pub(super) fn may_be_due(&self) {
        self.due.notify_one();
    }
}

impl<E: Env> Shard<E> {
    /// Returns the rules by which this node applies the shard's commands.
    pub fn level(&self) -> Level {
        self.state.borrow().level()
    }

    /// Lets the leader refuse a command that needs later rules than the shard has.
    #[inline]
    #[expect(
        clippy::result_large_err,
        reason = "a refusal is sent as it is, like those of the other checks"
    )]
    pub(super) fn check_level(&self, command: &Command) -> Result<(), Reply> {
        let needed = level_needed(command);
        if needed <= self.level() { Ok(()) } else { Err(self.lacks(needed, command)) }
    }

    fn lacks(&self, needed: Level, command: &Command) -> Reply {
        let is_min_hold = needed == Level::V3 && !matches!(command, Command::RestoreLimit(_));
        let Some(obstacle) = self.upgrade.obstacle.get().filter(|_| is_min_hold) else {
            let code = ErrorCode::NOT_READY;
            return error(code, code.text().to_owned(), NodeId(0), 0);
        };
        let code = if obstacle.needs_operator() {
            ErrorCode::TTL_OUT_OF_RANGE
        } else {
            ErrorCode::NOT_READY
        };
        let text =
            format!("A minimum hold above ten minutes needs the rules of 0.12.0, but {obstacle}.");
        error(code, text, NodeId(0), 0)
    }

    /// Tries to raise the level whenever this node leads, until some leader has succeeded. Runs as one task.
    pub async fn run_upgrade(self: Rc<Self>) {
        while self.level() < Level::V3 {
            let has_begun = self.state.borrow().begun();
            let Some(leadership) = self.leads().filter(|_| has_begun) else {
                self.upgrade.obstacle.set(None);
                self.upgrade.due.notified().await;
                continue;
            };
            let former = self.level();
            let obstacle = match former {
                // A peer that lacks these rules is refused.
                Level::V1 => {
                    self.propose_level(leadership, Level::V2).await;
                    None
                }
                _ => self.ask_members_and_switch(leadership).await.err(),
            };
            let earlier = self.upgrade.obstacle.replace(obstacle);
            if let Some(obstacle) = obstacle.filter(|now| Some(*now) != earlier) {
                tracing::info!(shard = self.id.0, "keeps the rules of 0.11.0: {obstacle}");
            }
            if obstacle.is_some_and(Obstacle::needs_operator) {
                E::doze(ASK_TIME).await;
            } else if self.level() == former {
                E::Rt::sleep(RETRY_AFTER).await;
            }
        }
    }

    async fn propose_level(self: &Rc<Self>, leadership: Leadership, to: Level) {
        let _shown_by_the_level = self.propose_all(leadership, vec![Command::Upgrade { to }]).await;
    }

    async fn ask_members_and_switch(
        self: &Rc<Self>,
        leadership: Leadership,
    ) -> Result<(), Obstacle> {
        let members = self.group.members();
        // An absent member never had a directory. Its successor is checked as a newcomer.
        let present = members.iter().filter(|(_, member)| !is_absent(member.disk));
        let answers = join_all(present.map(|(node, _)| self.check_member(*node))).await;
        // A silent node must not hide one at which an operator has to act.
        answers.into_iter().filter_map(Result::err).min().map_or(Ok(()), Err)?;

        // No step may add a node between the question and the command.
        let are_the_same = self.group.members().keys().eq(members.keys());
        if are_the_same && self.membership.begin_step() {
            self.propose_level(leadership, Level::V3).await;
            self.membership.end_step();
        }
        Ok(())
    }

    async fn check_member(&self, node: NodeId) -> Result<(), Obstacle> {
        let answer = within::<E, _>(ASK_TIME, self.peers.capabilities_of(node)).await;
        let capabilities = answer.and_then(Result::ok).ok_or(Obstacle::Silent(node))?;
        if capabilities.contains(Capabilities::KEEPS_LEVEL_2) {
            return Err(Obstacle::HeldBack(node));
        }
        check_release(node, capabilities)
    }

    /// Checks that a node that is no member yet could apply this shard's log.
    pub(crate) async fn check_newcomer(&self, node: NodeId, addr: &str) -> Result<(), String> {
        if self.level() < Level::V3 {
            return Ok(());
        }
        let answer = self.peers.capabilities_at(node, addr, ASK_TIME).await;
        let capabilities = answer.map_err(|error| format!("node {node}: {error}"))?;
        check_release(node, capabilities)
            .map_err(|obstacle| format!("{obstacle}, and cannot join until it is upgraded"))
    }
}

const fn check_release(node: NodeId, capabilities: Capabilities) -> Result<(), Obstacle> {
    if capabilities.contains(Capabilities::LEVEL_3) { Ok(()) } else { Err(Obstacle::Old(node)) }
}
