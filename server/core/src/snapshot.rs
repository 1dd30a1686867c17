//! A shard's state as a stream of bytes: written in bounded chunks, read in pieces of any size.
//!
//! **Taking a snapshot does not stop the core.** `Encoder::new` clones the tables, which shares
//! every tree node with the live ones and costs a few reference counts. Afterwards each write to
//! the live state copies the nodes on its path that are still shared: at most one path (about five
//! nodes of up to 32 entries, a few microseconds) per table that it writes, and each node once. The
//! encoder works on the frozen tables, whenever the next chunk is requested, and releases each node
//! once it is written. Until then old nodes use memory beside new ones: at worst twice the tables,
//! while keys and values are shared.
//!
//! Bytes, all little-endian:
//!
//! ```text
//! magic "LHSNAP\r\n"   version u32
//! block: payload length u32 | crc32c u32 | payload
//! block: ...
//! ```
//!
//! A payload is a sequence of items, each a u32 length and an rkyv archive. The first item is the
//! header (with the state's digest), the last the end mark (with the number of items). Each
//! checksum continues that of the block before, so that a missing, duplicate or misplaced block is
//! detected as reliably as a changed one.
//!
//! The decoder does not trust its input: it allocates memory only for bytes that it has received,
//! never for stated lengths, validates each archive, rebuilds the state, runs `invariants::check`
//! on it and compares the digest. Any defect is an error, never a panic and never a partial state.

mod decode;
mod encode;
mod item;

pub use decode::{Decoder, SnapshotError};
pub use encode::Encoder;

/// The format version of a state without an access policy or its fence.
pub const SNAPSHOT_VERSION: u32 = 3;
/// The same format, with the items of a policy.
const POLICY_VERSION: u32 = 4;
/// The same format, for a state at `Level::V2`.
const LEVEL_2_VERSION: u32 = 5;
/// The same format, for a state at `Level::V3`.
const LEVEL_3_VERSION: u32 = 6;
/// A block's payload is complete once it has this many bytes, so a chunk exceeds this by at most
/// one item.
pub const CHUNK_LEN: usize = 64 * 1024;

const MAGIC: [u8; 8] = *b"LHSNAP\r\n";
const PRELUDE_LEN: usize = 12;
const BLOCK_HEADER_LEN: usize = 8;
/// Maximum payload length that the decoder accepts: a full chunk and the longest item.
const BLOCK_LEN_MAX: usize = CHUNK_LEN + 16 * 1024;

#[cfg(test)]
mod tests;
