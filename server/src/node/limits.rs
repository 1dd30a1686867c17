//! Gives a restored cluster the limits that operators had set in the old one. The node on which `restore` has run
//! does that during the quarantine. Its file stays until every limit is in a log, so a restart continues.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::birth::{BirthRecord, Restored};
use leasehold_protocol::command::{Command, Limit};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{CommandRequest, Request};
use leasehold_protocol::shard::shard_of;
use openraft::AsyncRuntime as _;

use super::Rt;
use super::host::{Directory as _, Host};
use crate::identity::RestoredLimits;
use crate::reply::{OneReply, ReplyTo};

/// Number of limits that are sent together.
const TOGETHER: usize = 256;
/// The pause while the shards are not ready. The quarantine lasts for many of these.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Returns when the cluster has all limits, and at once if this node has none for it.
pub(super) async fn restore<H: Host>(
    dir: &H::Directory,
    record: &BirthRecord,
    route: impl Fn(Request, ReplyTo),
) {
    let Some(origin) = record.restored.filter(Restored::is_from_backup) else { return };
    let limits = match dir.restored_limits() {
        Ok(Some(RestoredLimits { from, limits })) if from == origin.from => limits,
        Ok(_) => return,
        Err(error) => return tracing::error!("the limits of semaphores are not restored: {error}"),
    };
    let deliver = async |limit: &Limit| loop {
        let (shard, command) =
            (shard_of(&limit.key, record.shards), Command::RestoreLimit(limit.clone()));
        let (to, answer) = OneReply::pair();
        route(Request::Command(CommandRequest { shard, timeout_ms: 0, command }), to);
        if let Ok(Reply::Outcome(reply)) = answer.await
            && matches!(reply.outcome, Outcome::Changed { .. })
        {
            return;
        }
        Rt::<H>::sleep(RETRY_AFTER).await;
    };
    for chunk in limits.chunks(TOGETHER) {
        join_all(chunk.iter().map(&deliver)).await;
    }
    tracing::info!(semaphores = limits.len(), "the limits of the old cluster are restored");
    if let Err(error) = dir.forget_restored_limits() {
        tracing::warn!("{error}");
    }
}
