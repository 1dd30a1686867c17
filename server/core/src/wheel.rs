//! A hierarchical timing wheel: insert, renew and cancel in O(1), whatever the number of entries.
//!
//! It reads no clock: time is an argument, in nanoseconds of a monotonic clock. Time is divided
//! into ticks of 2^20 ns (1.05 ms). A deadline is rounded *up* to a tick and an entry fires only
//! when that tick is reached, so nothing ever fires early. It may fire up to one tick late, plus
//! the delay of the caller's `advance`.
//!
//! There are levels of 64 slots each. An entry lies in the level of the highest 6-bit digit in
//! which its tick differs from the present one. So all entries of a lower level are due before all
//! of a higher one, and the next occupied slot is found in a few instructions. When time reaches a
//! slot of a higher level, its entries move down, a bounded number in each call; each entry moves at
//! most once per level.
//!
//! Entries of one tick fire in a deterministic order (the same calls give the same order), which is
//! not always that of their insertion.
//!
//! Invariants: an entry is in exactly one list: that of the slot determined by its tick and the
//! present one, or `overdue` if its tick is not in the future (only a slot that begins at the present tick
//! may still have entries, if `advance` stopped there); a slot's bit is set exactly when its list is not empty.

use alloc::boxed::Box;
use alloc::vec::Vec;

const TICK_BITS: u32 = 20;
const DIGIT_BITS: u32 = 6;
const SLOTS_PER_LEVEL: usize = 1 << DIGIT_BITS;
/// Ticks have at most 64 - `TICK_BITS` bits.
const LEVELS: usize = 8;
const OVERDUE: usize = LEVELS * SLOTS_PER_LEVEL;
const NONE: u32 = u32::MAX;
/// Moving this many entries to a lower level costs about as much as the caller spends on one that fires.
const MOVES_PER_FIRING: usize = 8;

/// Length of a tick in nanoseconds: an entry fires at most this much after its deadline if
/// `advance` is called in time.
pub const TICK_NS: u64 = 1 << TICK_BITS;

/// Identifies an entry. The handle of an entry that fired or was cancelled stays invalid for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    index: u32,
    generation: u32,
}

#[derive(Clone, Copy, Debug)]
struct List {
    head: u32,
    tail: u32,
}

#[derive(Clone, Debug)]
struct Entry<T> {
    /// `None` while the entry is free; `next` then links the free list.
    item: Option<T>,
    tick: u64,
    generation: u32,
    list: u32,
    prev: u32,
    next: u32,
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct Wheel<T> {
    now_tick: u64,
    entries: Vec<Entry<T>>,
    free: u32,
    len: usize,
    occupied: [u64; LEVELS],
    lists: Box<[List]>,
    /// The slot of a higher level that time has reached, until all its entries have moved down.
    moving: Option<usize>,
}

impl<T> Wheel<T> {
    /// Creates an empty wheel that starts at `now_ns`.
    pub fn new(now_ns: u64) -> Self {
        Self {
            now_tick: now_ns >> TICK_BITS,
            entries: Vec::new(),
            free: NONE,
            len: 0,
            occupied: [0; LEVELS],
            lists: alloc::vec![List { head: NONE, tail: NONE }; OVERDUE + 1].into(),
            moving: None,
        }
    }

    /// Number of pending entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no entry is pending.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds an entry. If its deadline has passed, it fires at the next `advance`.
    ///
    /// # Panics
    /// If 2^32 - 1 entries are pending already.
    pub fn insert(&mut self, deadline_ns: u64, item: T) -> Handle {
        let tick = tick_of(deadline_ns);
        let index = self.free;
        let index = if index == NONE {
            let index = u32::try_from(self.entries.len()).expect("fewer than 2^32 entries");
            assert!(index != NONE, "fewer than 2^32 - 1 entries");
            let (item, list) = (Some(item), 0);
            self.entries.push(Entry { item, tick, generation: 0, list, prev: NONE, next: NONE });
            index
        } else {
            let entry = &mut self.entries[index as usize];
            self.free = entry.next;
            entry.item = Some(item);
            entry.tick = tick;
            index
        };
        self.len += 1;
        self.link(index);
        Handle { index, generation: self.entries[index as usize].generation }
    }

    /// Moves an entry to another deadline, earlier or later. Returns false if it fired or was
    /// cancelled.
    pub fn renew(&mut self, handle: Handle, deadline_ns: u64) -> bool {
        if !self.is_live(handle) {
            return false;
        }
        self.unlink(handle.index);
        self.entries[handle.index as usize].tick = tick_of(deadline_ns);
        self.link(handle.index);
        true
    }

    /// Removes an entry. Returns `None` if it fired or was cancelled.
    pub fn cancel(&mut self, handle: Handle) -> Option<T> {
        if !self.is_live(handle) {
            return None;
        }
        self.unlink(handle.index);
        Some(self.release(handle.index))
    }

    /// Moves time towards `now_ns` and appends the entries that are due to `due`, in the order of their
    /// ticks, until it has `len_max` or has done as much other work. Returns true once there are no more.
    /// If `now_ns` is before the present time, only overdue entries fire.
    pub fn advance(&mut self, now_ns: u64, due: &mut Vec<T>, len_max: usize) -> bool {
        let target = now_ns >> TICK_BITS;
        let mut moves = len_max.saturating_mul(MOVES_PER_FIRING);
        loop {
            if !self.fire_list(OVERDUE, due, len_max) || !self.move_down(&mut moves) {
                return false;
            }
            if self.lists[OVERDUE].head != NONE {
                continue;
            }
            let Some((level, slot, tick)) = self.next_slot().filter(|next| next.2 <= target) else {
                break;
            };
            self.now_tick = tick;
            let list = level * SLOTS_PER_LEVEL + slot;
            if level > 0 {
                self.moving = Some(list);
            } else if !self.fire_list(list, due, len_max) {
                return false;
            }
        }
        self.now_tick = self.now_tick.max(target);
        true
    }

    /// Returns a time before which no entry fires, and at which `advance` makes progress; `None` if
    /// no entry is pending. It may be before the earliest deadline if that is far away.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.moving.iter().chain([&OVERDUE]).any(|list| self.lists[*list].head != NONE) {
            return Some(self.now_tick << TICK_BITS);
        }
        self.next_slot().map(|(_, _, tick)| tick << TICK_BITS)
    }

    fn is_live(&self, handle: Handle) -> bool {
        self.entries
            .get(handle.index as usize)
            .is_some_and(|entry| entry.generation == handle.generation && entry.item.is_some())
    }

    /// Returns the first occupied slot: level, slot and the tick at which it begins.
    fn next_slot(&self) -> Option<(usize, usize, u64)> {
        let level = self.occupied.iter().position(|bits| *bits != 0)?;
        let slot = self.occupied[level].trailing_zeros() as usize;
        let shift = DIGIT_BITS * level as u32;
        let above = (self.now_tick >> shift >> DIGIT_BITS) << DIGIT_BITS;
        Some((level, slot, (above | slot as u64) << shift))
    }

    /// Returns the list that an entry of this tick belongs to now.
    fn list_of(&self, tick: u64) -> usize {
        if tick <= self.now_tick {
            return OVERDUE;
        }
        let highest_bit = (tick ^ self.now_tick).ilog2();
        let level = (highest_bit / DIGIT_BITS) as usize;
        let slot = (tick >> (DIGIT_BITS * level as u32)) as usize % SLOTS_PER_LEVEL;
        level * SLOTS_PER_LEVEL + slot
    }

    fn link(&mut self, index: u32) {
        let number = self.list_of(self.entries[index as usize].tick);
        let list = &mut self.lists[number];
        let last = core::mem::replace(&mut list.tail, index);
        if last == NONE {
            list.head = index;
        } else {
            self.entries[last as usize].next = index;
        }
        let entry = &mut self.entries[index as usize];
        (entry.list, entry.prev, entry.next) = (number as u32, last, NONE);
        if number != OVERDUE {
            self.occupied[number / SLOTS_PER_LEVEL] |= 1 << (number % SLOTS_PER_LEVEL);
        }
    }

    fn unlink(&mut self, index: u32) {
        let Entry { list, prev, next, .. } = self.entries[index as usize];
        let number = list as usize;
        match prev {
            NONE => self.lists[number].head = next,
            prev => self.entries[prev as usize].next = next,
        }
        match next {
            NONE => self.lists[number].tail = prev,
            next => self.entries[next as usize].prev = prev,
        }
        if self.lists[number].head == NONE && number != OVERDUE {
            self.occupied[number / SLOTS_PER_LEVEL] &= !(1 << (number % SLOTS_PER_LEVEL));
        }
    }

    /// Frees an unlinked entry.
    fn release(&mut self, index: u32) -> T {
        let entry = &mut self.entries[index as usize];
        let item = entry.item.take().expect("a linked entry has an item");
        entry.generation = entry.generation.wrapping_add(1);
        entry.next = core::mem::replace(&mut self.free, index);
        self.len -= 1;
        item
    }

    /// Returns whether the whole list has fired.
    fn fire_list(&mut self, list: usize, due: &mut Vec<T>, len_max: usize) -> bool {
        while self.lists[list].head != NONE {
            if due.len() >= len_max {
                return false;
            }
            let index = self.lists[list].head;
            assert!(self.entries[index as usize].tick <= self.now_tick, "nothing fires early");
            self.unlink(index);
            due.push(self.release(index));
        }
        true
    }

    /// Moves entries of the slot that time has reached to lower levels, as long as `moves` are left.
    /// Returns whether all have moved.
    fn move_down(&mut self, moves: &mut usize) -> bool {
        let Some(list) = self.moving else { return true };
        while self.lists[list].head != NONE {
            let Some(left) = moves.checked_sub(1) else { return false };
            *moves = left;
            let index = self.lists[list].head;
            self.unlink(index);
            self.link(index);
        }
        self.moving = None;
        true
    }
}

/// Rounds a deadline up to a tick, but not past the last tick whose start fits into a `u64` of
/// nanoseconds.
fn tick_of(deadline_ns: u64) -> u64 {
    deadline_ns.div_ceil(TICK_NS).min(u64::MAX >> TICK_BITS)
}
