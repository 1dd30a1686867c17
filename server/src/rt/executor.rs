//! The cores: one executor each, on its own thread, supervised from outside.
//!
//! Every executor has a pulse: a task that ticks and measures the delay of its ticks. A watchdog
//! thread ends the process if a pulse stops: a server that cannot run its tasks must not look
//! alive.

mod probe;
mod pulse;
mod watchdog;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::bounded;
use openraft_rt::AsyncRuntime;
use rustix::thread::{CpuSet, sched_getaffinity};

use super::runtime::{Io, OsRt};
pub use probe::{ProbeError, probe};
pub use pulse::CoreGauges;
use watchdog::Watchdog;

/// CPU placement of the cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CorePlacement {
    /// Placed by the kernel: best on small or shared machines.
    #[default]
    Unbound,
    /// Core *i* on the *i*-th of the CPUs that the process may use.
    Fixed,
}

/// Settings of the cores.
#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// CPU placement.
    pub placement: CorePlacement,
    /// What the cores use; `None` for `io_uring` where it works, and epoll elsewhere.
    pub io: Option<Io>,
    /// Whether idle cores poll instead of sleeping.
    pub polls: bool,
    /// A core without a tick for this long counts as stalled.
    pub stall_limit: Duration,
    /// Exit code of the process after a stall.
    pub stall_exit_code: i32,
}

impl ExecutorConfig {
    /// Returns the default settings, with the exit code that the caller documents.
    pub fn new(stall_exit_code: i32) -> Self {
        Self {
            placement: CorePlacement::default(),
            io: None,
            polls: false,
            stall_limit: Duration::from_secs(10),
            stall_exit_code,
        }
    }
}

/// What a core's main future learns about its core.
#[derive(Clone, Debug)]
pub struct Core {
    /// Number of the core, from 0.
    pub id: usize,
    /// Number of cores.
    pub count: usize,
    /// This core's gauges.
    pub gauges: Arc<CoreGauges>,
}

/// Why the cores did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// This machine does not permit `io_uring`.
    #[error(transparent)]
    Probe(#[from] ProbeError),
    /// An executor could not be started.
    #[error("cannot start core {core}: {reason}")]
    Executor {
        /// Number of the core.
        core: usize,
        /// The runtime's error.
        reason: io::Error,
    },
}

/// The core's main future panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("core {core} failed")]
pub struct CoreFailed {
    /// Number of the core.
    pub core: usize,
}

/// The running cores.
#[derive(Debug)]
pub struct Executors<R: Send + 'static> {
    cores: Vec<JoinHandle<Option<R>>>,
    gauges: Vec<Arc<CoreGauges>>,
    watchdog: Watchdog,
}

/// Starts one core for each element of `inputs`, which `body` turns into the core's main future.
/// Returns when all of them run. After an error some cores may continue to run, so the process
/// should end.
pub fn start<I, R, B, F>(
    config: &ExecutorConfig,
    inputs: Vec<I>,
    body: B,
) -> Result<Executors<R>, StartError>
where
    I: Send + 'static,
    R: Send + 'static,
    B: FnOnce(Core, I) -> F + Clone + Send + 'static,
    F: Future<Output = R> + 'static,
{
    let count = inputs.len();
    assert!(count > 0, "a server has at least one core");
    let io = choose(config.io, count)?;
    let demands_uring = config.io == Some(Io::Uring);
    let mut cores = Vec::new();
    let mut gauges = Vec::new();
    for (id, input) in inputs.into_iter().enumerate() {
        let core = Core { id, count, gauges: Arc::default() };
        gauges.push(Arc::clone(&core.gauges));
        let (config, body, (ready, started)) = (config.clone(), body.clone(), bounded(1));
        // The starting thread waits for `ready`; if it has given up, the result does not matter.
        let run = move || {
            let mut runtime = open(&config, io, id).map_err(|error| ready.send(Err(error))).ok()?;
            Some(runtime.block_on(async move {
                let _retiring = pulse::Retiring::new(&core.gauges);
                drop(OsRt::spawn(pulse::run(Arc::clone(&core.gauges))));
                if config.polls {
                    super::polling::start();
                }
                let _ = ready.send(Ok(()));
                body(core, input).await
            }))
        };
        cores.push(crate::threads::spawn(format!("core-{id}"), run));
        let started = started.recv().unwrap_or_else(|_| Err(io::Error::other("it ended at once")));
        started.map_err(|reason| match reason.kind() {
            io::ErrorKind::OutOfMemory if demands_uring => ProbeError::OutOfMemory.into(),
            _ => StartError::Executor { core: id, reason },
        })?;
    }
    let watchdog = Watchdog::start(gauges.clone(), config.stall_limit, config.stall_exit_code);
    Ok(Executors { cores, gauges, watchdog })
}

/// Decides what `cores` cores use. Fails only if `io_uring` is demanded.
fn choose(demanded: Option<Io>, cores: usize) -> Result<Io, ProbeError> {
    match demanded {
        Some(Io::Epoll) => Ok(Io::Epoll),
        Some(Io::Uring) => probe(cores).map(|()| Io::Uring),
        None => Ok(probe(cores).map_or_else(|error| fall_back(&error), |()| Io::Uring)),
    }
}

fn fall_back(why: &dyn std::fmt::Display) -> Io {
    tracing::info!("using epoll instead of io_uring: {why}");
    Io::Epoll
}

/// Creates the runtime of a core. `io_uring` can still fail after the probe, because the limit of
/// locked memory counts the rings of all processes of a user.
fn open(config: &ExecutorConfig, io: Io, core: usize) -> io::Result<OsRt> {
    let cpu = (config.placement == CorePlacement::Fixed).then(|| allowed_cpu(core)).transpose()?;
    match OsRt::open(io, cpu) {
        Err(error) if io == Io::Uring && config.io.is_none() => OsRt::open(fall_back(&error), cpu),
        opened => opened,
    }
}

/// Returns the CPU for a core, whose thread must not be bound yet. `taskset`, systemd and containers
/// may allow any set of CPUs.
fn allowed_cpu(core: usize) -> io::Result<usize> {
    let allowed = sched_getaffinity(None)?;
    let cpu = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).nth(core);
    cpu.ok_or_else(|| io::Error::other("the process may use fewer CPUs than it has cores"))
}

impl<R: Send + 'static> Executors<R> {
    /// Returns the gauges of each core, in the order of the cores.
    pub fn gauges(&self) -> &[Arc<CoreGauges>] {
        &self.gauges
    }

    /// Waits until every core's main future has returned.
    pub fn join(self) -> Vec<Result<R, CoreFailed>> {
        let joined = |(core, handle): (usize, JoinHandle<Option<R>>)| {
            handle.join().ok().flatten().ok_or(CoreFailed { core })
        };
        let results = self.cores.into_iter().enumerate().map(joined).collect();
        drop(self.watchdog);
        results
    }
}

#[cfg(test)]
mod tests;
