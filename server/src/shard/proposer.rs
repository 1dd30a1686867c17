//! Decides which commands enter the log, and when. One entry carries the commands that arrived while
//! earlier proposals were in flight, as far as the windows for work and for bytes have room. A lone command is
//! proposed at once.
//!
//! A client with only a few commands does not wait for room in a full window: one small proposal at a time may
//! exceed it. That costs the others at most one entry per commit.
//!
//! It has no clock and does no I/O; `propose` drives it.
//!
//! On a network disk, a command could wait for more than two syncs: for room among the proposals, for the
//! running sync, and for its own. So proposals are evenly spaced, and syncs overlap (`wal::overlap`).
//!
//! Each entry costs every node a message and a wake-up. So on a fast disk, and while other proposals are in
//! flight, a small batch waits up to 2 ms for the leader's running sync. It could not be synced earlier anyway.
//!
//! Rejected:
//!
//! - Only one proposal in flight. That is quicker on loopback, but adds up to a round trip between distant
//!   nodes.
//! - Four or more in flight. On two cores, they cost more processor time than they saved in waiting.
//! - Spacing by the mean commit time. Each stall lengthened the pauses after it.
//! - Not waiting for the running sync on a fast disk. That was about a tenth slower at 10,000 operations a
//!   second.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::{BatchWriter, State};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{LeaseId, Token};

use super::admission::Room;
use super::byte_window::ByteWindow;
use super::cost::{COMMAND, cost_of, likely_len, size_of_command};
use super::pending::{Pending, Queued};
use super::slot::Slot;
use super::window::Window;
use crate::env::MonoTime;
use crate::lease::LeaseTable;
use crate::raft::{BATCH_LEN_MAX, EntryData, Leadership};

/// Maximum number of commands in one entry.
const BATCH_COMMANDS_MAX: usize = 1024;
/// An upper bound for the bytes of an entry without commands, except for `RaiseTokens`.
const HEADER_LEN_MAX: usize = 192;
/// A batch of this many commands does not wait for more.
const SMALL_BATCH_COMMANDS: usize = 64;
/// Maximum number of proposals in flight.
const PROPOSALS_MAX: usize = 32;
/// Longest pause between two proposals, unless that would put too many in flight.
const PAUSE_MAX: Duration = Duration::from_millis(2);

/// The cost of a proposal that exceeds the window. A client counts as light with up to half of that.
const OVERDRAFT: u64 = 32 * COMMAND;

/// The longest command that passes the input checks fits into an entry with room to spare.
const _: () = assert!(4 * leasehold_protocol::limits::VALUE_LEN_MAX < BATCH_LEN_MAX);

/// Returns the least time from one proposal to the next while `count` are in flight.
///
/// A few commands hardly wait. Under load, two or three proposals are in flight, evenly spaced: a fixed
/// limit would let them leave together, and make later commands wait for their return. More entries cost
/// more processor time than they save in waiting.
fn pause(count: usize, commit: Duration) -> Duration {
    (commit * count as u32 / 6).min(PAUSE_MAX.max(commit / PROPOSALS_MAX as u32))
}

/// Returns the usual time of a commit after one that `took` so long. It falls at once and rises slowly,
/// because the commands that come after a stall must not wait longer for it.
fn usual_commit(usual: Duration, took: Duration) -> Duration {
    if usual.is_zero() { took } else { took.min(usual + usual / 16) }
}

/// The leader's situation at a proposal.
#[derive(Clone, Copy)]
pub(super) struct Moment<'a> {
    pub(super) leadership: Leadership,
    pub(super) now: MonoTime,
    pub(super) wall_ms: u64,
    /// No key may be granted before the token counter has reached this.
    pub(super) least_token: Token,
    pub(super) state: &'a State,
    pub(super) leases: &'a LeaseTable,
    pub(super) room: Room,
    pub(super) window: Window,
}

/// The commit of a proposal.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub(super) at: MonoTime,
    pub(super) took: Duration,
    /// What it would have needed on empty links.
    pub(super) on_empty_links: Duration,
}

/// An entry to propose.
pub(super) struct Entry {
    /// Its number for `Proposer::end`.
    pub(super) proposal: u64,
    pub(super) data: EntryData,
    pub(super) commands: usize,
}

/// What `Proposer::take` has removed from the queue.
#[derive(Default)]
pub(super) struct Taken {
    pub(super) entry: Option<Entry>,
    /// The commands that may not be proposed under this leadership.
    pub(super) stale: Vec<Slot>,
    /// The commands for which the state has no room.
    pub(super) refused: Vec<Slot>,
}

struct Proposal {
    /// One per command, in their order.
    slots: Vec<Slot>,
    bytes: usize,
    cost: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct Proposer {
    pending: Pending,
    last_serial: u64,
    /// The commands of the next entry. Empty between calls, and kept for its memory.
    #[expect(clippy::vec_box, reason = "they come boxed, and sorting moves only the pointers")]
    chosen: Vec<Box<Queued>>,
    in_flight: BTreeMap<u64, Proposal>,
    byte_window: ByteWindow,
    bytes_in_flight: usize,
    cost_in_flight: u64,
    /// The proposal that exceeds the window for a light client.
    overdraft: Option<u64>,
    next_proposal: u64,
    proposed_at: MonoTime,
    /// The usual time from a proposal to its outcome.
    commit_time: Duration,
    /// The sessions that have made room in a full state, with the proposals that use it. Only one
    /// command at a time may, because the others would count the same room again.
    offsets: BTreeMap<LeaseId, u64>,
}

impl Proposer {
    pub(super) const fn pending(&self) -> &Pending {
        &self.pending
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) const fn commit_time(&self) -> Duration {
        self.commit_time
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.len() == 0 && self.in_flight.is_empty()
    }

    /// Returns whether commands wait, and may be proposed.
    pub(super) fn is_ready(&self, window: Window) -> bool {
        self.pending.len() > 0
            && self.in_flight.len() < PROPOSALS_MAX
            && (self.has_room(window) || self.may_overdraw())
    }

    /// Returns whether both windows have room for a proposal.
    pub(super) fn has_room(&self, window: Window) -> bool {
        self.room_in(window) > 0
    }

    fn room_in(&self, window: Window) -> u64 {
        if self.bytes_in_flight >= self.byte_window.size() {
            return 0;
        }
        window.room(self.cost_in_flight, self.pending.cost())
    }

    fn may_overdraw(&self) -> bool {
        self.overdraft.is_none() && (1..=OVERDRAFT / 2).contains(&self.pending.cost_of_newcomer())
    }

    /// Returns whether so few commands wait that their entry would cost more than they do, while the
    /// followers still have other work.
    pub(super) fn should_gather(&self) -> bool {
        !self.in_flight.is_empty() && (1..SMALL_BATCH_COMMANDS).contains(&self.pending.len())
    }

    /// Returns how long the next proposal must still wait. Each commit shortens that time.
    pub(super) fn pause_left(&self, now: MonoTime) -> Duration {
        pause(self.in_flight.len(), self.commit_time).saturating_sub(now.since(self.proposed_at))
    }

    /// Queues a command. Returns the slots of the commands for which the queue has no room now.
    pub(super) fn push(
        &mut self,
        command: Command,
        slot: Slot,
        state: &State,
        now: MonoTime,
    ) -> Vec<Slot> {
        let size = size_of_command(&command);
        let cost = cost_of(&command, size, slot.sender.is_some(), state);
        self.last_serial += 1;
        let queued = Queued { command, slot, size, since: now, serial: self.last_serial };
        self.pending.push(Box::new(queued), cost)
    }

    /// Takes the commands of the next entry from the queue, and calls `waited` with the time that each has
    /// spent there. The entry is in flight until `end` is called.
    pub(super) fn take(&mut self, moment: Moment<'_>, waited: impl Fn(Duration)) -> Taken {
        let mut taken = Taken::default();
        let proposal = self.next_proposal;
        self.offsets.retain(|_, user| self.in_flight.contains_key(user));
        let overdraws = !self.has_room(moment.window) && self.may_overdraw();
        let budget = if overdraws { OVERDRAFT } else { self.room_in(moment.window) };
        let mut cost = 0;
        let mut bytes = HEADER_LEN_MAX;
        let mut len = 0;
        let len_max = self.byte_window.entry_len();
        while cost < budget && len < len_max && self.chosen.len() < BATCH_COMMANDS_MAX {
            if overdraws && self.pending.cost_of_newcomer() == 0 {
                break;
            }
            let is_first = self.chosen.is_empty();
            let fits = |queued: &Queued| is_first || bytes + queued.size <= BATCH_LEN_MAX;
            let Some((its_cost, queued)) = self.pending.pop_if(fits, moment.leases) else { break };
            let may_offset = |lease| {
                let is_unused = !self.offsets.contains_key(&lease);
                self.offsets.entry(lease).or_insert(proposal);
                is_unused
            };
            if queued.slot.under.is_some_and(|under| under != moment.leadership) {
                taken.stale.push(queued.slot);
            } else if moment.room.admits(moment.state, &queued.command, may_offset) {
                cost += its_cost;
                bytes += queued.size;
                len += likely_len(queued.size);
                waited(moment.now.since(queued.since));
                self.chosen.push(queued);
            } else {
                taken.refused.push(queued.slot);
            }
        }
        if !self.chosen.is_empty() {
            if overdraws {
                self.overdraft = Some(proposal);
            }
            taken.entry = Some(self.begin(moment, cost, bytes));
        }
        taken
    }

    fn begin(&mut self, moment: Moment<'_>, cost: u64, bytes_max: usize) -> Entry {
        // Fairness only selects the commands. Unless some are left behind, they enter the log as they came.
        self.chosen.sort_by_key(|queued| queued.serial);
        let mut writer = BatchWriter::with_capacity(moment.wall_ms, bytes_max);
        let mut slots = Vec::with_capacity(self.chosen.len());
        // Every entry begins with this until one is applied, so no grant depends on the fate of an earlier entry.
        if moment.state.last_token() < moment.least_token {
            writer.push(&Command::RaiseTokens { to: moment.least_token });
            slots.push(Slot { recipient: None, ..Slot::internal(None, moment.now, drop) });
        }
        for queued in self.chosen.drain(..) {
            writer.push(&queued.command);
            slots.push(queued.slot);
        }
        let data = EntryData::from(writer.finish());
        let (bytes, commands) = (data.bytes().len(), slots.len());
        let proposal = self.next_proposal;
        self.next_proposal += 1;
        self.in_flight.insert(proposal, Proposal { slots, bytes, cost });
        self.bytes_in_flight += bytes;
        self.cost_in_flight += cost;
        self.proposed_at = moment.now;
        Entry { proposal, data, commands }
    }

    /// Ends a proposal, and returns its slots. `commit` is `None` if it has failed.
    pub(super) fn end(&mut self, proposal: u64, commit: Option<Commit>) -> Vec<Slot> {
        let Proposal { slots, bytes, cost } =
            self.in_flight.remove(&proposal).expect("a proposal ends once");
        self.bytes_in_flight -= bytes;
        self.cost_in_flight -= cost;
        self.overdraft.take_if(|overdraft| *overdraft == proposal);
        if let Some(Commit { at, took, on_empty_links }) = commit {
            self.byte_window.committed(bytes, at, on_empty_links);
            self.commit_time = usual_commit(self.commit_time, took);
        }
        slots
    }

    /// Removes all waiting commands, which will not be proposed, and returns their slots.
    pub(super) fn take_all(&mut self) -> Vec<Slot> {
        self.pending.take_due(MonoTime(u64::MAX))
    }

    /// Like `take_all`, for the commands whose deadlines have passed.
    pub(super) fn take_overdue(&mut self, now: MonoTime) -> Vec<Slot> {
        self.pending.take_due(now)
    }

    /// Returns the recipients of the proposed commands whose deadlines have passed. Their outcomes will go
    /// to nobody.
    pub(super) fn take_unanswered(&mut self, now: MonoTime) -> Vec<Slot> {
        let slots = self.in_flight.values_mut().flat_map(|proposal| &mut proposal.slots);
        slots
            .filter(|slot| slot.deadline <= now && slot.recipient.is_some())
            .map(|slot| Slot { recipient: slot.recipient.take(), seat: None, ..*slot })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::Batch;
    use leasehold_protocol::command::Caller;
    use leasehold_protocol::ids::{Mode, NodeId, Number, Secret, ShardId};
    use leasehold_protocol::limits::{ACKS_MAX, KEY_LEN_MAX, VALUE_LEN_MAX};

    use super::*;
    use crate::shard::sender::Sender;

    const LEADS: Leadership = Leadership { term: 3, node: NodeId(1) };

    fn slot(under: Option<Leadership>) -> Slot {
        Slot::internal(under, MonoTime(0), |_| {})
    }

    fn acquire(value_len: usize) -> Command {
        let caller = Caller {
            lease: LeaseId(1),
            secret: Secret::default(),
            number: Number(1),
            floor: Number(0),
            acks: vec![Number(0); ACKS_MAX],
        };
        let (key, value) = (vec![b'k'; KEY_LEN_MAX], vec![0; value_len]);
        Command::Acquire { caller, key, mode: Mode::EXCLUSIVE, own: None, value, wait_ms: 0 }
    }

    fn push(proposer: &mut Proposer, command: Command, slot: Slot) {
        assert!(proposer.push(command, slot, &State::new(ShardId(0)), MonoTime(0)).is_empty());
    }

    fn take(proposer: &mut Proposer) -> Taken {
        let state = &State::new(ShardId(0));
        let window = Window::new(Duration::from_secs(1));
        let room = Room::Enough;
        let leases = &LeaseTable::default();
        let moment = Moment {
            leadership: LEADS,
            now: MonoTime(0),
            wall_ms: 0,
            least_token: Token(0),
            state,
            leases,
            room,
            window,
        };
        proposer.take(moment, |_| {})
    }

    #[test]
    fn an_entry_never_exceeds_what_the_log_takes() {
        let mut proposer = Proposer::default();
        for _ in 0..200 {
            push(&mut proposer, acquire(VALUE_LEN_MAX), slot(None));
        }
        let mut lengths = Vec::new();
        let mut commands = 0;
        while let Some(entry) = take(&mut proposer).entry {
            lengths.push(entry.data.bytes().len());
            commands += Batch::decode(entry.data.bytes()).unwrap().commands.len();
            let commit =
                Commit { at: MonoTime(0), took: Duration::ZERO, on_empty_links: Duration::ZERO };
            assert_eq!(proposer.end(entry.proposal, Some(commit)).len(), entry.commands);
        }
        let longest = lengths.into_iter().max().unwrap();
        assert!((BATCH_LEN_MAX * 3 / 4..=BATCH_LEN_MAX).contains(&longest), "{longest}");
        assert!(commands == 200 && proposer.is_idle());
    }

    #[test]
    fn the_commands_of_one_entry_are_in_the_order_of_their_arrival() {
        let mut proposer = Proposer::default();
        proposer.byte_window.committed(BATCH_LEN_MAX, MonoTime(0), Duration::ZERO);
        let senders =
            [1, 1, 1, 2, 1, 3, 2].map(|identity| Some(Sender { identity, ..Sender::default() }));
        for sender in senders {
            push(&mut proposer, acquire(0), Slot { sender, ..slot(None) });
        }
        let entry = take(&mut proposer).entry.unwrap();
        let slots = proposer.end(entry.proposal, None);
        assert_eq!(slots.iter().map(|slot| slot.sender).collect::<Vec<_>>(), senders);
    }

    #[test]
    fn large_commands_wait_for_commits_although_the_window_for_work_has_room() {
        let mut proposer = Proposer::default();
        for _ in 0..200 {
            push(&mut proposer, acquire(VALUE_LEN_MAX), slot(None));
        }
        while take(&mut proposer).entry.is_some() {}
        assert!(proposer.bytes_in_flight < 2 * ByteWindow::default().size());
        assert!(!proposer.is_ready(Window::new(Duration::from_secs(1))));
    }

    #[test]
    fn the_pause_grows_with_the_proposals_in_flight_up_to_a_limit() {
        let micros =
            |(count, commit_ms)| pause(count, Duration::from_millis(commit_ms)).as_micros();
        let pauses = [(0, 3), (1, 3), (3, 3), (3, 30), (3, 128)].map(micros);
        assert_eq!(pauses, [0, 500, 1_500, 2_000, 4_000]);
    }

    #[test]
    fn a_stall_hardly_lengthens_the_usual_commit() {
        let after = |took: [u64; 2]| {
            took.map(Duration::from_millis).into_iter().fold(Duration::ZERO, usual_commit)
        };
        assert_eq!([after([16, 900]), after([900, 16])].map(|usual| usual.as_millis()), [17, 16]);
    }

    #[test]
    fn a_command_of_a_former_leadership_is_not_proposed() {
        let former = Leadership { term: 2, ..LEADS };
        let mut proposer = Proposer::default();
        for under in [Some(former), Some(LEADS), None] {
            push(&mut proposer, acquire(0), slot(under));
        }
        let taken = take(&mut proposer);
        assert_eq!((taken.entry.unwrap().commands, taken.stale.len()), (2, 1));
        assert_eq!(taken.stale[0].under, Some(former));
    }
}
