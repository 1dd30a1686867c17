//! Reads from the disk of one node what is known of its cluster.

use std::path::{Path, PathBuf};

use leasehold_core::State;
use leasehold_core::backup::Contents;
use leasehold_protocol::backup::BackupHeader;
use leasehold_protocol::ids::{ClusterId, ShardId};

use super::RestoreError;
use crate::disk::linux::LinuxDisk;
use crate::env::Clock as _;
use crate::exit::Exit;
use crate::identity::{DataDirError, Remains};
use crate::node::Production;
use crate::raft;
use crate::rt::clock::OsClock;
use crate::rt::executor::{self, ExecutorConfig};
use crate::wal::{Wal, WalIdentity};

/// One core's part of the directory.
struct Input {
    dir: PathBuf,
    identity: WalIdentity,
    shards: Vec<ShardId>,
}

/// Returns what a restore needs from the data directory of a node that is not running.
pub(super) fn read(path: &Path) -> Result<Contents, RestoreError> {
    let look = |state: &State| (state.contents(), state.policy_contents(), state.limits());
    let (header, found) = read_shards(path, look)?;
    let (shards, policies, limits): (_, Vec<_>, Vec<_>) = found.into_iter().collect();
    let policy = policies.into_iter().flatten().next();
    Ok(Contents { header, shards, policy, limits: limits.concat() })
}

/// Rebuilds the state of each shard, and returns what `look` makes of them, in ascending order.
pub fn read_shards<T: Send + 'static>(
    path: &Path,
    look: fn(&State) -> T,
) -> Result<(BackupHeader, Vec<T>), RestoreError> {
    let remains = Remains::open(path).map_err(|error| match error {
        DataDirError::LogMissing { path: core } => RestoreError::Survivor {
            path: path.to_owned(),
            shard: "of a core".to_owned(),
            reason: format!("{} has no log", core.display()),
        },
        error => error.into(),
    })?;
    let (owner, record) = (&remains.owner, &remains.promise.record);
    let inputs: Vec<Input> = (0..owner.cores)
        .map(|core| Input {
            dir: remains.core_dir(core),
            identity: WalIdentity {
                cluster: record.cluster,
                node: owner.node,
                disk: owner.disk,
                core,
                cores: owner.cores,
                boot: 0,
            },
            shards: (0..record.shards).filter(|s| s % owner.cores == core).map(ShardId).collect(),
        })
        .collect();
    let failed = |shard: String, reason: String| RestoreError::Survivor {
        path: path.to_owned(),
        shard,
        reason,
    };
    let config = ExecutorConfig::new(i32::from(Exit::Watchdog.code()));
    let cluster = record.cluster;
    let started =
        executor::start(&config, inputs, move |_core, input| read_core(input, cluster, look));
    let started = started.map_err(|error| failed("of any core".to_owned(), error.to_string()))?;
    let mut found = Vec::new();
    for core in started.join() {
        let core = core.map_err(|error| failed("of a core".to_owned(), error.to_string()))?;
        found.extend(core.map_err(|(shard, reason)| failed(shard, reason))?);
    }
    found.sort_by_key(|(shard, _)| *shard);
    let (wall_ms, key_hash) = (OsClock.wall_ms(), record.key_hash);
    let header = BackupHeader { cluster, wall_ms, shards: record.shards, key_hash };
    Ok((header, found.into_iter().map(|(_, seen)| seen).collect()))
}

async fn read_core<T>(
    input: Input,
    cluster: ClusterId,
    look: fn(&State) -> T,
) -> Result<Vec<(ShardId, T)>, (String, String)> {
    let Input { dir, identity, shards } = input;
    let of_core = |error: &dyn ToString| (format!("of core {}", identity.core), error.to_string());
    let disk = LinuxDisk::open_to_read(&dir).map_err(|error| of_core(&error))?;
    let inspected = Wal::<Production>::inspect(&identity, &disk).await;
    let mut logs = inspected.map_err(|error| of_core(&error.finding()))?;
    let mut found = Vec::new();
    for shard in shards {
        let log = logs.remove(&shard).unwrap_or_default();
        let state = raft::remains::<Production>(&disk, cluster, shard, log).await;
        let state = state.map_err(|error| (shard.to_string(), error.to_string()))?;
        found.push((shard, look(&state)));
    }
    Ok(found)
}
