//! Outcomes of commands: stored in the state for retries, and sent to the client unchanged.
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use rkyv::{Archive, Deserialize, Serialize};

use crate::error::ErrorCode;
use crate::ids::{HoldSetVersion, LeaseId, Revision, Token};
use crate::packed::Packed;

/// A grant, as its client receives it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The holder's lease: the caller's, or the hold's own.
    pub lease: LeaseId,
    /// The fencing token. For several keys, that of the first; the others have consecutive tokens.
    pub token: Token,
    /// The shard's revision of the grant.
    pub revision: Revision,
    /// The caller's hold-set version before this grant...
    pub version_before: HoldSetVersion,
    /// ...and after it. A client adopts it only if it knew `version_before`.
    pub version_after: HoldSetVersion,
    /// The lowest token that a resource must still accept after it has seen this grant used. For an
    /// exclusive grant, that is the grant's own token, otherwise the token of the first of those
    /// that share the key. For several keys, it is that of the first; `Claim` returns the others.
    pub floor: Token,
}

/// The outcome of one command.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Outcome {
    /// `Open`: the lease's deadline counts from the request's first send.
    Opened {
        /// The new lease.
        lease: LeaseId,
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// `Acquire`, or a `Cancel` that came after the grant and did not ask to release.
    Granted(Grant),
    /// `Acquire`: the request waits; the final outcome follows under the same request id.
    Queued {
        /// Number of waiters ahead at this revision. For several keys, the largest.
        #[rkyv(with = Packed)]
        position: u32,
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// A wait ended without a hold because its client cancelled.
    Cancelled {
        /// The shard's revision of the cancel.
        revision: Revision,
    },
    /// A wait ended without a hold because its time limit passed.
    TimedOut {
        /// The shard's revision of that end.
        revision: Revision,
    },
    /// A hold was released, by `Release` or by a `Cancel` with `release_if_granted`; or all
    /// remaining holds of an acquire were, by such a `Cancel` or by `ReleaseAll`.
    Released {
        /// Token of the hold, or of the first one.
        token: Token,
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// `Close`, `Expire`.
    Closed {
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// `ForceRelease`, `EndForced`.
    Forced {
        /// The token of the ended hold.
        token: Token,
        /// False while the key stays blocked until the hold's last possible validity has ended.
        passed_on: bool,
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// `Begin`.
    Begun {
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// The command was refused and changed nothing.
    Refused {
        /// The reason.
        code: ErrorCode,
        /// Depends on the code. `held`, `already_held`, `not_owner`: the present token, if it
        /// helps; `upgrade_conflict`: the token of another holder; `delayed`: that of the lost
        /// hold; `limit_mismatch`, `permits_above_limit`: not a token but the present limit;
        /// otherwise 0.
        token: Token,
        /// The shard's revision at which this was decided.
        revision: Revision,
    },
    /// The hold continues under its token, after a `Convert` to a weaker or to the same mode, or
    /// after a release of a hold that was entered more often than released. Also the outcome of
    /// `SetValue`, `AskYield`, `SetLimit` and `EndDelay`.
    Changed {
        /// Token of the hold, or of the lost hold that caused the delay; 0 for a limit.
        token: Token,
        /// The shard's revision after the command.
        revision: Revision,
    },
    /// `Member`: the member table has this version now; for `Fence`, this shard has seen it.
    Members {
        /// The version.
        #[rkyv(with = Packed)]
        version: u64,
        /// The operation concerned; 0 if none.
        #[rkyv(with = Packed)]
        operation: u64,
        /// The shard's revision after the command.
        revision: Revision,
    },
}
