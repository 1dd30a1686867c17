//! Reconstructs a shard's state from one node's disk when no majority is left to tell what was
//! committed: from the newest intact snapshot and every later entry of the log.
//!
//! Entries that were never committed are applied, too. So the counters are never below those of any
//! state that this node can have taken part in. A forced recovery uses nothing but the counters:
//! the holds in this state may never have existed.

use std::io;

use leasehold_core::{BatchView, Changes, State};
use leasehold_protocol::ids::{ClusterId, ShardId};
use openraft::EntryPayload;

use super::convert::{self, RecordError};
use super::snapshot::{LoadError, Owner, newest};
use crate::env::Env;
use crate::wal::Recovered;

/// Why a shard's state cannot be reconstructed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RemainsError {
    /// The snapshots cannot be read.
    #[error("the snapshots: {0}")]
    Disk(#[from] io::Error),
    /// The log starts after the last entry that the snapshot covers.
    #[error("the log begins after index {begins}, and the newest sound snapshot covers {covered}")]
    SnapshotMissing {
        /// Index of the last entry purged from the log.
        begins: u64,
        /// Index of the last entry that the snapshot covers; 0 if there is none.
        covered: u64,
    },
    /// An entry cannot be decoded.
    #[error("entry {index} of the log: {reason}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// The reason.
        reason: String,
    },
    /// The log's purge point cannot be decoded.
    #[error("the purge point of the log: {0}")]
    Purged(RecordError),
}

/// Loads a shard's newest snapshot from `disk`, and applies the later entries of its log.
pub async fn remains<E: Env>(
    disk: &E::Disk,
    cluster: ClusterId,
    shard: ShardId,
    log: Recovered,
) -> Result<State, RemainsError> {
    let loaded =
        newest::<E>(disk, Owner { cluster, shard }).await.map_err(|error| match error {
            LoadError::Io(error) => error,
            LoadError::Bad(error) => io::Error::new(io::ErrorKind::InvalidData, error),
        })?;
    let (mut state, covered) = match loaded {
        None => (State::new(shard), None),
        Some(loaded) => (loaded.state, loaded.meta.last_log_id),
    };
    let purged = log.purged.map(|(_, bytes)| convert::read_log_id(&bytes));
    let purged = purged.transpose().map_err(RemainsError::Purged)?.map(|purged| purged.index);
    let covered = covered.map(|covered| covered.index);
    if purged > covered {
        let (begins, covered) = (purged.unwrap_or(0), covered.unwrap_or(0));
        return Err(RemainsError::SnapshotMissing { begins, covered });
    }
    for (index, bytes) in log.entries {
        if covered.is_some_and(|covered| index <= covered) {
            continue;
        }
        let failed = |reason: String| RemainsError::Entry { index, reason };
        let entry = convert::read_entry(&bytes).map_err(|error| failed(error.to_string()))?;
        let EntryPayload::Normal(data) = entry.payload else { continue };
        let batch = BatchView::of(data.bytes()).map_err(|error| failed(error.to_string()))?;
        for command in batch.commands {
            state.apply_archived(batch.grants_max, batch.wall_ms, command, &mut Changes::default());
        }
    }
    Ok(state)
}
