//! Random bytes for names, ports and secrets. Not for choices that a run must be able to repeat.

/// Returns random bytes from the operating system.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("Linux has random bytes");
    bytes
}
