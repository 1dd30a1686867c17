//! A node in the test's own process: the real state machine, without Raft, disk and failover, and
//! with faults on demand. It tests clients and the harness, not the server.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod authority;
mod server;

pub use authority::{Addressed, Authority, error};
pub use server::TestServer;

/// Faults that make the node incorrect or only unreliable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Every n-th answer is lost, together with its connection; 0 for none.
    pub cut_every: u64,
    /// Every n-th grant is forgotten at once, as if it had never been durable; 0 for none.
    pub forget_every: u64,
    /// Leases end after exactly this share of their TTL, in percent, and not after the padded TTL.
    pub ttl_percent: Option<u64>,
    /// A pause: the number of answers before it, and its length in milliseconds.
    pub pause: Option<(u64, u64)>,
    /// Every n-th read reports that the key has no holder; 0 for none.
    pub blind_every: u64,
}

/// Counts an occurrence, and returns whether it is an `every`-th one; never for 0.
fn nth(every: u64, count: &mut u64) -> bool {
    *count += 1;
    count.is_multiple_of(every)
}
