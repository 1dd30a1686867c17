//! A first-come-first-served list of waiting tasks, for the semaphore and `Notify`.
//!
//! A waiter is served exactly once. The channel defines what that means (a permit handed over, a
//! change to look at). A waiter that is dropped before it is served leaves no trace.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::task::{Context, Waker};

/// The place of a waiting task. Later ones are higher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The list. The first waiter has waited longest.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: RefCell<VecDeque<(Ticket, Waker)>>,
    next: Cell<Ticket>,
}

impl Waiters {
    /// Adds a waiter at the end.
    #[inline]
    pub(super) fn join(&self, cx: &Context<'_>) -> Ticket {
        let ticket = self.next.replace(Ticket(self.next.get().0 + 1));
        self.queue.borrow_mut().push_back((ticket, cx.waker().clone()));
        ticket
    }

    /// Stores the task's present waker. Returns false if the waiter was served.
    #[inline]
    pub(super) fn renew(&self, ticket: Ticket, cx: &Context<'_>) -> bool {
        let mut queue = self.queue.borrow_mut();
        let waker = match queue.back_mut() {
            Some((last, waker)) if *last == ticket => Some(waker),
            _ => place_of(&queue, ticket).map(|place| &mut queue[place].1),
        };
        waker.map(|waker| waker.clone_from(cx.waker())).is_some()
    }

    /// Serves the task that has waited longest. Returns false if there is none.
    #[inline]
    pub(super) fn serve_first(&self) -> bool {
        !self.is_empty() && self.serve_before(self.next.get())
    }

    /// Serves all tasks that wait now, but none that join meanwhile.
    #[inline]
    pub(super) fn serve_all(&self) {
        let end = self.next.get();
        while !self.is_empty() && self.serve_before(end) {}
    }

    fn serve_before(&self, end: Ticket) -> bool {
        // The borrow ends first: waking may drop a task that waits here.
        let first = self.queue.borrow_mut().pop_front_if(|(ticket, _)| *ticket < end);
        first.map(|(_, waker)| waker.wake()).is_some()
    }

    /// Removes a waiter that no longer waits. Returns false if it was served.
    #[inline]
    pub(super) fn leave(&self, ticket: Ticket) -> bool {
        let mut queue = self.queue.borrow_mut();
        let left = queue.pop_back_if(|(last, _)| *last == ticket).or_else(|| {
            let place = place_of(&queue, ticket)?;
            queue.remove(place)
        });
        // First, because dropping a waker may drop a task that waits here.
        drop(queue);
        left.is_some()
    }

    /// Whether no task waits.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }
}

/// Stores a receiver's waker. Most polls find it there already, and save the two atomic
/// operations of replacing it.
#[inline]
pub(super) fn store_waker(stored: &mut Option<Waker>, cx: &Context<'_>) {
    match stored {
        Some(waker) => waker.clone_from(cx.waker()),
        none => *none = Some(cx.waker().clone()),
    }
}

/// Finds a waiter. Most lists have one or two, so callers try the last one, and this tries the first.
#[inline]
fn place_of(queue: &VecDeque<(Ticket, Waker)>, ticket: Ticket) -> Option<usize> {
    match queue.front()?.0.cmp(&ticket) {
        Ordering::Greater => None,
        Ordering::Equal => Some(0),
        Ordering::Less => queue.binary_search_by_key(&ticket, |(ticket, _)| *ticket).ok(),
    }
}
