//! Which labels belong to one program. A command's default label is `USER@HOST:PID`, so nested
//! `leasehold lock` commands have different ones. On their own host, the process tree connects them.

use std::collections::BTreeMap;
use std::{fs, iter};

use leasehold::keys::KeyState;

/// Processes come and go while their parents are read, so the result could even be a loop.
const DEPTH_MAX: usize = 64;

/// For the label of each command on this host, that of the outermost command around it.
pub(super) struct Programs<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Programs<'a> {
    pub(super) fn of(keys: &'a [KeyState]) -> Self {
        let holders = keys.iter().flat_map(|key| &key.info.holders).map(|holder| &*holder.label);
        let waiters = keys.iter().flat_map(|key| &key.info.waiters).map(|waiter| &*waiter.label);
        let this_host = format!("@{}:", rustix::system::uname().nodename().to_string_lossy());
        let with_pid =
            |label: &'a str| Some((label.split_once(&this_host)?.1.parse().ok()?, label));
        let labels: BTreeMap<u32, &str> = holders.chain(waiters).filter_map(with_pid).collect();

        let outermost = |pid: u32| {
            let ancestors = iter::successors(Some(pid), |pid| parent_of(*pid)).take(DEPTH_MAX);
            ancestors.filter_map(|pid| labels.get(&pid).copied()).last()
        };
        Self(labels.iter().filter_map(|(pid, label)| Some((*label, outermost(*pid)?))).collect())
    }

    pub(super) fn name_of(&self, label: &'a str) -> &'a str {
        self.0.get(label).copied().unwrap_or(label)
    }
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
