//! Handshakes take turns with the other tasks of their thread, so that they delay no renewal.
//!
//! A step of a TLS handshake computes for about a millisecond. After a failover, hundreds may be ready at once,
//! and a renewal would wait behind all of them. So after each turn of steps, the runtime polls its sockets and
//! timers, and runs the tasks that are ready. The next turn is about as long as that took, and at least one step.
//! With always one step, the handshakes on a busy runtime would run out of time.

use std::cell::RefCell;
use std::mem::replace;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::Instant;

/// What a step computes for, roughly.
const STEP: Duration = Duration::from_millis(1);

thread_local! {
    /// A thread may drive several runtimes alternately. One that rests must not keep the turn from the others.
    static TURNS: RefCell<Option<(Id, Arc<Turns>)>> = const { RefCell::new(None) };
}

/// Drives a handshake, with each of its steps in a turn. It must run on a Tokio runtime.
pub async fn in_turns<F: Future>(handshake: F) -> F::Output {
    let mut handshake = pin!(handshake);
    let can_go_on = Arc::new(Signal(Notify::new()));
    let waker = Waker::from(Arc::clone(&can_go_on));
    loop {
        let step = || handshake.as_mut().poll(&mut Context::from_waker(&waker));
        match Turns::of_this_thread().compute(step).await {
            Poll::Ready(output) => return output,
            Poll::Pending => can_go_on.0.notified().await,
        }
    }
}

/// The steps of one thread. Each step that is ready holds a reference.
struct Turns {
    /// One for each step of the current turn. A turn begins with one, and its first step adds the others.
    permits: Semaphore,
    /// The steps of the current turn that have not been computed, whether or not they have their permit.
    steps_left: AtomicUsize,
    /// When the last turn ended, until the next one begins.
    paused_at: Mutex<Option<Instant>>,
}

impl Turns {
    fn new() -> Arc<Self> {
        let (permits, steps_left) = (Semaphore::new(1), AtomicUsize::new(1));
        Arc::new(Self { permits, steps_left, paused_at: Mutex::default() })
    }

    fn of_this_thread() -> Arc<Self> {
        let runtime = Handle::current().id();
        let shared = TURNS.try_with(|known| {
            let mut known = known.borrow_mut();
            known.take_if(|(owner, _)| *owner != runtime);
            Arc::clone(&known.get_or_insert_with(|| (runtime, Self::new())).1)
        });
        // While the thread ends, a handshake waits for nobody.
        shared.unwrap_or_else(|_| Self::new())
    }

    async fn compute<T>(self: Arc<Self>, step: impl FnOnce() -> T) -> T {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        if let Some(pause) = self.set_paused_at(None).map(|at| at.elapsed()) {
            let earned = pause.div_duration_f32(STEP) as usize;
            // Permits that nobody needs now would let a later crowd through at once. Neither this step nor
            // the thread waits.
            let waiting = Arc::strong_count(&self).saturating_sub(2);
            self.allow(earned.min(waiting));
        }
        let output = step();
        permit.forget();
        let ends_the_turn = self.steps_left.fetch_sub(1, Ordering::AcqRel) == 1;
        if ends_the_turn {
            self.set_paused_at(Some(Instant::now()));
            let _pause = Pause(self);
            yield_now().await;
        }
        output
    }

    fn allow(&self, steps: usize) {
        self.steps_left.fetch_add(steps, Ordering::AcqRel);
        self.permits.add_permits(steps);
    }

    /// Returns the previous value.
    fn set_paused_at(&self, at: Option<Instant>) -> Option<Instant> {
        replace(&mut self.paused_at.lock().unwrap_or_else(PoisonError::into_inner), at)
    }
}

/// Dropping it permits the next turn, so a cancelled handshake blocks no other.
struct Pause(Arc<Turns>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.allow(1);
    }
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
    use std::thread::sleep;

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_current_thread().build().unwrap()
    }

    fn has_turn() -> bool {
        Turns::of_this_thread().permits.available_permits() > 0
    }

    const CROWD: usize = 300;

    /// Runs a crowd of steps beside a task that calls `work` whenever it is polled. Returns how many steps ran
    /// before each of these polls.
    async fn steps_between_polls(work: fn()) -> Vec<usize> {
        let steps = Arc::new(AtomicUsize::new(0));
        for _ in 0..CROWD {
            let steps = Arc::clone(&steps);
            tokio::spawn(in_turns(async move { steps.fetch_add(1, Ordering::Relaxed) }));
        }
        let other_task = tokio::spawn(async move {
            let mut counts = Vec::new();
            while counts.iter().sum::<usize>() < CROWD {
                counts.push(steps.swap(0, Ordering::Relaxed));
                work();
                yield_now().await;
            }
            counts
        });
        other_task.await.unwrap()
    }

    #[test]
    fn another_task_runs_between_the_steps_of_a_crowd() {
        let started = Instant::now();
        let counts = runtime().block_on(steps_between_polls(|| ()));
        // A thread that had to wait for its CPU has earned more steps.
        let earned = started.elapsed().div_duration_f32(STEP) as usize;
        let beyond_two: usize = counts.iter().map(|steps| steps.saturating_sub(2)).sum();
        assert!(beyond_two <= earned, "{counts:?}");
    }

    #[test]
    fn a_busy_runtime_leaves_handshakes_their_share() {
        let counts = runtime().block_on(steps_between_polls(|| sleep(20 * STEP)));
        assert!(counts.len() < CROWD / 5, "{counts:?}");
    }

    #[test]
    fn a_long_pause_earns_nothing_for_a_later_crowd() {
        runtime().block_on(async {
            in_turns(async {}).await;
            sleep(50 * STEP);
            in_turns(async {}).await;
            assert_eq!(Turns::of_this_thread().permits.available_permits(), 1);
        });
    }

    #[test]
    fn a_handshake_that_is_cancelled_between_two_turns_blocks_no_other() {
        runtime().block_on(async {
            let mut cancelled = Box::pin(in_turns(async {}));
            assert!(cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert!(!has_turn());
            drop(cancelled);
            assert!(has_turn());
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
            assert!(!has_turn(), "one of them has the turn");
        });
        runtime().block_on(async { assert!(has_turn()) });
    }
}
