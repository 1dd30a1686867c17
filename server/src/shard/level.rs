//! Switches a shard to the rules of this release. Every log begins with the first rules, so that all replicas replay
//! it alike.

use std::rc::Rc;

use leasehold_protocol::command::{Command, Level, OwnLease};
use leasehold_protocol::limits::TTL_MS_MIN;
use openraft::AsyncRuntime;

use super::Shard;
use super::expire::RETRY_AFTER;
use crate::env::Env;
use crate::env::channels::Notify;

/// Returns whether the first rules would refuse this command, or give it another effect.
pub(super) const fn needs_upgrade(command: &Command) -> bool {
    matches!(
        command,
        Command::SetLimit { .. }
            | Command::SwitchOver { .. }
            | Command::Open { ttl_ms: ..TTL_MS_MIN, .. }
            | Command::Acquire { own: Some(OwnLease { ttl_ms: ..TTL_MS_MIN, .. }), .. }
            | Command::AcquireAll { own: Some(OwnLease { ttl_ms: ..TTL_MS_MIN, .. }), .. }
    )
}

/// Wakes the task that proposes the switch.
#[derive(Default)]
pub(super) struct Upgrade(Notify);

impl Upgrade {
    /// Notes that this node may have become able to propose it.
    pub(super) fn may_be_due(&self) {
        self.0.notify_one();
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn is_upgraded(&self) -> bool {
        self.state.borrow().level() == Level::V2
    }

    /// Proposes the switch whenever this node leads, until some leader has succeeded. Runs as one task.
    pub async fn run_upgrade(self: Rc<Self>) {
        while !self.is_upgraded() {
            let has_begun = self.state.borrow().begun();
            let Some(leadership) = self.leads().filter(|_| has_begun) else {
                self.upgrade.0.notified().await;
                continue;
            };
            let upgrade = vec![Command::Upgrade { to: Level::V2 }];
            if self.propose_all(leadership, upgrade).await.is_err() {
                E::Rt::sleep(RETRY_AFTER).await;
            }
        }
    }
}
