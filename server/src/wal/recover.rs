//! Opening a log: combines the segments on disk, makes the result durable, and starts a new
//! segment.
//!
//! The order matters, because data that is read after a crash may only be in a cache of the device
//! and be lost in the next crash:
//!
//! 1. read and check everything; nothing on disk changes before it is known to be valid;
//! 2. sync the accepted prefix and the newest header;
//! 3. delete the segments that are no longer needed, because the disk may have no room for another;
//! 4. store and sync the header of a new segment, which names the cut;
//! 5. sync the directory, so that the new segment itself is durable;
//! 6. store and sync its opening: a checkpoint, and the entries carried forward;
//! 7. only then return the log: before, there is no vote and no acknowledgement.
//!
//! The old tail is never appended to. A second crash at any step leaves either the old state, or
//! the cut that makes the bytes after it irrelevant.
//!
//! Entries of the newest old segments, up to a quarter of a segment in total, are carried forward
//! into the new one, so that their segments can be deleted. Otherwise a node that restarts
//! repeatedly would leave a segment behind each time.
//!
//! Most of a full disk may be old segments, and only a log that is open can be purged. So a running log
//! leaves a blank segment for the next start (`spares`).
//!
//! The next start asks all shards for snapshots, and purges the log up to the previous ones. This matters
//! because nodes with equal disks fill up together.
//!
//! Step 2 includes the newest header because a killed process may have left it unsynced.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;

use leasehold_protocol::ids::ShardId;

use super::checkpoint::Checkpoint;
use super::config::{WalConfig, WalIdentity};
use super::error::{Failure, WalError, WalFailed};
use super::header::{Cut, HEADER_LEN, segment_name};
use super::inner::Inner;
use super::ledger::Ledger;
use super::record::{Blob, Op, SEAL_LEN};
use super::replay::Replay;
use super::spares::{Spares, make_segment};
use super::survey::{Loaded, Survey, load};
use super::writer::Writer;
use crate::env::{Disk, Env, Segment};

type Entries = BTreeMap<ShardId, VecDeque<(u64, Blob)>>;

/// A log that is ready to be written to.
pub(crate) struct Opened<E: Env> {
    pub(crate) inner: Rc<Inner<E>>,
    pub(crate) writer: Writer<E>,
    pub(crate) entries: Entries,
}

/// See the module documentation.
pub(crate) async fn open<E: Env>(
    config: WalConfig,
    identity: WalIdentity,
    disk: E::Disk,
    salts: Box<dyn FnMut() -> u64>,
) -> Result<Opened<E>, WalError> {
    let problems = config.validate();
    if !problems.is_empty() {
        return Err(WalError::Config(problems));
    }
    let survey = Survey::take(&disk, &identity, config.segment_len).await?;
    if config.must_exist && survey.is_empty() {
        return Err(WalError::Missing);
    }
    let Loaded { replay, head, torn_tail } = load(&disk, &survey).await?;
    let Replay { mut ledger, entries } = replay;
    if let Some(torn_tail) = &torn_tail {
        tracing::warn!(core = identity.core, "the WAL is cut at {torn_tail}, never acknowledged");
    }
    make_durable(&disk, [head.number, survey.newest()]).await?;
    survey.void_segments(&ledger).for_each(|number| ledger.add_void_segment(number));
    free_space(&disk, &survey, &mut ledger).await?;
    let (blank, spares) = take_blank(&disk, &survey, config.segment_len).await?;
    let carry = Carry::choose(&ledger, &entries, carry_len_max(&ledger, blank.1.len()));
    let mut inner = Inner::<E>::new(config, identity, disk, salts, ledger, spares);
    inner.torn_tail = torn_tail;
    let inner = Rc::new(inner);
    let writer = begin(&inner, blank, head, &carry, &entries).await.map_err(failed)?;
    Ok(Opened { inner, writer, entries })
}

/// Syncs the segment in which the log ends, and the newest one. A process that was killed while it
/// synced a header leaves a header that is readable but can still vanish. Next to the newer header
/// that is written now, its segment would then look like one that has lost its header.
async fn make_durable<D: Disk>(disk: &D, numbers: [u64; 2]) -> Result<(), WalError> {
    for number in BTreeSet::from(numbers) {
        if number != 0 {
            let name = segment_name(number);
            disk.sync_file(&name).await.map_err(|source| WalError::io("sync", &name, source))?;
        }
    }
    Ok(())
}

/// Returns the maximum number of bytes of old entries that are carried forward: a quarter of a
/// segment, or less if the checkpoint and a seal leave less room.
fn carry_len_max(ledger: &Ledger, segment_len: u64) -> u64 {
    let checkpoint = Op::Checkpoint(Checkpoint { carried: 0, shards: ledger.shards().clone() });
    let taken = HEADER_LEN + checkpoint.stored_len() + SEAL_LEN;
    segment_len.saturating_sub(taken).min(segment_len / 4)
}

fn failed(failure: Failure) -> WalError {
    WalError::Failed(WalFailed::Failed(failure.into()))
}

async fn begin<E: Env>(
    inner: &Rc<Inner<E>>,
    blank: (u64, <E::Disk as Disk>::Segment),
    head: Cut,
    carry: &Carry,
    entries: &Entries,
) -> Result<Writer<E>, Failure> {
    let mut writer = Writer::begin(inner.clone(), blank, head, carry.base).await?;
    let synced = inner.disk.sync_dir().await;
    synced.map_err(|error| Failure::new("sync the directory of", &writer.name(), &error))?;
    let checkpoint = carry.checkpoint(&inner.ledger.borrow());
    writer.store_opening(checkpoint)?;
    for (shard, index, payload) in carry.entries(entries) {
        let op = Op::Entry { index, payload: payload.clone() };
        assert!(writer.fits(&op), "what is carried fits beside the checkpoint");
        writer.store(shard, op);
    }
    writer.sync().await?;
    Ok(writer)
}

/// Deletes the segment files that were never used and cannot be used, and those that the log no
/// longer needs.
async fn free_space<D: Disk>(
    disk: &D,
    survey: &Survey,
    ledger: &mut Ledger,
) -> Result<(), WalError> {
    for number in &survey.unusable {
        remove(disk, *number).await?;
    }
    while let Some(number) = ledger.deletable() {
        remove(disk, number).await?;
        ledger.forget_segment(number);
    }
    Ok(())
}

async fn remove<D: Disk>(disk: &D, number: u64) -> Result<(), WalError> {
    let name = segment_name(number);
    disk.remove(&name).await.map_err(|source| WalError::io("delete", &name, source))
}

type Blank<D> = (u64, <D as Disk>::Segment);

/// Returns the blank segment to begin with, and the spares after it. One of another length is only used
/// if there is no room for a new one.
async fn take_blank<D: Disk>(
    disk: &D,
    survey: &Survey,
    segment_len: u64,
) -> Result<(Blank<D>, Spares<D::Segment>), WalError> {
    let mut ready = VecDeque::new();
    for number in &survey.blank {
        let name = segment_name(*number);
        let opened = disk.open_segment(&name).await;
        ready.push_back((*number, opened.map_err(|e| WalError::io("map", &name, e))?));
    }
    let mut next_number = survey.number_max() + 1;
    if ready.is_empty() {
        let name = segment_name(next_number);
        let made = match (make_segment(disk, next_number, segment_len).await, survey.resized.last())
        {
            (Err(error), Some(number)) if error.kind() == io::ErrorKind::StorageFull => {
                disk.open_segment(&segment_name(*number)).await.map(|segment| (*number, segment))
            }
            (made, _) => made,
        };
        ready.push_back(made.map_err(|source| WalError::io("make", &name, source))?);
        next_number += 1;
    }
    let first = ready.pop_front().expect("there is at least one");
    for number in survey.resized.iter().filter(|number| **number != first.0) {
        remove(disk, *number).await?;
    }
    Ok((first, Spares::new(ready, next_number)))
}

/// The entries that are carried forward into the new segment.
struct Carry {
    /// The newest older segment that is still needed.
    base: Cut,
    /// First carried index of each shard.
    from: BTreeMap<ShardId, u64>,
}

impl Carry {
    /// Chooses whole segments, newest first, as long as their entries need at most `len_max` bytes.
    fn choose(ledger: &Ledger, entries: &Entries, len_max: u64) -> Self {
        let mut carry = Self { base: Cut::default(), from: BTreeMap::new() };
        let mut len = 0;
        for (cut, spans) in ledger.chain_of_needed() {
            for (shard, (first, last)) in spans {
                len += stored_len(entries, *shard, *first, *last);
            }
            if len > len_max {
                carry.base = cut;
                break;
            }
            carry.from.extend(spans.iter().map(|(shard, (first, _))| (*shard, *first)));
        }
        carry
    }

    fn checkpoint(&self, ledger: &Ledger) -> Checkpoint {
        let mut shards = ledger.shards().clone();
        let mut carried = 0;
        for (shard, from) in &self.from {
            let range = &mut shards.get_mut(shard).expect("a shard with entries is known").range;
            carried += range.next - from;
            range.keep(0, *from);
        }
        Checkpoint { carried: u32::try_from(carried).expect("bounded by a segment"), shards }
    }

    fn entries<'a>(
        &'a self,
        entries: &'a Entries,
    ) -> impl Iterator<Item = (ShardId, u64, &'a Blob)> {
        self.from.iter().flat_map(move |(shard, from)| {
            let carried = entries[shard].iter().filter(move |(index, _)| index >= from);
            carried.map(|(index, payload)| (*shard, *index, payload))
        })
    }
}

fn stored_len(entries: &Entries, shard: ShardId, first: u64, last: u64) -> u64 {
    let entries = entries.get(&shard).into_iter().flatten();
    let wanted = entries.filter(|(index, _)| (first..=last).contains(index));
    wanted
        .map(|(index, payload)| Op::Entry { index: *index, payload: payload.clone() }.stored_len())
        .sum()
}
