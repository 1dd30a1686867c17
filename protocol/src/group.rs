//! The names of a partition group's keys. Workers of different releases share them, so they never change.

/// Stands between a group's name and the rest of each of its keys. The tag puts all of them into one shard.
pub const INFIX: &str = "/{group}/";
/// The rest of the key of `Role::Size`.
pub const SIZE: &str = "size";
/// Begins the rest of a key of `Role::Worker`. Sixteen hexadecimal digits follow.
pub const WORKER: &str = "worker-";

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
