//! The write-ahead log, down to the commands in its entries.
//!
//! The input is a series of segments. Each has a length of two bytes, and lacks the zeros after its
//! header and after its records, where most mutations would otherwise land.

use std::collections::BTreeMap;

use leasehold_protocol::codec;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::peer::{EntryBody, LogEntry, Position};
use leasehold_server::env::{Disk as _, Draft as _};
use leasehold_server::raft::remains;
use leasehold_server::wal::{Recovered, Wal, WalConfig, WalError, WalIdentity};
use leasehold_sim_env::SimEnv;
use leasehold_sim_env::disk::{SimDisk, SimDiskConfig};
use leasehold_sim_env::rt::{SimRt, WorldConfig};
use openraft_rt::AsyncRuntime as _;

use crate::state::{batches, check_state};

const ENTRY_VERSION: u8 = 1;
const HEADER_LEN: usize = 256;
const RECORDS_AT: usize = 4096;
/// The minimum, because each run scans whole segments.
const SEGMENT_LEN: usize = 32 * 1024;
const SEGMENTS_MAX: u64 = 3;
const IDENTITY: WalIdentity = WalIdentity {
    cluster: ClusterId([1; 16]),
    node: NodeId(1),
    disk: DiskId([1; 16]),
    core: 0,
    cores: 1,
    boot: 1,
};

/// Runs `work` on an empty, simulated disk.
pub(crate) fn on_disk<T>(work: impl AsyncFnOnce(&SimDisk) -> T) -> T {
    let disk = SimDisk::new(1, SimDiskConfig::default());
    SimRt::with_config(1, WorldConfig::default()).block_on(work(&disk))
}

pub(crate) async fn write(disk: &SimDisk, name: &str, bytes: &[u8]) {
    let mut draft = disk.draft(name).await.expect("the disk works");
    draft.write(bytes).await.expect("the disk works");
    draft.publish().await.expect("the disk works");
}

async fn open(disk: &SimDisk) -> Result<(Wal<SimEnv>, BTreeMap<ShardId, Recovered>), WalError> {
    let config = WalConfig { segment_len: SEGMENT_LEN as u64, ..WalConfig::default() };
    Wal::open(config, IDENTITY, disk.clone(), || 1).await
}

/// Returns a log after each of two starts of its node.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    on_disk(async |disk| {
        let mut examples = Vec::new();
        for (index, batch) in (1..=2).zip(batches()) {
            let (wal, _) = open(disk).await.expect("a sound log");
            let position = Position { term: 1, leader: NodeId(1), index };
            let mut entry = vec![ENTRY_VERSION];
            codec::encode_into(&LogEntry { position, body: EntryBody::Batch(batch) }, &mut entry);
            wal.shard(ShardId(0)).append([(index, entry.into())], |_| {}).expect("there is room");
            let other = wal.shard(ShardId(1));
            other.append([(index, vec![1].into())], |_| {}).expect("there is room");
            other.save_vote(b"vote").await.expect("the disk works");
            other.purge(index, b"log id").expect("the log works");
            wal.close().await.expect("the disk works");
            examples.push(pack(disk).await);
        }
        examples
    })
}

async fn pack(disk: &SimDisk) -> Vec<u8> {
    let mut input = Vec::new();
    for name in disk.list().await.expect("the disk works") {
        let mut segment = disk.read(&name).await.expect("the disk works");
        segment.drain(HEADER_LEN..RECORDS_AT);
        let Some(last) = segment.iter().rposition(|byte| *byte != 0) else { continue };
        input.extend((last as u16 + 1).to_le_bytes());
        input.extend(&segment[..=last]);
    }
    input
}

async fn unpack(disk: &SimDisk, mut input: &[u8]) {
    for _ in 0..SEGMENTS_MAX {
        let Some((len, rest)) = input.split_first_chunk() else { return };
        let len =
            usize::from(u16::from_le_bytes(*len)).min(rest.len()).min(SEGMENT_LEN - RECORDS_AT);
        let (header, records) = rest[..len].split_at(len.min(HEADER_LEN));
        let mut segment = vec![0; SEGMENT_LEN];
        segment[..header.len()].copy_from_slice(header);
        segment[RECORDS_AT..][..records.len()].copy_from_slice(records);
        // The file is named after the number in its header.
        let number = u64::from_le_bytes(*segment[72..].first_chunk().expect("it is longer"));
        write(disk, &format!("wal-{number:016x}.seg"), &segment).await;
        input = &rest[len..];
    }
}

/// A log that opens is the same when it is opened again.
pub(crate) fn check(input: &[u8]) -> bool {
    on_disk(async |disk| {
        unpack(disk, input).await;
        let Ok((wal, mut shards)) = open(disk).await else { return false };
        wal.close().await.expect("the disk works");
        assert_eq!(open(disk).await.expect("it has opened before").1, shards);
        let Some(log) = shards.remove(&ShardId(0)) else { return false };
        remains::<SimEnv>(disk, IDENTITY.cluster, ShardId(0), log)
            .await
            .inspect(check_state)
            .is_ok()
    })
}
