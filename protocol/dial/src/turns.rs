//! Handshakes take turns with the other tasks of their thread, so that they delay no renewal.
//!
//! A step of a TLS handshake computes for about a millisecond. After a failover, hundreds may be ready at once,
//! and a renewal would wait behind all of them. So one step runs at a time, and before the next one the runtime
//! polls its sockets and timers, and runs the tasks that are ready.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use tokio::runtime::{Handle, Id};
use tokio::sync::{Mutex, Notify};
use tokio::task::yield_now;

/// Whoever holds it may compute a step.
type Turn = Arc<Mutex<()>>;

thread_local! {
    /// A thread may drive several runtimes alternately. One that rests must not keep the turn from the others.
    static TURN: RefCell<Option<(Id, Turn)>> = const { RefCell::new(None) };
}

/// Drives a handshake, with each of its steps in a turn. It must run on a Tokio runtime.
pub async fn in_turns<F: Future>(handshake: F) -> F::Output {
    let mut handshake = pin!(handshake);
    let can_go_on = Arc::new(Signal(Notify::new()));
    let waker = Waker::from(Arc::clone(&can_go_on));
    loop {
        let turn = turn_of_this_thread().lock_owned().await;
        let step = handshake.as_mut().poll(&mut Context::from_waker(&waker));
        yield_now().await;
        drop(turn);
        match step {
            Poll::Ready(output) => return output,
            Poll::Pending => can_go_on.0.notified().await,
        }
    }
}

fn turn_of_this_thread() -> Turn {
    let runtime = Handle::current().id();
    let shared = TURN.try_with(|known| {
        let mut known = known.borrow_mut();
        known.take_if(|(owner, _)| *owner != runtime);
        Arc::clone(&known.get_or_insert_with(|| (runtime, Turn::default())).1)
    });
    // While the thread ends, a handshake waits for nobody.
    shared.unwrap_or_default()
}

/// Tells the wake-ups of a handshake from those of its turn.
struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_current_thread().build().unwrap()
    }

    #[test]
    fn another_task_runs_between_the_steps_of_a_crowd() {
        const CROWD: usize = 300;
        static STEPS: AtomicUsize = AtomicUsize::new(0);
        runtime().block_on(async {
            for _ in 0..CROWD {
                tokio::spawn(in_turns(async { STEPS.fetch_add(1, Ordering::Relaxed) }));
            }
            let renewals = tokio::spawn(async {
                let mut seen = 0;
                while seen < CROWD {
                    let steps = STEPS.load(Ordering::Relaxed);
                    assert!(steps - seen <= 2, "it waited for {} steps", steps - seen);
                    seen = steps;
                    yield_now().await;
                }
            });
            renewals.await.unwrap();
        });
    }

    #[test]
    fn a_handshake_that_waits_for_its_peer_keeps_no_turn() {
        runtime().block_on(async {
            let (answer, answered) = tokio::sync::oneshot::channel();
            let waiting = tokio::spawn(in_turns(answered));
            yield_now().await;
            in_turns(async { answer.send(7) }).await.unwrap();
            assert_eq!(waiting.await.unwrap(), Ok(7));
        });
    }

    #[test]
    fn a_runtime_that_rests_keeps_no_turn_from_another() {
        let resting = runtime();
        resting.block_on(async {
            for _ in 0..10 {
                tokio::spawn(in_turns(pending::<()>()));
            }
            yield_now().await;
            assert!(turn_of_this_thread().try_lock().is_err(), "one of them has the turn");
        });
        runtime().block_on(async { assert!(turn_of_this_thread().try_lock().is_ok()) });
    }
}
