//! When a shard's revisions were made, to the second, by the wall times in the log. These times may
//! jump in both directions.

use std::collections::VecDeque;

use leasehold_protocol::ids::Revision;

const PRECISION_MS: u64 = 1000;
/// Enough for more than two hours of a shard that is never idle.
const MARKS_MAX: usize = 8192;

/// Marks in ascending order of revision. The revisions after a mark's, up to that of
/// the next mark, were made within `PRECISION_MS` of its time.
#[derive(Default)]
pub(super) struct RevisionTimes(VecDeque<(Revision, u64)>);

impl RevisionTimes {
    /// Notes the time of the entry that is applied after `head`.
    pub(super) fn mark(&mut self, head: Revision, wall_ms: u64) {
        if self.0.back().is_some_and(|(_, at)| wall_ms.wrapping_sub(*at) < PRECISION_MS) {
            return;
        }
        if self.0.len() == MARKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((head, wall_ms));
    }

    /// Returns the last revision that is known to be older than a time; 0 if there is none.
    pub(super) fn before(&self, wall_ms: u64, head: Revision) -> Revision {
        match self.0.iter().rposition(|(_, at)| wall_ms.saturating_sub(*at) >= PRECISION_MS) {
            Some(older) => self.0.get(older + 1).map_or(head, |(after, _)| *after),
            None => Revision(0),
        }
    }
}
