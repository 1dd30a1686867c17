//! The cases of the expiry test: which holders stop renewing, which waiters that makes room for,
//! and which must go on waiting.

use leasehold_protocol::command::Want;

use leasehold_harness::bare::{exclusive, permits, shared};

/// Lock-delay of the holders that request one.
const DELAY_MS: u32 = 500;

/// The holders of a key, or of one of several keys, and the waiters.
pub(super) struct Cast {
    pub(super) name: &'static str,
    /// The key whose last hold ends.
    pub(super) key: String,
    pub(super) holders: Vec<Want>,
    /// Lock-delay after the loss of a holder, in milliseconds; 0 for none.
    pub(super) delay_ms: u32,
    /// Requests for which the end of the last hold makes room.
    pub(super) woken: Vec<Vec<Want>>,
    /// Requests that go on waiting behind them.
    pub(super) behind: Vec<Vec<Want>>,
}

pub(super) fn casts(round: usize) -> Vec<Cast> {
    let name = |key: &str| format!("gone/{round}/{key}");
    let pool = |key: &str, count| permits(key, count, 4);
    let mut casts = Vec::new();
    let key = name("writers");
    casts.push(Cast {
        name: "a writer before writers",
        holders: vec![exclusive(&key)],
        delay_ms: 0,
        woken: vec![vec![exclusive(&key)]],
        behind: vec![vec![exclusive(&key)]; 2],
        key,
    });
    let key = name("writer");
    casts.push(Cast {
        name: "a writer before readers",
        holders: vec![exclusive(&key)],
        delay_ms: 0,
        woken: vec![vec![shared(&key)]; 6],
        behind: vec![vec![exclusive(&key)], vec![shared(&key)]],
        key,
    });
    let key = name("readers");
    casts.push(Cast {
        name: "the last of several readers before a writer",
        holders: vec![shared(&key); 3],
        delay_ms: 0,
        woken: vec![vec![exclusive(&key)]],
        behind: vec![vec![shared(&key)]],
        key,
    });
    let key = name("pool");
    casts.push(Cast {
        name: "permits before more of them",
        holders: vec![pool(&key, 3)],
        delay_ms: 0,
        woken: vec![vec![pool(&key, 2)], vec![pool(&key, 1)]],
        behind: vec![vec![pool(&key, 2)]],
        key,
    });
    let [a, b, c, d] = ["a", "b", "c", "d"].map(name);
    casts.push(Cast {
        name: "one of several keys before all of them",
        holders: vec![exclusive(&b)],
        delay_ms: 0,
        woken: vec![vec![exclusive(&a), exclusive(&b), exclusive(&c)]],
        behind: vec![vec![exclusive(&c), exclusive(&d)]],
        key: b,
    });
    let key = name("delayed");
    casts.push(Cast {
        name: "a lock-delay before readers",
        holders: vec![exclusive(&key)],
        delay_ms: DELAY_MS,
        woken: vec![vec![shared(&key)]; 3],
        behind: vec![vec![exclusive(&key)]],
        key,
    });
    casts
}
