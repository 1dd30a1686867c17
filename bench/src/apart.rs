//! Keeps a load generator from starving the nodes: real clients have machines of their own.

use std::io;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

/// Keeps the calling thread on the last processor until it is dropped. Whatever the thread starts inherits that
/// processor.
pub(crate) struct Apart {
    allowed: CpuSet,
    first: usize,
    last: usize,
}

impl Apart {
    pub(crate) fn new() -> io::Result<Self> {
        let allowed = sched_getaffinity(None)?;
        let mut cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
        let first = cpus.next().expect("this thread runs");
        let last = cpus.next_back().unwrap_or(first);
        pin_thread(None, last)?;
        Ok(Self { allowed, first, last })
    }

    /// Runs `start` on the first processor, so that the nodes that it starts stay there.
    pub(crate) fn beside_nodes<T>(&self, start: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        pin_thread(None, self.first)?;
        let started = start();
        pin_thread(None, self.last)?;
        started
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        sched_setaffinity(None, &self.allowed).expect("the thread had these processors before");
    }
}

/// Moves the nodes' processes to the first processor, and runs `measure` on the last one.
pub(crate) fn apart_from<T>(
    nodes: impl IntoIterator<Item = u32>,
    measure: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let apart = Apart::new()?;
    nodes.into_iter().try_for_each(|pid| pin_process(pid, apart.first))?;
    measure()
}

fn pin_thread(thread: Option<Pid>, cpu: usize) -> io::Result<()> {
    let mut only = CpuSet::new();
    only.set(cpu);
    Ok(sched_setaffinity(thread, &only)?)
}

fn pin_process(pid: u32, cpu: usize) -> io::Result<()> {
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = task?.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
        // The thread may have ended, and the kernel's own cannot be moved.
        let _ = pin_thread(Some(thread.expect("a task is named by its id")), cpu);
    }
    Ok(())
}
