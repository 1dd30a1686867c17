//! The state of one shard, and `apply`, through which every change is made.
//!
//! Contains everything that is replicated for the shard: leases with their retry memory, holds,
//! queues, the token counter, the revision. Deterministic: two states that applied the same
//! commands are equal. It never reads a clock, draws a random number or depends on the order of
//! a hash table. It stores TTLs and queue order, never deadlines. Remaining times that leaders record are
//! only stored for the next leader; no decision here depends on them.
//!
//! Invariants (checked by `invariants::check`):
//! - The digest changes exactly when the revision does, by one per command. Retry memory and
//!   floors are state like everything else, so a command that only moves them raises the revision
//!   too; it has no events, and so wakes no watcher.
//! - A key's queue never has a satisfiable head after a command (no wake-up is ever missing), unless
//!   its hand-over is `deferred` to the next commands.
//! - Every hold and every waiter belongs to a live lease, and the lease knows it.

use alloc::rc::Rc;
use alloc::vec::Vec;

use leasehold_protocol::codec;
use leasehold_protocol::command::{ArchivedCommand, Command, Level, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::Event;
use leasehold_protocol::ids::{LeaseId, Revision, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::work::Unfinished;

use crate::acquire::Request;
use crate::batch::{access, native};
use crate::blob::{Blob, Key};
use crate::change::{Change, Changes, What};
use crate::cow::Map;
use crate::deferred::{Deferred, GRANTS_MAX};
use crate::digest;
use crate::ends::Ends;
use crate::hash::Sum;
use crate::keys::Keys;
use crate::members::Members;
use crate::policy::Policy;
use crate::quarantine::Bases;
use crate::queue_order::Turns;
use crate::remaining::RemainingTimes;
use crate::resize::Resized;
use crate::table::Leases;

/// The highest token: tokens fit in a signed 64-bit column.
pub(crate) const TOKEN_MAX: u64 = i64::MAX as u64;
/// Holds, their further entries, lost ones with a lock-delay, and waiters of one shard together. At the limit the answer is `busy`.
pub(crate) const CLAIMS_MAX: usize = 4_000_000;

/// The replicated state of one shard. Cloning it is free: clones share everything until one of
/// them changes (see the snapshot encoder).
#[derive(Clone, Debug)]
pub struct State {
    pub(crate) shard: ShardId,
    pub(crate) revision: u64,
    pub(crate) begun: bool,
    pub(crate) level: Level,
    pub(crate) last_token: u64,
    pub(crate) last_lease: u64,
    /// How long the next leader must grant no key after a restore, in milliseconds; 0 without a
    /// quarantine.
    pub(crate) quarantine_ms: u32,
    /// Sum over all items, kept along with them.
    pub(crate) sum: Sum,
    pub(crate) leases: Leases,
    /// The number of leases with each TTL, in milliseconds. Follows from `leases`.
    pub(crate) ttls: Map<u32, usize>,
    /// The keys that have waiters, derived from `keys`. Searching these few is much quicker.
    pub(crate) contended: Map<Key, ()>,
    /// Remaining TTLs of silent leases, for the next leader.
    pub(crate) remaining: RemainingTimes,
    pub(crate) keys: Keys,
    /// Forced holds that are not passed on yet, by token. Follows from `keys`.
    pub(crate) forced: Map<u64, (Key, LeaseId)>,
    /// Delayed holds by token: their keys and how long each lasts, in milliseconds. Follows from `keys`.
    pub(crate) delays: Map<u64, (Key, u32)>,
    /// The semaphores whose capacity an operator has changed.
    pub(crate) resized: Map<Key, Resized>,
    /// Keys whose queues the next `HandOver` commands continue to serve.
    pub(crate) deferred: Deferred,
    /// How the last hold of each key ended, as far as that is remembered.
    pub(crate) ends: Ends,
    /// Waiters that will need a lease of their own. Follows from `keys`.
    pub(crate) own_waiters: usize,
    /// Holds, their further entries, delayed holds and waiters. Follows from `keys`.
    pub(crate) claims: usize,
    /// Holds alone, and waiters alone. Both follow from `keys`.
    pub(crate) holds: usize,
    pub(crate) waiters: usize,
    /// The turns of the waiters that belong to acquires of several keys. Follows from `keys`.
    pub(crate) turns: Turns,
    /// The member table, and this shard's fence.
    pub(crate) members: Rc<Members>,
    /// The access policy, and this shard's fence for it.
    pub(crate) policy: Rc<Policy>,
}

/// One command on its way through `apply`.
pub(crate) struct Step<'a> {
    pub(crate) wall_ms: u64,
    /// How many holds this command may still grant to waiters.
    pub(crate) grants_left: usize,
    raised: bool,
    /// A lease with its label, which then needs no look-up: the caller, or a lease that this command
    /// has removed.
    pub(crate) actor: Option<(LeaseId, Blob)>,
    /// What a release says about its work.
    pub(crate) unfinished: Option<Unfinished>,
    pub(crate) changes: &'a mut Changes,
}

impl State {
    /// The state of a shard before its first command.
    pub fn new(shard: ShardId) -> Self {
        Self {
            shard,
            revision: 0,
            begun: false,
            level: Level::V1,
            last_token: 0,
            last_lease: 0,
            quarantine_ms: 0,
            sum: Sum::default(),
            leases: Map::default(),
            ttls: Map::default(),
            contended: Map::default(),
            remaining: RemainingTimes::default(),
            keys: Keys::default(),
            forced: Map::default(),
            delays: Map::default(),
            resized: Map::default(),
            deferred: Deferred::default(),
            ends: Ends::default(),
            own_waiters: 0,
            claims: 0,
            holds: 0,
            waiters: 0,
            turns: Turns::default(),
            members: Rc::default(),
            policy: Rc::default(),
        }
    }

    /// Like `apply_archived`, for a command that is not encoded yet, and with events in the form of
    /// the protocol.
    pub fn apply(&mut self, wall_ms: u64, command: &Command, events: &mut Vec<Event>) -> Outcome {
        self.apply_within(GRANTS_MAX, wall_ms, command, events)
    }

    /// Like `apply`, with another limit than `GRANTS_MAX`.
    pub fn apply_within(
        &mut self,
        grants_max: usize,
        wall_ms: u64,
        command: &Command,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let (archive, mut changes) = (codec::encode(command), Changes::default());
        let command = access(&archive).expect("it was just encoded");
        let outcome = self.apply_archived(grants_max, wall_ms, command, &mut changes);
        events.extend(changes.list.iter().map(Change::to_event));
        outcome
    }

    /// Applies one command of the log and appends what it changed. It grants at most `grants_max`
    /// holds to waiters, which must be at least 1. `wall_ms` is the proposer's wall clock, kept for
    /// display and never compared.
    ///
    /// The state does not know who proposed a command. The server must ensure that commands
    /// reserved for leaders, such as `Begin`, `Expire`, `EndForced` and `TimeOut`, never get here
    /// from a client (`internal_command`).
    pub fn apply_archived(
        &mut self,
        grants_max: usize,
        wall_ms: u64,
        command: &ArchivedCommand,
        changes: &mut Changes,
    ) -> Outcome {
        use ArchivedCommand as C;
        let step = &mut Step {
            wall_ms,
            grants_left: grants_max,
            raised: false,
            actor: None,
            unfinished: None,
            changes,
        };
        match command {
            C::Begin { token_base } => self.begin(step, native(token_base)),
            C::BeginRestored { token_base, lease_base, revision_base, quarantine_ms } => {
                let (lease, revision) = (native(lease_base), native(revision_base));
                let bases = Bases { token: native(token_base), lease, revision };
                self.begin_restored(step, &bases, native(quarantine_ms))
            }
            _ if !self.begun => self.refusal(ErrorCode::NOT_READY, Token(0)),
            C::Acquire { .. } | C::AcquireAll { .. } if self.quarantine_ms > 0 => {
                self.refusal(ErrorCode::QUARANTINED, Token(0))
            }
            _ => self.execute(step, command),
        }
    }

    fn execute(&mut self, step: &mut Step<'_>, command: &ArchivedCommand) -> Outcome {
        use ArchivedCommand as C;
        match command {
            C::Begin { .. } | C::BeginRestored { .. } => unreachable!("the caller handles them"),
            C::EndQuarantine => self.end_quarantine(step),
            C::ShortenQuarantine { remaining_ms } => {
                self.shorten_quarantine(step, native(remaining_ms))
            }
            C::RecordRemaining { leases } => self.record_remaining(step, &native::<Vec<_>>(leases)),
            C::ForgetRemaining { leases } => self.forget_remaining(step, &native::<Vec<_>>(leases)),
            C::Open { ttl_ms, secret, label } => {
                self.open(step, native(ttl_ms), &native(secret), label)
            }
            C::Acquire { caller, key, mode, own, value, wait_ms } => {
                let plain = Request::plain(key, native(own), value);
                let request = Request { mode: native(mode), ..plain };
                self.acquire(step, caller, &request, native(wait_ms))
            }
            C::AcquireAll { caller, wants, own, value, wait_ms, delay_ms } => {
                let plain = Request::plain(&[], native(own), value);
                let request = Request { delay_ms: native(delay_ms), ..plain };
                let wants: Vec<Want> = native(wants);
                self.acquire_all(step, caller, &wants, &request, native(wait_ms))
            }
            C::SetValue { caller, key, token, value } => {
                self.set_value(step, caller, key, native(token), value)
            }
            C::AskYield { key, token, who, why, within_ms } => {
                self.ask_yield(step, key, native(token), (who, why), native(within_ms))
            }
            C::SwitchOver { key, token, who, why, within_ms, successor } => {
                let hold = (&key[..], native(token));
                self.switch_over(step, hold, (who, why), native(within_ms), native(successor))
            }
            C::SetLimit { key, limit, who } => self.set_limit(step, key, native(limit), who),
            C::EndDelay { key, token } => self.end_delay(step, key, native(token)),
            C::Cancel { caller, release_if_granted } => {
                self.cancel(step, caller, *release_if_granted)
            }
            C::Release { caller, key, token } => self.release(step, caller, key, native(token)),
            C::ReleaseOwn { lease, secret, key, token } => {
                self.release_own(step, native(lease), &native(secret), key, native(token))
            }
            C::Close { lease, secret } => self.close(step, native(lease), &native(secret)),
            C::ForceRelease { key, token, who, why, now } => {
                self.force_release(step, key, native(token), (who, why), *now)
            }
            C::Expire { lease } => self.expire(step, native(lease)),
            C::EndForced { key, token } => self.end_forced(step, key, native(token)),
            C::TimeOut { lease, number } => self.time_out(step, native(lease), native(number)),
            C::ReleaseAll { caller, acquire } => self.release_all(step, caller, native(acquire)),
            C::Convert { caller, key, token, mode } => {
                self.convert(step, caller, key, native(token), native(mode))
            }
            C::Member(command) => self.member(step, &native(command)),
            C::HandOver => self.continue_hand_over(step),
            C::Upgrade { to } => self.raise_level(step, native(to)),
            C::Policy(command) => self.change_policy(step, &native(command)),
            C::RaiseTokens { .. } | C::RestoreLimit(_) if self.level < Level::V3 => {
                self.refusal(ErrorCode::NOT_READY, Token(0))
            }
            C::RaiseTokens { to } => self.raise_tokens(step, native(to)),
            C::RestoreLimit(limit) => self.restore_limit(step, native(limit)),
            C::OpenInstallation { .. } => self.refusal(ErrorCode::INTERNAL_COMMAND, Token(0)),
        }
    }

    pub(crate) fn begin(&mut self, step: &mut Step<'_>, token_base: Token) -> Outcome {
        if self.begun {
            return self.refusal(ErrorCode::ALREADY_BEGUN, Token(0));
        }
        if token_base.0 >= TOKEN_MAX {
            return self.refusal(ErrorCode::TOKENS_EXHAUSTED, Token(0));
        }
        let revision = self.raise(step);
        self.begun = true;
        self.last_token = token_base.0;
        Outcome::Begun { revision }
    }

    fn raise_tokens(&mut self, step: &mut Step<'_>, to: Token) -> Outcome {
        if to.0 >= TOKEN_MAX {
            return self.refusal(ErrorCode::TOKENS_EXHAUSTED, Token(0));
        }
        if to.0 > self.last_token {
            self.raise(step);
            self.last_token = to.0;
        }
        Outcome::Changed { token: Token(0), revision: self.revision() }
    }

    /// Raises the revision, once per command, and returns it.
    pub(crate) fn raise(&mut self, step: &mut Step<'_>) -> Revision {
        self.revision += u64::from(!step.raised);
        step.raised = true;
        Revision(self.revision)
    }

    /// Returns a refusal at the present revision.
    pub(crate) fn refusal(&self, code: ErrorCode, token: Token) -> Outcome {
        Outcome::Refused { code, token, revision: Revision(self.revision) }
    }

    #[inline]
    pub(crate) fn emit(&self, step: &mut Step<'_>, what: impl Into<What>) {
        self.emit_with(step, what.into(), None);
    }

    /// Like `emit`, with the value of a hold.
    #[inline]
    pub(crate) fn emit_with(&self, step: &mut Step<'_>, what: What, value: Option<Rc<[u8]>>) {
        assert!(step.raised, "an event belongs to a change");
        let label = what.key().and(what.lease()).and_then(|id| self.label(step, id)?.share());
        step.changes.list.push(Change { revision: Revision(self.revision), what, label, value });
    }

    /// Returns the label of a lease that is live, or was the last that this command removed.
    #[inline]
    pub(crate) fn label<'a>(&'a self, step: &'a Step<'_>, lease: LeaseId) -> Option<&'a Blob> {
        match &step.actor {
            Some((id, label)) if *id == lease => Some(label),
            _ => self.leases.get(&lease).map(|lease| &lease.label),
        }
    }

    /// Returns the number of commands that changed this state.
    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// Returns a hash of the whole state, which is updated incrementally. Equal states have equal
    /// digests.
    pub fn digest(&self) -> u64 {
        digest::whole(self, self.sum)
    }

    /// Returns roughly how much memory the state takes, in bytes. Equal states have equal sizes.
    pub fn size(&self) -> usize {
        self.sum.size
    }

    /// Frees the state piece by piece while the iterator advances. All at once, a large state would keep
    /// other tasks waiting.
    pub fn into_pieces(self) -> impl Iterator<Item = ()> {
        self.leases.into_iter().map(drop).chain(self.keys.into_pieces())
    }

    /// Returns the token counter: no grant had a higher token, and each later one will.
    pub fn last_token(&self) -> Token {
        Token(self.last_token)
    }

    /// Returns the number of holds.
    pub fn holds_len(&self) -> usize {
        self.holds
    }

    /// Returns the number of waiters.
    pub fn waiters_len(&self) -> usize {
        self.waiters
    }

    /// Returns whether `Begin` was applied.
    pub fn begun(&self) -> bool {
        self.begun
    }

    /// Returns the shard's id.
    pub fn shard(&self) -> ShardId {
        self.shard
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use leasehold_protocol::command::{Caller, OwnLease};
    use leasehold_protocol::ids::{Mode, Number, Secret};
    use leasehold_protocol::limits::LEASES_MAX;

    use super::*;

    const SECRET: Secret = Secret([1; 16]);

    fn apply(state: &mut State, command: &Command) -> Outcome {
        state.apply(0, command, &mut Vec::new())
    }

    fn open() -> Command {
        Command::Open { ttl_ms: 5_000, secret: SECRET, label: vec![] }
    }

    fn acquire(number: u64, own: bool) -> Command {
        let (floor, acks) = (Number(0), vec![]);
        let caller =
            Caller { lease: LeaseId(1), secret: SECRET, number: Number(number), floor, acks };
        let own = own.then_some(OwnLease { ttl_ms: 5_000, secret: SECRET });
        let key = number.to_le_bytes()[..1].to_vec();
        Command::Acquire { caller, key, mode: Mode::EXCLUSIVE, own, value: vec![], wait_ms: 0 }
    }

    fn ready() -> State {
        let mut state = State::new(ShardId(0));
        apply(&mut state, &Command::Begin { token_base: Token(100) });
        apply(&mut state, &open());
        state
    }

    fn code(outcome: &Outcome) -> Option<ErrorCode> {
        match outcome {
            Outcome::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Filling the real tables takes too long; the counters that are compared are set instead.
    #[test]
    fn leases_are_bounded_with_those_that_waiters_will_need() {
        let mut state = ready();
        state.own_waiters = LEASES_MAX - 2;
        assert_eq!(code(&apply(&mut state, &acquire(1, true))), None);
        assert_eq!(code(&apply(&mut state, &open())), Some(ErrorCode::LEASES_FULL));
        assert_eq!(code(&apply(&mut state, &acquire(4, true))), Some(ErrorCode::LEASES_FULL));
        assert_eq!(code(&apply(&mut state, &acquire(4, false))), None, "it was not remembered");
    }

    #[test]
    fn the_size_follows_what_is_stored() {
        let mut state = ready();
        let empty = state.size();
        let mut command = acquire(1, false);
        if let Command::Acquire { value, .. } = &mut command {
            *value = vec![7; 4_000];
        }
        apply(&mut state, &command);
        assert!((4_000..6_000).contains(&(state.size() - empty)), "{}", state.size() - empty);
        apply(&mut state, &Command::Close { lease: LeaseId(1), secret: SECRET });
        // What is left is how the hold ended.
        assert!(state.size() < empty + 1_000, "{} of {empty}", state.size());
    }

    #[test]
    fn holds_and_waiters_are_bounded() {
        let mut state = ready();
        state.claims = CLAIMS_MAX - 1;
        assert_eq!(code(&apply(&mut state, &acquire(1, false))), None);
        assert_eq!(code(&apply(&mut state, &acquire(4, false))), Some(ErrorCode::BUSY));
        state.claims -= 1;
        assert_eq!(code(&apply(&mut state, &acquire(4, false))), None, "it was not remembered");
    }
}
