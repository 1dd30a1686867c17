//! Admission of numbered commands: whether the caller may act, whether the command is a retry, and
//! what is remembered (G5).
//!
//! The order is fixed. The body is validated first: a malformed one is refused the same way for
//! ever, so it needs no memory. Then lease and secret are checked. Then floor and acknowledgements
//! take effect, whatever the result of the command itself. Then the number decides. An executed
//! command is remembered with its outcome, also if it was refused. The exception are refusals of
//! the class `Retryable` (queue or table full): the same number may be sent again and then be
//! executed.

use leasehold_protocol::command::{ArchivedCaller, Caller, Command, OwnLease, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Revision, Token};
use leasehold_protocol::limits::ACKS_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::work::Unfinished;

use crate::acquire::Request;
use crate::batch::native;
use crate::digest;
use crate::hash::{Mix, Sum};
use crate::lifecycle::same_secret;
use crate::memory::{Answer, Kind, Memory, Record};
use crate::state::{State, Step};
use crate::table::{Claim, Lease};

/// Numbers that an acquire reserves after its own: its cancel and its release.
pub(crate) const RESERVED: u64 = 2;
/// Number of remembered answers that take more memory than anything a command adds for one key.
const ANSWERS_PER_KEY: usize = 32;

/// How a command changes the size of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It adds nothing, because it is a retry or ends something.
    Nothing,
    /// It adds less than it removes: its floor drops answers that this session need not remember any
    /// more. That offsets only one command.
    Offset(LeaseId),
    /// It adds something.
    Something,
}

/// An admitted command: what its outcome is remembered under.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    pub(crate) lease: LeaseId,
    pub(crate) number: Number,
    kind: Kind,
    print: u64,
    /// How many keys the lease holds or waits for.
    pub(crate) claims: usize,
    /// Whether the lease can remember another acquire that waits.
    pub(crate) may_wait: bool,
}

impl Ticket {
    fn record(self, answer: Answer, keep: bool) -> Record {
        Record { kind: self.kind, print: self.print, answer, keep }
    }
}

pub(crate) fn check_acks(caller: &ArchivedCaller) -> Result<(), ErrorCode> {
    if caller.acks.len() > ACKS_MAX { Err(ErrorCode::TOO_MANY_ITEMS) } else { Ok(()) }
}

impl State {
    /// Admits a numbered command to its execution, or returns the outcome to answer instead.
    pub(crate) fn admit(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        kind: Kind,
        print: u64,
    ) -> Result<Ticket, Outcome> {
        let (id, number) = (native(&caller.lease), native(&caller.number));
        // Numbered commands belong to sessions. A hold's own lease has no retry memory.
        let is_caller =
            |it: &&mut Lease| same_secret(&it.secret, &native(&caller.secret)) && !it.own;
        let Some(lease) = self.leases.lease_mut(id).filter(is_caller) else {
            return Err(self.refusal(ErrorCode::LEASE_DEAD, Token(0)));
        };
        step.actor = Some((id, lease.label.clone()));
        if kind == Kind::Release {
            step.unfinished = caller.acks.last().map(native).and_then(Unfinished::of);
        }
        let acknowledged = acknowledge(lease, caller, &mut self.sum);
        let remembered = lease.memory.get(number).copied();
        let allowed = check_number(lease, number, kind);
        let (claims, may_wait) = (lease.claims.len(), lease.memory.has_room_to_wait());
        if acknowledged {
            self.raise(step);
        }
        match remembered {
            Some(record) if record.is_retried_by(kind, print) => {
                Err(self.present(id, number, &record))
            }
            Some(_) => Err(self.refusal(ErrorCode::NUMBER_CONFLICT, Token(0))),
            None => match allowed {
                Ok(()) => Ok(Ticket { lease: id, number, kind, print, claims, may_wait }),
                Err(code) => Err(self.refusal(code, Token(0))),
            },
        }
    }

    /// Returns how this command changes the size of the state. A cancel or release that ends nothing adds
    /// its own answer.
    pub fn growth(&self, command: &Command) -> Growth {
        let (caller, ends, answers) = match command {
            Command::Cancel { caller, .. } => (caller, self.is_cancellable(caller), 2),
            Command::Release { caller, key, token } => {
                (caller, self.key_held_by(key, caller.lease, *token).is_some(), 2)
            }
            Command::ReleaseAll { caller, acquire } => {
                let lease = self.leases.get(&caller.lease);
                let mut claims = lease.iter().flat_map(|lease| lease.claims_of(*acquire));
                (caller, claims.any(|(_, claim)| !matches!(claim, Claim::Wait(_))), 2)
            }
            Command::Acquire { caller, .. }
            | Command::Convert { caller, .. }
            | Command::SetValue { caller, .. } => (caller, false, ANSWERS_PER_KEY),
            Command::AcquireAll { caller, wants, .. } => {
                (caller, false, ANSWERS_PER_KEY * wants.len())
            }
            Command::Open { .. } | Command::AskYield { .. } | Command::SwitchOver { .. } => {
                return Growth::Something;
            }
            _ => return Growth::Nothing,
        };
        // Without a live lease of its own, the command is refused and not remembered.
        let lease = self.leases.get(&caller.lease);
        let Some(lease) = lease.filter(|lease| same_secret(&lease.secret, &caller.secret)) else {
            return Growth::Nothing;
        };
        if ends || lease.memory.get(caller.number).is_some() {
            Growth::Nothing
        } else if lease.memory.drops(caller.floor, answers) {
            Growth::Offset(caller.lease)
        } else {
            Growth::Something
        }
    }

    /// Returns whether the acquire that this cancel names waits or was granted. The hold may belong to
    /// a lease of its own.
    fn is_cancellable(&self, caller: &Caller) -> bool {
        let acquire = Number(caller.number.0.saturating_sub(1));
        let lease = self.leases.get(&caller.lease);
        lease.and_then(|lease| lease.memory.get(acquire)).is_some_and(|record| {
            matches!(record.answer, Answer::Waiting | Answer::Done(Outcome::Granted(_)))
        })
    }

    /// Returns the present answer to a retry of a remembered command.
    pub(crate) fn present(&self, lease: LeaseId, number: Number, record: &Record) -> Outcome {
        match record.answer {
            Answer::Done(outcome) => outcome,
            Answer::Waiting => {
                let position = self.position(lease, number).expect("a waiting acquire is queued");
                Outcome::Queued { position, revision: Revision(self.revision) }
            }
        }
    }

    /// Returns the number of waiters before this one; for several keys, the largest such number.
    fn position(&self, lease: LeaseId, number: Number) -> Option<u32> {
        let claims = self.leases.get(&lease)?.claims_of(number);
        let positions = claims.filter_map(|(_, claim)| {
            let key = self.keys.get(claim.key())?;
            Some(key.queue.rank(key.places.get(&lease)?) as u32)
        });
        positions.max()
    }

    /// Remembers an executed command and returns its outcome.
    pub(crate) fn remember(
        &mut self,
        step: &mut Step<'_>,
        ticket: Ticket,
        outcome: Outcome,
    ) -> Outcome {
        self.record(step, ticket, Answer::Done(outcome), false);
        outcome
    }

    /// Like `remember`, for the release of what `acquire` was granted. Its client has read that grant,
    /// which therefore needs no acknowledgement.
    pub(crate) fn remember_release(
        &mut self,
        ticket: Ticket,
        acquire: Number,
        outcome: Outcome,
    ) -> Outcome {
        let (memory, sum) = self.memory_of(ticket.lease);
        memory.read_otherwise(ticket.lease, acquire, sum);
        memory.put(ticket.lease, ticket.number, ticket.record(Answer::Done(outcome), false), sum);
        outcome
    }

    /// Remembers a refusal that is final for this number.
    pub(crate) fn remember_refusal(
        &mut self,
        step: &mut Step<'_>,
        ticket: Ticket,
        code: ErrorCode,
        token: Token,
    ) -> Outcome {
        self.raise(step);
        let refusal = self.refusal(code, token);
        self.remember(step, ticket, refusal)
    }

    /// Remembers that an acquire waits.
    pub(crate) fn remember_waiting(&mut self, step: &mut Step<'_>, ticket: Ticket) {
        self.record(step, ticket, Answer::Waiting, true);
    }

    /// Remembers an acquire as cancelled whose cancel arrived first.
    pub(crate) fn forestall(&mut self, step: &mut Step<'_>, cancel: Ticket, number: Number) {
        self.raise(step);
        let answer = Answer::Done(self.refusal(ErrorCode::CANCELLED, Token(0)));
        let ticket = Ticket { number, kind: Kind::Forestalled, print: 0, ..cancel };
        self.record(step, ticket, answer, false);
    }

    fn record(&mut self, step: &mut Step<'_>, ticket: Ticket, answer: Answer, keep: bool) {
        self.raise(step);
        let (memory, sum) = self.memory_of(ticket.lease);
        memory.put(ticket.lease, ticket.number, ticket.record(answer, keep), sum);
    }

    /// Returns a session's memory, which is not part of the lease's own digest, and the sum to
    /// update with it.
    pub(crate) fn memory_of(&mut self, lease: LeaseId) -> (&mut Memory, &mut Sum) {
        let lease = self.leases.lease_mut(lease).expect("the caller knows the lease to be live");
        (&mut lease.memory, &mut self.sum)
    }
}

/// Raises the floor and processes acknowledgements. Returns true if anything changed.
fn acknowledge(lease: &mut Lease, caller: &ArchivedCaller, sum: &mut Sum) -> bool {
    let floor: Number = native(&caller.floor);
    let rises = floor.0 > lease.memory.floor;
    if rises {
        sum.sub(digest::lease(lease));
    }
    let acks = caller.acks.iter().map(native);
    let changed = lease.memory.acknowledge(native(&caller.lease), floor, acks, sum);
    if rises {
        sum.add(digest::lease(lease));
    }
    changed
}

/// Checks whether a number that is not remembered may be executed.
fn check_number(lease: &Lease, number: Number, kind: Kind) -> Result<(), ErrorCode> {
    let memory = &lease.memory;
    if number.0 > memory.floor {
        let reserved = if kind == Kind::Acquire { RESERVED } else { 0 };
        return if memory.in_window(number, reserved) {
            Ok(())
        } else {
            Err(ErrorCode::NUMBER_BEYOND_WINDOW)
        };
    }
    let below = |distance| number.0.checked_sub(distance);
    let is_reserved = match kind {
        Kind::Cancel => below(1)
            .and_then(|acquire| memory.records.get(&acquire))
            .is_some_and(|record| record.kind == Kind::Acquire),
        Kind::Release => below(RESERVED)
            .and_then(|acquire| lease.claims_of(Number(acquire)).next())
            .is_some_and(|(_, claim)| matches!(claim, Claim::Hold(_) | Claim::Again(_))),
        Kind::Acquire | Kind::Forestalled | Kind::Convert | Kind::SetValue => false,
    };
    if is_reserved { Ok(()) } else { Err(ErrorCode::NUMBER_BELOW_FLOOR) }
}

/// Hash of an acquire's body.
pub(crate) fn print_of_acquire(request: &Request<'_>, wait_ms: u32) -> u64 {
    let mix = Mix::new(1).bytes(request.key).word(request.mode.0.into());
    let mix = mix.word(wait_ms.into()).bytes(request.value);
    match request.own {
        None => mix.done(),
        Some(OwnLease { ttl_ms, secret }) => mix.word(ttl_ms.into()).bytes(&secret.0).done(),
    }
}

/// Hash of a cancel's body.
pub(crate) fn print_of_cancel(release_if_granted: bool) -> u64 {
    Mix::new(2).word(release_if_granted.into()).done()
}

/// Hash of a release's body.
pub(crate) fn print_of_release(key: &[u8], token: Token) -> u64 {
    Mix::new(3).bytes(key).word(token.0).done()
}

/// Hash of the body of a release of everything that an acquire holds.
pub(crate) fn print_of_release_all(acquire: Number) -> u64 {
    Mix::new(7).word(acquire.0).done()
}

/// Hash of a change of mode.
pub(crate) fn print_of_convert(key: &[u8], token: Token, mode: Mode) -> u64 {
    Mix::new(4).bytes(key).word(token.0).word(mode.0.into()).done()
}

/// Hash of the body of an acquire with options.
pub(crate) fn print_of_acquire_all(wants: &[Want], request: &Request<'_>, wait_ms: u32) -> u64 {
    let mix = wants.iter().fold(Mix::new(5), |mix, want| {
        let mix = mix.bytes(&want.key).word(want.mode.0.into());
        mix.word(want.limit.into()).word(want.reentrant.into())
    });
    let mix = mix.word(wait_ms.into()).word(request.delay_ms.into()).bytes(request.value);
    match request.own {
        None => mix.done(),
        Some(OwnLease { ttl_ms, secret }) => mix.word(ttl_ms.into()).bytes(&secret.0).done(),
    }
}

/// Hash of a change of value.
pub(crate) fn print_of_set_value(key: &[u8], token: Token, value: &[u8]) -> u64 {
    Mix::new(6).bytes(key).word(token.0).bytes(value).done()
}
