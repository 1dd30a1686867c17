//! Handshakes take turns on a thread beside their core, so that they delay no request.
//!
//! A handshake costs about a millisecond of processor time, or several milliseconds with a long RSA
//! key. Link tests make one every few seconds, and after a leader's death thousands of clients may come at
//! once. One handshake computes at a time, for one step.
//!
//! Handshakes that have begun go first, so that each one that was paid for is finished. Of the others
//! the newest begins first: when there is a queue, the clients at its end have already given up.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use crate::disk::helper::Helper;
use crate::env::channels::{OneshotSender, oneshot};

/// The steps that the thread is given at once, so that it need not wait for a busy core after each.
const TURNS_MAX: usize = 4;

/// How far a handshake is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    First,
    Begun,
}

/// The turns of one core.
#[derive(Default)]
pub(super) struct Turns {
    helper: OnceCell<Helper>,
    taken: Cell<usize>,
    begun: RefCell<VecDeque<OneshotSender<Turn>>>,
    first: RefCell<Vec<OneshotSender<Turn>>>,
}

impl Turns {
    /// Starts the thread at the first call.
    pub(super) fn helper(&self) -> &Helper {
        self.helper.get_or_init(|| Helper::start("handshakes"))
    }

    /// Runs one step of a handshake when its turn has come.
    pub(super) async fn compute<T: Send + 'static>(
        self: &Rc<Self>,
        stage: Stage,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let _turn = self.take(stage).await;
        self.helper().run(move || Ok(step())).await
    }

    /// Waits for a turn.
    async fn take(self: &Rc<Self>, stage: Stage) -> Turn {
        if self.taken.get() < TURNS_MAX {
            self.taken.update(|taken| taken + 1);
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
struct Turn(Option<Rc<Turns>>);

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
        turns.taken.update(|taken| taken - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::rt::runtime::OsRt;

    #[test]
    fn begun_handshakes_go_first_and_then_the_newest() {
        let turns = Rc::new(Turns::default());
        let _others = [(); TURNS_MAX - 1].map(|()| turns.take(Stage::First).now_or_never());
        let turn = turns.take(Stage::First).now_or_never().expect("one turn is left");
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
    fn a_core_goes_on_during_a_step() {
        OsRt::run(async {
            let (turns, (tell, told)) = (Rc::new(Turns::default()), std::sync::mpsc::channel());
            drop(OsRt::spawn(async move { tell.send(()) }));
            let step = move || told.recv_timeout(Duration::from_mins(1));
            assert_eq!(turns.compute(Stage::First, step).await.unwrap(), Ok(()));
        });
    }
}
