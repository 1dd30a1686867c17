//! Which partitions of a group keep failing.
//!
//! There are two signs: a hold of the partition is abandoned, or a worker names it as failing. The first also covers
//! work that takes its worker down. A single failure, or a command that is killed at a move, must raise no alert.

use std::collections::BTreeMap;

use leasehold_protocol::ids::Token;

/// Signs count if they have gone on for this long, without a pause of this length. Work restarts within half of it.
const STREAK_MS: u64 = 60_000;

#[derive(Clone, Copy)]
struct Streak {
    first_ms: u64,
    last_ms: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct Failures {
    streaks: BTreeMap<u32, Streak>,
    /// What the workers name, by the tokens of their keys.
    named: BTreeMap<Token, Vec<u32>>,
}

impl Failures {
    pub(super) fn note(&mut self, partition: u32, at_ms: u64) {
        let new = Streak { first_ms: at_ms, last_ms: at_ms };
        let streak = self.streaks.entry(partition).or_insert(new);
        let has_paused = at_ms.saturating_sub(streak.last_ms) > STREAK_MS;
        *streak = if has_paused { new } else { Streak { last_ms: at_ms, ..*streak } };
    }

    pub(super) fn set_named(&mut self, worker: Token, partitions: Vec<u32>) {
        if partitions.is_empty() {
            self.named.remove(&worker);
        } else {
            self.named.insert(worker, partitions);
        }
    }

    /// Returns how many keep failing. Call it at least at each mark.
    pub(super) fn count(&mut self, now_ms: u64) -> u32 {
        let named: Vec<u32> = self.named.values().flatten().copied().collect();
        for partition in named {
            self.note(partition, now_ms);
        }
        self.streaks.retain(|_, streak| now_ms.saturating_sub(streak.last_ms) <= STREAK_MS);
        let is_long =
            |streak: &&Streak| streak.last_ms.saturating_sub(streak.first_ms) >= STREAK_MS;
        self.streaks.values().filter(is_long).count() as u32
    }
}
