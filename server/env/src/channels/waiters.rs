//! A first-come-first-served list of waiting tasks, the base of every channel here.
//!
//! A waiter is served exactly once. The channel defines what that means (a permit handed over, a
//! change to look at). A waiter that is dropped before it is served leaves no trace.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Waker};

/// A waiting task.
#[derive(Debug)]
pub(super) struct Waiter {
    served: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Waiter {
    /// Whether the list has served this waiter.
    pub(super) fn served(&self) -> bool {
        self.served.get()
    }

    /// Stores the task's present waker.
    pub(super) fn renew(&self, cx: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        match &mut *waker {
            Some(known) => known.clone_from(cx.waker()),
            empty @ None => *empty = Some(cx.waker().clone()),
        }
    }

    fn serve(&self) {
        assert!(!self.served.replace(true), "a waiter is served once");
        let waker = self.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The list. The first waiter has waited longest.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: RefCell<VecDeque<Rc<Waiter>>>,
}

impl Waiters {
    /// Adds a waiter at the end.
    pub(super) fn join(&self, cx: &Context<'_>) -> Rc<Waiter> {
        let waiter = Rc::new(Waiter {
            served: Cell::new(false),
            waker: RefCell::new(Some(cx.waker().clone())),
        });
        self.queue.borrow_mut().push_back(Rc::clone(&waiter));
        waiter
    }

    /// Serves the task that has waited longest. Returns false if there is none.
    pub(super) fn serve_first(&self) -> bool {
        let first = self.queue.borrow_mut().pop_front();
        match first {
            Some(waiter) => {
                waiter.serve();
                true
            }
            None => false,
        }
    }

    /// Serves all tasks that wait now, but none that join meanwhile.
    pub(super) fn serve_all(&self) {
        let all = std::mem::take(&mut *self.queue.borrow_mut());
        for waiter in all {
            waiter.serve();
        }
    }

    /// Removes a waiter that no longer waits. Does nothing if it was served.
    pub(super) fn leave(&self, waiter: &Rc<Waiter>) {
        if waiter.served() {
            return;
        }
        let mut queue = self.queue.borrow_mut();
        let place = queue.iter().position(|other| Rc::ptr_eq(other, waiter));
        queue.remove(place.expect("an unserved waiter is in the list"));
    }

    /// Whether no task waits.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }
}
