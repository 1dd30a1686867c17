//! How many requests of one queue may be unanswered at a time.
//!
//! A small window wastes a distant cluster or a slow disk. A large one only moves the queue into the
//! node, where it delays all other requests. So, as in TCP Vegas, the window grows while answers are about
//! as quick as they can be, and shrinks when they are not.

use std::time::Duration;

/// Enough to keep a nearby leader busy. Only refusals make the window smaller.
const USUAL: usize = 256;
/// Lets a burst pass in one round trip.
const INITIAL: usize = 1024;
const MAX: usize = 8 * 1024;
/// More than one, so that a request which is always refused does not stop the others.
const MIN: usize = 8;
/// An answer is quick if it takes at most twice the shortest time, and this much more.
const DELAY_MAX: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Window {
    /// In half requests: a round of slow answers halves the window, and one of quick answers doubles it.
    halves: usize,
    shortest: Duration,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self { halves: 2 * INITIAL, shortest: Duration::MAX }
    }

    pub(super) const fn size(&self) -> usize {
        self.halves / 2
    }

    /// Records an answer. `is_limiting` says whether requests wait for the window.
    #[inline]
    pub(super) fn answered(&mut self, took: Duration, is_limiting: bool) {
        self.shortest = self.shortest.min(took);
        if self.size() < USUAL {
            self.halves += 2;
        } else if is_limiting {
            self.adapt(took);
        }
    }

    fn adapt(&mut self, took: Duration) {
        if took <= 2 * self.shortest + DELAY_MAX {
            self.halves = (self.halves + 2).min(2 * MAX);
        } else if self.size() > USUAL {
            self.halves -= 1;
        } else {
            // So few requests do not cause the delay: the cluster has become slower. If it has only
            // stalled, the next answers correct this.
            self.shortest = took;
        }
    }

    /// Records that a node gets more requests than it accepts.
    pub(super) fn refused(&mut self) {
        self.halves = self.size().max(2 * MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_the_leader_busy_and_its_queue_short_wherever_the_leader_moves() {
        const PER_MS: u64 = 50;
        let mut window = Window::new();
        for round_trip_ms in [1, 40, 2, 10] {
            // A quiet moment with a nearby leader.
            window.answered(Duration::from_millis(1), false);
            let took_ms = |window: &Window| (window.size() as u64 / PER_MS).max(round_trip_ms);
            for _ in 0..50_000 {
                window.answered(Duration::from_millis(took_ms(&window)), true);
            }
            assert!(
                window.size() as u64 >= PER_MS * round_trip_ms,
                "{round_trip_ms} ms: {window:?}"
            );
            assert!(took_ms(&window) <= 2 * round_trip_ms + 6, "{round_trip_ms} ms: {window:?}");
        }
    }
}
