//! How a node stops in order, its cores waiting for each other.
//!
//! An orderly stop must never cost clients more than a kill. So the node keeps answering them until
//! another node leads its shards, and it accepts peers until the end: the next leader may not be
//! connected to this node yet, and without a connection this node would not learn that it was
//! replaced.
//!
//! All peer connections come in through core 0: if it left first, the hand-over of another core's
//! shards would hear neither the votes nor the new leader.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::error::ErrorCode;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::Rt;
use super::core::Running;
use super::host::Host;
use super::wiring::ToCore;
use crate::env::{Env, give_way, within};
use crate::error::NodeError;
use crate::raft::TransferError;
use crate::rt::inbox::Inbox;
use crate::shard::Shard;
use crate::trace;

/// Time limit for handing over leadership. Shards still led after that get their next leader by an
/// election.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for stopping openraft and sealing the log. A restart needs neither.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for sending the last replies. A client that does not read must not delay the exit.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_millis(20);

impl<H: Host> Running<H> {
    /// Stops in order. Connections are still accepted meanwhile.
    pub(super) async fn stop(&self, inbox: &mut Inbox<ToCore<H::Socket>>) -> Result<(), NodeError> {
        let accept = async {
            self.serve(inbox).await?;
            // No messages are left. Wait for the other future.
            std::future::pending().await
        };
        match Rt::<H>::select2(self.leave(), accept).await {
            Select2::First(left) => left,
            Select2::Second(failed) => failed,
        }
    }

    /// Hands over leadership, sends clients to the other nodes, seals the log.
    async fn leave(&self) -> Result<(), NodeError> {
        let hand_over = join_all(self.shards.iter().map(hand_over));
        if Rt::<H>::timeout(HAND_OVER_TIMEOUT, hand_over).await.is_err() {
            tracing::warn!("leadership not handed over in time");
        }
        // Commands that the transfer held back are refused with the new leader's name. A client whose
        // connection merely ends would pause before it looks for that leader.
        give_way::<H::Env>().await;
        self.base.wiring.handed_over.arrive::<Rt<H>>().await;
        self.turns_clients_away.set(true);
        self.shards.iter().for_each(|shard| shard.stop());
        self.connections().refuse_all(ErrorCode::SHUTTING_DOWN);
        trace::silence_engine();
        let close = async {
            join_all(self.shards.iter().map(|shard| shard.group().shutdown())).await;
            self.wal.close().await
        };
        let Ok(closed) = Rt::<H>::timeout(CLOSE_TIMEOUT, close).await else {
            tracing::warn!("the disk is slow: the log is closed without a seal, which is safe");
            return Ok(());
        };
        let last_replies = async {
            while !self.connections().is_empty() {
                give_way::<H::Env>().await;
            }
        };
        within::<H::Env, _>(LAST_REPLIES_TIMEOUT, last_replies).await;
        closed.map_err(|error| NodeError::Storage(error.to_string()))
    }
}

/// Returns when another node leads the shard, or when no node takes it over.
async fn hand_over<E: Env>(shard: &Rc<Shard<E>>) {
    if shard.group().members().len() < 2 {
        return;
    }
    match shard.group().transfer(None).await {
        Ok(_) | Err(TransferError::NotLeader { .. }) => {}
        Err(error) => {
            tracing::warn!(shard = shard.id().0, "leadership not handed over: {error}");
        }
    }
}
