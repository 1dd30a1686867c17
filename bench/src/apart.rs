//! Keeps a load generator from starving the nodes: real clients have machines of their own.

use std::io;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

/// Moves the nodes' processes to the first processor, and runs `measure` on the last one. Whatever `measure`
/// starts inherits that processor.
pub(crate) fn apart_from<T>(
    nodes: impl IntoIterator<Item = u32>,
    measure: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let allowed = sched_getaffinity(None)?;
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let first = cpus.next().expect("this thread runs");
    for pid in nodes {
        pin_process(pid, first)?;
    }
    pin_thread(None, cpus.next_back().unwrap_or(first))?;
    let measured = measure();
    sched_setaffinity(None, &allowed)?;
    measured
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
