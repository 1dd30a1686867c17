//! Where the library's threads run.
//!
//! A new thread inherits its creator's CPUs and scheduling policy. Beside a creator that is pinned and
//! spins at a real-time priority, it would never run, and no lease would be renewed. So each thread
//! first takes the ordinary policy, and the CPUs that were named or else those of the process.

#[cfg_attr(not(target_os = "linux"), path = "threads/elsewhere.rs")]
mod system;

use std::io;
use std::sync::{Arc, mpsc};
use std::thread::{Builder, JoinHandle};

use leasehold_dial::Name;
use leasehold_protocol::error::ErrorCode;

use crate::config::Config;
use crate::error::{Error, invalid_config};

/// Starts the threads of one client.
#[derive(Clone, Debug)]
pub(crate) struct Threads {
    /// Empty if they are unknown.
    cpus: Arc<[usize]>,
}

impl Threads {
    /// Fails if the process may use none of the CPUs that were named.
    pub(crate) fn of(config: &Config) -> Result<Self, Error> {
        let Some(named) = config.named_cpus()? else {
            return Ok(Self { cpus: system::process_cpus().into() });
        };
        // Only the kernel knows which of them the process may use, so a thread tries them.
        let threads = Self { cpus: named.as_slice().into() };
        let trial =
            threads.spawn("leasehold-cpus", system::own_cpus).map_err(|it| no_thread(&it))?;
        let mut cpus = trial.join().unwrap_or_default();
        cpus.retain(|cpu| named.contains(cpu));
        if cpus.is_empty() && cfg!(target_os = "linux") {
            let text = format!("cpus: this process may use none of the CPUs {named:?}");
            return Err(invalid_config(leasehold_input::show::brief(&text)));
        }
        Ok(Self { cpus: cpus.into() })
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let (threads, (unplaced, placed)) = (self.clone(), mpsc::sync_channel::<()>(0));
        let thread = Builder::new().name(name.to_owned()).spawn(move || {
            threads.place_current();
            drop(unplaced);
            work()
        })?;
        // The thread can leave a real-time creator's CPU only while that creator sleeps.
        if system::is_real_time() {
            let _ = placed.recv();
        }
        Ok(thread)
    }

    /// Returns the name that `addr` is, with its look-ups on these threads; `None` for `IP:PORT`.
    pub(crate) fn name_of(&self, addr: &str) -> Option<Name> {
        let (name, threads) = (Name::of(addr)?, self.clone());
        Some(name.with_spawn(Arc::new(move |name, work| threads.spawn(name, work).map(drop))))
    }

    /// Makes the calling thread run like the library's own, as far as the system allows that.
    pub(crate) fn place_current(&self) {
        // A thread that has never chosen its CPUs follows later changes of its control group.
        let inherited = system::own_cpus();
        if *self.cpus != *inherited {
            // The kernel never moves a thread away from an isolated CPU that it may use.
            let others = self.cpus.iter().filter(|cpu| !inherited.contains(cpu));
            system::move_to(&others.copied().collect::<Vec<_>>());
            system::move_to(&self.cpus);
        }
        system::use_ordinary_policy();
    }

    /// See `Client::shares_cpu`.
    pub(crate) fn depend_on_caller(&self) -> bool {
        matches!(*self.cpus, [only] if system::is_real_time() && system::own_cpus().contains(&only))
    }
}

pub(crate) fn no_thread(error: &io::Error) -> Error {
    Error::new(ErrorCode::INTERNAL, format!("the client's thread could not be started: {error}"))
}
