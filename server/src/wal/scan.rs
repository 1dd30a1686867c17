//! Reads a segment's records and decides where it ends: at a torn tail, at a recorded cut, or not
//! at all because of damage.
//!
//! The records of an incomplete flush may be on disk partially and in any order of pages, so the
//! first invalid record proves nothing by itself. Two facts do:
//!
//! - A newer header names this segment's cut. Everything before the cut was durable, so an invalid
//!   record there is damage, and everything after it is void.
//! - A later record is valid and carries a `durable_seq` at or above the `seq` of the invalid one.
//!   So the invalid record had been durable, and this is damage.
//!
//! Otherwise the segment ends at the first invalid record. Damage to the very last flush before a
//! crash, if no seal follows, cannot be distinguished from a torn tail and is cut off like one.

use super::header::{Cut, HEADER_LEN, Header};
use super::record::{ALIGN, Op, Record, View};

/// The records of a segment that are part of the log.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The records in order, without seals: padding can make them many.
    pub(crate) records: Vec<Record>,
    /// Offset after the last record.
    pub(crate) end: u64,
    /// One more than the `seq` of the last record.
    pub(crate) next_seq: u64,
    /// Length of the remains of an incomplete flush: bytes after `end` up to the last one that is
    /// not zero, unless a later header declares them void.
    pub(crate) torn_len: u64,
}

/// Durable bytes that have changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// Offset of the damage.
    pub(crate) offset: u64,
    /// How the damage was recognised.
    pub(crate) reason: String,
}

impl Scan {
    /// Returns the number of records of the opening if it is complete: the checkpoint, and the
    /// entries that it declares as carried.
    pub(crate) fn opening_len(&self) -> Option<usize> {
        let Op::Checkpoint(checkpoint) = &self.records.first()?.op else { return None };
        let len = 1 + checkpoint.carried as usize;
        (self.records.len() >= len).then_some(len)
    }
}

/// Reads `bytes`, a whole segment, up to the end of its valid records.
pub(crate) fn scan(bytes: &[u8], header: &Header, cut: Option<Cut>) -> Result<Scan, Damage> {
    if bytes.len() as u64 != header.segment_len {
        let reason = format!("it has {} of {} bytes", bytes.len(), header.segment_len);
        return Err(Damage { offset: bytes.len() as u64, reason });
    }
    let found = valid_prefix(bytes, header, cut.map_or(bytes.len() as u64, |cut| cut.end));
    match cut {
        Some(cut) if found.end == cut.end && found.next_seq == cut.next_seq => Ok(found),
        Some(cut) => Err(Damage {
            offset: found.end,
            reason: format!(
                "record {} is not valid, though a later segment says that all up to offset {} was \
                 durable",
                found.next_seq, cut.end
            ),
        }),
        None => {
            refuse_lost_records(bytes, header, &found)?;
            Ok(Scan { torn_len: used_len(&bytes[found.end as usize..]), ..found })
        }
    }
}

/// Returns the length up to the last byte that is not zero.
fn used_len(bytes: &[u8]) -> u64 {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}

fn valid_prefix(bytes: &[u8], header: &Header, end_max: u64) -> Scan {
    let end_max = end_max.min(bytes.len() as u64) as usize;
    let (end, next_seq) = (HEADER_LEN, header.first_seq);
    let mut scan = Scan { records: Vec::new(), end, next_seq, torn_len: 0 };
    let mut durable_seq = 0;
    while let Some(rest) = bytes.get(scan.end as usize..end_max)
        && let Some((record, len)) = Record::decode(rest, header.salt)
        && record.seq == scan.next_seq
        && record.durable_seq >= durable_seq
        && scan.end + len <= end_max as u64
    {
        scan.end += len;
        scan.next_seq += 1;
        durable_seq = record.durable_seq;
        if record.op != Op::Seal {
            scan.records.push(record);
        }
    }
    scan
}

/// Searches after the valid prefix for a record that proves that more had been durable.
fn refuse_lost_records(bytes: &[u8], header: &Header, found: &Scan) -> Result<(), Damage> {
    let lost_seq = found.next_seq;
    for offset in (found.end as usize..bytes.len()).step_by(ALIGN as usize) {
        let Some(view) = View::at(&bytes[offset..]) else { continue };
        if view.durable_seq >= lost_seq && view.is_authentic(header.salt) {
            let reason = format!(
                "record {lost_seq} is not valid, though record {} at offset {offset} says that all \
                 up to record {} was durable",
                view.seq, view.durable_seq
            );
            return Err(Damage { offset: found.end, reason });
        }
    }
    Ok(())
}
