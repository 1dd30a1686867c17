//! Periodic backups (`backup-to`), made by the leader of shard 0.
//!
//! They have a thread of their own, which asks core 0 for the shards' states as a client would, but
//! without a connection. So it needs no certificate and no permission, and the core forwards what
//! other nodes lead. When the next backup is due is not remembered: the newest one in the folder
//! tells it, also to the next leader.
//!
//! A failed backup is retried after `backup-every-s` or 5 minutes, whichever is shorter.

use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use leasehold_backup::{Error, Folder, Series, Source};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{ClusterId, ShardId};
use leasehold_protocol::kind;
use leasehold_protocol::reply::{BackupReply, ErrorReply, Reply};
use leasehold_protocol::request::{BackupRequest, Request, StatusRequest};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::wiring::ToCore;
use crate::admin::{Counter, Gauge, Metrics};
use crate::config::Config;
use crate::env::Clock;
use crate::error::NodeError;
use crate::reply::ReplySink;
use crate::rt::clock::OsClock;
use crate::rt::inbox::Post;

/// Interval between two looks at whether this node leads shard 0.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Longest pause after a failure.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);
/// How long a request is repeated while the cluster cannot answer it.
const REPEAT_FOR: Duration = Duration::from_secs(10);
const REPEAT_AFTER: Duration = Duration::from_millis(100);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Added to the niceness of the thread, so that the cores go first.
const NICENESS: i32 = 10;

struct Periodic {
    folder: Folder,
    cluster_name: String,
    every: Duration,
    keep: usize,
    node: Node,
    metrics: Arc<Metrics>,
}

/// Starts the thread, if the configuration asks for backups. `core` is core 0.
pub(super) fn start(
    config: &Config,
    core: Post<ToCore<OwnedFd>>,
    metrics: &Arc<Metrics>,
) -> Result<(), NodeError> {
    let Some(folder) = config.cluster.backup_to.clone() else { return Ok(()) };
    let periodic = Periodic {
        folder,
        cluster_name: config.cluster.name.clone(),
        every: Duration::from_secs(config.cluster.backup_every_s),
        keep: config.cluster.backup_keep,
        node: Node { core },
        metrics: Arc::clone(metrics),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(NodeError::internal)?;
    let run = move || {
        // If it is not allowed, the backup merely competes with the cores.
        crate::threads::try_to_be_nice(NICENESS);
        runtime.block_on(periodic.run());
    };
    crate::threads::spawn("backup", run);
    Ok(())
}

impl Periodic {
    async fn run(self) {
        let mut next = OsClock.now();
        loop {
            sleep(LOOK_EVERY).await;
            let now = OsClock.now();
            if !self.metrics.health().leads(0) {
                // A new leader looks at the folder at once.
                next = now;
            } else if now >= next {
                let pause = self.back_up_if_due().await.unwrap_or_else(|error| {
                    let pause = self.every.min(RETRY_AFTER_MAX);
                    self.failed(&format!("no backup was made; next attempt in {pause:?}"), &error);
                    pause
                });
                next = OsClock.now().after(pause);
            }
        }
    }

    /// Makes a backup if the newest one is old enough. Returns the time until the next one is due.
    async fn back_up_if_due(&self) -> Result<Duration, Error> {
        let (cluster, _) = self.node.cluster().await?;
        let series = Series::new(self.folder.clone(), &self.cluster_name, cluster);
        let (now_ms, every_ms) = (OsClock.wall_ms(), self.every.as_millis() as u64);
        let left = |made_ms: u64| {
            Duration::from_millis((made_ms + every_ms).saturating_sub(OsClock.wall_ms()))
        };
        // The clock of another node may be ahead, but not by so much.
        let until_ms = now_ms + every_ms;
        let newest = match series.newest(until_ms).await {
            // A store that cannot list may still take a backup. Pruning reports the failure.
            Err(Error::Failed(_)) => None,
            listed => listed?,
        };
        if let Some(newest_ms) = newest {
            self.show(newest_ms);
            if !left(newest_ms).is_zero() {
                return Ok(left(newest_ms));
            }
        }
        let (place, _) = series.add(&self.node, now_ms).await?;
        self.show(now_ms);
        tracing::info!("backup written and checked: {place}");
        if let Err(error) = series.prune(self.keep, until_ms).await {
            self.failed("an old backup was not removed", &error);
        }
        Ok(left(now_ms))
    }

    fn show(&self, newest_ms: u64) {
        self.metrics.handle(0).set(Gauge::LastBackup, (newest_ms / 1_000) as i64);
    }

    fn failed(&self, what: &str, error: &Error) {
        self.metrics.handle(0).count(Counter::BackupErrors);
        tracing::error!("backup-to {}: {what}: {error}", self.folder);
    }
}

/// This node, as the source of backups of the whole cluster.
struct Node {
    core: Post<ToCore<OwnedFd>>,
}

impl Node {
    /// Repeats a request that only reads until it is answered or refused for good.
    async fn ask(&self, request: Request) -> Result<Reply, Error> {
        let deadline = OsClock.now().after(REPEAT_FOR);
        loop {
            let error = match self.ask_once(request.clone()).await {
                Reply::Error(error) => error,
                reply => return Ok(reply),
            };
            let is_final = error.code.class() == ErrorClass::NotApplied;
            if is_final || OsClock.now() >= deadline {
                return Err(Error::Cluster(error));
            }
            sleep(REPEAT_AFTER).await;
        }
    }

    async fn ask_once(&self, request: Request) -> Reply {
        let (sender, answer) = oneshot::channel();
        let failed = |code: ErrorCode| Reply::Error(ErrorReply::new(code, code.text()));
        if self.core.try_send(ToCore::Request(Box::new(request), sender)).is_err() {
            return failed(ErrorCode::BUSY);
        }
        match timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(reply)) => reply,
            _ => failed(ErrorCode::DEADLINE),
        }
    }
}

impl Source for Node {
    async fn cluster(&self) -> Result<(ClusterId, u32), Error> {
        let timeout_ms = ANSWER_TIMEOUT.as_millis() as u32;
        match self.ask(Request::Status(StatusRequest { timeout_ms })).await? {
            Reply::Status(status) => Ok((status.cluster, status.shards)),
            reply => Err(unexpected(&reply)),
        }
    }

    async fn part(&self, shard: ShardId, last: Option<&BackupReply>) -> Result<BackupReply, Error> {
        let (ticket, part) = last.map_or((0, 0), |last| (last.ticket, last.part + 1));
        let timeout_ms = ANSWER_TIMEOUT.as_millis() as u32;
        match self.ask(Request::Backup(BackupRequest { shard, ticket, part, timeout_ms })).await? {
            Reply::Backup(reply) if reply.part == part => Ok(reply),
            reply => Err(unexpected(&reply)),
        }
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{text}");
    }
}

fn unexpected(reply: &Reply) -> Error {
    Error::Failed(format!("the node answered with a frame of kind {}", kind::name(reply.kind())))
}

/// Passes the reply to a request from a core to the thread that waits for it.
pub(super) struct Answer(Cell<Option<oneshot::Sender<Reply>>>);

impl Answer {
    pub(super) const fn new(sender: oneshot::Sender<Reply>) -> Self {
        Self(Cell::new(Some(sender)))
    }
}

impl ReplySink for Answer {
    fn reply(&self, _id: u64, reply: &Reply) {
        if let Some(sender) = self.0.take() {
            // The thread may have given up.
            let _ = sender.send(reply.clone());
        }
    }
}
