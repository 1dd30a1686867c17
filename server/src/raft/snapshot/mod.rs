//! Snapshots of one group: building, storing, loading and receiving them.
//!
//! Owns the files `snapshot-….snap` of its shard in the core's directory, and no others. A file is
//! either complete under its name or does not exist (`Disk::draft`). At least the two newest are
//! kept, and every one that is being read. At start, a damaged file is skipped in favour of an
//! older one; it is never sent to other nodes.

mod format;
mod pace;
mod receive;
mod stagger;

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::{State, snapshot};
use leasehold_protocol::peer::SNAPSHOT_CHUNK_MAX;
use openraft::Instant as _;
use openraft::storage::RaftSnapshotBuilder;
use openraft::type_config::TypeConfigExt;

pub(crate) use format::Owner;
pub(crate) use format::SnapshotError;
use format::{FileReader, FileWriter};
pub(crate) use receive::{Received, Receiving};
pub(crate) use stagger::Turns;

use super::convert;
use super::types::{LeaderId, LogId, Membership, RaftTypes, SnapshotMeta};
use crate::env::channels::Notify;
use crate::env::{Disk, Draft, Env, give_way};
use crate::wal::WalShard;

/// Number of snapshots that are always kept, the newest one included.
const KEPT: usize = 2;
/// Number of leases and keys of a snapshot that are checked before other tasks get their turn. Each
/// takes some microseconds.
const CHECKED_PER_TURN: usize = 512;
/// Pause after a snapshot for which the disk had no room. Each attempt fills the disk for a moment.
pub(super) const TRY_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// A snapshot as openraft passes it on: on a disk, or just received and verified.
pub(crate) enum SnapshotFile<E: Env> {
    /// The file is not removed as long as this value exists.
    Published { source: Rc<Snapshots<E>>, name: Rc<str> },
    /// Not yet published.
    Received(Box<Received<E>>),
}

/// The snapshots of one group on this node's disk.
pub(crate) struct Snapshots<E: Env> {
    disk: E::Disk,
    wal: WalShard<E>,
    owner: Owner,
    /// Oldest first.
    kept: RefCell<Vec<(SnapshotMeta, Rc<str>)>>,
    /// Files that were skipped; removed once the next snapshot is published.
    damaged: RefCell<Vec<Rc<str>>>,
    /// Whether the disk had no room for the latest snapshot.
    lacks_room: Cell<bool>,
    /// Whether the next snapshot must not be put off, because the log has become long.
    pub(crate) is_needed: Cell<bool>,
    /// Bytes of batches applied since the last snapshot was started.
    pub(crate) logged: Cell<u64>,
    /// Raised whenever a snapshot was published.
    pub(crate) published: Notify,
    /// The queue of the group's nodes, once the group has set it.
    pub(crate) turns: OnceCell<Rc<Turns<E>>>,
}

/// A snapshot's state, and what it covers.
pub(crate) struct Loaded {
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: State,
}

impl<E: Env> Snapshots<E> {
    /// Finds the snapshots on the disk and loads the newest intact one.
    pub(crate) async fn open(
        disk: E::Disk,
        wal: WalShard<E>,
        owner: Owner,
    ) -> io::Result<(Rc<Self>, Option<Loaded>)> {
        let names = names(&disk, owner).await?;
        let (kept, damaged, lacks_room, is_needed, logged, published, turns) = Default::default();
        let this = Self {
            disk,
            wal,
            owner,
            kept,
            damaged,
            lacks_room,
            is_needed,
            logged,
            published,
            turns,
        };
        let mut newest = None;
        for name in names.into_iter().rev() {
            let found = match newest {
                None => this.load(&name).await.map(|loaded| {
                    let meta = loaded.meta.clone();
                    newest = Some(loaded);
                    meta
                }),
                Some(_) => this.peek(&name).await,
            };
            match found {
                Ok(meta) => this.kept.borrow_mut().insert(0, (meta, name.into())),
                Err(LoadError::Io(error)) => return Err(error),
                Err(LoadError::Bad(error)) => {
                    let shard = owner.shard.0;
                    tracing::error!(shard, file = name, "a snapshot is passed over: {error}");
                    this.damaged.borrow_mut().push(name.into());
                }
            }
        }
        Ok((Rc::new(this), newest))
    }

    /// Returns the newest snapshot.
    pub(crate) fn current(self: &Rc<Self>) -> Option<Built<E>> {
        let kept = self.kept.borrow();
        let (meta, name) = kept.last()?;
        let snapshot = SnapshotFile::Published { source: self.clone(), name: name.clone() };
        Some(Built { meta: meta.clone(), snapshot })
    }

    /// Returns what the previous snapshot covers.
    pub(crate) fn previous(&self) -> Option<SnapshotMeta> {
        let kept = self.kept.borrow();
        kept.iter().nth_back(1).map(|(meta, _)| meta.clone())
    }

    /// Returns whether the disk had no room for the latest snapshot.
    pub(crate) fn lack_room(&self) -> bool {
        self.lacks_room.get()
    }

    /// Returns the name under which to publish a snapshot. If it covers the same entries as the
    /// newest one, it gets a second name instead of replacing that one. So an idle shard has two
    /// snapshots as well, and its whole log can be purged.
    fn next_name(&self, last: Option<&LogId>) -> Rc<str> {
        let name = name(self.owner, last, SUFFIX);
        let kept = self.kept.borrow();
        let newest = kept.last().is_some_and(|(_, newest)| *newest == name);
        if newest { self::name(self.owner, last, SUFFIX_AGAIN) } else { name }
    }

    /// Reads up to `SNAPSHOT_CHUNK_MAX` bytes of a file; fewer only at its end.
    pub(crate) async fn read(&self, name: &str, offset: u64) -> io::Result<Vec<u8>> {
        self.disk.read_at(name, offset, SNAPSHOT_CHUNK_MAX).await
    }

    /// Makes a snapshot this group's own: durable under its name. Returns the state in it.
    pub(crate) async fn adopt(
        self: &Rc<Self>,
        meta: &SnapshotMeta,
        file: SnapshotFile<E>,
    ) -> Result<State, LoadError> {
        match file {
            SnapshotFile::Received(received) => Ok(received.publish(self).await?),
            SnapshotFile::Published { source, name } if Rc::ptr_eq(&source, self) => {
                Ok(self.load(&name).await?.state)
            }
            SnapshotFile::Published { source, name } => {
                let mut receiving = Receiving::begin(self, meta.clone()).await?;
                loop {
                    let bytes = source.read(&name, receiving.len()).await?;
                    if bytes.is_empty() {
                        break;
                    }
                    receiving.chunk(&bytes).await?;
                }
                Ok(receiving.finish().await?.publish(self).await?)
            }
        }
    }

    async fn load(&self, name: &str) -> Result<Loaded, LoadError> {
        load::<E>(&self.disk, self.owner, name).await
    }

    /// Reads what a file covers from its start, without reading all of it.
    async fn peek(&self, name: &str) -> Result<SnapshotMeta, LoadError> {
        let mut reader = FileReader::new(self.owner);
        let bytes = self.disk.read_at(name, 0, 2 * SNAPSHOT_CHUNK_MAX).await?;
        reader.feed(&bytes, |_| Ok(()))?;
        Ok(reader.meta().cloned().ok_or(SnapshotError::Length)?)
    }

    async fn draft(&self, name: &str) -> io::Result<<E::Disk as Disk>::Draft> {
        self.disk.draft(name).await
    }

    /// Registers a published file and removes old ones.
    async fn published(&self, meta: &SnapshotMeta, name: &Rc<str>) -> io::Result<()> {
        if let Some(last) = &meta.last_log_id {
            self.wal.snapshot_mark(&convert::log_id_record(last))?;
        }
        let old: Vec<Rc<str>> = {
            let mut kept = self.kept.borrow_mut();
            kept.retain(|(_, other)| other != name);
            kept.push((meta.clone(), name.clone()));
            kept.sort_by_key(|(meta, _)| meta.last_log_id);
            let surplus = kept.len().saturating_sub(KEPT);
            let unused = |(_, name): &(SnapshotMeta, Rc<str>)| Rc::strong_count(name) == 1;
            let old = kept.extract_if(..surplus, |entry| unused(entry));
            old.map(|(_, name)| name).collect()
        };
        self.lacks_room.set(false);
        self.is_needed.set(false);
        self.published.notify_all();
        let damaged = self.damaged.take().into_iter().filter(|damaged| damaged != name);
        for name in old.into_iter().chain(damaged) {
            self.disk.remove(&name).await?;
        }
        Ok(())
    }
}

/// Returns the names of the owner's snapshot files, newest last.
async fn names<D: Disk>(disk: &D, owner: Owner) -> io::Result<Vec<String>> {
    let prefix = name_prefix(owner);
    let mut names: Vec<String> = disk.list().await?;
    names.retain(|name| name.starts_with(&prefix) && name.ends_with(SUFFIX));
    names.sort();
    Ok(names)
}

async fn load<E: Env>(disk: &E::Disk, owner: Owner, name: &str) -> Result<Loaded, LoadError> {
    let mut reader = FileReader::new(owner);
    let mut decoder = StateReader::new(owner);
    let mut offset = 0;
    loop {
        let bytes = disk.read_at(name, offset, SNAPSHOT_CHUNK_MAX).await?;
        reader.feed(&bytes, |chunk| decoder.feed(chunk))?;
        offset += bytes.len() as u64;
        if bytes.len() < SNAPSHOT_CHUNK_MAX {
            break;
        }
    }
    let (meta, digest) = reader.finish()?;
    Ok(Loaded { meta, state: decoder.finish_in_turns::<E>(digest).await? })
}

/// Loads the newest intact snapshot from a disk that no running node uses, if there is one.
pub(crate) async fn newest<E: Env>(
    disk: &E::Disk,
    owner: Owner,
) -> Result<Option<Loaded>, LoadError> {
    for name in names(disk, owner).await?.iter().rev() {
        match load::<E>(disk, owner, name).await {
            Ok(loaded) => return Ok(Some(loaded)),
            Err(LoadError::Bad(error)) => {
                tracing::warn!(shard = owner.shard.0, file = name, "passed over: {error}");
            }
            Err(error @ LoadError::Io(_)) => return Err(error),
        }
    }
    Ok(None)
}

/// Why a snapshot was not loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Bad(#[from] SnapshotError),
}

impl From<LoadError> for io::Error {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Io(error) => error,
            LoadError::Bad(error) => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

const SUFFIX: &str = ".snap";
/// For a second snapshot that covers the same entries.
const SUFFIX_AGAIN: &str = ".again.snap";

fn name_prefix(owner: Owner) -> String {
    format!("snapshot-{:05}-", owner.shard.0)
}

/// Returns a snapshot's file name. Names sort in the order of what the snapshots cover.
fn name(owner: Owner, last: Option<&LogId>, suffix: &str) -> Rc<str> {
    let (index, term, node) =
        last.map_or((0, 0, 0), |last| (last.index, last.leader_id.term, last.leader_id.node_id));
    format!("{}{index:020}-{term:020}-{node:020}{suffix}", name_prefix(owner)).into()
}

/// Builds one snapshot from a frozen view of the state.
pub(crate) struct Builder<E: Env> {
    snapshots: Rc<Snapshots<E>>,
    meta: SnapshotMeta,
    digest: u64,
    encoder: snapshot::Encoder,
    /// `None` if the state is too small to wait for.
    turns: Option<Rc<Turns<E>>>,
}

impl<E: Env> Builder<E> {
    pub(crate) fn new(snapshots: Rc<Snapshots<E>>, meta: SnapshotMeta, state: &State) -> Self {
        snapshots.logged.set(0);
        let encoder = snapshot::Encoder::new(state);
        let turns =
            snapshots.turns.get().filter(|_| state.size() >= stagger::STATE_SIZE_MIN).cloned();
        Self { snapshots, meta, digest: state.digest(), encoder, turns }
    }
}

impl<E: Env> RaftSnapshotBuilder<RaftTypes<E>> for Builder<E> {
    type SnapshotData = SnapshotFile<E>;

    /// A full disk is no failure yet: the log continues the newest snapshot.
    async fn build_snapshot(&mut self) -> io::Result<Built<E>> {
        if let (Some(turns), Some(last)) = (&self.turns, self.meta.last_log_id) {
            let Snapshots { wal, logged, .. } = &*self.snapshots;
            turns.wait(last.index, || (!wal.is_half_full()).then(|| logged.get())).await;
        }
        let name = self.snapshots.next_name(self.meta.last_log_id.as_ref());
        let built = self.build(&name).await;
        self.turns.iter().for_each(|turns| turns.leave());
        match built {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                if !self.snapshots.lacks_room.replace(true) {
                    let shard = self.snapshots.owner.shard.0;
                    tracing::warn!(shard, %error, "disk full: next snapshot attempt in 30 s");
                }
                // openraft starts no other snapshot before this one has ended.
                RaftTypes::<E>::sleep(TRY_AGAIN_AFTER).await;
                Ok(self.snapshots.current().unwrap_or_else(|| self.nothing(name)))
            }
            built => built,
        }
    }
}

impl<E: Env> Builder<E> {
    /// A snapshot that covers nothing. openraft ignores those that cover no more than an earlier one.
    fn nothing(&self, name: Rc<str>) -> Built<E> {
        let snapshot = SnapshotFile::Published { source: self.snapshots.clone(), name };
        Built { meta: SnapshotMeta::default(), snapshot }
    }

    async fn build(&mut self, name: &Rc<str>) -> io::Result<Built<E>> {
        let snapshots = self.snapshots.clone();
        let mut draft = snapshots.draft(name).await?;
        let (mut writer, bytes) = FileWriter::new(snapshots.owner, &self.meta);
        draft.write(&bytes).await?;
        let (mut written, mut began) = (0, RaftTypes::<E>::now());
        for chunk in self.encoder.by_ref() {
            draft.write(&writer.chunk(&chunk)).await?;
            written += chunk.len() as u64;
            self.turns.iter().for_each(|turns| turns.keep_writing());
            let pause = pace::pause(began.elapsed(), written, snapshots.logged.get());
            if pause.is_zero() || chunk.len() < snapshot::CHUNK_LEN || snapshots.wal.is_half_full()
            {
                // Lets other tasks run, however fast the disk is.
                give_way::<E>().await;
            } else {
                RaftTypes::<E>::sleep(pause).await;
            }
            began = RaftTypes::<E>::now();
        }
        draft.write(&writer.finish(self.digest)).await?;
        draft.publish().await?;
        snapshots.published(&self.meta, name).await?;
        let snapshot = SnapshotFile::Published { source: snapshots, name: name.clone() };
        Ok(Built { meta: self.meta.clone(), snapshot })
    }
}

/// A snapshot, and what it covers.
pub(crate) type Built<E> = openraft::storage::Snapshot<LeaderId, Membership, SnapshotFile<E>>;

/// Decodes a state from verified pieces.
struct StateReader {
    owner: Owner,
    decoder: snapshot::Decoder,
}

impl StateReader {
    fn new(owner: Owner) -> Self {
        Self { owner, decoder: snapshot::Decoder::new() }
    }

    fn feed(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.decoder.feed(chunk).map_err(|error| SnapshotError::State(error.to_string()))
    }

    /// Like `finish`, but lets other tasks run in between, however large the state is.
    async fn finish_in_turns<E: Env>(mut self, digest: u64) -> Result<State, SnapshotError> {
        let unsound = |error: snapshot::SnapshotError| SnapshotError::State(error.to_string());
        while !self.decoder.check(CHECKED_PER_TURN).map_err(unsound)? {
            give_way::<E>().await;
        }
        self.finish(digest)
    }

    fn finish(self, digest: u64) -> Result<State, SnapshotError> {
        let state = self.decoder.finish();
        let state = state.map_err(|error| SnapshotError::State(error.to_string()))?;
        if state.digest() != digest || state.shard() != self.owner.shard {
            return Err(SnapshotError::State("its digest or its shard does not match".to_owned()));
        }
        Ok(state)
    }
}

#[cfg(test)]
mod crash;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod tests;
