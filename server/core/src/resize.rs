//! An operator's change of a semaphore's capacity.
//!
//! Workers state the capacity in each acquire, and are not all redeployed at once. So from `Level::V2`
//! on, the shard remembers the change, also while the key is vacant, and refuses no stated capacity.
//!
//! A change takes nothing from present holds. Waiters that want more than the new capacity get
//! `permits_above_limit`: up to 2,048 in the same step, and the others when they are first in line.

use alloc::vec::Vec;

use leasehold_protocol::command::{Level, Limit};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::group::accepted_of;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Revision, Token};
use leasehold_protocol::limits::{PERMITS_MAX, RESIZED_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::shard::{check_key, check_label, check_limit, check_restored_limit};

use crate::blob::{Key, KeyRef};
use crate::digest;
use crate::state::{State, Step};

/// The end of the semaphore by which a group's workers make sure that they have the same number of
/// partitions. They rely on the refusal of another capacity.
const GROUP_SIZE: &[u8] = b"/{group}/size";

/// What is remembered of a resized semaphore.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resized {
    pub(crate) limit: u32,
    /// The earlier capacities, ascending. An acquire that states one of them means `limit`.
    pub(crate) replaced: Vec<u32>,
    /// The revision of the last change.
    pub(crate) revision: u64,
}

/// Refuses an acquire of more permits than a resized semaphore has.
pub(crate) fn check_permits(mode: Mode, limit: u32) -> Result<(), (ErrorCode, Token)> {
    match mode.permit_count() {
        Some(permits) if permits > limit => {
            Err((ErrorCode::PERMITS_ABOVE_LIMIT, Token(limit.into())))
        }
        _ => Ok(()),
    }
}

impl State {
    /// Returns the capacity that applies to an acquire which states this one; 0 for a lock.
    pub(crate) fn limit_for(&self, key: &[u8], stated: u32) -> u32 {
        if stated == 0 || self.resized.is_empty() {
            return stated;
        }
        let key = KeyRef::new(key);
        match (self.resized.get(&key), self.keys.get(key)) {
            (Some(_), Some(entry)) if entry.limit > 0 => entry.limit,
            (Some(resized), _) if resized.replaced.contains(&stated) => resized.limit,
            _ => stated,
        }
    }

    /// Returns the capacity that an operator has set, and those that it replaces.
    pub fn resizing(&self, key: &[u8]) -> Option<(u32, &[u32])> {
        self.resized.get(&KeyRef::new(key)).map(|resized| (resized.limit, &*resized.replaced))
    }

    /// Returns the capacity that would apply, if it is above a stated one that no operator has dealt with.
    pub fn limit_above(&self, key: &[u8], stated: u32) -> Option<u32> {
        let limit = self.limit_for(key, stated);
        if limit <= stated {
            return None;
        }
        let (chosen, replaced) = self.resizing(key)?;
        (stated != chosen && !replaced.contains(&stated)).then_some(limit)
    }

    fn remember_limit(&mut self, step: &mut Step<'_>, key: &Key, former: u32, limit: u32) {
        let known = self.resized.get(key).map_or(former, |it| it.limit);
        if self.level == Level::V1 || key.ends_with(GROUP_SIZE) || [former, known] == [limit; 2] {
            return;
        }
        let mut replaced = self.forget_limit(key).unwrap_or_default().replaced;
        replaced.extend([former, known]);
        replaced.sort_unstable();
        replaced.dedup();
        self.insert_limit(step, key, limit, replaced);
    }

    fn insert_limit(&mut self, step: &mut Step<'_>, key: &Key, limit: u32, replaced: Vec<u32>) {
        if self.resized.len() == RESIZED_MAX
            && let Some((oldest, _)) = self.resized.iter().min_by_key(|(_, it)| it.revision)
        {
            self.forget_limit(&oldest.clone());
        }
        let resized = Resized { limit, replaced, revision: self.raise(step).0 };
        self.sum.add(digest::resized(key, &resized));
        self.resized.insert(key.clone(), resized);
    }

    /// Returns the capacities that operators have set, the oldest first.
    pub fn limits(&self) -> Vec<Limit> {
        let mut all: Vec<_> = self.resized.iter().collect();
        all.sort_by_key(|(_, resized)| resized.revision);
        let limit = |(key, Resized { limit, replaced, .. }): (&Key, &Resized)| Limit {
            key: key.to_vec(),
            limit: *limit,
            replaced: replaced.clone(),
        };
        all.into_iter().map(limit).collect()
    }

    pub(crate) fn restore_limit(&mut self, step: &mut Step<'_>, restored: Limit) -> Outcome {
        if let Err(code) = check_restored_limit(&restored) {
            return self.refusal(code, Token(0));
        }
        let Limit { key, limit, replaced } = restored;
        let key = self.shared_key(KeyRef::new(&key));
        // What an operator has set in this cluster is newer.
        if self.resized.get(&key).is_none() && !key.ends_with(GROUP_SIZE) {
            self.insert_limit(step, &key, limit, replaced);
            // The quarantine may be over, and the semaphore in use. If the key is a lock now, this does nothing.
            self.set_limit(step, &key, limit, b"restore");
        }
        Outcome::Changed { token: Token(0), revision: self.revision() }
    }

    fn forget_limit(&mut self, key: &Key) -> Option<Resized> {
        self.resized.remove(key).inspect(|resized| self.sum.sub(digest::resized(key, resized)))
    }

    pub(crate) fn set_limit(
        &mut self,
        step: &mut Step<'_>,
        key: &[u8],
        limit: u32,
        who: &[u8],
    ) -> Outcome {
        let checked = check_key(key).and(check_label(who)).and(check_limit(limit));
        if let Err(code) = checked {
            return self.refusal(code, Token(0));
        }
        let key = self.shared_key(KeyRef::new(key));
        let (floor, former) = match (self.keys.get(&key), self.resized.get(&key)) {
            (Some(entry), _) => (Some(entry.floor), entry.limit),
            (None, Some(resized)) => (None, resized.limit),
            (None, None) => return self.refusal(ErrorCode::NOT_IN_USE, Token(0)),
        };
        if former == 0 {
            return self.refusal(ErrorCode::MODE_MISMATCH, Token(0));
        }
        self.remember_limit(step, &key, former, limit);
        if let Some(floor) = floor.filter(|_| former != limit) {
            self.raise(step);
            self.set_own(&key, floor, limit);
            let event = EventKind::LimitChanged { key: key.to_vec(), limit, who: who.to_vec() };
            self.emit(step, event);
            let mut keys = alloc::vec![key.clone()];
            self.refuse_all_hopeless(step, &key, limit, &mut keys);
            self.hand_over_all(step, keys);
        }
        Outcome::Changed { token: Token(0), revision: Revision(self.revision) }
    }

    /// Raises a group's number of partitions to the highest that all its workers accept, also those that stand by.
    /// Deciding here leaves no moment in which a worker with the old number could slip in.
    pub(crate) fn grow_group(&mut self, step: &mut Step<'_>, key: &Key) {
        if self.level < Level::V3 || !key.ends_with(GROUP_SIZE) {
            return;
        }
        let Some(entry) = self.keys.get(key) else { return };
        let holds = entry.holds.iter().map(|(_, hold)| &hold.value);
        let mut values = holds.chain(entry.queue.iter().map(|(_, waiter)| &waiter.value));
        let agreed = values.try_fold(PERMITS_MAX, |least, value| {
            Some(
                least
                    .min(accepted_of(value.as_slice()).filter(|accepted| *accepted > entry.limit)?),
            )
        });
        if let Some(agreed) = agreed.filter(|agreed| *agreed > entry.limit) {
            self.set_limit(step, key, agreed, b"its workers");
        }
    }

    /// Refuses the waits that need more permits than the new limit. Those that exceed the limit of
    /// grants are refused when they are the first in the queue. The caller must then hand over the
    /// keys in `freed`.
    fn refuse_all_hopeless(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        limit: u32,
        freed: &mut Vec<Key>,
    ) {
        let entry = self.keys.get(key).expect("the caller knows the key");
        let hopeless = entry.queue.iter().filter(|(_, waiter)| entry.is_hopeless(waiter.mode));
        let hopeless: Vec<(LeaseId, Number)> = hopeless
            .map(|(_, waiter)| (waiter.lease, waiter.number))
            .take(step.grants_left)
            .collect();
        for waiter in hopeless {
            if step.grants_left == 0 {
                break;
            }
            let keys = self.refuse_hopeless(step, waiter, limit);
            step.grants_left = step.grants_left.saturating_sub(keys.len());
            freed.extend(keys);
        }
    }

    /// Refuses a wait that needs more permits than the limit. The caller must then hand over the
    /// returned keys.
    pub(crate) fn refuse_hopeless(
        &mut self,
        step: &mut Step<'_>,
        (lease, number): (LeaseId, Number),
        limit: u32,
    ) -> Vec<Key> {
        let outcome = self.refusal(ErrorCode::PERMITS_ABOVE_LIMIT, Token(limit.into()));
        self.drop_wait(step, lease, number, outcome)
    }
}
