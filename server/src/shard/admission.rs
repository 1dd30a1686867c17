//! What a leader lets into the log (G9).
//!
//! A state that does not fit into the nodes' memory would end all of them, and again at each start.
//! So what adds to a full state is refused with `busy`, and likewise if the log is nearly full. What
//! frees something always passes, and so do retries: a client that is not told of its grant would
//! keep the key from everybody.
//!
//! Only leaders decide this, before they propose a command, never `apply`: an entry of the log has
//! its effect on every node, also after the limits have changed.

use leasehold_core::{Growth, State};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::reply::ErrorReply;

use super::Shard;
use super::slot::Slot;
use crate::env::Env;

/// Which commands a shard accepts at this moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// Everything.
    Enough,
    /// Nothing that adds to the state.
    Full,
    /// Not even a cancel or release that ends nothing: it would only be remembered.
    Overfull,
}

impl Room {
    fn of(state: &State, size_max: usize, is_log_nearly_full: bool) -> Self {
        let size = state.size();
        if size >= size_max.saturating_add(size_max / 4) {
            Self::Overfull
        } else if size >= size_max || is_log_nearly_full {
            Self::Full
        } else {
            Self::Enough
        }
    }

    /// Returns whether there is room for a command. `may_offset` returns whether the command may use
    /// the room that its session frees by dropping remembered answers.
    pub(super) fn admits(
        self,
        state: &State,
        command: &Command,
        may_offset: impl FnOnce(LeaseId) -> bool,
    ) -> bool {
        if self == Self::Enough || (self == Self::Full && frees(command)) {
            return true;
        }
        match state.growth(command) {
            Growth::Nothing => true,
            Growth::Offset(lease) => may_offset(lease),
            Growth::Something => false,
        }
    }
}

impl<E: Env> Shard<E> {
    /// Returns whether this node would refuse what adds to the shard, if it led.
    pub fn is_full(&self) -> bool {
        self.room_in_state() != Room::Enough
    }

    /// Returns how much this shard may take in now. A few full batches more can be
    /// under way, which are small beside the limits.
    pub(super) fn room_in_state(&self) -> Room {
        let is_log_nearly_full = self.group.is_log_nearly_full();
        Room::of(&self.state.borrow(), self.state_size_max, is_log_nearly_full)
    }

    /// Answers the commands for which there was no room.
    pub(super) fn refuse_for_room(&self, slots: Vec<Slot>) {
        const RETRY_AFTER_MS: u32 = 100;
        let text = "The shard has no room for more: its state or its log is full.";
        let reply = ErrorReply {
            leader: self.leader(),
            retry_after_ms: RETRY_AFTER_MS,
            ..ErrorReply::new(ErrorCode::BUSY, text)
        };
        for slot in slots {
            self.refuse_with(slot, reply.clone());
        }
    }
}

/// Returns whether a command frees something or is the leader's own work.
pub(super) const fn frees(command: &Command) -> bool {
    match command {
        Command::Cancel { .. }
        | Command::Release { .. }
        | Command::ReleaseOwn { .. }
        | Command::ReleaseAll { .. }
        | Command::Close { .. }
        | Command::ForceRelease { .. }
        | Command::Expire { .. }
        | Command::EndForced { .. }
        | Command::TimeOut { .. }
        | Command::EndDelay { .. }
        | Command::Begin { .. }
        | Command::BeginRestored { .. }
        | Command::EndQuarantine
        | Command::ShortenQuarantine { .. }
        | Command::HandOver
        | Command::Upgrade { .. }
        | Command::RaiseTokens { .. }
        | Command::OpenInstallation { .. }
        | Command::RecordRemaining { .. }
        | Command::ForgetRemaining { .. }
        | Command::Member(_)
        | Command::Policy(_) => true,
        Command::Open { .. }
        | Command::RestoreLimit(_)
        | Command::Acquire { .. }
        | Command::AcquireAll { .. }
        | Command::Convert { .. }
        | Command::SetValue { .. }
        | Command::SetLimit { .. }
        | Command::AskYield { .. }
        | Command::SwitchOver { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::command::{Caller, OwnLease};
    use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};

    use super::*;

    const SECRET: Secret = Secret([1; 16]);

    /// The floor leaves everything in memory.
    fn caller(number: u64) -> Caller {
        let (number, floor) = (Number(number), Number(0));
        Caller { lease: LeaseId(1), secret: SECRET, number, floor, acks: vec![] }
    }

    fn acquire(number: u64, own: bool, wait_ms: u32) -> Command {
        let (caller, key) = (caller(number), number.to_string().into_bytes());
        let own = own.then_some(OwnLease { ttl_ms: 5_000, secret: SECRET });
        Command::Acquire { caller, key, mode: Mode::EXCLUSIVE, own, value: vec![], wait_ms }
    }

    fn cancel(number: u64) -> Command {
        Command::Cancel { caller: caller(number), release_if_granted: true }
    }

    /// The session holds the key `1`, and the key `4` under a lease of its own.
    fn state() -> State {
        let mut state = State::new(ShardId(0));
        let open = Command::Open { ttl_ms: 5_000, secret: SECRET, label: vec![] };
        let begin = Command::Begin { token_base: Token(1) };
        for command in [begin, open, acquire(1, false, 0), acquire(4, true, 0)] {
            state.apply(0, &command, &mut Vec::new());
        }
        state
    }

    /// Whether each degree of fullness, the lowest first, admits a command.
    fn admitted(state: &State, command: &Command) -> [bool; 3] {
        [Room::Enough, Room::Full, Room::Overfull].map(|room| room.admits(state, command, |_| true))
    }

    #[test]
    fn each_limit_keeps_out_what_would_exceed_it() {
        let state = state();
        let size = state.size();
        let room = |size_max, log| Room::of(&state, size_max, log);
        assert_eq!(room(size + 1, false), Room::Enough);
        assert_eq!(room(size + 1, true), Room::Full);
        assert_eq!(room(size, false), Room::Full);
        assert_eq!(room(size * 4 / 5 + 2, true), Room::Full);
        assert_eq!(room(size * 4 / 5 - 1, true), Room::Overfull);
    }

    #[test]
    fn what_ends_something_and_what_is_sent_again_always_passes() {
        let state = state();
        assert_eq!(admitted(&state, &acquire(7, false, 0)), [true, false, false]);
        let release = |token| Command::Release { caller: caller(3), key: b"1".to_vec(), token };
        let release_all = |acquire| Command::ReleaseAll { caller: caller(3), acquire };
        for of_use in [
            acquire(1, false, 1),
            cancel(2),
            cancel(5),
            release(Token(2)),
            release_all(Number(1)),
            Command::Expire { lease: LeaseId(1) },
            Command::Close { lease: LeaseId(1), secret: SECRET },
        ] {
            assert_eq!(admitted(&state, &of_use), [true; 3], "{of_use:?}");
        }
        for of_no_use in [cancel(8), release(Token(1)), release_all(Number(7))] {
            assert_eq!(admitted(&state, &of_no_use), [true, true, false], "{of_no_use:?}");
        }
    }

    #[test]
    fn what_drops_more_answers_than_it_adds_always_passes() {
        let mut state = state();
        for number in 10..50 {
            state.apply(0, &cancel(number), &mut Vec::new());
        }
        for (floor, passes) in [(9, false), (49, true)] {
            let mut command = acquire(60, false, 1);
            if let Command::Acquire { caller, .. } = &mut command {
                caller.floor = Number(floor);
            }
            assert_eq!(admitted(&state, &command), [true, passes, passes]);
        }
    }
}
