//! Checks that no item ever has two owners. An item belongs to the partition `hash % count`.

use std::collections::BTreeMap;

use leasehold_protocol::ids::Token;

use crate::clock::BootTime;

#[derive(Debug)]
struct Work {
    number: u32,
    count: u32,
    /// Until when it may have an effect: the end of its validity, plus the lock-delay.
    until: BootTime,
}

/// See the module.
#[derive(Default)]
pub(super) struct Witness {
    works: BTreeMap<Token, Work>,
    pub(super) starts: usize,
}

impl Witness {
    pub(super) fn start(&mut self, now: BootTime, token: Token, number: u32, count: u32) {
        self.works.retain(|_, work| now < work.until);
        for (other, work) in &self.works {
            let mut hashes = (0..work.count).map(|round| round * count + number);
            assert!(
                hashes.all(|hash| hash % work.count != work.number),
                "two owners at {now:?}: {token:?} for {number}/{count}, and {other:?} for {work:?}"
            );
        }
        self.works.insert(token, Work { number, count, until: now });
        self.starts += 1;
    }

    pub(super) fn extend(&mut self, token: Token, until: BootTime) {
        self.works.entry(token).and_modify(|work| work.until = until);
    }

    /// Records an orderly end, after which the work has no further effect.
    pub(super) fn finish(&mut self, token: Token) {
        self.works.remove(&token);
    }
}
