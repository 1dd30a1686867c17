//! The commands of a shard's state machine, as clients send them and as the Raft log keeps them:
//! a command is not translated between the socket and `apply`.
//!
//! Text travels as bytes so that a key that is not UTF-8 gets its own error code instead of
//! making the whole frame malformed.
//!
//! Nodes apply a command from the entry's bytes, without a decoded copy. A second set of types would be
//! identical. Translating would cost code and a copy per request, and could forget a field. The wire and the
//! log must each read their previous version anyway. The price is that a node must refuse the leader's own
//! commands from clients (`internal_command`).
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::PolicyCommand;
use crate::error::ErrorCode;
use crate::ids::{ClusterId, LeaseId, Mode, Number, Secret, Token};
use crate::limits::{FAST_TTL_MS_MIN, MIN_HOLD_MS_MAX, TTL_MS_MAX, TTL_MS_MIN};
use crate::member::MemberCommand;
use crate::packed::{Each, Packed};

/// The sender of a command, and the number by which a retry is recognised (G5).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The lease in whose name the command acts.
    pub lease: LeaseId,
    /// The lease's secret.
    pub secret: Secret,
    /// This command's number; a retry keeps it. An acquire `n` also reserves `n + 1` for its
    /// cancel and `n + 2` for its release.
    pub number: Number,
    /// All outcomes at or below this number have reached the client, except of acquires that were
    /// answered `Queued`. Reserved numbers that were not used count as reached.
    pub floor: Number,
    /// Further results that have reached the client, although their numbers are at or below the
    /// floor: of acquires that were answered `Queued`, and of cancels and releases that were sent
    /// under a number at or below the floor. An acquire need not be listed if its hold was released
    /// or the floor has passed its cancel, because either says the same. At most `ACKS_MAX`.
    /// The last one of a release may be a `work::Unfinished`.
    #[rkyv(with = Packed)]
    pub acks: Vec<Number>,
}

/// A lease that an acquire requests for its hold alone.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnLease {
    /// Time to live, in milliseconds: see `Level::check_own_ttl_ms`.
    #[rkyv(with = Packed)]
    pub ttl_ms: u32,
    /// The secret that every later command under that lease carries.
    pub secret: Secret,
}

impl OwnLease {
    /// A flag in a request's `ttl_ms`: the time is a minimum hold, and the client relies on the lease for
    /// no longer than its session's TTL after each renewal. So the time may exceed `ttl-max-s`. The
    /// leader removes the flag before the command reaches the log.
    pub const MIN_HOLD: u32 = 1 << 31;
}

/// One key of an acquire with options.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Want {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// The mode.
    pub mode: Mode,
    /// For permits: the total number of the semaphore's permits, `1..=PERMITS_MAX`. The first
    /// request for an unused key sets it; a later request with another number is refused with
    /// `limit_mismatch`. 0 for other modes.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// If the caller's lease holds the key already, in the same mode or exclusively, enter that
    /// hold once more under its token instead of being refused. Each entry needs its release.
    pub reentrant: bool,
}

/// The remaining part of a silent lease's TTL.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemainingTime {
    /// The lease.
    pub lease: LeaseId,
    /// The remaining time in milliseconds; at most the lease's TTL.
    #[rkyv(with = Packed)]
    pub remaining_ms: u32,
}

/// One command. `Begin`, `BeginRestored`, `Expire`, `EndForced`, `TimeOut`, `EndDelay`,
/// `RecordRemaining`, `ForgetRemaining`, `HandOver`, `EndQuarantine` and `RaiseTokens` are
/// proposed by the leader only and refused from clients.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a lease. Not numbered: a duplicate creates a lease that expires unused.
    Open {
        /// Time to live, in milliseconds.
        #[rkyv(with = Packed)]
        ttl_ms: u32,
        /// Chosen by the client.
        secret: Secret,
        /// Shown in listings; at most `LABEL_LEN_MAX` bytes of UTF-8.
        #[rkyv(with = Packed)]
        label: Vec<u8>,
    },
    /// Asks for a hold.
    Acquire {
        /// The sender.
        caller: Caller,
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The mode.
        mode: Mode,
        /// A lease of the hold's own, started at the grant.
        own: Option<OwnLease>,
        /// Value attached to the hold; at most `VALUE_LEN_MAX` bytes.
        #[rkyv(with = Packed)]
        value: Vec<u8>,
        /// Longest wait in the queue, in milliseconds: 0 does not wait, `u32::MAX` has no limit.
        /// The server enforces it only if the client has not cancelled in time.
        #[rkyv(with = Packed)]
        wait_ms: u32,
    },
    /// Ends the wait of an acquire of the same lease; `caller.number` is that acquire's number + 1.
    /// Cancels an acquire of several keys as a whole.
    Cancel {
        /// The sender.
        caller: Caller,
        /// If the acquire was granted, release that hold in the same step.
        release_if_granted: bool,
    },
    /// Releases a hold of the caller's lease. Usually `caller.number` is the acquire's + 2.
    Release {
        /// The sender.
        caller: Caller,
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The hold's token.
        token: Token,
    },
    /// Releases a hold that has a lease of its own; idempotent by token.
    ReleaseOwn {
        /// The hold's own lease.
        lease: LeaseId,
        /// That lease's secret.
        secret: Secret,
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The hold's token.
        token: Token,
    },
    /// Ends a lease with everything it holds and waits for. Idempotent: closing a dead lease is
    /// refused with `lease_dead`, which the client treats as success.
    Close {
        /// The lease.
        lease: LeaseId,
        /// Its secret.
        secret: Secret,
    },
    /// An operator ends a hold.
    ForceRelease {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The token of the hold to end. Refused if that token is not held, so that a retry cannot
        /// hit the next holder.
        token: Token,
        /// Name of the operator, for events and listings.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// The operator's reason, for events and listings.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
        /// Pass the key on at once and waive G1 for this hold, instead of waiting until its last
        /// possible validity ended.
        now: bool,
    },
    /// First command of a shard: sets the token counter's start. Refused when already applied.
    Begin {
        /// The first token is above this.
        token_base: Token,
    },
    /// The leader ends a lease whose deadline has passed.
    Expire {
        /// The lease.
        lease: LeaseId,
    },
    /// The leader ends a forced hold whose last possible validity is over.
    EndForced {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The hold's token.
        token: Token,
    },
    /// The leader ends a wait whose `wait_ms` have passed.
    TimeOut {
        /// The waiting lease.
        lease: LeaseId,
        /// The acquire's number.
        number: Number,
    },
    /// Changes the mode of a hold of the caller's lease. From exclusive to shared, the hold keeps
    /// its token, and shared waiters are let in. From shared to exclusive, it is a new grant with a
    /// new token. That never waits: it is refused with `upgrade_conflict` if there are other
    /// holders, and takes precedence over all waiters.
    Convert {
        /// The sender.
        caller: Caller,
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The hold's token.
        token: Token,
        /// The new mode.
        mode: Mode,
    },
    /// Asks for one hold with options that `Acquire` does not have, or for holds of several keys of
    /// one shard: all of them or none. It waits in the queue of each key. It is granted when it has
    /// its turn in every queue and each key admits it; until then it holds none of them. Each hold
    /// has a token of its own: the first key has `Grant::token`, each further one the next number,
    /// in the order of `wants`.
    AcquireAll {
        /// The sender.
        caller: Caller,
        /// The keys, 1 to `WANTS_MAX`, without duplicates. If there are several, none may be
        /// `reentrant`.
        #[rkyv(with = Packed)]
        wants: Vec<Want>,
        /// See `Acquire`. For one key only.
        own: Option<OwnLease>,
        /// See `Acquire`.
        #[rkyv(with = Packed)]
        value: Vec<u8>,
        /// See `Acquire`.
        #[rkyv(with = Packed)]
        wait_ms: u32,
        /// The lock-delay: how long the hold's place stays taken if the hold is lost, that is, if
        /// its lease expires, or if an operator forces its end and its client does not acknowledge
        /// that. 0 is no delay, at most `LOCK_DELAY_MS_MAX` milliseconds.
        #[rkyv(with = Packed)]
        delay_ms: u32,
    },
    /// Changes the number of a semaphore's permits. Present holds keep theirs. Waiters that want
    /// more than the new limit are refused.
    SetLimit {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The new number of permits, `1..=PERMITS_MAX`.
        #[rkyv(with = Packed)]
        limit: u32,
        /// Name of the operator, for events.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
    },
    /// The leader ends a lock-delay whose time has passed.
    EndDelay {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The token of the lost hold, which identifies the delay.
        token: Token,
    },
    /// Changes the value of a hold of the caller's lease: what an election's leader proclaims.
    SetValue {
        /// The sender.
        caller: Caller,
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The hold's token.
        token: Token,
        /// The new value; at most `VALUE_LEN_MAX` bytes.
        #[rkyv(with = Packed)]
        value: Vec<u8>,
    },
    /// Asks the holder to release the key. This only notifies the holder, and the same request is
    /// reported once.
    AskYield {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The token of the hold; refused if it is not held.
        token: Token,
        /// Name of the requester.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// The requester's reason.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
        /// Time in which the key should be released, in milliseconds. Not enforced.
        #[rkyv(with = Packed)]
        within_ms: u32,
    },
    /// Releases everything that an acquire of the caller's lease still holds, all keys in one step.
    /// Usually `caller.number` is `acquire` + 2.
    ReleaseAll {
        /// The sender.
        caller: Caller,
        /// The acquire's number.
        acquire: Number,
    },
    /// Changes the member table, in shard 0, or fences a shard (`Fence`). Proposed by leaders only.
    Member(MemberCommand),
    /// Replaces `Begin` in a cluster that was restored from a backup or recovered by force: the
    /// counters start above those of the old cluster, and no key is granted until `EndQuarantine`.
    BeginRestored {
        /// The first token is above this.
        token_base: Token,
        /// The first lease's id is above this.
        #[rkyv(with = Packed)]
        lease_base: u64,
        /// The first revision is above this.
        #[rkyv(with = Packed)]
        revision_base: u64,
        /// An encoded `Quarantine`; 0 for none.
        #[rkyv(with = Packed)]
        quarantine_ms: u32,
    },
    /// The leader ends the quarantine of a restored cluster.
    EndQuarantine,
    /// The leader records the remaining TTLs of silent leases. The next leader continues from
    /// there.
    RecordRemaining {
        /// One entry for each lease; dead ones are skipped.
        #[rkyv(with = Packed)]
        leases: Vec<RemainingTime>,
    },
    /// The leader removes such records before it acknowledges renewals of these leases.
    ForgetRemaining {
        /// The leases; those without a record are skipped.
        #[rkyv(with = Packed)]
        leases: Vec<LeaseId>,
    },
    /// The leader records the remaining quarantine. An operator sends it to reopen a closed cluster, or to
    /// shorten its wait. It never makes the wait longer.
    ShortenQuarantine {
        /// The remaining time in milliseconds.
        #[rkyv(with = Packed)]
        remaining_ms: u32,
    },
    /// The leader continues hand-overs that were too long for one command.
    HandOver,
    /// Changes the access policy, in shard 0, or fences a shard (`Fence`). Proposed by leaders only.
    Policy(PolicyCommand),
    /// The leader switches the shard to later rules, once every member knows them.
    Upgrade {
        /// Refused unless it is above the shard's present level.
        to: Level,
    },
    /// Like `AskYield`, and moves a waiter to the front of the queue. The leader proposes it only after
    /// that waiter has shown that it is alive. Needs `Level::V2`.
    SwitchOver {
        /// The key, which must be held exclusively.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// See `AskYield`.
        token: Token,
        /// See `AskYield`.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// See `AskYield`.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
        /// See `AskYield`.
        #[rkyv(with = Packed)]
        within_ms: u32,
        /// The lease of one of the first `PAGE_LEN_MAX` waiters, which waits for this key alone.
        successor: LeaseId,
    },
    /// The leader raises the token counter to the clock. Needs `Level::V3`.
    RaiseTokens {
        /// The next token is above this. A higher counter stays as it is.
        to: Token,
    },
    /// Brings back what `SetLimit` did in an earlier cluster, unless an operator has resized the key
    /// in this one. Needs `Level::V3`.
    RestoreLimit(Limit),
    /// An operator states that a closed cluster is a new installation. It never reaches the log: the leader
    /// checks it, and proposes `EndQuarantine`.
    OpenInstallation {
        /// The cluster that the statement is about.
        cluster: ClusterId,
    },
}

/// The capacity that an operator has given a semaphore.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// The number of permits.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// The earlier capacities, ascending. An acquire that states one of them means `limit`.
    #[rkyv(with = Each<Packed>)]
    pub replaced: Vec<u32>,
}

/// The version of the rules by which a shard applies commands. It only rises.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The rules up to 0.6.0, with which every shard begins.
    V1,
    /// An acquire of several keys reserves them in byte order, a semaphore keeps the capacity that an
    /// operator has set, a TTL may be shorter than a second, and there is `SwitchOver`.
    V2,
    /// The token counter follows the clock, a minimum hold may last a day, a `SetValue` can make a group grow, and there is `RestoreLimit`.
    V3,
}

impl Level {
    /// Checks a session's TTL against the range of these rules. A cluster's settings may narrow that range.
    pub const fn check_ttl_ms(self, ttl_ms: u64) -> Result<u32, ErrorCode> {
        self.check_up_to(ttl_ms, TTL_MS_MAX)
    }

    /// The same for the lease of a single hold, which may be a minimum hold.
    pub const fn check_own_ttl_ms(self, ttl_ms: u64) -> Result<u32, ErrorCode> {
        match self {
            Self::V1 | Self::V2 => self.check_up_to(ttl_ms, TTL_MS_MAX),
            Self::V3 => self.check_up_to(ttl_ms, MIN_HOLD_MS_MAX),
        }
    }

    const fn check_up_to(self, ttl_ms: u64, most: u32) -> Result<u32, ErrorCode> {
        let least = match self {
            Self::V1 => TTL_MS_MIN,
            Self::V2 | Self::V3 => FAST_TTL_MS_MIN,
        };
        if ttl_ms < least as u64 || ttl_ms > most as u64 {
            return Err(ErrorCode::TTL_OUT_OF_RANGE);
        }
        Ok(ttl_ms as u32)
    }
}

impl Command {
    /// The sender of a numbered command; `None` for all others.
    pub fn into_caller(self) -> Option<Caller> {
        match self {
            Self::Acquire { caller, .. }
            | Self::Cancel { caller, .. }
            | Self::Release { caller, .. }
            | Self::Convert { caller, .. }
            | Self::AcquireAll { caller, .. }
            | Self::SetValue { caller, .. }
            | Self::ReleaseAll { caller, .. } => Some(caller),
            _ => None,
        }
    }
}
