//! Starts the library's threads where the program's own cannot starve them.
//!
//! `placement` decides, and `system` reads and sets. The creator places a new thread from outside, so
//! that thread need not run anywhere first, and the creator never waits for it.

#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux has such layouts"))]
mod placement;
#[cfg_attr(not(target_os = "linux"), path = "threads/elsewhere.rs")]
mod system;

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{Builder, JoinHandle};

use leasehold_dial::Name;
use leasehold_input::show;
use leasehold_protocol::error::ErrorCode;

pub(crate) use self::placement::{Cpus, PRIORITY_MAX, Place, Settings};
use self::placement::{Plan, can_starve};
pub(crate) use self::system::ThreadId;
use crate::config::Config;
use crate::error::{Error, invalid_config};

thread_local! {
    /// Has no destructor, so it can be read while the thread ends.
    static IS_OURS: Cell<bool> = const { Cell::new(false) };
}

/// Whether any client's threads inherit. That also goes for the threads that belong to no client.
static SOME_CLIENT_INHERITS: AtomicBool = AtomicBool::new(false);

/// The parts of a plan of which the kernel has accepted nothing.
#[derive(Clone, Copy, Debug, Default)]
struct Refused {
    cpus: bool,
    policy: bool,
}

/// Starts the threads of one client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Threads(Arc<Settings>);

impl Threads {
    /// Fails if the process may not use the CPUs or the priority that the program has named.
    pub(crate) fn of(config: &Config) -> Result<Self, Error> {
        let threads = Self(Arc::new(config.scheduling.settings()?));
        let Settings { cpus, priority, inherits } = &*threads.0;
        SOME_CLIENT_INHERITS.fetch_or(*inherits, Ordering::Relaxed);
        if cpus.is_none() && priority.is_none() {
            return Ok(threads);
        }
        // Only the kernel knows what the process may use, so a thread without work tries it.
        let trial = start("leasehold-trial", &threads.plan(), || ());
        let (_, refused) = trial.map_err(|error| no_thread(&error))?;
        let text = match (cpus, priority) {
            (Some(cpus), _) if refused.cpus => {
                let (name, cpus) = (config.scheduling.name_of_cpus(), Vec::from_iter(cpus));
                format!("{name}: this process may use none of the CPUs {cpus:?}")
            }
            (_, Some(priority)) if refused.policy => {
                let name = config.scheduling.name_of_priority();
                format!("{name}: priority {priority} needs `ulimit -r {priority}` or CAP_SYS_NICE")
            }
            _ => return Ok(threads),
        };
        Err(invalid_config(show::brief(&text)))
    }

    pub(crate) fn spawn(
        &self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        start(name, &self.plan(), work).map(|(thread, _)| thread)
    }

    fn plan(&self) -> Plan {
        // A thread of the library has been placed already, and passes that on.
        if is_ours() { Plan::default() } else { placement::plan(&system::layout(), &self.0) }
    }

    /// Returns the name that `addr` is, with its look-ups on these threads; `None` for `IP:PORT`.
    pub(crate) fn name_of(&self, addr: &str) -> Option<Name> {
        let (name, threads) = (Name::of(addr)?, self.clone());
        Some(name.with_spawn(Arc::new(move |name, work| threads.spawn(name, work).map(drop))))
    }

    /// Makes the calling thread run like `model`, as far as the system and the settings allow that.
    pub(crate) fn place_like(&self, model: ThreadId) {
        if !self.0.inherits || self.0.cpus.is_some() || self.0.priority.is_some() {
            system::apply_here(&placement::plan_like(system::place_of(model), &callers_place()));
        }
    }
}

/// Starts a thread that runs whenever the calling thread could, wherever the clients' threads are.
pub(crate) fn spawn_beside_caller(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let inherits = SOME_CLIENT_INHERITS.load(Ordering::Relaxed);
    let settings = Settings { inherits, ..Settings::default() };
    start(name, &placement::plan_beside_creator(&system::layout(), &settings), work).map(drop)
}

fn start(
    name: &str,
    plan: &Plan,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<(JoinHandle<()>, Refused)> {
    let (_placing, placed) = mpsc::sync_channel::<()>(0);
    let thread = Builder::new().name(name.to_owned()).spawn(move || {
        IS_OURS.set(true);
        crate::users::exempt_this_thread();
        // If this thread had ended, some C libraries would place its creator instead.
        let _ = placed.recv();
        work();
    })?;
    let refused = system::apply(plan, &thread);
    Ok((thread, refused))
}

/// Returns whether the library has started the calling thread.
pub(crate) fn is_ours() -> bool {
    IS_OURS.get()
}

/// Returns how the calling thread is scheduled.
pub(crate) fn callers_place() -> Place {
    system::place_of(ThreadId::current())
}

pub(crate) fn caller_is_real_time() -> bool {
    callers_place().policy.is_real_time()
}

/// See `Client::shares_cpu`.
pub(crate) fn caller_can_starve(thread: ThreadId) -> bool {
    can_starve(&system::reach_of(ThreadId::current()), &system::reach_of(thread))
}

pub(crate) fn no_thread(error: &io::Error) -> Error {
    let limits = if error.kind() == io::ErrorKind::WouldBlock {
        "; raise the limit of threads (`ulimit -u`), or after mlockall that of locked memory \
         (`ulimit -l`)"
    } else {
        ""
    };
    let text = format!("the client's thread could not be started: {error}{limits}");
    Error::new(ErrorCode::INTERNAL, text)
}
