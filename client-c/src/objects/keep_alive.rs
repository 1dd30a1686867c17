//! Makes the client's thread stand still while the program's runtime does. See `leasehold_keep_alive`.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Unused,
    Until(Instant),
    Ended,
}

/// Until when a client's thread may work.
#[derive(Default)]
pub(crate) struct KeepAlive {
    state: Mutex<State>,
    changed: Condvar,
}

impl KeepAlive {
    /// Lets the thread run for good, so that it can end.
    pub(crate) fn end(&self) {
        *self.state() = State::Ended;
        self.changed.notify_one();
    }

    /// Lets the thread of this runtime work for so long.
    pub(super) fn extend_by(self: &Arc<Self>, time: Duration, runtime: &Handle) {
        if self.extend(Instant::now() + time) {
            runtime.spawn(enforce(Arc::clone(self)));
        }
    }

    /// Returns whether this was the first call.
    fn extend(&self, until: Instant) -> bool {
        let mut state = self.state();
        let before = *state;
        if !matches!(before, State::Ended) {
            *state = State::Until(until);
        }
        self.changed.notify_one();
        matches!(before, State::Unused)
    }

    /// Blocks the thread, and so all its tasks, while the program is overdue. Returns the next limit.
    fn wait(&self) -> Option<Instant> {
        let is_overdue = |it: &mut State| matches!(it, State::Until(at) if *at <= Instant::now());
        let state = self.changed.wait_while(self.state(), is_overdue);
        let State::Until(until) = *state.unwrap_or_else(PoisonError::into_inner) else {
            return None;
        };
        Some(until)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn enforce(keep_alive: Arc<KeepAlive>) {
    while let Some(until) = keep_alive.wait() {
        sleep_until(until).await;
    }
}
