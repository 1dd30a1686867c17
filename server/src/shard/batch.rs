//! Batches commands for the log: one Raft entry carries all commands that arrived while earlier
//! proposals were in flight, up to a limit in number and bytes. A lone command
//! is proposed at once.
//!
//! Invariant: each accepted command gets exactly one answer: its outcome, the error of a failed
//! proposal, or an error at its deadline.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::BatchWriter;
use leasehold_protocol::access::PolicyCommand;
use leasehold_protocol::command::{Command, RemainingTime, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::member::MemberCommand;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::peer::MemberEntry;

use crate::access::Seat;
use crate::env::MonoTime;
use crate::raft::{BATCH_LEN_MAX, Leadership};
use crate::reply::ReplyTo;
use crate::shard::admission::frees;
use crate::shard::waits::Wait;

/// Maximum number of commands in one entry.
const BATCH_COMMANDS_MAX: usize = 1024;
/// A batch of this many commands does not wait for more.
const SMALL_BATCH_COMMANDS: usize = 64;
/// All proposals in flight together have at most the bytes of this many full batches.
pub(super) const FULL_BATCHES_MAX: usize = 4;
/// Maximum number of proposals in flight.
const PROPOSALS_MAX: usize = 32;
/// Longest pause between two proposals, unless that would put too many in flight.
const PAUSE_MAX: Duration = Duration::from_millis(2);
/// Maximum number of commands that wait for a proposal, and of their approximate bytes; beyond that
/// the answer is `busy`.
const PENDING_MAX: usize = 64 * 1024;
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Additional room for the commands that free something.
const RESERVE: usize = PENDING_MAX / 4;
const RESERVE_BYTES: usize = PENDING_BYTES_MAX / 4;

/// The longest command that passes the input checks fits into an entry with room to spare.
const _: () = assert!(4 * leasehold_protocol::limits::VALUE_LEN_MAX < BATCH_LEN_MAX);

/// Returns whether another proposal may join `count` in flight, which have `bytes` together.
pub(super) const fn may_propose(count: usize, bytes: usize) -> bool {
    count < PROPOSALS_MAX && bytes <= (FULL_BATCHES_MAX - 1) * BATCH_LEN_MAX
}

/// Returns the least time from one proposal to the next while `count` are in flight.
///
/// A few commands hardly wait. Under load, two or three proposals are in flight, evenly spaced: a fixed
/// limit would let them leave together, and make later commands wait for their return. More entries cost
/// more processor time than they save in waiting.
pub(super) fn pause(count: usize, commit: Duration) -> Duration {
    (commit * count as u32 / 6).min(PAUSE_MAX.max(commit / PROPOSALS_MAX as u32))
}

/// Returns the usual time of a commit after one that `took` so long. It falls at once and rises slowly,
/// because the commands that come after a stall must not wait longer for it.
pub(super) fn usual_commit(usual: Duration, took: Duration) -> Duration {
    if usual.is_zero() { took } else { took.min(usual + usual / 16) }
}

/// Who receives a command's result.
pub(super) enum Recipient {
    /// A request.
    Request {
        /// Where its answer goes.
        to: ReplyTo,
        /// The registration of the wait, if the command is an acquire that may wait.
        wait: Option<Wait>,
    },
    /// The leader itself.
    Internal(Box<dyn FnOnce(Result<Outcome, ErrorCode>)>),
}

/// The pending answer to one command.
pub(super) struct Slot {
    /// The receiver; `None` once answered.
    pub(super) recipient: Option<Recipient>,
    /// The only leadership under which the command may be proposed; `None` for any. An expiry that
    /// was decided under an earlier leadership must not end a lease that has got its full TTL
    /// since.
    pub(super) under: Option<Leadership>,
    /// The latest time for an answer; after it, the command is answered with an error.
    pub(super) deadline: MonoTime,
    /// The seat of the session that the command opens, if its identity is known.
    pub(super) seat: Option<Seat>,
}

/// One entry, and the pending answers for its outcomes, in the same order.
pub(super) struct Batch {
    /// The entry.
    pub(super) writer: BatchWriter,
    /// The pending answers, one per command.
    pub(super) slots: Vec<Slot>,
    /// The pending answers to commands that may not be proposed under this leadership.
    pub(super) stale: Vec<Slot>,
    /// The pending answers to commands for which there is no room.
    pub(super) refused: Vec<Slot>,
}

/// The commands that wait for a proposal.
#[derive(Default)]
pub(super) struct Pending {
    queue: VecDeque<(Command, Slot)>,
    bytes: usize,
}

impl Pending {
    /// Adds a command, or returns its slot if there is no room.
    #[inline]
    pub(super) fn push(&mut self, command: Command, slot: Slot) -> Result<(), Slot> {
        let size = size_of_command(&command);
        let (len_max, bytes_max) = if frees(&command) {
            (PENDING_MAX + RESERVE, PENDING_BYTES_MAX + RESERVE_BYTES)
        } else {
            (PENDING_MAX, PENDING_BYTES_MAX)
        };
        if self.queue.len() >= len_max || self.bytes + size > bytes_max {
            return Err(slot);
        }
        self.bytes += size;
        self.queue.push_back((command, slot));
        Ok(())
    }

    /// Returns whether no command is waiting.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether commands wait, but so few that their entry would cost more than they do.
    pub(super) fn is_small(&self) -> bool {
        (1..SMALL_BATCH_COMMANDS).contains(&self.queue.len())
    }

    /// Returns the next entry under `leadership`, of the commands that `has_room` admits; empty if
    /// there are none.
    pub(super) fn take(
        &mut self,
        leadership: Leadership,
        wall_ms: u64,
        has_room: impl Fn(&Command) -> bool,
    ) -> Batch {
        let writer = BatchWriter::with_capacity(wall_ms, self.bytes.min(BATCH_LEN_MAX));
        let slots = Vec::with_capacity(self.queue.len().min(BATCH_COMMANDS_MAX));
        let mut batch = Batch { writer, slots, stale: Vec::new(), refused: Vec::new() };
        while let Some((command, slot)) = self.queue.front() {
            let size = size_of_command(command);
            let full = batch.slots.len() == BATCH_COMMANDS_MAX
                || batch.writer.byte_len() + size > BATCH_LEN_MAX;
            if full && !batch.slots.is_empty() {
                break;
            }
            self.bytes -= size;
            let slots = if slot.under.is_some_and(|under| under != leadership) {
                &mut batch.stale
            } else if has_room(command) {
                batch.writer.push(command);
                &mut batch.slots
            } else {
                &mut batch.refused
            };
            slots.push(self.queue.pop_front().expect("front was there").1);
        }
        batch
    }

    /// Removes all waiting commands, which will not be proposed, and returns their slots.
    pub(super) fn take_all(&mut self) -> Vec<Slot> {
        self.bytes = 0;
        self.queue.drain(..).map(|(_, slot)| slot).collect()
    }

    /// Removes the commands whose deadline has passed, which will not be proposed, and returns
    /// their slots.
    pub(super) fn take_overdue(&mut self, now: MonoTime) -> Vec<Slot> {
        if self.queue.iter().all(|(_, slot)| slot.deadline > now) {
            return Vec::new();
        }
        let (overdue, rest): (Vec<_>, Vec<_>) =
            self.queue.drain(..).partition(|(_, slot)| slot.deadline <= now);
        self.bytes = rest.iter().map(|(command, _)| size_of_command(command)).sum();
        self.queue = rest.into();
        overdue.into_iter().map(|(_, slot)| slot).collect()
    }
}

/// Returns an upper bound for the bytes that the command takes in an entry.
fn size_of_command(command: &Command) -> usize {
    const FIXED: usize = 128;
    let caller = |acks: usize| 8 * acks;
    FIXED
        + match command {
            Command::Acquire { caller: who, key, value, .. }
            | Command::SetValue { caller: who, key, value, .. } => {
                caller(who.acks.len()) + key.len() + value.len()
            }
            Command::Release { caller: who, key, .. }
            | Command::Convert { caller: who, key, .. } => caller(who.acks.len()) + key.len(),
            Command::Cancel { caller: who, .. } | Command::ReleaseAll { caller: who, .. } => {
                caller(who.acks.len())
            }
            Command::AcquireAll { caller: who, wants, value, .. } => {
                let keys: usize = wants.iter().map(|want| size_of::<Want>() + want.key.len()).sum();
                caller(who.acks.len()) + keys + value.len()
            }
            Command::SetLimit { key, who, .. } => key.len() + who.len(),
            Command::ReleaseOwn { key, .. }
            | Command::EndForced { key, .. }
            | Command::EndDelay { key, .. } => key.len(),
            Command::ForceRelease { key, who, why, .. }
            | Command::AskYield { key, who, why, .. }
            | Command::SwitchOver { key, who, why, .. } => key.len() + who.len() + why.len(),
            Command::Open { label, .. } => label.len(),
            Command::Member(command) => size_of_member(command),
            Command::Policy(PolicyCommand::Part { bytes, .. }) => bytes.len(),
            Command::RecordRemaining { leases } => leases.len() * size_of::<RemainingTime>(),
            Command::ForgetRemaining { leases } => leases.len() * size_of::<LeaseId>(),
            Command::Close { .. }
            | Command::Begin { .. }
            | Command::BeginRestored { .. }
            | Command::EndQuarantine
            | Command::ShortenQuarantine { .. }
            | Command::HandOver
            | Command::Upgrade { .. }
            | Command::Policy(_)
            | Command::Expire { .. }
            | Command::TimeOut { .. } => 0,
        }
}

fn size_of_member(command: &MemberCommand) -> usize {
    let size = |entry: &MemberEntry| {
        size_of::<MemberEntry>() + entry.peer_addr.len() + entry.client_addr.len()
    };
    match command {
        MemberCommand::Found(members) => members.iter().map(size).sum(),
        MemberCommand::Start { add, .. } => add.iter().map(size).sum(),
        MemberCommand::Promote { .. }
        | MemberCommand::Abort { .. }
        | MemberCommand::Finish { .. }
        | MemberCommand::Forget
        | MemberCommand::Fence { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::Batch as EntryBatch;
    use leasehold_protocol::command::Caller;
    use leasehold_protocol::ids::{Mode, NodeId, Number, Secret, Token};
    use leasehold_protocol::limits::{ACKS_MAX, KEY_LEN_MAX, VALUE_LEN_MAX};

    use super::*;

    const LEADS: Leadership = Leadership { term: 3, node: NodeId(1) };

    fn slot(under: Option<Leadership>) -> Slot {
        Slot { recipient: None, under, deadline: MonoTime(0), seat: None }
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

    #[test]
    fn an_entry_never_exceeds_what_the_log_takes() {
        let mut pending = Pending::default();
        for _ in 0..200 {
            assert!(pending.push(acquire(VALUE_LEN_MAX), slot(None)).is_ok());
        }
        let mut commands = 0;
        while !pending.is_empty() {
            let batch = pending.take(LEADS, 0, |_| true);
            assert!(!batch.slots.is_empty() && batch.writer.len() == batch.slots.len());
            let bytes = batch.writer.finish();
            assert!(bytes.len() <= BATCH_LEN_MAX, "{}", bytes.len());
            commands += EntryBatch::decode(&bytes).unwrap().commands.len();
        }
        assert_eq!((commands, pending.bytes), (200, 0));
    }

    #[test]
    fn proposals_in_flight_are_bounded_in_number_and_bytes() {
        assert!(may_propose(31, 3 * BATCH_LEN_MAX));
        assert!(!may_propose(32, 100) && !may_propose(4, 3 * BATCH_LEN_MAX + 1));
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
        assert_eq!([after([16, 900]), after([900, 16])].map(|it| it.as_millis()), [17, 16]);
    }

    #[test]
    fn a_command_of_a_former_leadership_is_not_proposed() {
        let former = Leadership { term: 2, ..LEADS };
        let mut pending = Pending::default();
        for under in [Some(former), Some(LEADS), None] {
            assert!(pending.push(Command::Expire { lease: LeaseId(9) }, slot(under)).is_ok());
        }
        let batch = pending.take(LEADS, 0, |_| true);
        assert_eq!((batch.slots.len(), batch.stale.len()), (2, 1));
        assert_eq!(batch.stale[0].under, Some(former));
    }

    #[test]
    fn what_waits_is_bounded_in_number_and_bytes_with_a_reserve_for_releases() {
        let mut pending = Pending::default();
        while pending.push(acquire(VALUE_LEN_MAX), slot(None)).is_ok() {}
        assert!(pending.bytes <= PENDING_BYTES_MAX);
        let close = || Command::Close { lease: LeaseId(1), secret: Secret::default() };
        assert!(pending.push(close(), slot(None)).is_ok(), "the reserve is open to it");
        let Command::Acquire { caller, key, value, .. } = acquire(VALUE_LEN_MAX) else {
            unreachable!("it is one")
        };
        let set = Command::SetValue { caller, key, token: Token(1), value };
        assert!(pending.push(set, slot(None)).is_err(), "and to nothing that takes room");
        let mut pending = Pending::default();
        while pending.push(close(), slot(None)).is_ok() {}
        assert_eq!(pending.queue.len(), PENDING_MAX + RESERVE);
    }
}
