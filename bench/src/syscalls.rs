//! Counts the system calls of running processes, through the kernel's performance events.
//!
//! Nothing is stopped or traced, so what is measured keeps its speed. It needs root, and tracefs on
//! `/sys/kernel/tracing`.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{FromRawFd as _, OwnedFd};

/// The kernel's number of the event "a system call begins".
const EVENT_ID: &str = "/sys/kernel/tracing/events/raw_syscalls/sys_enter/id";

/// `PERF_TYPE_TRACEPOINT`.
const TRACEPOINT: u32 = 2;
/// The bit `inherit`: threads and processes that the thread starts from now on count too.
const INHERIT: u64 = 1 << 1;

/// The kernel's `struct perf_event_attr` in its first published form.
#[repr(C)]
struct Attributes {
    kind: u32,
    size: u32,
    config: u64,
    sample_period: u64,
    sample_type: u64,
    read_format: u64,
    flags: u64,
    wakeup_events: u32,
    breakpoint_type: u32,
    breakpoint_address: u64,
}

/// Counts the system calls of some processes from now on.
#[derive(Debug)]
pub struct SystemCalls(Vec<File>);

impl SystemCalls {
    /// Begins to count for processes and all their threads.
    pub fn of(pids: &[u32]) -> io::Result<Self> {
        let id = fs::read_to_string(EVENT_ID)
            .map_err(|error| io::Error::new(error.kind(), format!("{EVENT_ID}: {error}")))?;
        let id = id.trim().parse().map_err(io::Error::other)?;
        let mut counts = Vec::new();
        for pid in pids {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let thread = thread?.file_name().to_string_lossy().parse();
                match count_thread(id, thread.map_err(io::Error::other)?) {
                    // The thread has ended since it was listed.
                    Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                    count => counts.push(count?),
                }
            }
        }
        Ok(Self(counts))
    }

    /// Returns the number of system calls so far.
    pub fn total(&self) -> io::Result<u64> {
        self.0.iter().try_fold(0, |sum, mut thread| {
            let mut count = [0; 8];
            thread.read_exact(&mut count)?;
            Ok(sum + u64::from_ne_bytes(count))
        })
    }
}

fn count_thread(event: u64, thread: libc::pid_t) -> io::Result<File> {
    let attributes = Attributes {
        kind: TRACEPOINT,
        size: size_of::<Attributes>() as u32,
        config: event,
        sample_period: 0,
        sample_type: 0,
        read_format: 0,
        flags: INHERIT,
        wakeup_events: 0,
        breakpoint_type: 0,
        breakpoint_address: 0,
    };
    let (any_core, no_group, close_on_exec) = (-1, -1, 8);
    // SAFETY: `attributes` lives during the call and names its own size.
    #[expect(unsafe_code, reason = "no library here wraps this system call")]
    let fd = unsafe {
        libc::syscall(
            libc::SYS_perf_event_open,
            &raw const attributes,
            thread,
            any_core,
            no_group,
            close_on_exec,
        )
    };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call returned a new descriptor, which nothing else owns.
    #[expect(unsafe_code, reason = "the descriptor comes from a raw system call")]
    let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    Ok(fd.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "external"]
    fn calls_of_old_and_new_threads_are_counted() {
        let calls = match SystemCalls::of(&[std::process::id()]) {
            Ok(calls) => calls,
            Err(error) => return leasehold_harness::skip::unavailable("tracepoints", &error),
        };
        let before = calls.total().expect("read");
        (0..100).for_each(|_| drop(fs::metadata("/")));
        std::thread::spawn(|| (0..100).for_each(|_| drop(fs::metadata("/"))))
            .join()
            .expect("it ends");
        assert!(calls.total().expect("read") - before >= 200);
    }
}
