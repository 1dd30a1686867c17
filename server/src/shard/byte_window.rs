//! How many bytes may be between their proposal and their commit.
//!
//! Heartbeats and renewals wait in a link's queue behind the entries, so a full queue costs bystanders their locks.
//! Nobody knows a link's bandwidth, but the commits show how much has passed. So the window is twice the bytes of
//! the *recent* commits: those within the time of a commit on empty links, plus `SLACK`.
//!
//! - While the links have room, the window doubles with each round trip, as TCP's does.
//! - On a full link, what is in flight passes in twice that time, whatever the bandwidth, and however many shards
//!   and followers share it.
//! - If a link has become longer, its commits still come close together, so the window grows all the same.
//!
//! It remembers nothing older, so no overload leaves anything behind.
//!
//! The window has from 16 to 512 KiB. So a sudden burst takes a round trip for each doubling from 16 KiB, which
//! is about 150 commands, and each busy shard may have that much in flight. A follower that catches up is
//! outside both windows. A full link still makes its leader look slow, so the leadership may move.
//!
//! Rejected:
//!
//! - Only one window, sized by probes. A probe waits behind the entries, so a full link looks long, and opens
//!   the window. On 10 Mbit/s, that cost the leader its majority.
//! - A fixed limit. One that fills a link of 20 ms is a queue of most of a second on 10 Mbit/s.
//! - Using the link's baseline. It rises while the link is full, and the queue with it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::env::MonoTime;
use crate::raft::BATCH_LEN_MAX;

/// With fewer, one entry could keep the window open or double it, however long it took to pass.
const ENTRIES: usize = 4;
/// About what TCP sends at once after a pause.
const MIN: usize = 16 * 1024;
const MAX: usize = ENTRIES * BATCH_LEN_MAX;
/// Covers the nodes' own work on a commit, so that the window limits only links that are full.
const SLACK: Duration = Duration::from_millis(10);

/// See the module.
#[derive(Default)]
pub(super) struct ByteWindow {
    /// The times and lengths of the commits that were recent at the last one, the oldest first.
    recent: VecDeque<(MonoTime, usize)>,
    recent_bytes: usize,
}

impl ByteWindow {
    /// No proposal begins while this many bytes are in flight.
    pub(super) fn size(&self) -> usize {
        (2 * self.recent_bytes).clamp(MIN, MAX)
    }

    /// An entry ends with the command that brings it to this length.
    pub(super) fn entry_len(&self) -> usize {
        self.size() / ENTRIES
    }

    /// Counts the commit of an entry. `on_empty_links` must not grow with the load, or the window would widen itself.
    pub(super) fn committed(&mut self, bytes: usize, now: MonoTime, on_empty_links: Duration) {
        self.recent.push_back((now, bytes));
        self.recent_bytes += bytes;
        let is_old = |(at, _): &mut (MonoTime, usize)| now.since(*at) > on_empty_links + SLACK;
        while let Some((_, old_bytes)) = self.recent.pop_front_if(is_old) {
            self.recent_bytes -= old_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size after 100 commits of 10,000 bytes.
    fn size_after(interval_us: u64, on_empty_links_ms: u64) -> usize {
        let mut window = ByteWindow::default();
        for number in 0..100 {
            let now = MonoTime(number * interval_us * 1_000);
            window.committed(10_000, now, Duration::from_millis(on_empty_links_ms));
        }
        window.size()
    }

    #[test]
    fn the_size_follows_the_recent_commits_within_its_limits() {
        assert_eq!(ByteWindow::default().size(), MIN);
        let cases = [
            ("a narrow link", 4_000, 0, 60_000),
            ("a narrow and long link", 4_000, 20, 160_000),
            ("a wide link", 10, 0, MAX),
        ];
        for (name, interval_us, on_empty_links_ms, expected) in cases {
            assert_eq!(size_after(interval_us, on_empty_links_ms), expected, "{name}");
        }
    }
}
