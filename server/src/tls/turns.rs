//! Handshakes take turns, so that a crowd of new connections cannot stop a core.
//!
//! A handshake costs a core some tenths of a millisecond of signatures. After a leader's death thousands
//! of clients may come at once, and the core that checks them also sends heartbeats. So one handshake
//! computes at a time, for one step, and then the core looks at its other sockets before the next.
//!
//! Handshakes that have begun go first, so that each one that was paid for is finished. Of the others
//! the newest begins first: when there is a queue, the clients at its end have already given up.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use crate::env::channels::{OneshotSender, oneshot};
use crate::rt::runtime::breathe;

/// How far a handshake is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    First,
    Begun,
}

/// The turns of one core.
#[derive(Default)]
pub(super) struct Turns {
    taken: Cell<bool>,
    begun: RefCell<VecDeque<OneshotSender<Turn>>>,
    first: RefCell<Vec<OneshotSender<Turn>>>,
}

impl Turns {
    /// Waits for a turn.
    pub(super) async fn take(self: &Rc<Self>, stage: Stage) -> Turn {
        if !self.taken.replace(true) {
            return Turn(Some(Rc::clone(self)));
        }
        let (sender, turn) = oneshot();
        match stage {
            Stage::Begun => self.begun.borrow_mut().push_back(sender),
            Stage::First => {
                let mut first = self.first.borrow_mut();
                if first.len() == first.capacity() {
                    first.retain(|sender| !sender.is_closed());
                }
                first.push(sender);
            }
        }
        turn.await.expect("a turn is passed on until nobody waits")
    }

    fn next(&self) -> Option<OneshotSender<Turn>> {
        let begun = self.begun.borrow_mut().pop_front();
        begun.or_else(|| self.first.borrow_mut().pop())
    }
}

/// The right to compute. Dropping it passes it on.
pub(super) struct Turn(Option<Rc<Turns>>);

impl Turn {
    /// Lets the core look at its other sockets, and then passes the turn on.
    pub(super) async fn end(self) {
        breathe().await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(turns) = self.0.take() else { return };
        let mut turn = Self(Some(Rc::clone(&turns)));
        while let Some(next) = turns.next() {
            match next.send(turn) {
                Ok(()) => return,
                // That one has given up.
                Err(back) => turn = back,
            }
        }
        turn.0 = None;
        turns.taken.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::env::Clock;
    use crate::rt::clock::OsClock;
    use crate::rt::runtime::OsRt;

    #[test]
    fn begun_handshakes_go_first_and_then_the_newest() {
        let turns = Rc::new(Turns::default());
        let turn = turns.take(Stage::First).now_or_never().expect("nobody else is there");
        let take = |stage| Box::pin(turns.take(stage));
        let mut old = take(Stage::First);
        let mut gone = take(Stage::First);
        let mut new = take(Stage::First);
        let mut begun = take(Stage::Begun);
        for waiting in [&mut old, &mut gone, &mut new, &mut begun] {
            assert!(waiting.now_or_never().is_none());
        }
        drop(turn);
        let turn = begun.now_or_never().expect("its turn");
        assert!((&mut new).now_or_never().is_none());
        drop(turn);
        let turn = new.now_or_never().expect("its turn");
        drop(gone);
        drop(turn);
        // A turn that comes to a handshake that has given up goes on to the next.
        drop(old);
        assert!(turns.take(Stage::First).now_or_never().is_some());
    }

    #[test]
    fn a_core_does_other_things_between_two_steps() {
        const CROWD: u32 = 100;
        OsRt::run(async {
            let (turns, steps) = (Rc::new(Turns::default()), Rc::new(Cell::new(0)));
            for _ in 0..CROWD {
                let (turns, steps) = (Rc::clone(&turns), Rc::clone(&steps));
                drop(OsRt::spawn(async move {
                    let turn = turns.take(Stage::First).await;
                    let begun = OsClock.now();
                    while OsClock.now().since(begun) < Duration::from_millis(1) {}
                    steps.set(steps.get() + 1);
                    turn.end().await;
                }));
            }
            let mut most = 0;
            while steps.get() < CROWD {
                let before = steps.get();
                OsRt::sleep(Duration::from_micros(100)).await;
                most = most.max(steps.get() - before);
            }
            assert!(most <= 3, "{most} steps without a look at anything else");
        });
    }
}
