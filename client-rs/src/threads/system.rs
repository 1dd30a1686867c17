//! The CPUs and scheduling policies of Linux.
#![allow(unsafe_code, reason = "rustix has no scheduling policies, and Rust no constructors")]

use std::sync::OnceLock;

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Linux keeps CPUs only for each thread, and a program may pin its main thread too. So the CPUs of
/// the process are read when the library is loaded, which is usually before `main`.
static AT_LOAD: OnceLock<Vec<usize>> = OnceLock::new();

// SAFETY: the loader calls each function in this section once, and ignores its lack of parameters.
#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

extern "C" fn on_load() {
    AT_LOAD.get_or_init(|| cpus_of(Some(getpid())));
}

fn cpus_of(thread: Option<Pid>) -> Vec<usize> {
    let set = sched_getaffinity(thread).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

/// Returns the CPUs that the main thread had when the library was loaded.
pub(super) fn process_cpus() -> Vec<usize> {
    // A static library's object file is linked only if something refers to it.
    std::hint::black_box(&ON_LOAD)();
    AT_LOAD.get().cloned().unwrap_or_default()
}

pub(super) fn own_cpus() -> Vec<usize> {
    cpus_of(None)
}

/// The thread stays where it is if it may use none of these CPUs.
pub(super) fn move_to(cpus: &[usize]) {
    let mut set = CpuSet::new();
    cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(*cpu));
    let _ = sched_setaffinity(None, &set);
}

/// Asks the kernel itself, because glibc remembers an outdated policy and musl has no wrapper.
fn policy() -> libc::c_int {
    // SAFETY: this system call takes no pointer.
    let policy = unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) };
    policy as libc::c_int & !libc::SCHED_RESET_ON_FORK
}

pub(super) fn is_real_time() -> bool {
    matches!(policy(), libc::SCHED_FIFO | libc::SCHED_RR | libc::SCHED_DEADLINE)
}

pub(super) fn use_ordinary_policy() {
    // A sandbox may punish the attempt to set a policy, so none is set without need.
    if policy() > libc::SCHED_OTHER {
        // SAFETY: the parameters consist of integers, and are valid during the call.
        unsafe {
            let parameters: libc::sched_param = std::mem::zeroed();
            let thread = libc::pthread_self();
            libc::pthread_setschedparam(thread, libc::SCHED_OTHER, &raw const parameters);
        }
    }
}
