//! A first-come-first-served list of waiting tasks, the base of every channel here.
//!
//! A waiter is served exactly once. The channel defines what that means (a permit handed over, a
//! change to look at). A waiter that is dropped before it is served leaves no trace.

use std::cell::{Cell, RefCell};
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
    pub(super) fn join(&self, cx: &Context<'_>) -> Ticket {
        let ticket = self.next.replace(Ticket(self.next.get().0 + 1));
        self.queue.borrow_mut().push_back((ticket, cx.waker().clone()));
        ticket
    }

    /// Stores the task's present waker. Returns false if the waiter was served.
    pub(super) fn renew(&self, ticket: Ticket, cx: &Context<'_>) -> bool {
        let Some(place) = self.place_of(ticket) else { return false };
        self.queue.borrow_mut()[place].1.clone_from(cx.waker());
        true
    }

    /// Serves the task that has waited longest. Returns false if there is none.
    pub(super) fn serve_first(&self) -> bool {
        self.serve_before(self.next.get())
    }

    /// Serves all tasks that wait now, but none that join meanwhile.
    pub(super) fn serve_all(&self) {
        let end = self.next.get();
        while self.serve_before(end) {}
    }

    fn serve_before(&self, end: Ticket) -> bool {
        // The borrow ends first: waking may drop a task that waits here.
        let first = self.queue.borrow_mut().pop_front_if(|(ticket, _)| *ticket < end);
        first.map(|(_, waker)| waker.wake()).is_some()
    }

    /// Removes a waiter that no longer waits. Returns false if it was served.
    pub(super) fn leave(&self, ticket: Ticket) -> bool {
        let left = self.place_of(ticket).and_then(|place| self.queue.borrow_mut().remove(place));
        left.is_some()
    }

    fn place_of(&self, ticket: Ticket) -> Option<usize> {
        self.queue.borrow().binary_search_by_key(&ticket, |(ticket, _)| *ticket).ok()
    }

    /// Whether no task waits.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }
}
