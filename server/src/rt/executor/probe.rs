//! Checks whether this machine permits `io_uring` before glommio tries it, so that the error can
//! name the remedy.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::super::runtime::IO_MEMORY_BYTES;

/// Minimum for the limit of locked memory; glommio refuses to start below it.
const MEMLOCK_MIN_BYTES: u64 = 512 << 10;

/// Number of rings of one executor that register its I/O memory.
const RINGS_PER_CORE: u64 = 3;

/// `IORING_FEAT_RSRC_TAGS`, new in Linux 5.13. Older kernels lack operations that the server uses.
const FEATURE_OF_5_13: u32 = 1 << 10;

/// `struct io_uring_params` is 120 bytes; the features are its sixth word.
const PARAMS_WORDS: usize = 30;
const FEATURES_WORD: usize = 5;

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
    let features = setup_once().map_err(classify)?;
    if features & FEATURE_OF_5_13 == 0 {
        return Err(ProbeError::TooOld);
    }
    Ok(())
}

fn check_locked_memory(cores: usize) -> Result<(), ProbeError> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).current;
    let registered_bytes = cores as u64 * RINGS_PER_CORE * IO_MEMORY_BYTES as u64;
    let needed_bytes = registered_bytes.max(MEMLOCK_MIN_BYTES);
    match limit {
        Some(limit_bytes) if limit_bytes < needed_bytes => {
            Err(ProbeError::LockedMemory { limit_bytes, needed_bytes })
        }
        _ => Ok(()),
    }
}

/// `IORING_UNREGISTER_BUFFERS`. For a new ring, which has no buffers, it fails with `ENXIO`.
const UNREGISTER_BUFFERS: u32 = 1;

/// Creates a ring of the smallest size, makes one call of each kind on it, closes it, and returns
/// the kernel's feature bits. A policy may permit the first call and deny the others.
fn setup_once() -> io::Result<u32> {
    let mut params = [0_u32; PARAMS_WORDS];
    // SAFETY: the kernel reads and writes 120 bytes of parameters, which is the size of `params`;
    // they are aligned for their 32-bit words, and the kernel keeps no pointer to them.
    let fd = unsafe { libc::syscall(libc::SYS_io_uring_setup, 1_u32, params.as_mut_ptr()) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call just returned this descriptor, and nothing else owns it.
    let ring = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };
    enter_once(&ring)?;
    register_once(&ring)?;
    Ok(params[FEATURES_WORD])
}

/// Calls `io_uring_enter` with nothing to submit or to wait for.
fn enter_once(ring: &OwnedFd) -> io::Result<()> {
    let none = std::ptr::null::<libc::sigset_t>();
    let (fd, zero) = (ring.as_raw_fd(), 0_u32);
    // SAFETY: there is nothing to submit and no signal set, so the kernel accesses no memory.
    match unsafe { libc::syscall(libc::SYS_io_uring_enter, fd, zero, zero, zero, none, 0_usize) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Calls `io_uring_register` to remove buffers that were never registered.
fn register_once(ring: &OwnedFd) -> io::Result<()> {
    let none = std::ptr::null::<libc::c_void>();
    let fd = ring.as_raw_fd();
    // SAFETY: this operation takes no argument and accesses no memory.
    let done =
        unsafe { libc::syscall(libc::SYS_io_uring_register, fd, UNREGISTER_BUFFERS, none, 0_u32) };
    let error = io::Error::last_os_error();
    if done == 0 || error.raw_os_error() == Some(libc::ENXIO) { Ok(()) } else { Err(error) }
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
    fn a_kernel_that_creates_a_ring_passes() {
        match setup_once() {
            Ok(features) => assert_ne!(features & FEATURE_OF_5_13, 0, "it is the features' word"),
            Err(error) => println!("skipped: {}", classify(error)),
        }
    }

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
        assert_eq!(needed_bytes, (1 << 40) * 3 * 65_536);
    }
}
