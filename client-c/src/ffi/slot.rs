//! The place of one handle's object. No reader ever waits.
//!
//! Most handles are read a few times and then removed, which a reader count does cheaply. But the threads
//! that keep asking about one lock would fight over that count's cache line. So an entry that is read often
//! becomes *hot*, and is also put where reading writes nothing shared. Only its removal then pays for that,
//! with a visit to every thread that has called `peek`.
//!
//! Invariant: nobody asks for the write lock while `id` names a handle, so its readers always get in.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use arc_swap::ArcSwapOption;

const HOT_AFTER: u32 = 16;
/// No handle has this id.
const EMPTY: u64 = 0;

pub(crate) struct Slot<T> {
    id: AtomicU64,
    /// Counts up to `HOT_AFTER`, which it reaches only when `hot` is set.
    reads: AtomicU32,
    entry: RwLock<Option<Arc<T>>>,
    hot: ArcSwapOption<T>,
}

impl<T> Slot<T> {
    pub(crate) fn empty() -> Self {
        Self {
            id: AtomicU64::new(EMPTY),
            reads: AtomicU32::new(0),
            entry: RwLock::new(None),
            hot: ArcSwapOption::empty(),
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id.load(Ordering::Acquire)
    }

    fn has(&self, id: u64) -> bool {
        id != EMPTY && self.id() == id
    }

    pub(crate) fn fill(&self, id: u64, entry: T) {
        assert_eq!(self.id(), EMPTY, "a free slot is empty");
        *self.entry.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(entry));
        self.id.store(id, Ordering::Release);
    }

    /// Calls `read` with the entry, if it has this id. `read` must be short, because `clear` waits for it.
    fn with_entry<R>(&self, id: u64, read: impl FnOnce(&Arc<T>) -> R) -> Option<R> {
        if !self.has(id) {
            return None;
        }
        let entry = self.entry.try_read().ok()?;
        // The slot may have been cleared and filled again meanwhile.
        if self.has(id) { entry.as_ref().map(read) } else { None }
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<T>> {
        self.with_entry(id, Arc::clone)
    }

    /// Like `get`, for the calls that a program makes again and again.
    pub(crate) fn peek<R>(&self, id: u64, read: impl FnOnce(&T) -> R) -> Option<R> {
        if !self.has(id) {
            return None;
        }
        // A thread's first load allocates. That must happen in its first call, and not in a later one.
        if let Some(entry) = self.hot.load().as_deref() {
            return self.has(id).then(|| read(entry));
        }
        let entry = self.with_entry(id, |entry| {
            let reads = HOT_AFTER.min(self.reads.load(Ordering::Acquire) + 1);
            if reads == HOT_AFTER {
                self.hot.store(Some(Arc::clone(entry)));
            }
            self.reads.fetch_max(reads, Ordering::AcqRel);
            Arc::clone(entry)
        })?;
        Some(read(&entry))
    }

    /// Takes the entry out, if it has this id. Only one caller gets it.
    pub(crate) fn clear(&self, id: u64) -> Option<Arc<T>> {
        assert_ne!(id, EMPTY);
        self.id.compare_exchange(id, EMPTY, Ordering::AcqRel, Ordering::Acquire).ok()?;
        let entry = self.entry.write().unwrap_or_else(PoisonError::into_inner).take();
        if self.reads.swap(0, Ordering::AcqRel) == HOT_AFTER {
            self.hot.store(None);
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn readers_find_their_own_entry_for_exactly_as_long_as_it_is_there() {
        let slot = Slot::empty();
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for id in 1..20_000 {
                    slot.fill(id, id);
                    for _ in 0..id % (2 * u64::from(HOT_AFTER)) {
                        assert_eq!(slot.peek(id, |entry| *entry), Some(id));
                    }
                    assert_eq!(slot.clear(id).as_deref(), Some(&id));
                    assert!(slot.hot.load().is_none() && slot.clear(id).is_none());
                }
            });
            while !writer.is_finished() {
                let id = slot.id();
                match slot.peek(id, |entry| *entry) {
                    Some(entry) => assert_eq!(entry, id),
                    None => assert!(!slot.has(id)),
                }
            }
        });
    }
}
