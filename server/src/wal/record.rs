//! Encoding and decoding of a record.
//!
//! No I/O and no clock. Decoding never panics and checks every length before using it. Bytes that
//! are not a valid record are reported as none; `scan` decides what that means. The layout is in
//! `docs/contributing/FORMATS.md#records` and protected by a golden file.

use std::ops::Range;
use std::rc::Rc;

use leasehold_protocol::ids::ShardId;

use super::checkpoint::Checkpoint;

/// Records start at multiples of this.
pub(crate) const ALIGN: u64 = 16;
/// Length of the head, which precedes the payload.
pub(crate) const HEAD_LEN: usize = 32;

const KIND_ENTRY: u16 = 1;
const KIND_VOTE: u16 = 2;
const KIND_TRUNCATE: u16 = 3;
const KIND_PURGE: u16 = 4;
const KIND_COMMITTED: u16 = 5;
const KIND_SNAPSHOT: u16 = 6;
const KIND_SEAL: u16 = 7;
const KIND_CHECKPOINT: u16 = 8;

/// Bytes that are opaque to the WAL.
pub(crate) type Blob = Rc<[u8]>;

/// Content of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// One log entry.
    Entry { index: u64, payload: Blob },
    /// The shard's vote.
    Vote(Blob),
    /// Entries above the index, or all of them, are removed.
    Truncate(Option<u64>),
    /// Entries up to the index are no longer needed.
    Purge { index: u64, log_id: Blob },
    /// The shard's commit position, which is saved lazily.
    Committed(Blob),
    /// Identifies the shard's newest published snapshot.
    Snapshot(Blob),
    /// Has no content. Its `durable_seq` proves that earlier records were durable.
    Seal,
    /// Every shard's state, at the start of a segment.
    Checkpoint(Checkpoint),
}

impl Op {
    fn kind(&self) -> u16 {
        match self {
            Self::Entry { .. } => KIND_ENTRY,
            Self::Vote(_) => KIND_VOTE,
            Self::Truncate(_) => KIND_TRUNCATE,
            Self::Purge { .. } => KIND_PURGE,
            Self::Committed(_) => KIND_COMMITTED,
            Self::Snapshot(_) => KIND_SNAPSHOT,
            Self::Seal => KIND_SEAL,
            Self::Checkpoint(_) => KIND_CHECKPOINT,
        }
    }

    /// Appends the part of the payload that is built here; `body` follows it.
    fn write_prefix(&self, out: &mut Vec<u8>) {
        match self {
            Self::Entry { index, .. } | Self::Purge { index, .. } | Self::Truncate(Some(index)) => {
                out.extend_from_slice(&index.to_le_bytes());
            }
            Self::Checkpoint(checkpoint) => out.extend(checkpoint.encode()),
            Self::Vote(_)
            | Self::Truncate(None)
            | Self::Committed(_)
            | Self::Snapshot(_)
            | Self::Seal => {}
        }
    }

    /// Returns the part of the payload that is copied directly from the caller's bytes.
    fn body(&self) -> &[u8] {
        match self {
            Self::Entry { payload: bytes, .. }
            | Self::Purge { log_id: bytes, .. }
            | Self::Vote(bytes)
            | Self::Committed(bytes)
            | Self::Snapshot(bytes) => bytes,
            Self::Truncate(_) | Self::Seal | Self::Checkpoint(_) => &[],
        }
    }

    fn decode(kind: u16, payload: &[u8]) -> Option<Self> {
        let indexed = || {
            let (index, rest) = payload.split_first_chunk::<8>()?;
            Some((u64::from_le_bytes(*index), rest))
        };
        Some(match kind {
            KIND_ENTRY => {
                let (index, rest) = indexed()?;
                Self::Entry { index, payload: rest.into() }
            }
            KIND_VOTE => Self::Vote(payload.into()),
            KIND_TRUNCATE if payload.is_empty() => Self::Truncate(None),
            KIND_TRUNCATE if payload.len() == 8 => Self::Truncate(Some(indexed()?.0)),
            KIND_PURGE => {
                let (index, rest) = indexed()?;
                Self::Purge { index, log_id: rest.into() }
            }
            KIND_COMMITTED => Self::Committed(payload.into()),
            KIND_SNAPSHOT => Self::Snapshot(payload.into()),
            KIND_SEAL if payload.is_empty() => Self::Seal,
            KIND_CHECKPOINT => Self::Checkpoint(Checkpoint::decode(payload)?),
            _ => return None,
        })
    }

    /// Returns the number of bytes that a record with this content takes in a segment.
    pub(crate) fn stored_len(&self) -> u64 {
        let prefix_len = match self {
            Self::Entry { .. } | Self::Purge { .. } | Self::Truncate(Some(_)) => 8,
            Self::Checkpoint(checkpoint) => checkpoint.encoded_len(),
            _ => 0,
        };
        stored_len(prefix_len + self.body().len())
    }
}

/// Returns the number of bytes that a record with a payload of `payload_len` takes in a segment.
fn stored_len(payload_len: usize) -> u64 {
    ((HEAD_LEN + payload_len) as u64).next_multiple_of(ALIGN)
}

/// Maximum number of bytes that an entry's record takes in addition to the payload.
pub(crate) const ENTRY_OVERHEAD_MAX: usize = HEAD_LEN + 8 + ALIGN as usize - 1;
/// Length of a seal.
pub(crate) const SEAL_LEN: u64 = HEAD_LEN as u64;

/// Records without effect that fill a page.
///
/// The format has no record for this. Seals have 32 bytes, and a truncation that keeps all
/// entries has 48.
pub(crate) struct Padding {
    pub(crate) truncation: Option<Op>,
    /// The number of seals after it.
    pub(crate) seals: u64,
    /// The end of the page.
    pub(crate) end: u64,
}

impl Padding {
    pub(crate) fn after(offset: u64, page_len: u64) -> Self {
        let truncation = (!offset.is_multiple_of(SEAL_LEN)).then_some(Op::Truncate(Some(u64::MAX)));
        let seals_from = offset + truncation.as_ref().map_or(0, Op::stored_len);
        let end = seals_from.next_multiple_of(page_len);
        Self { truncation, seals: (end - seals_from) / SEAL_LEN, end }
    }
}

/// Encodes a seal for each position. Padding has up to 128 of them, for which `Record::encode` would take
/// about as long as a follower needs for a whole entry.
pub(crate) fn encode_seals(seqs: Range<u64>, durable_seq: u64, salt: u64) -> Vec<u8> {
    let first = Record { shard: ShardId(0), seq: seqs.start, durable_seq, op: Op::Seal };
    let mut bytes = first.encode(salt).0.repeat((seqs.end - seqs.start) as usize);
    let seed = seed(salt);
    for (head, seq) in bytes.chunks_exact_mut(HEAD_LEN).zip(seqs) {
        head[16..24].copy_from_slice(&seq.to_le_bytes());
        let crc = crc32c::crc32c_append(seed, &head[4..]);
        head[0..4].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Its shard; 0 for seal and checkpoint.
    pub(crate) shard: ShardId,
    /// Its position in the log, one more than that of the record before.
    pub(crate) seq: u64,
    /// The newest position that was durable when this record was copied into the map.
    pub(crate) durable_seq: u64,
    /// Content.
    pub(crate) op: Op,
}

impl Record {
    /// Returns the record as two pieces to be stored one after the other: the head with the prefix
    /// of the payload, and the caller's bytes, which are not copied. There is no padding, because
    /// the unused bytes of a segment are zero.
    pub(crate) fn encode(&self, salt: u64) -> (Vec<u8>, &[u8]) {
        assert!(self.durable_seq < self.seq, "a record cannot be durable before it is stored");
        let mut head = Vec::with_capacity(HEAD_LEN + 8);
        head.resize(HEAD_LEN, 0);
        self.op.write_prefix(&mut head);
        let body = self.op.body();
        let payload_len = head.len() - HEAD_LEN + body.len();
        let payload_len = u32::try_from(payload_len).expect("bounded by the segment");
        head[4..8].copy_from_slice(&payload_len.to_le_bytes());
        head[8..10].copy_from_slice(&self.op.kind().to_le_bytes());
        head[12..16].copy_from_slice(&self.shard.0.to_le_bytes());
        head[16..24].copy_from_slice(&self.seq.to_le_bytes());
        head[24..32].copy_from_slice(&self.durable_seq.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c_append(seed(salt), &head[4..]), body);
        head[0..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(stored_len(payload_len as usize), self.op.stored_len());
        (head, body)
    }

    /// Returns the record at the start of `bytes`, if it is valid, and its length in the segment.
    pub(crate) fn decode(bytes: &[u8], salt: u64) -> Option<(Self, u64)> {
        let view = View::at(bytes)?;
        if !view.is_authentic(salt) {
            return None;
        }
        let op = Op::decode(view.kind, view.payload)?;
        let record = Self { shard: view.shard, seq: view.seq, durable_seq: view.durable_seq, op };
        Some((record, stored_len(view.payload.len())))
    }
}

/// Head and payload of a record that is not authenticated yet. It is cheap enough to try at every
/// aligned offset of a damaged segment.
pub(crate) struct View<'a> {
    bytes: &'a [u8],
    kind: u16,
    shard: ShardId,
    payload: &'a [u8],
    /// See `Record::seq`.
    pub(crate) seq: u64,
    /// See `Record::durable_seq`.
    pub(crate) durable_seq: u64,
}

impl<'a> View<'a> {
    /// Splits `bytes` into the parts of a record; `None` if they cannot be one.
    pub(crate) fn at(bytes: &'a [u8]) -> Option<Self> {
        let head = bytes.first_chunk::<HEAD_LEN>()?;
        let payload_len = u32::from_le_bytes(*head[4..].first_chunk()?) as usize;
        let kind = u16::from_le_bytes(*head[8..].first_chunk()?);
        let reserved = u16::from_le_bytes(*head[10..].first_chunk()?);
        let seq = u64::from_le_bytes(*head[16..].first_chunk()?);
        let durable_seq = u64::from_le_bytes(*head[24..].first_chunk()?);
        let known = (KIND_ENTRY..=KIND_CHECKPOINT).contains(&kind) && reserved == 0;
        if !known || durable_seq >= seq {
            return None;
        }
        let record_len = HEAD_LEN.checked_add(payload_len)?;
        let bytes = bytes.get(..record_len)?;
        Some(Self {
            bytes,
            kind,
            shard: ShardId(u32::from_le_bytes(*head[12..].first_chunk()?)),
            payload: &bytes[HEAD_LEN..],
            seq,
            durable_seq,
        })
    }

    /// Whether the checksum is correct under this segment's salt.
    pub(crate) fn is_authentic(&self, salt: u64) -> bool {
        let (stored, covered) = self.bytes.split_first_chunk::<4>().expect("a head is longer");
        u32::from_le_bytes(*stored) == crc32c::crc32c_append(seed(salt), covered)
    }
}

/// Returns the start value of the checksum. It depends on the salt, so that a record copied from
/// another segment is not valid.
fn seed(salt: u64) -> u32 {
    crc32c::crc32c(&salt.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::checkpoint::{Range, ShardState};

    const SALT: u64 = 0x1122_3344_5566_7788;

    fn bytes_of(record: &Record, salt: u64) -> Vec<u8> {
        let (mut bytes, body) = record.encode(salt);
        bytes.extend_from_slice(body);
        bytes.resize(record.op.stored_len() as usize, 0);
        bytes
    }

    #[test]
    fn the_seals_of_padding_are_ordinary_records() {
        let seal = |seq| Record { shard: ShardId(0), seq, durable_seq: 7, op: Op::Seal };
        let one_by_one: Vec<u8> = (250..260).flat_map(|seq| bytes_of(&seal(seq), SALT)).collect();
        assert_eq!(encode_seals(250..260, 7, SALT), one_by_one);
    }

    fn ops() -> Vec<Op> {
        let state = ShardState {
            vote: Some(b"vote"[..].into()),
            purged: Some((6, b"log id"[..].into())),
            committed: None,
            snapshot: Some(b"snapshot-6"[..].into()),
            range: Range { first: 7, next: 9 },
        };
        let shards = [(ShardId(3), state), (ShardId(5), ShardState::default())].into();
        vec![
            Op::Checkpoint(Checkpoint { carried: 2, shards }),
            Op::Entry { index: 7, payload: b"first entry"[..].into() },
            Op::Entry { index: 8, payload: b""[..].into() },
            Op::Vote(b"a vote"[..].into()),
            Op::Truncate(Some(7)),
            Op::Truncate(None),
            Op::Purge { index: 8, log_id: b"log id 8"[..].into() },
            Op::Committed(b"committed"[..].into()),
            Op::Snapshot(b"a snapshot's name"[..].into()),
            Op::Seal,
        ]
    }

    fn records() -> Vec<Record> {
        let numbered = ops().into_iter().zip(1u64..);
        numbered
            .map(|(op, seq)| Record { shard: ShardId(3), seq, durable_seq: seq / 2, op })
            .collect()
    }

    #[test]
    fn every_kind_survives_the_round_trip() {
        for record in records() {
            let bytes = bytes_of(&record, SALT);
            let (decoded, len) = Record::decode(&bytes, SALT).expect("valid");
            assert_eq!(decoded, record);
            assert_eq!(len, bytes.len() as u64);
            assert_eq!(len % ALIGN, 0);
        }
    }

    #[test]
    fn any_flipped_bit_and_any_other_salt_is_refused() {
        for record in records() {
            let bytes = bytes_of(&record, SALT);
            assert!(Record::decode(&bytes, SALT ^ 1).is_none());
            let covered_len = bytes_of(&record, SALT).len()
                - (record.op.stored_len() as usize - record.encode(SALT).0.len())
                + record.op.body().len();
            for bit in 0..covered_len * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(Record::decode(&damaged, SALT).is_none(), "{record:?} bit {bit}");
            }
        }
    }

    #[test]
    fn a_record_cut_short_is_refused() {
        for record in records() {
            let (head, body) = record.encode(SALT);
            let exact = [&head[..], body].concat();
            for len in 0..exact.len() {
                assert!(Record::decode(&exact[..len], SALT).is_none());
            }
            assert!(Record::decode(&exact, SALT).is_some());
        }
    }

    #[test]
    fn the_format_is_the_committed_one() {
        let bytes: Vec<u8> = records().iter().flat_map(|record| bytes_of(record, SALT)).collect();
        crate::wal::golden::check("records-v1.bin", &bytes);
    }
}
