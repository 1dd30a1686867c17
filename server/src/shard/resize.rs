//! What the leader adds to the state machine's rules for resized semaphores.

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;

use super::Shard;
use crate::env::Env;

/// Number of earlier capacities that a description lists.
const LISTED_MAX: usize = 8;

impl<E: Env> Shard<E> {
    /// Refuses an acquire that would get more fellow holders than it states, although no operator has
    /// replaced its capacity. `apply` accepts that, and cannot change without a new level.
    #[inline]
    pub(super) fn refuse_lower_capacity(&self, command: &Command) -> Option<Outcome> {
        let Command::AcquireAll { caller, wants, .. } = command else { return None };
        let state = self.state.borrow();
        let limit = wants.iter().find_map(|want| state.limit_above(&want.key, want.limit))?;
        // A repeated acquire must get the outcome of its first attempt.
        let is_new = !state.lease_of(caller.lease, &caller.secret)?.remembers(caller.number);
        is_new.then(|| Outcome::Refused {
            code: ErrorCode::LIMIT_MISMATCH,
            token: Token(limit.into()),
            revision: state.revision(),
        })
    }

    pub(super) fn describe_resizing(&self, key: &[u8]) -> Option<String> {
        let state = self.state.borrow();
        let (limit, replaced) = state.resizing(key)?;
        let others: Vec<_> = replaced.iter().filter(|former| **former != limit).collect();
        let listed: Vec<_> = others.iter().take(LISTED_MAX).map(ToString::to_string).collect();
        let listed = listed.join(" or ");
        let more = if others.len() > LISTED_MAX { ", among others" } else { "" };
        Some(format!(
            "An operator has set its capacity to {limit} with set-limit, also for programs that state {listed}{more}"
        ))
    }
}
