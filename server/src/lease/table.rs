//! A shard's deadlines while this node leads it. `leasehold_core::lease` has the arithmetic;
//! docs/contributing/PROOFS.md#leader-change explains why the records of remaining time are safe.
//!
//! Invariants:
//! - A lease that was not renewed in this term ends no earlier than the start of the term plus its
//!   remaining TTL: the recorded time, or else the whole TTL. The records are those at the start of
//!   the term. So a take-over costs O(1), and this leader's own records never shorten its
//!   deadlines.
//! - A lease's TTL is restarted only by its opening and by a renewal in a read-index round.
//! - While an expiry is proposed, and once it was shortened, the lease is not renewed.
//! - A lease is marked before a record of its remaining time is proposed, until the record is
//!   applied or refused.

use std::ops::Bound;
use std::time::Duration;

use leasehold_core::lease::{NS_PER_MS, Stamp, Start, Term, record_at_ms, record_every_ms};
use leasehold_core::{Map, RemainingTimes};
use leasehold_protocol::ids::{LeaseId, Secret};
use leasehold_protocol::limits::TTL_MS_MIN;

use crate::env::SlowTime;

/// Number of ids in a block.
const BLOCK_LEN: u64 = 32;
/// The wake-up of a lease that has none.
const NEVER: SlowTime = SlowTime(u64::MAX);

/// Leases with neighbouring ids, which share an entry of the wheel. They lie together in the table, so
/// checking all of them costs little more than finding one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Block(u64);

impl Block {
    /// Returns the block of a lease.
    pub const fn of(lease: LeaseId) -> Self {
        Self(lease.0 / BLOCK_LEN)
    }
}

/// What the shard must do about a lease whose wake-up is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// Nothing to do before this time: set its wake-up again.
    Later(SlowTime),
    /// The lease has been silent for long. Record its remaining TTL after a read-index round.
    Record,
    /// Deadline and pad passed: it may be expired after a read-index round.
    Now,
    /// An expiry is already proposed.
    Proposed,
}

/// What came of an attempt to restart a lease's TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extended {
    /// It was restarted.
    Yes,
    /// It was restarted, but a record of its remaining time is proposed and may still be committed.
    Recording,
    /// It was not, because it was shortened, or an expiry is proposed whose outcome is not known yet.
    Expiring,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    stamp: Option<Stamp>,
    /// When the shard must look at the lease; `NEVER` while it is doing so.
    wake_at: SlowTime,
    expiring: bool,
    /// The remaining time in a proposed record that may still be committed.
    recording_ms: Option<u32>,
}

impl Default for Entry {
    fn default() -> Self {
        Self { stamp: None, wake_at: NEVER, expiring: false, recording_ms: None }
    }
}

/// The lease deadlines of one term.
#[derive(Debug)]
pub struct LeaseTable {
    term: Term,
    /// The end of the last stall that was added to the deadlines.
    stalled_until: SlowTime,
    /// The records of former leaders, as they were at the start of the term.
    inherited: RemainingTimes,
    entries: Map<LeaseId, Entry>,
    /// The leases that were shortened, with the secrets of those that are closed at their end.
    shortened: Map<LeaseId, Option<Secret>>,
    /// The leases whose clients have asked for their close, and have not used them since.
    closing: Map<LeaseId, Secret>,
}

impl Default for LeaseTable {
    fn default() -> Self {
        Self {
            term: Term::begin(0),
            stalled_until: SlowTime(0),
            inherited: RemainingTimes::default(),
            entries: Map::default(),
            shortened: Map::default(),
            closing: Map::default(),
        }
    }
}

impl LeaseTable {
    /// Starts a term. The leader has applied its first entry at `now`, and the state has these
    /// records.
    pub fn begin(&mut self, now: SlowTime, inherited: RemainingTimes) {
        self.term = Term::begin(now.0);
        self.inherited = inherited;
        self.closing = Map::default();
        self.shortened = Map::default();
        self.entries = Map::default();
    }

    /// Ends the term.
    pub fn end(&mut self) {
        self.inherited = RemainingTimes::default();
        self.closing = Map::default();
        self.shortened = Map::default();
        self.entries = Map::default();
    }

    /// Restarts the TTL of a lease that was opened, or renewed in a read-index round, at `now`. Puts
    /// its wake-up off until it could have been silent for long.
    pub fn extend(&mut self, lease: LeaseId, ttl_ms: u32, now: SlowTime) -> Extended {
        if self.shortened.get(&lease).is_some() {
            return Extended::Expiring;
        }
        let stamp = self.term.stamp(now.0);
        let quiet_ms = u64::from(ttl_ms - record_at_ms(ttl_ms, None));
        self.edit(lease, |entry| {
            if entry.expiring {
                return Extended::Expiring;
            }
            entry.stamp = Some(stamp);
            entry.wake_at = entry.wake_at.max(SlowTime(now.0.saturating_add(quiet_ms * NS_PER_MS)));
            if entry.recording_ms.is_some() { Extended::Recording } else { Extended::Yes }
        })
    }

    /// Leaves a lease at most `remaining_ms`. With its secret in `close`, the lease is closed instead
    /// of expired. Returns whether a record of its remaining time may be proposed now.
    pub fn shorten(
        &mut self,
        lease: LeaseId,
        ttl_ms: u32,
        remaining_ms: u32,
        close: Option<Secret>,
        now: SlowTime,
    ) -> bool {
        let elapsed_ms = ttl_ms - remaining_ms.min(self.remaining_ms(lease, ttl_ms, now));
        let stamp = self.term.stamp_before(now.0, elapsed_ms);
        self.shortened.insert(lease, close);
        self.edit(lease, |entry| {
            entry.stamp = Some(stamp);
            !entry.expiring && entry.recording_ms.is_none()
        })
    }

    /// Returns whether the lease was opened, renewed or shortened in this term.
    pub fn has_stamp(&self, lease: LeaseId) -> bool {
        self.entries.get(&lease).is_some_and(|entry| entry.stamp.is_some())
    }

    /// Refuses all further renewals of a lease in this term, and leaves its deadline as it is.
    pub fn stop_renewals(&mut self, lease: LeaseId) {
        self.shortened.insert(lease, self.closing_secret(lease));
    }

    /// Returns the secret of a shortened lease that must be closed at its end.
    pub fn closing_secret(&self, lease: LeaseId) -> Option<Secret> {
        self.shortened.get(&lease).copied().flatten()
    }

    /// Marks a live lease when its close arrives. If it runs out first, it is closed instead of expired.
    pub fn mark_closing(&mut self, lease: LeaseId, secret: Secret) {
        self.closing.insert(lease, secret);
    }

    /// Removes the mark. Call it when a client goes on using the lease, as it may after a refused close.
    pub fn clear_closing(&mut self, lease: LeaseId) {
        self.closing.remove(&lease);
    }

    /// Returns the secret of a lease that has this mark.
    pub fn requested_close(&self, lease: LeaseId) -> Option<Secret> {
        self.closing.get(&lease).copied()
    }

    fn edit<R>(&mut self, lease: LeaseId, edit: impl FnOnce(&mut Entry) -> R) -> R {
        if let Some(entry) = self.entries.get_mut(&lease) {
            return edit(entry);
        }
        let mut entry = Entry::default();
        let result = edit(&mut entry);
        self.entries.insert(lease, entry);
        result
    }

    /// Removes a lease that has ended. Returns whether it was the last of its block.
    pub fn remove(&mut self, lease: LeaseId) -> bool {
        self.shortened.remove(&lease);
        self.clear_closing(lease);
        self.entries.remove(&lease).is_some() && self.block(Block::of(lease)).next().is_none()
    }

    fn block(&self, block: Block) -> impl Iterator<Item = (&LeaseId, &Entry)> {
        let from = self.entries.iter_from(Bound::Included(&LeaseId(block.0 * BLOCK_LEN)));
        from.take_while(move |(lease, _)| Block::of(**lease) == block)
    }

    /// Sets a live lease's wake-up. The caller must see to it that its block is checked by then.
    pub fn wake_at(&mut self, lease: LeaseId, at: SlowTime) {
        self.edit(lease, |entry| entry.wake_at = at);
    }

    /// Returns the leases of a block whose wake-ups are due, and removes those. Also returns the earliest
    /// of the other wake-ups.
    pub fn wake(&mut self, block: Block, now: SlowTime) -> (Vec<LeaseId>, Option<SlowTime>) {
        let (mut woken, mut next) = (Vec::new(), NEVER);
        for (lease, entry) in self.block(block) {
            if entry.wake_at <= now {
                woken.push(*lease);
            } else {
                next = next.min(entry.wake_at);
            }
        }
        for lease in &woken {
            self.wake_at(*lease, NEVER);
        }
        (woken, (next < NEVER).then_some(next))
    }

    /// Extends deadlines by a time in which the leader could not serve, because its clients could
    /// not renew either. A stall that is reported several times counts once.
    pub fn add_stall(&mut self, from: SlowTime, until: SlowTime) {
        let stall = until.since(from.max(self.stalled_until));
        self.stalled_until = self.stalled_until.max(until);
        self.term.add_stall(u64::try_from(stall.as_nanos()).unwrap_or(u64::MAX));
    }

    /// A stall takes nothing from a shortened lease, because nobody may renew it.
    fn term_of(&self, lease: LeaseId) -> Term {
        if self.shortened.get(&lease).is_some() { self.term.without_stalls() } else { self.term }
    }

    /// Returns when the lease may be ended: its deadline, extended by stalls and the pad.
    pub fn ends_at(&self, lease: LeaseId, ttl_ms: u32) -> SlowTime {
        SlowTime(self.term_of(lease).ends_at_ns(self.start(lease, ttl_ms), ttl_ms))
    }

    /// Returns the remaining part of the lease's TTL.
    pub fn remaining_ms(&self, lease: LeaseId, ttl_ms: u32, now: SlowTime) -> u32 {
        self.term_of(lease).remaining_ms(self.start(lease, ttl_ms), ttl_ms, now.0)
    }

    /// Returns what to do about the lease at `now`, if the state has this record of its remaining
    /// time.
    pub fn due(&self, lease: LeaseId, ttl_ms: u32, recorded_ms: Option<u32>, now: SlowTime) -> Due {
        let entry = self.entries.get(&lease).copied().unwrap_or_default();
        if entry.expiring {
            return Due::Proposed;
        }
        let ends_at = self.ends_at(lease, ttl_ms);
        if ends_at <= now {
            return Due::Now;
        }
        // Before the first record is due, any record is older than a renewal and about to be removed.
        let is_silent = self.remaining_ms(lease, ttl_ms, now) <= record_at_ms(ttl_ms, None);
        let recorded_ms = entry.recording_ms.or(recorded_ms).filter(|_| is_silent);
        let next_ms = record_at_ms(ttl_ms, recorded_ms);
        // A record makes the next renewal wait for two commits, for which a short lease has no time.
        if next_ms == 0 || ttl_ms < TTL_MS_MIN {
            return Due::Later(ends_at);
        }
        let deadline = self.term_of(lease).deadline_ns(self.start(lease, ttl_ms), ttl_ms);
        let record_at = SlowTime(deadline.saturating_sub(u64::from(next_ms) * NS_PER_MS));
        if record_at > now {
            Due::Later(record_at)
        } else if entry.recording_ms.is_some() {
            // One record at a time: the next one follows when the outcome of this one should be
            // known.
            let pause = Duration::from_millis(record_every_ms(ttl_ms).into());
            Due::Later(now.after(pause).min(ends_at))
        } else {
            Due::Record
        }
    }

    /// Marks the lease before its expiry is proposed.
    pub fn mark_expiring(&mut self, lease: LeaseId) {
        self.edit(lease, |entry| entry.expiring = true);
    }

    /// Removes the mark, because the proposal was definitely refused. The lease can be renewed
    /// again.
    pub fn clear_expiring(&mut self, lease: LeaseId) {
        if let Some(entry) = self.entries.get_mut(&lease) {
            entry.expiring = false;
        }
    }

    /// Marks the lease. Call it before proposing a record of this remaining time.
    pub fn mark_recording(&mut self, lease: LeaseId, remaining_ms: u32) {
        self.edit(lease, |entry| {
            assert!(!entry.expiring, "a lease whose expiry is proposed is not recorded");
            assert!(entry.recording_ms.is_none(), "one record at a time");
            entry.recording_ms = Some(remaining_ms);
        });
    }

    /// Removes the mark. Call it when the record was applied or definitely refused.
    pub fn clear_recording(&mut self, lease: LeaseId) {
        if let Some(entry) = self.entries.get_mut(&lease) {
            entry.recording_ms = None;
        }
    }

    fn start(&self, lease: LeaseId, ttl_ms: u32) -> Start {
        match self.entries.get(&lease).and_then(|entry| entry.stamp) {
            Some(stamp) => Start::Stamp(stamp),
            None => Start::TakeOver { remaining_ms: self.inherited.get(lease).unwrap_or(ttl_ms) },
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::State;
    use leasehold_protocol::command::{Command, RemainingTime};
    use leasehold_protocol::ids::{Secret, ShardId, Token};

    use super::*;

    const LEASE: LeaseId = LeaseId(7);
    const TTL_MS: u32 = 5_000;

    fn at_ms(ms: u64) -> SlowTime {
        SlowTime(ms * 1_000_000)
    }

    fn begin(table: &mut LeaseTable, ms: u64) {
        table.begin(at_ms(ms), RemainingTimes::default());
    }

    fn due(table: &LeaseTable, recorded_ms: Option<u32>, now: SlowTime) -> Due {
        table.due(LEASE, TTL_MS, recorded_ms, now)
    }

    /// The records of a state that contains this one.
    fn recorded(remaining_ms: u32) -> RemainingTimes {
        let mut state = State::new(ShardId(0));
        let leases = vec![RemainingTime { lease: LEASE, remaining_ms }];
        let open = Command::Open { ttl_ms: TTL_MS, secret: Secret::default(), label: vec![] };
        let opens = std::iter::repeat_n(open, LEASE.0 as usize);
        let begin = Command::Begin { token_base: Token(1) };
        for command in [begin].into_iter().chain(opens).chain([Command::RecordRemaining { leases }])
        {
            state.apply(0, &command, &mut Vec::new());
        }
        state.remaining_times().clone()
    }

    #[test]
    fn a_lease_below_a_second_is_never_recorded() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        assert_eq!(table.due(LEASE, 1_000, None, at_ms(900)), Due::Record);
        assert_eq!(table.due(LEASE, 999, None, at_ms(900)), Due::Later(at_ms(1_004)));
    }

    #[test]
    fn a_new_term_forgets_the_old_deadlines() {
        let mut table = LeaseTable::default();
        begin(&mut table, 1_000);
        table.extend(LEASE, TTL_MS, at_ms(1_500));
        table.end();
        begin(&mut table, 9_000);
        assert_eq!(due(&table, Some(1), at_ms(13_999)), Due::Later(table.ends_at(LEASE, TTL_MS)));
        assert_eq!(due(&table, Some(1), at_ms(14_100)), Due::Now);
    }

    #[test]
    fn a_renewal_moves_the_end() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        let before = table.ends_at(LEASE, TTL_MS);
        table.extend(LEASE, TTL_MS, at_ms(2_000));
        assert_eq!(due(&table, Some(1), before), Due::Later(table.ends_at(LEASE, TTL_MS)));
        assert_eq!(table.ends_at(LEASE, TTL_MS), before.after(Duration::from_secs(2)));
    }

    #[test]
    fn a_shortened_lease_is_extended_neither_by_a_late_renewal_nor_by_a_repeated_request() {
        let mut table = LeaseTable::default();
        begin(&mut table, 10_000);
        assert!(table.shorten(LEASE, TTL_MS, 1_000, None, at_ms(11_000)));
        assert_eq!(table.extend(LEASE, TTL_MS, at_ms(11_100)), Extended::Expiring);
        table.mark_recording(LEASE, 1_000);
        assert!(!table.shorten(LEASE, TTL_MS, u32::MAX, None, at_ms(11_200)));
        assert_eq!(table.ends_at(LEASE, TTL_MS), at_ms(12_005));
    }

    #[test]
    fn stopping_the_renewals_keeps_the_deadline_and_the_kind_of_end() {
        let mut table = LeaseTable::default();
        begin(&mut table, 10_000);
        let deadline = table.ends_at(LEASE, TTL_MS);
        table.stop_renewals(LEASE);
        assert_eq!(table.extend(LEASE, TTL_MS, at_ms(11_000)), Extended::Expiring);
        assert_eq!((table.ends_at(LEASE, TTL_MS), table.closing_secret(LEASE)), (deadline, None));
        let secret = Some(Secret([7; 16]));
        table.shorten(LEASE, TTL_MS, 1_000, secret, at_ms(11_000));
        table.stop_renewals(LEASE);
        assert_eq!(table.closing_secret(LEASE), secret);
        table.end();
        assert!(!table.has_stamp(LEASE) && table.closing_secret(LEASE).is_none());
    }

    #[test]
    fn a_lease_is_shortened_on_time_by_a_machine_that_has_just_started() {
        let mut table = LeaseTable::default();
        begin(&mut table, 100);
        table.shorten(LEASE, TTL_MS, 1_000, None, at_ms(200));
        assert_eq!(table.ends_at(LEASE, TTL_MS), at_ms(1_205));
    }

    #[test]
    fn a_proposed_expiry_stays_marked_until_it_is_refused() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        table.mark_expiring(LEASE);
        assert_eq!(table.extend(LEASE, TTL_MS, at_ms(59_000)), Extended::Expiring);
        assert_eq!(due(&table, None, at_ms(60_000)), Due::Proposed);
        table.clear_expiring(LEASE);
        assert_eq!(due(&table, None, at_ms(60_000)), Due::Now);
    }

    #[test]
    fn a_block_wakes_each_of_its_leases_once_and_those_that_were_renewed_later() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        let [renewed, silent, other] = [1, BLOCK_LEN - 1, BLOCK_LEN].map(LeaseId);
        let block = Block::of(renewed);
        for lease in [renewed, silent, other] {
            table.wake_at(lease, at_ms(2_500));
        }
        table.extend(renewed, TTL_MS, at_ms(1_000));
        assert_eq!(table.due(renewed, TTL_MS, None, at_ms(1_000)), Due::Later(at_ms(3_500)));
        assert_eq!(table.wake(block, at_ms(2_499)), (vec![], Some(at_ms(2_500))));
        assert_eq!(table.wake(block, at_ms(2_500)), (vec![silent], Some(at_ms(3_500))));
        assert_eq!(table.wake(block, at_ms(9_000)), (vec![renewed], None));
        assert_eq!([renewed, silent].map(|lease| table.remove(lease)), [false, true]);
        assert_eq!(table.wake(Block::of(other), at_ms(9_000)), (vec![other], None));
    }

    #[test]
    fn a_stall_that_several_noticed_counts_once() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        let before = table.ends_at(LEASE, TTL_MS);
        table.add_stall(at_ms(1_000), at_ms(2_000));
        table.add_stall(at_ms(1_100), at_ms(2_010));
        assert_eq!(table.ends_at(LEASE, TTL_MS), before.after(Duration::from_millis(1_010)));
    }

    #[test]
    fn a_stall_does_not_delay_the_end_of_a_shortened_lease() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        table.add_stall(at_ms(0), at_ms(500));
        table.shorten(LEASE, TTL_MS, 3_000, None, at_ms(500));
        let end = table.ends_at(LEASE, TTL_MS);
        table.add_stall(at_ms(1_000), at_ms(3_000));
        assert_eq!(table.ends_at(LEASE, TTL_MS), end);
        assert_eq!(table.remaining_ms(LEASE, TTL_MS, at_ms(3_000)), 500);
    }

    #[test]
    fn a_silent_lease_is_recorded_once_at_a_time() {
        let mut table = LeaseTable::default();
        begin(&mut table, 0);
        assert_eq!(due(&table, None, at_ms(0)), Due::Later(at_ms(2_500)), "half of its TTL");
        assert_eq!(due(&table, None, at_ms(2_500)), Due::Record);
        table.mark_recording(LEASE, 2_500);
        assert_eq!(table.extend(LEASE, TTL_MS, at_ms(0)), Extended::Recording);
        assert_eq!(due(&table, None, at_ms(2_500)), Due::Later(at_ms(3_125)), "an eighth more");
        assert_eq!(due(&table, None, at_ms(3_125)), Due::Later(at_ms(3_750)), "the first is open");
        table.clear_recording(LEASE);
        assert_eq!(due(&table, None, at_ms(3_125)), Due::Record, "it was refused");
        assert_eq!(due(&table, Some(2_500), at_ms(3_125)), Due::Record, "it was applied");
        table.extend(LEASE, TTL_MS, at_ms(3_125));
        assert_eq!(due(&table, Some(2_500), at_ms(3_125)), Due::Later(at_ms(5_625)), "half again");
    }

    #[test]
    fn a_term_starts_from_the_records_and_its_own_shorten_nothing() {
        let mut table = LeaseTable::default();
        table.begin(at_ms(9_000), recorded(2_000));
        assert_eq!(table.remaining_ms(LEASE, TTL_MS, at_ms(9_000)), 2_000);
        assert_eq!(due(&table, Some(2_000), at_ms(9_000)), Due::Later(at_ms(9_625)));
        let ends_at = table.ends_at(LEASE, TTL_MS);
        table.mark_recording(LEASE, 1_375);
        table.clear_recording(LEASE);
        assert_eq!(due(&table, Some(1_375), at_ms(9_700)), Due::Later(at_ms(10_250)));
        assert_eq!(table.ends_at(LEASE, TTL_MS), ends_at);
        begin(&mut table, 20_000);
        assert_eq!(table.remaining_ms(LEASE, TTL_MS, at_ms(20_000)), TTL_MS, "none was recorded");
    }
}
