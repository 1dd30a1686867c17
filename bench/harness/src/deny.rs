//! Denies a system call to a child process, as a container's seccomp profile does.
//!
//! The filter is in force from the child's first instruction on, also for every process that it
//! starts, and cannot be removed. In this process, only a thread that ends with its work may get one.

use std::cell::Cell;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::{Arc, OnceLock};

/// Offset of the system call's number in `struct seccomp_data`, the input of a filter.
const NUMBER_OFFSET: u32 = 0;
const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const COMPARE: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const END: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

const fn step(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Makes the system call `number` fail with `errno` in the command's process, without executing it.
pub fn deny(command: &mut Command, number: i64, errno: i32) {
    react(command, number, libc::SECCOMP_RET_ERRNO | errno as u32);
}

/// Kills the command's process if it changes how a thread is scheduled, as systemd does with
/// `SystemCallFilter=~@resources`.
pub fn kill_on_scheduling_calls(command: &mut Command) {
    for call in [
        libc::SYS_sched_setaffinity,
        libc::SYS_sched_setattr,
        libc::SYS_sched_setparam,
        libc::SYS_sched_setscheduler,
        libc::SYS_setpriority,
        libc::SYS_ioprio_set,
        libc::SYS_mbind,
        libc::SYS_set_mempolicy,
    ] {
        react(command, call, libc::SECCOMP_RET_KILL_PROCESS);
    }
}

fn react(command: &mut Command, number: i64, reaction: u32) {
    let filter = [
        step(LOAD, 0, 0, NUMBER_OFFSET),
        step(COMPARE, 0, 1, number as u32),
        step(END, 0, 0, reaction),
        step(END, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    // SAFETY: between fork and exec only async-signal-safe calls are allowed; this closure makes
    // two prctl system calls and allocates nothing.
    #[expect(unsafe_code, reason = "a child's own filter can be set in the child only")]
    unsafe {
        command.pre_exec(move || install(&filter));
    }
}

/// Makes all three system calls of `io_uring` fail with `errno` in the command's process.
pub fn deny_io_uring(command: &mut Command, errno: i32) {
    for call in [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register] {
        deny(command, call, errno);
    }
}

thread_local! {
    static TRAPPED: Cell<u64> = const { Cell::new(0) };
}

extern "C" fn count_trap(_: libc::c_int) {
    TRAPPED.set(TRAPPED.get() + 1);
}

/// Runs `work` on a thread whose system calls are counted instead of executed. Reading the clock does
/// not count, because that depends on the machine's clock source. `work` is never dropped.
pub fn count_system_calls<T: Copy + Send + Sync + 'static>(
    mut work: impl FnMut() -> T + Send + 'static,
) -> (T, u64) {
    let filter = [
        step(LOAD, 0, 0, NUMBER_OFFSET),
        step(COMPARE, 3, 0, libc::SYS_clock_gettime as u32),
        step(COMPARE, 2, 0, libc::SYS_rt_sigreturn as u32),
        step(COMPARE, 1, 0, libc::SYS_exit as u32),
        step(END, 0, 0, libc::SECCOMP_RET_TRAP),
        step(END, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let result = Arc::new(OnceLock::new());
    let shared = Arc::clone(&result);
    #[expect(unsafe_code, reason = "no safe wrapper sets a handler, or ends a thread at once")]
    std::thread::spawn(move || {
        // SAFETY: the handler touches only a thread-local integer.
        unsafe { libc::signal(libc::SIGSYS, count_trap as *const () as libc::sighandler_t) };
        install(&filter).expect("a thread may restrict itself");
        let _ = shared.set((work(), TRAPPED.get()));
        // SAFETY: nothing refers to this thread's stack. An ordinary end needs further system calls.
        unsafe { libc::syscall(libc::SYS_exit, 0) };
    });
    crate::bare::until("the work has ended", || result.get().is_some());
    *result.wait()
}

fn install(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
    // SAFETY: the kernel copies the program, whose length is that of the array it points to,
    // before the call returns, and writes to none of it.
    #[expect(unsafe_code, reason = "no safe wrapper sets a filter")]
    let refused = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
            || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) != 0
    };
    if refused { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_calls_are_counted() {
        assert_eq!(count_system_calls(|| 7), (7, 0));
        assert_eq!(count_system_calls(std::thread::yield_now), ((), 1));
    }

    #[test]
    fn the_call_fails_in_the_child_and_goes_on_here() {
        let mut command = Command::new("mkdir");
        let dir = tempfile::tempdir().expect("a directory");
        command.arg(dir.path().join("made"));
        #[cfg(target_arch = "x86_64")]
        deny(&mut command, libc::SYS_mkdir, libc::EROFS);
        deny(&mut command, libc::SYS_mkdirat, libc::EROFS);
        let output = command.output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains("Read-only"), "{text}");
        std::fs::create_dir(dir.path().join("made")).expect("allowed here");
    }
}
