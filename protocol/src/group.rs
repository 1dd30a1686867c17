//! The names of a partition group's keys, and the values that nodes read. Workers of different releases share them, so they never change.

use alloc::string::String;
use alloc::vec::Vec;

/// Stands between a group's name and the rest of each of its keys. The tag puts all of them into one shard.
pub const INFIX: &str = "/{group}/";
/// The rest of the key of `Role::Size`.
pub const SIZE: &str = "size";
/// Begins the rest of a key of `Role::Worker`. Sixteen hexadecimal digits follow.
pub const WORKER: &str = "worker-";

/// Begins the value of a worker's key. The partitions whose work fails follow, with commas.
pub const FAILING: &str = "failing=";
const ACCEPTS: &str = "accepts=";

/// What a key of a group stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The partition with this number.
    Partition(u32),
    /// The membership of one worker.
    Worker,
    /// A semaphore with as many permits as there are partitions.
    Size,
}

impl Role {
    /// Reads what follows `INFIX`. Returns `None` for a key that groups do not use.
    pub fn of(rest: &str) -> Option<Self> {
        if rest == SIZE {
            return Some(Self::Size);
        }
        if rest.strip_prefix(WORKER).is_some_and(|id| id.len() == 16) {
            return Some(Self::Worker);
        }
        let is_plain = rest == "0" || !rest.starts_with(['0', '+']);
        rest.parse().ok().filter(|_| is_plain).map(Self::Partition)
    }
}

/// Returns the name of the group that uses a key, and what for.
pub fn split(key: &str) -> Option<(&str, Role)> {
    let (name, rest) = key.rsplit_once(INFIX)?;
    Some((name, Role::of(rest)?))
}

/// Reads the partitions whose work fails in the value of a worker's key.
pub fn failing_of(value: &[u8]) -> Vec<u32> {
    let list = str::from_utf8(value).ok().and_then(|value| value.strip_prefix(FAILING));
    list.unwrap_or_default().split(',').filter_map(|number| number.parse().ok()).collect()
}

/// Returns the value of a permit of `size`, by which its worker lets the group grow to this many partitions.
pub fn accepts_value(partitions: u32) -> String {
    alloc::format!("{ACCEPTS}{partitions}")
}

/// Reads the result of `accepts_value`.
pub fn accepted_of(value: &[u8]) -> Option<u32> {
    str::from_utf8(value).ok()?.strip_prefix(ACCEPTS)?.parse().ok()
}
