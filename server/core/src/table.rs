//! The entities of a shard: leases, keys, holds, waiters.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Bound;

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EndReason;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, Token};

use crate::blob::{Blob, Key};
use crate::cow::Map;
use crate::memory::Memory;
use crate::rare::Rare;
use crate::slots::{self, Taken};

/// The present result of an acquire for one key.
#[derive(Clone, Debug)]
pub(crate) enum Claim {
    /// A hold of the lease.
    Hold(Key),
    /// A place in the key's queue.
    Wait(Key),
    /// A further entry of a hold of the lease.
    Again(Key),
}

impl Claim {
    pub(crate) fn key(&self) -> &Key {
        match self {
            Self::Hold(key) | Self::Wait(key) | Self::Again(key) => key,
        }
    }
}

/// Identifies a claim: the number of its acquire, and the index of the key within that acquire.
pub(crate) type ClaimId = (u64, u32);

/// A live lease. An id that is not in the table is dead: an ended lease is removed completely.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    /// Hash of the fields that never change: id, TTL, secret, label, `own`.
    pub(crate) base: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) secret: Secret,
    pub(crate) label: Blob,
    /// Whether the lease was created for one hold, with which it ends. It sends no numbered
    /// commands.
    pub(crate) own: bool,
    /// The hold-set version.
    pub(crate) version: u64,
    pub(crate) memory: Memory,
    /// Holds, waits and further entries. At most one per key, not counting entries.
    pub(crate) claims: Map<ClaimId, Claim>,
    /// Number of waits among `claims`.
    pub(crate) waits: usize,
    /// Number of further entries among `claims`.
    pub(crate) again: usize,
}

impl Lease {
    /// Creates a lease without any history. The caller sets `base` once the id is known.
    pub(crate) fn new(ttl_ms: u32, secret: Secret, label: Blob, own: bool) -> Self {
        Self {
            base: 0,
            ttl_ms,
            secret,
            label,
            own,
            version: 0,
            memory: Memory::default(),
            claims: Map::default(),
            waits: 0,
            again: 0,
        }
    }

    /// Returns the claims of an acquire, in the order of its keys.
    pub(crate) fn claims_of(&self, number: Number) -> impl Iterator<Item = (u32, &Claim)> {
        let all = self.claims.iter_from(Bound::Included(&(number.0, 0)));
        let own = all.take_while(move |((other, _), _)| *other == number.0);
        own.map(|((_, part), claim)| (*part, claim))
    }
}

/// The table of leases. Each is behind a pointer, so that copying a shared leaf node does not copy
/// its leases.
pub(crate) type Leases = Map<LeaseId, Rc<Lease>>;

impl Leases {
    /// Returns a lease to change in place. Copies it first if a frozen view shares it.
    pub(crate) fn lease_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.get_mut(&id).map(Rc::make_mut)
    }
}

/// An operator's forced release of a hold whose key is not handed over yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forced {
    pub(crate) who: Blob,
    pub(crate) why: Blob,
}

impl Forced {
    pub(crate) fn reason(&self) -> EndReason {
        EndReason::Forced { who: self.who.as_slice().to_vec(), why: self.why.as_slice().to_vec() }
    }
}

/// A request to a holder to release its hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) who: Blob,
    pub(crate) why: Blob,
    pub(crate) within_ms: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    /// The acquire's number.
    pub(crate) number: Number,
    /// Index of the key within the acquire.
    pub(crate) part: u32,
    pub(crate) value: Blob,
    /// Wall-clock time of the grant, as the proposer saw it; for display only.
    pub(crate) since_ms: u64,
    pub(crate) forced: Option<Rc<Forced>>,
    /// The slots that its permits use.
    pub(crate) slots: Blob,
    /// The lock-delay that follows if the hold is lost.
    pub(crate) delay_ms: u32,
    /// The numbers of further acquires that entered the hold, in order of arrival.
    pub(crate) again: Vec<u64>,
    /// The last request to release it.
    pub(crate) asked: Option<Rc<Asked>>,
}

/// The place of a lost hold, which stays taken until its lock-delay has ended.
#[derive(Clone, Debug)]
pub(crate) struct DelayedHold {
    pub(crate) mode: Mode,
    pub(crate) slots: Blob,
    pub(crate) delay_ms: u32,
}

/// How a hold ended, for reports.
#[derive(Clone, Debug)]
pub(crate) struct End {
    pub(crate) lease: LeaseId,
    pub(crate) label: Blob,
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    pub(crate) reason: EndReason,
    pub(crate) revision: u64,
    /// Wall-clock time as the proposer saw it; for display only.
    pub(crate) at_ms: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) lease: LeaseId,
    /// The acquire's number.
    pub(crate) number: Number,
    /// Index of this key within the acquire.
    pub(crate) part: u32,
    /// Number of keys of the acquire.
    pub(crate) parts: u32,
    pub(crate) mode: Mode,
    pub(crate) own: Option<OwnLease>,
    pub(crate) value: Blob,
    pub(crate) wait_ms: u32,
    /// The lock-delay of the hold that it will get.
    pub(crate) delay_ms: u32,
}

/// A key that is held, delayed or waited for. Other keys have no entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyState {
    pub(crate) holds: Map<LeaseId, Hold>,
    /// Waiters by place. Places only grow while the queue is not empty.
    pub(crate) queue: Rare<Map<u64, Waiter>>,
    /// The place of each waiting lease.
    pub(crate) places: Rare<Map<LeaseId, u64>>,
    /// The floor of grants that join the present holds. 0 while the hold is exclusive: its floor is
    /// its own token.
    pub(crate) floor: u64,
    /// Number of permits of the semaphore; 0 for a lock. Forgotten when the key is removed.
    pub(crate) limit: u32,
    /// Lost holds whose lock-delay has not ended, by token.
    pub(crate) delayed: Rare<Map<u64, DelayedHold>>,
    /// The slots of all holds and delayed holds, derived from them.
    pub(crate) taken: Taken,
}

impl KeyState {
    pub(crate) fn is_vacant(&self) -> bool {
        !self.is_taken() && self.queue.is_empty()
    }

    /// Returns the token that an outcome reports as the present one: that of the first holder.
    pub(crate) fn present_token(&self) -> Token {
        self.holds.first().map_or(Token(0), |(_, hold)| hold.token)
    }

    pub(crate) fn hold_of_token(&self, token: Token) -> Option<(LeaseId, &Hold)> {
        self.holds.iter().find(|(_, hold)| hold.token == token).map(|(lease, hold)| (*lease, hold))
    }

    /// Whether any place is taken, by a hold or a delayed hold.
    pub(crate) fn is_taken(&self) -> bool {
        !self.holds.is_empty() || !self.delayed.is_empty()
    }

    /// Whether a hold of this mode may join the present ones, regardless of the queue. This is the
    /// only place that decides which modes are compatible. A delayed hold keeps out what its hold
    /// kept out.
    pub(crate) fn admits(&self, mode: Mode) -> bool {
        if let Some(permits) = mode.permit_count() {
            return self.taken.count().saturating_add(permits) <= self.limit;
        }
        match mode {
            Mode::SHARED => self.present_mode().is_none_or(|present| present == Mode::SHARED),
            // An unknown mode gets here only from a snapshot, which is refused afterwards.
            _ => !self.is_taken(),
        }
    }

    /// Whether a waiter of this mode wants more permits than there are since the limit was lowered.
    pub(crate) fn is_hopeless(&self, mode: Mode) -> bool {
        mode.permit_count().is_some_and(|permits| permits > self.limit)
    }

    /// Returns the mode of the present holds and delayed holds. All of them are compatible, so the
    /// first one will do.
    fn present_mode(&self) -> Option<Mode> {
        let hold = self.holds.first().map(|(_, hold)| hold.mode);
        hold.or_else(|| self.delayed.first().map(|(_, lost)| lost.mode))
    }

    /// Returns the token of a lost hold if only lock-delays keep out a hold of this mode.
    pub(crate) fn delayed_by(&self, mode: Mode) -> Option<Token> {
        let (token, _) = self.delayed.first()?;
        let held = match mode.permit_count() {
            Some(permits) => {
                let held = self.holds.iter().map(|(_, hold)| slots::count(hold.slots.as_slice()));
                held.sum::<u32>().saturating_add(permits) > self.limit
            }
            None if mode == Mode::SHARED => {
                self.holds.first().is_some_and(|(_, hold)| hold.mode != Mode::SHARED)
            }
            None => !self.holds.is_empty(),
        };
        (!held && self.queue.is_empty()).then_some(Token(*token))
    }

    /// Checks whether an acquire may state this number of permits (0 for a lock).
    pub(crate) fn check_limit(&self, stated: u32) -> Result<(), (ErrorCode, Token)> {
        match (self.limit, stated) {
            (limit, _) if limit == stated => Ok(()),
            (0, _) | (_, 0) => Err((ErrorCode::MODE_MISMATCH, Token(0))),
            (limit, _) => Err((ErrorCode::LIMIT_MISMATCH, Token(limit.into()))),
        }
    }

    /// Returns the floor of one of the key's holds.
    pub(crate) fn floor_of(&self, hold: &Hold) -> Token {
        if hold.mode == Mode::EXCLUSIVE { hold.token } else { Token(self.floor) }
    }
}
