//! Shared by the tests with hostile bytes of all crates: a counting allocator, a generator whose
//! seed determines every mutation, the mutations, and the corpus of inputs that once revealed a
//! fault.
//!
//! `HOSTILE_SEED` shifts the seed of every such test, and `HOSTILE_TIMES` multiplies the number of
//! its mutations.

pub mod frames;
pub mod peers;

use std::fmt::Write as _;

pub use crate::allocations::{Counting, Taken, taken_by};

/// The inputs that once revealed a fault, for [`corpus`].
pub const CORPUS: &str = include_str!("hostile/corpus.txt");

/// A small generator (splitmix64): the same seed gives the same mutations everywhere.
pub struct Random(pub u64);

impl Random {
    /// Returns the generator of the test with this number, shifted by `HOSTILE_SEED`.
    pub fn of_test(number: u64) -> Self {
        Self(environment("HOSTILE_SEED", 0).wrapping_mul(1_000_003).wrapping_add(number))
    }

    /// Returns the next number.
    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`.
    pub const fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    /// Returns true once in `of` calls, on average.
    pub const fn one_in(&mut self, of: usize) -> bool {
        self.below(of) == 0
    }

    /// Returns a misleading count, length or offset.
    pub fn lie(&mut self) -> u64 {
        *self.pick(&NUMBERS)
    }

    /// Returns one of the elements.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }
}

/// Returns the number in an environment variable, if that is set.
pub fn environment(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(value) => value.parse().unwrap_or_else(|_| panic!("{name} is a number, not {value:?}")),
        Err(_) => default,
    }
}

/// Returns the number of mutations for a test whose default is `usual`.
pub fn times(usual: u64) -> u64 {
    usual * environment("HOSTILE_TIMES", 1)
}

/// Misleading counts, lengths and offsets: both extremes, sign changes, and values that overflow
/// when something small is added or when they are multiplied by an element's size.
const NUMBERS: [u64; 20] = [
    0,
    1,
    7,
    8,
    15,
    16,
    255,
    4_096,
    65_536,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_fff0,
    0xffff_fffe,
    0xffff_ffff,
    0x2000_0001,
    0x1_0000_0000,
    0x7fff_ffff_ffff_ffff,
    0x8000_0000_0000_0000,
    u64::MAX - 1,
    u64::MAX,
];

/// Changes `bytes` in one way: a bit, a byte, a number, a cut, an insertion, a duplicated or moved
/// piece, or a tail of `other` spliced on.
pub fn mutate_once(random: &mut Random, bytes: &mut Vec<u8>, other: &[u8]) {
    if bytes.is_empty() {
        bytes.push(random.next() as u8);
        return;
    }
    let at = random.below(bytes.len());
    match random.below(12) {
        0 => bytes[at] ^= 1 << random.below(8),
        1 => bytes[at] = random.next() as u8,
        2 => put_number(random, bytes, at, 4),
        3 => put_number(random, bytes, at & !7, 8),
        4 => {
            let fields = at & !3;
            put_number(random, bytes, fields, 4);
        }
        5 => {
            // A small change of a pointer or a count.
            let step = random.below(33) as u8;
            bytes[at] = bytes[at].wrapping_add(step).wrapping_sub(16);
        }
        6 => bytes.truncate(at),
        7 => bytes.insert(at, random.next() as u8),
        8 if !other.is_empty() => {
            let tail = &other[random.below(other.len())..];
            bytes.truncate(at);
            bytes.extend_from_slice(tail);
        }
        9 => {
            let piece = piece(random, bytes, at);
            bytes.splice(at..at, piece);
        }
        10 => {
            let len = random.below(16).min(bytes.len() - at);
            bytes.drain(at..at + len);
        }
        _ => {
            let from = random.below(bytes.len());
            let len = random.below(bytes.len() - from.max(at) + 1);
            bytes.copy_within(from..from + len, at);
        }
    }
}

fn put_number(random: &mut Random, bytes: &mut [u8], at: usize, width: usize) {
    let number = random.lie().to_le_bytes();
    let len = width.min(bytes.len() - at);
    bytes[at..at + len].copy_from_slice(&number[..len]);
}

fn piece(random: &mut Random, bytes: &[u8], at: usize) -> Vec<u8> {
    let len = 1 + random.below(64).min(bytes.len() - at - 1);
    bytes[at..at + len].to_vec()
}

/// Drops, duplicates, swaps or replaces parts of a stream: records, chunks, frames.
pub fn shuffle_once<T: Clone>(random: &mut Random, parts: &mut Vec<T>, others: &[T]) {
    if parts.is_empty() {
        parts.extend(others.first().cloned());
        return;
    }
    let (at, to) = (random.below(parts.len()), random.below(parts.len()));
    match random.below(5) {
        0 => drop(parts.remove(at)),
        1 => parts.insert(to, parts[at].clone()),
        2 => parts.swap(at, to),
        3 if !others.is_empty() => parts[at] = random.pick(others).clone(),
        4 if !others.is_empty() => parts.insert(at, random.pick(others).clone()),
        _ => parts.truncate(at),
    }
}

/// Prints the input of a test that panics, as a line for the corpus.
pub struct Shown<'a> {
    /// The name of its format.
    pub format: &'static str,
    /// The input.
    pub bytes: &'a [u8],
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut hex = String::new();
            for byte in self.bytes.iter().take(4_096) {
                let _ = write!(hex, "{byte:02x}");
            }
            eprintln!("this input did it ({} bytes):\n{} {hex}", self.bytes.len(), self.format);
        }
    }
}

/// Returns the inputs of one format in a corpus. A line has the format's name, a space and
/// hexadecimal bytes; `#` begins a comment line.
pub fn corpus(text: &str, format: &str) -> Vec<Vec<u8>> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let of_format =
        lines.filter_map(|line| line.split_once(' ')).filter(|(name, _)| *name == format);
    of_format.map(|(_, hex)| bytes_of(hex.trim())).collect()
}

fn bytes_of(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("ASCII"));
    digits.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal")).collect()
}
