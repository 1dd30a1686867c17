//! The simulator's random numbers: splitmix64, implemented here so that a seed gives the same run
//! with every version of a random number library.

use std::cell::Cell;

/// A sequence of numbers determined by its seed.
#[derive(Clone, Debug)]
pub struct SimRng {
    state: Cell<u64>,
}

impl SimRng {
    /// Creates the sequence of `seed`.
    pub fn new(seed: u64) -> Self {
        Self { state: Cell::new(seed) }
    }

    /// Returns the next number.
    pub fn next(&self) -> u64 {
        let state = self.state.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.state.set(state);
        mix(state)
    }

    /// Returns a number less than `limit`, which must not be 0.
    pub fn below(&self, limit: u64) -> u64 {
        assert!(limit > 0, "there is no number below 0");
        ((self.next() as u128 * limit as u128) >> 64) as u64
    }

    /// Returns true in `permille` of 1000 cases.
    pub fn chance(&self, permille: u64) -> bool {
        self.below(1_000) < permille
    }

    /// Creates a separate sequence that is determined by this one.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self::new(self.next())
    }
}

/// The final step of splitmix64: each input bit affects every output bit.
pub(super) fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
