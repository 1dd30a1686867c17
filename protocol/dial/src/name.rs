//! One name: its look-ups, and those who wait for them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use crate::addresses::Addresses;
use crate::table;

/// A look-up that takes longer is logged.
const SLOW: Duration = Duration::from_secs(1);
/// For how long an answer is good enough for a caller that cannot recognise its peer. Later the
/// address may belong to another cluster.
const RECENT: Duration = Duration::from_secs(30);

type Resolver = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// Starts a thread with this name and this work.
pub type Spawn = Arc<dyn Fn(&str, Box<dyn FnOnce() + Send>) -> io::Result<()> + Send + Sync>;

/// `HOST:PORT` with a host name, and what this process knows about it.
#[derive(Clone)]
pub struct Name {
    shared: Arc<Shared>,
    spawn: Spawn,
    pause: Duration,
}

struct Shared {
    text: String,
    resolver: Resolver,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) addresses: Addresses,
    pub(crate) is_looking_up: bool,
    answered_at: Option<Instant>,
    asked_at: Option<Instant>,
    /// Why the last look-up failed.
    error: Option<String>,
    was_slow: bool,
    waiters: BTreeMap<u64, Waker>,
    last_waiter: u64,
}

/// What is wrong with the look-ups of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NameError {
    /// The last one failed, with the resolver's words.
    Failed(String),
    /// The present one has not ended.
    Pending,
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(why) => write!(f, "the name cannot be resolved: {why}"),
            Self::Pending => f.write_str("the name is not resolved yet: DNS has not answered"),
        }
    }
}

impl State {
    pub(crate) fn error(&self) -> Option<NameError> {
        let failed = self.error.clone().map(NameError::Failed);
        failed.or_else(|| self.is_looking_up.then_some(NameError::Pending))
    }

    pub(crate) fn has_recent_answer(&self) -> bool {
        self.answered_at.is_some_and(|at| at.elapsed() < RECENT)
    }
}

impl Name {
    /// Returns the name that `addr` is, or `None` for `IP:PORT`. Starts no look-up.
    pub fn of(addr: &str) -> Option<Self> {
        let system = |text: &str| text.to_socket_addrs().map(Iterator::collect);
        let new = || Self::new(addr, Box::new(system));
        addr.parse::<SocketAddr>().is_err().then(|| table::entry(addr, new))
    }

    pub(crate) fn new(text: &str, resolver: Resolver) -> Self {
        let shared = Arc::new(Shared { text: text.to_owned(), resolver, state: Mutex::default() });
        let spawn: Spawn =
            Arc::new(|name, work| thread::Builder::new().name(name.into()).spawn(work).map(drop));
        Self { shared, spawn, pause: Duration::ZERO }
    }

    /// Returns the same name, whose look-ups get their threads from `spawn`.
    #[must_use]
    pub fn with_spawn(self, spawn: Spawn) -> Self {
        Self { spawn, ..self }
    }

    /// Returns the same name, which is looked up at most once in this time.
    #[must_use]
    pub fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    pub(crate) fn text(&self) -> &str {
        &self.shared.text
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        // The state is valid at every step.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a look-up if none has succeeded yet, so that an address is known before it is needed.
    pub fn prefetch(&self) {
        if self.state().answered_at.is_none() {
            self.look_up();
        }
    }

    /// Records that the peer with this name has connected from `ip`. That address is tried after the
    /// others: it is right if the peer has moved before its name, and wrong behind NAT.
    pub fn seen_at(&self, ip: IpAddr) {
        let port = self.text().rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        if let Some(port) = port {
            self.change(|state| state.addresses.set_seen((ip.to_canonical(), port).into()));
        }
    }

    /// Returns where the peer listens, if that is known: at the address that last worked, unless the
    /// peer has moved since, or else at the address of its name from which it has connected.
    pub fn current_address(&self) -> Option<SocketAddr> {
        self.state().addresses.current()
    }

    /// Returns why there is no recent answer, if a look-up was started.
    pub fn error(&self) -> Option<NameError> {
        let state = self.state();
        state.error().filter(|_| !state.has_recent_answer())
    }

    /// Returns a recent answer, or else waits for a look-up, however long it takes.
    pub async fn addresses(&self) -> Result<Vec<SocketAddr>, NameError> {
        if !self.state().has_recent_answer() {
            self.look_up();
        }
        let waiter = self.waiter();
        poll_fn(|cx| {
            let state = waiter.state(cx);
            if state.has_recent_answer() {
                Poll::Ready(Ok(state.addresses.answer().to_vec()))
            } else if state.is_looking_up {
                Poll::Pending
            } else {
                Poll::Ready(Err(state.error().unwrap_or(NameError::Pending)))
            }
        })
        .await
    }

    /// Starts a look-up and returns true, unless one is under way or too recent.
    pub(crate) fn look_up(&self) -> bool {
        let (name, began, mut state) = (self.clone(), now(), self.state());
        if state.is_looking_up || state.asked_at.is_some_and(|at| at.elapsed() < self.pause) {
            return false;
        }
        (state.is_looking_up, state.asked_at) = (true, Some(began));
        drop(state);
        let work = move || name.finish((name.shared.resolver)(name.text()), began);
        // Not on a shared pool: a runtime waits for its pool when it ends, and other work needs it.
        if let Err(error) = (self.spawn)("leasehold-dns", Box::new(work)) {
            self.finish(Err(io::Error::other(format!("no thread for it: {error}"))), began);
        }
        true
    }

    fn finish(&self, result: io::Result<Vec<SocketAddr>>, began: Instant) {
        let result = match result {
            Ok(answer) if answer.is_empty() => Err("it has no address".to_owned()),
            Ok(answer) => Ok(answer),
            Err(error) => Err(reason(&error)),
        };
        let (error, took) = (result.as_ref().err().cloned(), began.elapsed());
        let is_slow = took > SLOW;
        let (had_failed, was_slow) = self.change(|state| {
            let before = (state.error.is_some(), state.was_slow);
            (state.is_looking_up, state.was_slow) = (false, is_slow);
            state.error.clone_from(&error);
            if let Ok(answer) = result {
                state.addresses.set_answer(answer);
                state.answered_at = Some(now());
            }
            before
        });
        // Only changes are logged. Known addresses hide these faults from everybody else.
        let (name, took_ms) = (self.text(), took.as_millis());
        match error {
            Some(why) if !had_failed => tracing::warn!(name, "{}", NameError::Failed(why)),
            None if is_slow && (had_failed || !was_slow) => {
                tracing::warn!(name, "the name was resolved only after {took_ms} ms");
            }
            None if !is_slow && (had_failed || was_slow) => {
                tracing::info!(name, "the name is resolved normally again");
            }
            _ => {}
        }
    }

    /// Changes the state, and wakes all waiters after the lock is released.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        waiters.into_values().for_each(Waker::wake);
        result
    }

    pub(crate) fn waiter(&self) -> Waiter<'_> {
        let mut state = self.state();
        state.last_waiter += 1;
        Waiter { name: self, id: state.last_waiter }
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().fmt(f)
    }
}

/// A task's place among those who wait for news of a name. It leaves nothing behind, even if the
/// look-up never ends.
pub(crate) struct Waiter<'a> {
    name: &'a Name,
    id: u64,
}

impl Waiter<'_> {
    /// Returns the state. The task is woken when there may be a new address.
    pub(crate) fn state(&self, cx: &Context<'_>) -> MutexGuard<'_, State> {
        let mut state = self.name.state();
        state.waiters.insert(self.id, cx.waker().clone());
        state
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let _waker = self.name.state().waiters.remove(&self.id);
    }
}

#[expect(clippy::disallowed_methods, reason = "look-ups are never simulated")]
fn now() -> Instant {
    Instant::now()
}

/// The resolver's own words.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.strip_prefix("failed to lookup address information: ").unwrap_or(&text).to_owned()
}
