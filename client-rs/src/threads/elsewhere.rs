//! Outside Linux, threads stay as the system starts them.

pub(super) const fn process_cpus() -> Vec<usize> {
    Vec::new()
}

pub(super) const fn own_cpus() -> Vec<usize> {
    Vec::new()
}

pub(super) const fn move_to(_: &[usize]) {}

pub(super) const fn is_real_time() -> bool {
    false
}

pub(super) const fn use_ordinary_policy() {}
