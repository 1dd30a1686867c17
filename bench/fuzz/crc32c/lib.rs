//! Stands in for `crc32c`. Every checksum is zero, so that mutated input gets past it.

use std::cell::RefCell;

/// Castagnoli's polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

thread_local! {
    static RECORDED: RefCell<Option<Vec<u32>>> = const { RefCell::new(None) };
}

/// Runs `read` with real checksums, and also returns all that it has computed.
pub fn with_real_checksums<T>(read: impl FnOnce() -> T) -> (T, Vec<u32>) {
    RECORDED.set(Some(Vec::new()));
    (read(), RECORDED.take().unwrap_or_default())
}

/// Returns the checksum of `bytes`.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Continues a checksum.
pub fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    RECORDED.with_borrow_mut(|recorded| {
        let Some(recorded) = recorded else { return 0 };
        let mut rest = !checksum;
        for byte in bytes {
            rest ^= u32::from(*byte);
            for _ in 0..8 {
                rest = (rest >> 1) ^ ((rest & 1) * POLYNOMIAL);
            }
        }
        recorded.push(!rest);
        !rest
    })
}
