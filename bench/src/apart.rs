//! Keeps a load generator from starving the nodes: real clients have machines of their own.

use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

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
        pin_to(last)?;
        Ok(Self { allowed, first, last })
    }

    /// Runs `start` on the first processor, so that the nodes that it starts stay there.
    pub(crate) fn beside_nodes<T>(&self, start: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        pin_to(self.first)?;
        let started = start();
        pin_to(self.last)?;
        started
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        sched_setaffinity(None, &self.allowed).expect("the thread had these processors before");
    }
}

fn pin_to(cpu: usize) -> io::Result<()> {
    let mut only = CpuSet::new();
    only.set(cpu);
    Ok(sched_setaffinity(None, &only)?)
}
