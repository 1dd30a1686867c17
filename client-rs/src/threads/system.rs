//! Reads and sets the CPUs and scheduling policies of Linux.
#![allow(unsafe_code, reason = "rustix has no scheduling policies, and Rust no constructors")]

use std::fs;
use std::os::unix::thread::JoinHandleExt as _;
use std::sync::OnceLock;
use std::thread::JoinHandle;

use rustix::process::{Pid, getpid};
use rustix::thread::{
    CpuSet, SecureComputingMode, gettid, sched_getaffinity, secure_computing_mode,
};

use super::Refused;
use super::placement::{Cpus, Layout, Place, Plan, Policy, reachable};
use crate::config::cpus;

/// The kernel's id of a thread of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ThreadId(Pid);

impl ThreadId {
    pub(crate) fn current() -> Self {
        Self(gettid())
    }
}

/// Linux schedules only threads, and a program may pin its main thread too. So what the process started
/// with is read when the library is loaded, which is usually before `main`.
static AT_LOAD: OnceLock<Place> = OnceLock::new();

// SAFETY: the loader calls each function in this section once, and ignores its lack of parameters.
#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

extern "C" fn on_load() {
    AT_LOAD.get_or_init(|| place_of(ThreadId(getpid())));
}

/// Returns the present layout, with the calling thread as the creator.
pub(super) fn layout() -> Layout {
    // A static library's object file is linked only if something refers to it.
    std::hint::black_box(&ON_LOAD)();
    let mut layout = Layout {
        start: AT_LOAD.get().cloned().unwrap_or_default(),
        creator: place_of(ThreadId::current()),
        resets_policy: policy_of(ThreadId::current()).1,
        isolated: isolated().clone(),
        is_sandboxed: secure_computing_mode() == Ok(SecureComputingMode::Filter),
        ..Layout::default()
    };
    // Reading these takes long, and most plans do not depend on them.
    if layout.creator.policy.is_real_time() || !layout.start.cpus.is_disjoint(&layout.isolated) {
        layout.housekeeping = &machine_cpus("online") - &layout.isolated;
        layout.taken = taken();
    }
    layout
}

fn machine_cpus(kind: &str) -> Cpus {
    let list = fs::read_to_string(format!("/sys/devices/system/cpu/{kind}")).unwrap_or_default();
    cpus::parse(kind, &list).map_or_default(Cpus::from_iter)
}

/// They are fixed when the machine boots.
fn isolated() -> &'static Cpus {
    static ISOLATED: OnceLock<Cpus> = OnceLock::new();
    ISOLATED.get_or_init(|| machine_cpus("isolated"))
}

/// Returns the CPUs on which other real-time threads of this process are running.
fn taken() -> Cpus {
    let entries = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let others = ids.map(ThreadId).filter(|id| *id != ThreadId::current());
    let real_time = others.filter(|id| policy_of(*id).0.is_real_time());
    real_time.filter_map(last_run).filter_map(|(cpu, runs)| runs.then_some(cpu)).collect()
}

/// Returns the CPU on which a thread has last run, and whether it wants to run now.
fn last_run(thread: ThreadId) -> Option<(usize, bool)> {
    let stat = fs::read(format!("/proc/self/task/{}/stat", thread.0.as_raw_pid())).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The thread's name is the second field, and may have blanks. These are the third and the 39th.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let is_running = fields.next()? == "R";
    Some((fields.nth(35)?.parse().ok()?, is_running))
}

pub(super) fn place_of(thread: ThreadId) -> Place {
    let set = sched_getaffinity(Some(thread.0)).unwrap_or_default();
    let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect();
    Place { cpus, policy: policy_of(thread).0 }
}

/// Like `place_of`, with only the CPUs to which the kernel would move the thread.
pub(super) fn reach_of(thread: ThreadId) -> Place {
    let Place { cpus, policy } = place_of(thread);
    let last = if isolated().is_empty() { None } else { last_run(thread).map(|(cpu, _)| cpu) };
    Place { cpus: reachable(cpus, last, isolated()), policy }
}

/// Also returns whether `SCHED_RESET_ON_FORK` is set. Asks the kernel itself, because glibc remembers an
/// outdated policy and musl has no wrapper.
fn policy_of(thread: ThreadId) -> (Policy, bool) {
    let id = thread.0.as_raw_pid();
    let priority = || {
        let mut priority: libc::c_int = 0;
        // SAFETY: the kernel's `sched_param` consists of this integer.
        unsafe { libc::syscall(libc::SYS_sched_getparam, id, &raw mut priority) };
        priority as u8
    };
    // SAFETY: this system call takes no pointer.
    let number = unsafe { libc::syscall(libc::SYS_sched_getscheduler, id) } as libc::c_int;
    let policy = match number & !libc::SCHED_RESET_ON_FORK {
        libc::SCHED_BATCH => Policy::Batch,
        libc::SCHED_IDLE => Policy::Idle,
        libc::SCHED_FIFO => Policy::Fifo(priority()),
        libc::SCHED_RR => Policy::RoundRobin(priority()),
        libc::SCHED_DEADLINE => Policy::Deadline,
        _ => Policy::Ordinary,
    };
    (policy, number & libc::SCHED_RESET_ON_FORK != 0)
}

/// Carries out a plan for a thread that has not ended.
pub(super) fn apply(plan: &Plan, thread: &JoinHandle<()>) -> Refused {
    apply_to(plan, thread.as_pthread_t() as libc::pthread_t)
}

/// Carries out a plan for the calling thread.
pub(super) fn apply_here(plan: &Plan) {
    // SAFETY: this call has no precondition.
    apply_to(plan, unsafe { libc::pthread_self() });
}

fn apply_to(plan: &Plan, thread: libc::pthread_t) -> Refused {
    // The CPUs come first: with the ordinary policy, a thread might not get to leave a real-time one.
    if let Some(detour) = &plan.detour {
        set_cpus(thread, detour);
    }
    let has_moved = plan.cpus.iter().any(|cpus| set_cpus(thread, cpus));
    let has_policy = plan.policies.iter().any(|policy| set_policy(thread, *policy));
    Refused {
        cpus: !plan.cpus.is_empty() && !has_moved,
        policy: !plan.policies.is_empty() && !has_policy,
    }
}

fn set_cpus(thread: libc::pthread_t, cpus: &Cpus) -> bool {
    // SAFETY: the set consists of integers, each CPU is within it, and the thread has not ended.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.range(..8 * size_of_val(&set)).for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::pthread_setaffinity_np(thread, size_of_val(&set), &raw const set) == 0
    }
}

fn set_policy(thread: libc::pthread_t, policy: Policy) -> bool {
    let (number, priority) = match policy {
        Policy::Ordinary | Policy::Deadline => (libc::SCHED_OTHER, 0),
        Policy::Batch => (libc::SCHED_BATCH, 0),
        Policy::Idle => (libc::SCHED_IDLE, 0),
        Policy::Fifo(priority) => (libc::SCHED_FIFO, priority),
        Policy::RoundRobin(priority) => (libc::SCHED_RR, priority),
    };
    // SAFETY: the parameters consist of integers and outlive the call, and the thread has not ended.
    unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        parameters.sched_priority = priority.into();
        libc::pthread_setschedparam(thread, number, &raw const parameters) == 0
    }
}
