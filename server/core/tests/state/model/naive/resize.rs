//! The capacities that operators have set, which `Level::V2` remembers.
//!
//! Two rules are left out, because the drawn keys cannot reach them: the bound on the number of
//! remembered capacities, and the exception for the size of a group.

use std::collections::BTreeSet;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Token};

use super::Model;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Resized {
    pub(crate) limit: u32,
    /// The earlier capacities, which workers that were not redeployed still state.
    pub(crate) replaced: BTreeSet<u32>,
}

/// Refuses an acquire that would wait for ever, because the capacity is below the stated one.
pub(super) fn check_permits(mode: Mode, limit: u32) -> Result<(), (ErrorCode, Token)> {
    if mode.permit_count().unwrap_or(0) > limit {
        return Err((ErrorCode::PERMITS_ABOVE_LIMIT, Token(limit.into())));
    }
    Ok(())
}

impl Model {
    /// The capacity that applies to an acquire which states this one; 0 for a lock.
    pub(super) fn limit_for(&self, key: &[u8], stated: u32) -> u32 {
        let Some(resized) = self.resized.get(key) else { return stated };
        let wants_lock = stated == 0;
        let limit_in_use = self.keys.get(key).map_or(0, |entry| entry.limit);
        if wants_lock {
            0
        } else if limit_in_use > 0 {
            // A semaphore has one capacity at a time, and a resized one refuses no stated capacity.
            limit_in_use
        } else if resized.replaced.contains(&stated) {
            resized.limit
        } else {
            // The operator has not overruled this capacity, so a new deployment has chosen it.
            stated
        }
    }

    /// The capacity that an operator's change would replace; 0 for a lock.
    pub(super) fn present_limit(&self, key: &[u8]) -> Option<u32> {
        let limit_in_use = self.keys.get(key).map(|entry| entry.limit);
        limit_in_use.or_else(|| self.resized.get(key).map(|resized| resized.limit))
    }

    pub(super) fn remember_limit(&mut self, key: &[u8], present: u32, limit: u32) {
        let never_resized = Resized { limit: present, replaced: BTreeSet::new() };
        let mut resized = self.resized.get(key).cloned().unwrap_or(never_resized);
        let is_change = limit != present || limit != resized.limit;
        if self.is_upgraded && is_change {
            resized.replaced.extend([present, resized.limit]);
            resized.limit = limit;
            self.resized.insert(key.to_vec(), resized);
        }
    }
}
