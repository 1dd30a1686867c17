//! The pages of memory and of the file cache: 4 KiB on x86-64, and 4, 16 or 64 KiB on Arm.

/// Length of the smallest page of any supported machine.
pub(crate) const PAGE_LEN_MIN: usize = 4 << 10;
/// Length of the largest one.
pub(crate) const PAGE_LEN_MAX: usize = 64 << 10;

/// Returns the length of a page on this machine.
pub(crate) fn page_len() -> usize {
    // SAFETY: the call has no preconditions.
    let len = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(len).expect("Linux tells every process its page size")
}
