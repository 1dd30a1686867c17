//! The caller's settings: sizes, limits, and the identity of the log.

use std::time::Duration;

use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};

use super::header::HEADER_LEN;

/// Longest vote, log id, commit position or snapshot mark, in bytes.
pub const BLOB_LEN_MAX: usize = 1024;

/// With fewer segments a log would be short of room while it is used as usual.
const SEGMENTS_HIGH_MIN: usize = 4;
/// Shortest segment that can be used.
pub(crate) const SEGMENT_LEN_MIN: u64 = 8 * HEADER_LEN;
/// Shortest segment to which little memory leads.
const SEGMENT_LEN_IN_LITTLE_MEMORY: u64 = 1024 * 1024;

/// Sizes and limits of one WAL. Every value may change between two starts.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// Length of a new segment, in bytes: a multiple of 4096, at least 32 KiB. Default 16 MiB.
    /// The longest entry is a quarter of it.
    pub segment_len: u64,
    /// Number of segments that are created in advance, at least 1. One more is left for the next start.
    /// Default 1.
    pub spare_segments: usize,
    /// Maximum number of bytes in one flush; a single longer record is still flushed. Default 1
    /// MiB.
    pub batch_len_max: u64,
    /// Maximum number of bytes that wait for a flush; beyond that, `append` returns `Busy`. Default
    /// 32 MiB.
    pub staged_len_max: u64,
    /// Time without new records after which a seal is written. Default 100 ms.
    pub seal_after: Duration,
    /// If a shard prevents more bytes of segments than this from being deleted, it is asked for a
    /// snapshot. Default 128 MiB.
    pub pin_bytes_max: u64,
    /// Maximum number of segments in use; a log that needs one more fails. Each start may add one,
    /// so that a failed log can always be opened and purged. With `segment_len` and
    /// `spare_segments` this limits the disk use. Default 64.
    pub segments_max: usize,
    /// Memory that the entries may take, in bytes: whoever uses the log keeps those that are not
    /// purged. Above it the log is short of room as if few segments were left, but goes on. Default:
    /// no limit.
    pub memory_max: u64,
    /// Whether a log was started here before. If so, a missing log is a loss, and opening fails.
    /// Default false.
    pub must_exist: bool,
    /// Whether syncs may overlap on a slow disk. Default true.
    pub overlaps_syncs: bool,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            segment_len: 16 * 1024 * 1024,
            spare_segments: 1,
            batch_len_max: 1024 * 1024,
            staged_len_max: 32 * 1024 * 1024,
            seal_after: Duration::from_millis(100),
            pin_bytes_max: 128 * 1024 * 1024,
            segments_max: 64,
            memory_max: u64::MAX,
            must_exist: false,
            overlaps_syncs: true,
        }
    }
}

impl WalConfig {
    /// Returns the maximum length of an entry's payload, in bytes.
    pub fn entry_len_max(&self) -> usize {
        usize::try_from(self.segment_len / 4).unwrap_or(usize::MAX)
    }

    /// Lowers the limits for a log whose entries may take only this much memory.
    #[must_use]
    pub fn with_memory(self, bytes: u64) -> Self {
        // A power of two, so that it does not change with every little change of the memory.
        let segment_len = 1 << (bytes / 8).max(SEGMENT_LEN_IN_LITTLE_MEMORY).ilog2();
        Self {
            segment_len: self.segment_len.min(segment_len),
            staged_len_max: self.staged_len_max.min(bytes / 4),
            pin_bytes_max: self.pin_bytes_max.min(bytes / 4),
            memory_max: bytes,
            ..self
        }
    }

    /// Lowers the limit of the files, because they take memory too.
    #[must_use]
    pub fn on_tmpfs(self) -> Self {
        Self { segments_max: self.segments_max.min(2 * self.segments_high()), ..self }
    }

    /// Returns the number of segments in use above which the log is short of room.
    pub(crate) fn segments_high(&self) -> usize {
        let in_memory = usize::try_from(self.memory_max / self.segment_len).unwrap_or(usize::MAX);
        (self.segments_max - self.segments_max / 4).min(in_memory.max(SEGMENTS_HIGH_MIN))
    }

    /// Returns all problems with the settings; empty if there are none.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut demand = |holds: bool, problem: String| {
            if !holds {
                problems.push(problem);
            }
        };
        let range = SEGMENT_LEN_MIN..=1 << 30;
        demand(
            self.segment_len.is_multiple_of(HEADER_LEN) && range.contains(&self.segment_len),
            format!(
                "segment_len is {}; it must be a multiple of {HEADER_LEN} from {} to {}",
                self.segment_len,
                range.start(),
                range.end()
            ),
        );
        demand(self.spare_segments >= 1, "spare_segments is 0; at least 1".into());
        demand(self.batch_len_max >= 1, "batch_len_max is 0; at least 1".into());
        demand(self.staged_len_max >= 1, "staged_len_max is 0; at least 1".into());
        demand(self.segments_max >= 4, format!("segments_max is {}; min 4", self.segments_max));
        problems
    }
}

/// The identity of a log. Everything except `boot` must be the same as when the log was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The data directory.
    pub disk: DiskId,
    /// This core's number, from 0.
    pub core: u32,
    /// The data directory's number of cores.
    pub cores: u32,
    /// How often the node has started. Written into headers as a help for people who read a dump.
    pub boot: u64,
}
