//! The errors of a WAL: when it is opened (`WalError`), and afterwards (`WalFailed`).

use std::fmt;
use std::io;
use std::sync::Arc;

use leasehold_protocol::ids::ShardId;

/// What an operator should do about a log that must not be used. It ends the message.
const REMEDY: &str = ". Remedy: if the other members have a quorum, move this node's data directory away \
                      and let the node join again as a new member. Otherwise keep it, and see \
                      docs/operate/restore.md";

/// Why a log cannot be opened. Nothing was changed on disk unless the variant says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// The settings are not valid.
    #[error("the WAL's configuration is wrong: {}", .0.join("; "))]
    Config(Vec<String>),
    /// A file cannot be read, written or created. The disk may be full or failing.
    #[error("{operation} {file}: {source}")]
    Io {
        /// The attempted operation.
        operation: &'static str,
        /// The file.
        file: String,
        /// The I/O error.
        source: io::Error,
    },
    /// The log belongs to another cluster, node, data directory or core, or was written with
    /// another number of cores.
    #[error("{file} belongs to {what} {found}, but this is {what} {expected}")]
    Foreign {
        /// The segment.
        file: String,
        /// The part of the identity that differs.
        what: &'static str,
        /// The segment's value.
        found: String,
        /// The expected value.
        expected: String,
    },
    /// The segment's format is newer than this program.
    #[error("{file} has format version {found}; this program reads {}", super::header::VERSION)]
    Version {
        /// The segment.
        file: String,
        /// Its version.
        found: u32,
    },
    /// Bytes that were durable are damaged or missing: acknowledged changes may be lost.
    #[error("{file} is damaged at offset {offset}: {reason}{REMEDY}")]
    Damaged {
        /// The segment.
        file: String,
        /// Where the damage starts, in bytes.
        offset: u64,
        /// Why this is damage and not a torn tail.
        reason: String,
    },
    /// A log that must exist is missing.
    #[error("there is no log")]
    Missing,
    /// Entries that are still needed are missing from all segments.
    #[error("entries {first}..={last} of shard {shard} are missing{REMEDY}")]
    MissingEntries {
        /// The shard.
        shard: ShardId,
        /// Index of the first missing entry.
        first: u64,
        /// Index of the last missing entry.
        last: u64,
    },
    /// The new segment could not be started.
    #[error(transparent)]
    Failed(#[from] WalFailed),
}

impl WalError {
    /// Returns what is wrong, without the advice for a member of a working cluster.
    pub fn finding(&self) -> String {
        self.to_string().trim_end_matches(REMEDY).to_owned()
    }

    pub(crate) fn io(operation: &'static str, file: &str, source: io::Error) -> Self {
        Self::Io { operation, file: file.to_owned(), source }
    }
}

/// The remains of an unfinished flush, which the last crash left at the end of the log. None of
/// these records was acknowledged. Cutting them off is no error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub file: String,
    /// Where the log now ends, in bytes.
    pub offset: u64,
    /// `seq` of the first record that was cut off.
    pub seq: u64,
    /// Number of bytes that were cut off.
    pub len: u64,
}

impl fmt::Display for TornTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, offset, seq, len } = self;
        write!(f, "record {seq} at offset {offset} of {file}: {len} bytes of an unfinished flush")
    }
}

/// The failure that ended a log: the first one, which is never replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The attempted operation.
    pub operation: &'static str,
    /// The file.
    pub file: String,
    /// The kind of I/O error; `StorageFull` for a full disk.
    pub kind: io::ErrorKind,
    /// The I/O error's message.
    pub message: String,
}

impl Failure {
    pub(crate) fn new(operation: &'static str, file: &str, error: &io::Error) -> Self {
        let message = error.to_string();
        Self { operation, file: file.to_owned(), kind: error.kind(), message }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.operation, self.file, self.message)
    }
}

/// Why a record was not made durable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WalFailed {
    /// The log failed, now or earlier. It is not known whether the record will be there after a
    /// restart; no later record will be acknowledged.
    #[error("the WAL failed: {0}")]
    Failed(Arc<Failure>),
    /// Too many bytes wait for a flush; nothing was staged. Wait for `WalShard::room`.
    #[error("the WAL has {staged_len} of {staged_len_max} bytes staged")]
    Busy {
        /// Number of bytes that wait.
        staged_len: u64,
        /// Maximum number of bytes that may wait.
        staged_len_max: u64,
    },
    /// The entry does not fit; nothing was staged.
    #[error("an entry of {len} bytes is longer than {len_max}")]
    TooLong {
        /// The entry's length.
        len: usize,
        /// The maximum length.
        len_max: usize,
    },
    /// The log was closed; nothing was staged.
    #[error("the WAL is closed")]
    Closed,
}

impl From<WalFailed> for io::Error {
    fn from(failed: WalFailed) -> Self {
        let kind = match &failed {
            WalFailed::Failed(failure) => failure.kind,
            WalFailed::Busy { .. } => io::ErrorKind::ResourceBusy,
            WalFailed::TooLong { .. } => io::ErrorKind::InvalidInput,
            WalFailed::Closed => io::ErrorKind::BrokenPipe,
        };
        Self::new(kind, failed)
    }
}
