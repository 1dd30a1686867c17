//! What a leader learns from the answers to its entries, beyond what openraft keeps.
//!
//! - **Which entries a follower has acknowledged.** One that later denies having them runs on an
//!   old image of its disk. It may have forgotten votes too, so it must not be caught up.
//! - **Whether entries arrive at all.** Heartbeats have connections of their own. A leader whose
//!   heartbeats pass while its entries do not would lead for ever and commit nothing, so it gives
//!   way. Only broken connections count: a slow disk or a busy follower answers in the end.
//!
//! Time is counted in ticks, as in `silence`. Everything is forgotten when the leadership ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::ids::DiskId;

use super::spec::Timings;
use super::types::{LeaderId, LogId};

/// Time without a commit after which a leader gives way, if its entries reach no majority. Also the
/// length of its pauses, which must be longer than any silence that followers put up with.
const GIVE_WAY_AFTER: Duration = Duration::from_secs(2);
/// Number of failures in a row after which a follower counts as out of reach.
const FAILURES_MAX: u32 = 3;

/// The followers of one group, while this node leads it.
#[derive(Debug)]
pub(crate) struct Followers {
    /// `GIVE_WAY_AFTER` or, with long election times, more.
    patience: u32,
    leader: Option<LeaderId>,
    known: BTreeMap<u64, Follower>,
    /// Ticks in which entries waited for their commit although a majority answered heartbeats.
    waited: u32,
    /// Ticks since this leader found that it cannot commit.
    stuck: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    /// The last entry that it has acknowledged, and on which data directory.
    acknowledged: Option<(DiskId, LogId)>,
    /// Failed attempts to send it entries, since its last answer and the last commit.
    failures: u32,
    is_rolled_back: bool,
}

impl Followers {
    pub(crate) fn new(timings: Timings) -> Self {
        let patience = timings.ticks(GIVE_WAY_AFTER.max(2 * timings.failover()));
        Self { patience, leader: None, known: BTreeMap::new(), waited: 0, stuck: None }
    }

    /// Returns `None` for a late answer to an earlier leadership.
    fn follower(&mut self, leader: LeaderId, node: u64) -> Option<&mut Follower> {
        if self.leader < Some(leader) {
            self.forget();
            self.leader = Some(leader);
        }
        (self.leader == Some(leader)).then(|| self.known.entry(node).or_default())
    }

    /// Call it while this node does not lead.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
        (self.waited, self.stuck) = (0, None);
    }

    /// Returns the last entry that a follower has acknowledged to this leader.
    pub(crate) fn acknowledged(&self, leader: LeaderId, node: u64, disk: DiskId) -> Option<LogId> {
        let (on, entry) = self.known.get(&node)?.acknowledged?;
        (self.leader == Some(leader) && on == disk).then_some(entry)
    }

    /// Records that a follower has the entries up to `entry` on its disk.
    pub(crate) fn acknowledges(&mut self, leader: LeaderId, node: u64, disk: DiskId, entry: LogId) {
        let before = self.acknowledged(leader, node, disk);
        if let Some(follower) = self.follower(leader, node).filter(|_| before < Some(entry)) {
            follower.acknowledged = Some((disk, entry));
        }
    }

    /// Records that a follower has lost entries; returns true if that is news.
    pub(crate) fn rolled_back(&mut self, leader: LeaderId, node: u64) -> bool {
        let follower = self.follower(leader, node);
        follower.is_some_and(|follower| !std::mem::replace(&mut follower.is_rolled_back, true))
    }

    /// Records whether entries or a snapshot `arrived` at a follower, whatever it answered.
    pub(crate) fn sent(&mut self, leader: LeaderId, node: u64, arrived: bool) {
        if let Some(follower) = self.follower(leader, node) {
            follower.failures = if arrived { 0 } else { follower.failures.saturating_add(1) };
        }
    }

    /// Counts a tick of the leader. `waits` says whether there are uncommitted entries, and nothing
    /// was committed since the last tick.
    pub(crate) fn tick(&mut self, waits: bool, has_majority: bool, voters: &[BTreeSet<u64>]) {
        // Without a majority, failures say nothing new. A leader that gives way has none either.
        if !waits || !has_majority && self.stuck.is_none() {
            self.known.values_mut().for_each(|follower| follower.failures = 0);
            (self.waited, self.stuck) = (0, None);
            return;
        }
        self.waited = self.waited.saturating_add(1);
        let in_reach = |node: &&u64| self.known.get(node).is_none_or(|f| f.failures < FAILURES_MAX);
        let can_commit =
            voters.iter().all(|set| 2 * set.iter().filter(in_reach).count() > set.len());
        let is_stuck = self.waited >= self.patience && !can_commit;
        self.stuck = is_stuck.then(|| self.stuck.map_or(0, |ticks| ticks.saturating_add(1)));
    }

    /// Returns whether this leader's entries reach no majority, although its heartbeats did.
    pub(crate) fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Returns whether to send no heartbeats now, so that the followers elect another leader. They
    /// may be unable to, since their logs are shorter. So a leader that `serves` renewals, which need
    /// no commit, pauses only half of the time.
    pub(crate) fn is_pause(&self, serves: bool) -> bool {
        self.stuck.is_some_and(|ticks| !serves || (ticks / self.patience).is_multiple_of(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: DiskId = DiskId([1; 16]);
    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };

    /// Node 1 of three, whose attempts to reach these nodes fail at every tick for ten seconds.
    fn failing(nodes: &[u64], has_majority: bool) -> Followers {
        let mut followers = Followers::new(Timings::default());
        for _ in 0..5 * followers.patience {
            for node in nodes {
                followers.sent(LEADER, *node, false);
            }
            followers.tick(true, has_majority, &[[1, 2, 3].into()]);
        }
        followers
    }

    #[test]
    fn only_a_leader_whose_heartbeats_pass_and_whose_entries_reach_no_majority_is_stuck() {
        assert!(failing(&[2, 3], true).is_stuck());
        assert!(!failing(&[], true).is_stuck(), "slow disks");
        assert!(!failing(&[2], true).is_stuck(), "a dead node and a slow one");
        assert!(!failing(&[2, 3], false).is_stuck(), "it is cut off");
    }

    #[test]
    fn one_answer_ends_it() {
        let mut followers = failing(&[2, 3], true);
        followers.sent(LEADER, 2, true);
        followers.tick(true, false, &[[1, 2, 3].into()]);
        assert!(!followers.is_stuck() && !followers.is_pause(false));
    }

    #[test]
    fn a_leader_that_serves_renewals_pauses_half_of_the_time() {
        let mut followers = failing(&[2, 3], true);
        let mut pauses = 0;
        for _ in 0..4 * followers.patience {
            followers.tick(true, false, &[[1, 2, 3].into()]);
            assert!(followers.is_pause(false));
            pauses += u32::from(followers.is_pause(true));
        }
        assert_eq!(pauses, 2 * followers.patience);
    }

    #[test]
    fn an_acknowledgement_binds_one_directory_under_one_leader() {
        let mut followers = Followers::new(Timings::default());
        let (entry, later) = (LogId::new(LEADER, 9), LeaderId { term: 4, ..LEADER });
        followers.acknowledges(LEADER, 2, DISK, entry);
        followers.acknowledges(LEADER, 2, DISK, LogId::new(LEADER, 8));
        assert_eq!(followers.acknowledged(LEADER, 2, DISK), Some(entry));
        assert_eq!(followers.acknowledged(LEADER, 2, DiskId([2; 16])), None);
        assert_eq!(followers.acknowledged(later, 2, DISK), None);
        followers.sent(later, 2, true);
        followers.acknowledges(LEADER, 2, DISK, entry);
        assert_eq!(followers.acknowledged(later, 2, DISK), None, "a late answer");
    }
}
