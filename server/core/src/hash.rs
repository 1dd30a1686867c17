//! The 64-bit hash behind the state digest and behind the fingerprints of remembered requests.
//!
//! Part of the replicated format: nodes compare digests and store fingerprints in snapshots, so a
//! change here needs a new snapshot version. It does not resist deliberate collisions. Those of
//! fingerprints concern only a lease's own requests, and the tables of keys expect them.

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
const START: u64 = 0xa076_1d64_78bd_642f;

/// Memory that most items take at most beside their byte strings: their fields, their places in the
/// tables, and what the allocator needs. `tests/size.rs` compares it with what they really take.
pub(crate) const ITEM_SIZE: usize = 256;

/// A hash in progress. Every field is added as a word, and byte strings with their length.
#[derive(Clone, Copy)]
pub(crate) struct Mix {
    hash: u64,
    /// Length of all byte strings, and what the item takes beyond `ITEM_SIZE`.
    len: usize,
}

fn fold(word: u64) -> u64 {
    let product = u128::from(word) * u128::from(MULTIPLIER);
    (product as u64) ^ ((product >> 64) as u64)
}

impl Mix {
    /// Starts the hash of an item of the kind `tag`.
    pub(crate) fn new(tag: u64) -> Self {
        Self { hash: fold(START ^ tag), len: 0 }
    }

    pub(crate) fn word(self, word: u64) -> Self {
        Self { hash: fold(self.hash.rotate_left(23) ^ word), len: self.len }
    }

    /// Adds the bytes as little-endian words, the last one filled up with zeroes.
    #[inline]
    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        let mix = self.word(bytes.len() as u64).taking(bytes.len());
        let (words, rest) = bytes.as_chunks();
        let mix = words.iter().fold(mix, |mix, word| mix.word(u64::from_le_bytes(*word)));
        match bytes.last_chunk() {
            _ if rest.is_empty() => mix,
            Some(last) => mix.word(u64::from_le_bytes(*last) >> (64 - 8 * rest.len())),
            None => mix.word(rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte))),
        }
    }

    /// Counts memory that the item takes beyond `ITEM_SIZE` and the byte strings in the hash.
    pub(crate) fn taking(self, bytes: usize) -> Self {
        Self { len: self.len + bytes, ..self }
    }

    pub(crate) fn done(self) -> u64 {
        fold(self.hash ^ START)
    }

    /// Returns the sum over this item alone.
    pub(crate) fn item(self) -> Sum {
        Sum { hash: self.done(), size: ITEM_SIZE + self.len }
    }
}

/// The sum over a set of items. It does not depend on their order, so it is updated by adding new
/// items and subtracting removed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sum {
    /// Of their hashes.
    pub(crate) hash: u64,
    /// Of the memory that they take, roughly, in bytes.
    pub(crate) size: usize,
}

impl Sum {
    pub(crate) fn add(&mut self, other: Self) {
        self.hash = self.hash.wrapping_add(other.hash);
        self.size = self.size.wrapping_add(other.size);
    }

    pub(crate) fn sub(&mut self, other: Self) {
        self.hash = self.hash.wrapping_sub(other.hash);
        self.size = self.size.wrapping_sub(other.size);
    }
}
