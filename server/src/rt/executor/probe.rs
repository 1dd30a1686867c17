//! Checks whether this machine permits `io_uring` before glommio tries it, so that the error can
//! name the remedy.

use std::io;

use io_uring::{IoUring, Probe};

use super::super::driver::IO_MEMORY_BYTES;
use super::super::page::{PAGE_LEN_MIN, page_len};

/// Minimum for the limit of locked memory; glommio refuses to start below it.
const MEMLOCK_MIN_BYTES: u64 = 512 << 10;

/// Number of rings of one executor that register its I/O memory.
const RINGS_PER_CORE: u64 = 3;

/// Why `io_uring` cannot be used, and what to do about it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// A policy forbids it.
    #[error(
        "io_uring is forbidden here: allow the system calls io_uring_setup, io_uring_enter and \
         io_uring_register in the container's seccomp profile, and set \
         `sysctl kernel.io_uring_disabled=0`"
    )]
    Forbidden,
    /// The kernel has no `io_uring`, or too old a version. Podman's seccomp profile pretends that.
    #[error(
        "io_uring is missing or too old: it needs a kernel of Linux 5.15 or later, and a seccomp \
         profile that allows it"
    )]
    TooOld,
    /// The limit for locked memory is too low.
    #[error(
        "only {limit_bytes} bytes of memory may be locked and {needed_bytes} are needed: raise \
         the limit with `ulimit -l {}`, or LimitMEMLOCK={needed_bytes} in a systemd unit",
        needed_bytes.div_ceil(1024)
    )]
    LockedMemory {
        /// The limit, `RLIMIT_MEMLOCK`.
        limit_bytes: u64,
        /// Memory that this number of cores needs; other servers of the same user need theirs in
        /// addition.
        needed_bytes: u64,
    },
    /// The kernel has no memory for the rings.
    #[error("the kernel has no memory for io_uring's rings: raise `ulimit -l` or free memory")]
    OutOfMemory,
    /// Anything else.
    #[error("io_uring cannot be used: {0}")]
    Other(io::Error),
}

/// Checks that `io_uring` works for `cores` executors.
pub fn probe(cores: usize) -> Result<(), ProbeError> {
    check_locked_memory(cores)?;
    let ring = setup_once().map_err(classify)?;
    // New in Linux 5.13. Older kernels lack operations that the server uses.
    if !ring.params().is_feature_resource_tagging() {
        return Err(ProbeError::TooOld);
    }
    Ok(())
}

fn check_locked_memory(cores: usize) -> Result<(), ProbeError> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).current;
    let registered_bytes = cores as u64 * RINGS_PER_CORE * locked_per_ring(page_len()) as u64;
    let needed_bytes = registered_bytes.max(MEMLOCK_MIN_BYTES);
    match limit {
        Some(limit_bytes) if limit_bytes < needed_bytes => {
            Err(ProbeError::LockedMemory { limit_bytes, needed_bytes })
        }
        _ => Ok(()),
    }
}

/// The kernel locks whole pages, and glommio aligns its memory only to the smallest ones.
fn locked_per_ring(page_len: usize) -> usize {
    (page_len - PAGE_LEN_MIN + IO_MEMORY_BYTES).next_multiple_of(page_len)
}

/// Creates a ring of the smallest size, and makes one call of each kind on it. A policy may permit
/// the first call and deny the others.
fn setup_once() -> io::Result<IoUring> {
    let ring = IoUring::new(1)?;
    ring.submit()?;
    ring.submitter().register_probe(&mut Probe::new())?;
    Ok(ring)
}

fn classify(error: io::Error) -> ProbeError {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => ProbeError::Forbidden,
        Some(libc::ENOSYS | libc::EINVAL) => ProbeError::TooOld,
        Some(libc::ENOMEM) => ProbeError::OutOfMemory,
        _ => ProbeError::Other(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_names_its_remedy() {
        let message = |errno| classify(io::Error::from_raw_os_error(errno)).to_string();
        assert!(message(libc::EPERM).contains("kernel.io_uring_disabled=0"));
        assert!(message(libc::EPERM).contains("seccomp"));
        assert!(message(libc::ENOSYS).contains("Linux 5.15"));
        assert!(message(libc::ENOSYS).contains("seccomp"));
        assert!(message(libc::ENOMEM).contains("ulimit -l"));
        assert!(message(libc::EMFILE).contains("Too many open files"));
    }

    #[test]
    fn many_cores_need_more_locked_memory() {
        let error = check_locked_memory(1 << 40).expect_err("no machine allows that");
        let ProbeError::LockedMemory { limit_bytes, needed_bytes } = error else {
            // Without a limit there is no error.
            panic!("{error}");
        };
        assert!(limit_bytes < needed_bytes);
        assert_eq!(needed_bytes, (1 << 40) * 3 * locked_per_ring(page_len()) as u64);
    }

    #[test]
    fn larger_pages_need_more_locked_memory() {
        assert_eq!([4, 16, 64].map(|kib| locked_per_ring(kib << 10) >> 10), [64, 80, 128]);
    }
}
