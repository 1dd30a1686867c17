//! Checking a backup: reads it to the end, rebuilds and checks every shard's state, and keeps what
//! a restore needs.
//!
//! A restored cluster takes over only the counters, the access policy and the operators' limits. Leases, holds and queues end with the old
//! cluster, whose clients cannot know of the new one. So no state has to be distributed over
//! another number of shards; the states only show what the backup contained.
//!
//! A restored hold would block its key with no client to release it (etcd issue 7192, Kubernetes issue 86812).
//! The key may also have been granted again since the backup. Backups contain the whole state all the same,
//! without secrets, for inspection and for later versions that may restore more.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use leasehold_protocol::backup::{BackupError, BackupHeader, BackupReader, Found};
use leasehold_protocol::command::Limit;
use leasehold_protocol::ids::{LeaseId, ShardId};
use leasehold_protocol::limits::TTL_MS_MAX;
use leasehold_protocol::quarantine::Quarantine;
use leasehold_protocol::reply::BackupShard;

use crate::snapshot::{Decoder, SnapshotError};
use crate::state::State;

/// Why a backup is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unsound {
    /// The file is malformed or damaged.
    #[error("{0}")]
    File(#[from] BackupError),
    /// A shard's state is not a valid snapshot.
    #[error("shard {shard}: {error}")]
    State {
        /// The shard.
        shard: ShardId,
        /// What is wrong with it.
        error: SnapshotError,
    },
    /// A shard's state does not match its head.
    #[error("shard {shard}: its state has {what}, its head says otherwise")]
    OtherState {
        /// The shard.
        shard: ShardId,
        /// What the state contains.
        what: String,
    },
}

/// Contents of a valid backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The header.
    pub header: BackupHeader,
    /// Every shard, ascending.
    pub shards: Vec<ShardContents>,
    /// The access policy, if the cluster had one.
    pub policy: Option<PolicyContents>,
    /// The capacities that operators have set.
    pub limits: Vec<Limit>,
}

/// The access policy in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyContents {
    /// Its edition.
    pub edition: u64,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

/// One shard of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardContents {
    /// Its head.
    pub about: BackupShard,
    /// Number of holds.
    pub holds: usize,
    /// Number of queued acquires.
    pub waiters: usize,
    /// The longest TTL, in milliseconds, of a live lease or of one that a waiting acquire will need; 0 if
    /// there is none.
    pub ttl_ms_max: u32,
}

/// Checks a backup that is fed in pieces of any size.
#[derive(Default)]
pub struct Inspector {
    reader: BackupReader,
    shards: Vec<ShardContents>,
    policy: Option<PolicyContents>,
    limits: Vec<Limit>,
    open: Option<(BackupShard, Decoder)>,
}

impl Inspector {
    /// Creates an inspector that has read nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads the next bytes. After an error the inspector must not be used any more.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Unsound> {
        let Self { reader, shards, policy, limits, open } = self;
        reader.feed(bytes, |found| match found {
            Found::Header(_) => Ok(()),
            Found::Shard(about) => {
                *open = Some((about, Decoder::redacted()));
                Ok(())
            }
            Found::Piece(piece) => {
                let (about, decoder) = open.as_mut().expect("a piece belongs to a shard");
                let shard = about.shard;
                decoder.feed(piece).map_err(|error| Unsound::State { shard, error })
            }
            Found::ShardEnd => {
                let (about, decoder) = open.take().expect("a shard that ends was begun");
                let shard = about.shard;
                let state = decoder.finish().map_err(|error| Unsound::State { shard, error })?;
                let found = state.contents();
                if found.about != about {
                    let what = format!("{:?}", found.about);
                    return Err(Unsound::OtherState { shard, what });
                }
                shards.push(found);
                limits.extend(state.limits());
                *policy = policy.take().or_else(|| state.policy_contents());
                Ok(())
            }
        })
    }

    /// Completes the check after all bytes were fed.
    pub fn finish(self) -> Result<Contents, Unsound> {
        let header = self.reader.finish()?;
        Ok(Contents { header, shards: self.shards, policy: self.policy, limits: self.limits })
    }
}

/// Returns for how long a client can rely on a lease with this TTL. One above `TTL_MS_MAX` is a minimum hold, whose
/// holder relies on the TTL of its session.
pub(crate) const fn relied_on_ms(ttl_ms: u32) -> u32 {
    if ttl_ms > TTL_MS_MAX { 0 } else { ttl_ms }
}

impl State {
    /// Returns what a restore reports about this state. Walks all keys.
    pub fn contents(&self) -> ShardContents {
        let (holds, waiters) = (self.holds, self.waiters);
        let waiting = self.keys.iter().filter_map(|(_, entry)| {
            entry
                .queue
                .iter()
                .filter_map(|(_, waiter)| Some(relied_on_ms(waiter.own?.ttl_ms)))
                .max()
        });
        let live = self.leases().map(|(_, ttl_ms)| relied_on_ms(ttl_ms));
        let ttl_ms_max = live.chain(waiting).max().unwrap_or(0);
        // If this cluster was itself restored, clients of the former one may rely on their locks for as
        // long as it waits.
        let ttl_ms_max = ttl_ms_max.max(Quarantine::decode(self.quarantine_ms()).wait_ms);
        ShardContents { about: self.about(), holds, waiters, ttl_ms_max }
    }

    /// Returns the access policy, which only shard 0 has.
    pub fn policy_contents(&self) -> Option<PolicyContents> {
        let edition = self.policy.edition();
        (edition > 0).then(|| PolicyContents { edition, bytes: self.policy.bytes() })
    }

    /// Returns the head under which a backup stores this state.
    pub fn about(&self) -> BackupShard {
        BackupShard {
            shard: self.shard(),
            revision: self.revision(),
            last_token: self.last_token(),
            last_lease: LeaseId(self.last_lease),
            leases: self.leases.len() as u64,
            keys: self.keys.len() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use leasehold_protocol::backup::BackupWriter;
    use leasehold_protocol::command::{Caller, Command, OwnLease};
    use leasehold_protocol::ids::{ClusterId, Mode, Number, Secret, Token};

    use super::*;
    use crate::snapshot::Encoder;

    const SECRET: Secret = Secret(*b"never in backups");

    fn state() -> State {
        let mut state = State::new(ShardId(0));
        let mut apply = |command| state.apply(0, &command, &mut Vec::new());
        apply(Command::Begin { token_base: Token(1_000) });
        for _ in 1..=3 {
            apply(Command::Open { ttl_ms: 5_000, secret: SECRET, label: vec![b'a'] });
        }
        for lease in 1..=3 {
            let (lease, acks) = (LeaseId(lease), vec![]);
            let (number, floor) = (Number(1), Number(0));
            apply(Command::Acquire {
                caller: Caller { lease, secret: SECRET, number, floor, acks },
                key: b"k".to_vec(),
                mode: Mode::EXCLUSIVE,
                // Those that wait ask for longer TTLs than the holder.
                own: Some(OwnLease { ttl_ms: 5_000 * lease.0 as u32, secret: SECRET }),
                value: vec![],
                wait_ms: 9_000,
            });
        }
        state
    }

    fn backup(state: &State, about: &BackupShard) -> Vec<u8> {
        let (cluster, key_hash) = (ClusterId([1; 16]), 1);
        let header = BackupHeader { cluster, wall_ms: 5, shards: 1, key_hash };
        let (mut writer, mut bytes) = BackupWriter::new(&header);
        bytes.extend(writer.shard(about));
        for chunk in Encoder::redacted(state) {
            bytes.extend(writer.piece(&chunk));
        }
        bytes.extend(writer.shard_end());
        bytes.extend(writer.finish());
        bytes
    }

    fn inspect(bytes: &[u8]) -> Result<Contents, Unsound> {
        let mut inspector = Inspector::new();
        bytes.chunks(100).try_for_each(|bytes| inspector.feed(bytes))?;
        inspector.finish()
    }

    #[test]
    fn a_backup_says_what_there_was_and_holds_no_secret() {
        let state = state();
        let bytes = backup(&state, &state.about());
        let contents = inspect(&bytes).expect("a sound backup");
        let [shard] = contents.shards[..] else { panic!("{contents:?}") };
        assert_eq!(shard.about, state.about());
        assert_eq!((shard.about.leases, shard.about.keys), (4, 1));
        assert_eq!((shard.holds, shard.waiters, shard.ttl_ms_max), (1, 2, 15_000));
        assert!(!bytes.windows(16).any(|window| window == SECRET.0));
    }

    #[test]
    fn a_head_that_lies_is_noticed() {
        let state = state();
        let lying = BackupShard { last_token: Token(5), ..state.about() };
        let error = inspect(&backup(&state, &lying)).expect_err("another token counter");
        assert!(matches!(error, Unsound::OtherState { .. }), "{error}");
        let lying = BackupShard { shard: ShardId(0), ..State::new(ShardId(0)).about() };
        assert!(inspect(&backup(&state, &lying)).is_err());
    }
}
