//! Makes the client's thread stand still while the program's runtime does. See `leasehold_keep_alive`.

use std::ffi::c_int;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::border::{self, ErrorReport};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::Handle;

const FOR_MS_MIN: u32 = 100;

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

#[unsafe(no_mangle)]
extern "C" fn leasehold_keep_alive(
    client: Handle<Client>,
    for_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let Some(ms) = u32::try_from(for_ms).ok().filter(|ms| *ms >= FOR_MS_MIN) else {
            let text = format!("for_ms is {for_ms}; it must be {FOR_MS_MIN} to {}", u32::MAX);
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        };
        let client = Client::usable(client)?;
        if client.keep_alive.extend(Instant::now() + Duration::from_millis(ms.into())) {
            client.worker.runtime().spawn(enforce(Arc::clone(&client.keep_alive)));
        }
        Ok(())
    })
}
