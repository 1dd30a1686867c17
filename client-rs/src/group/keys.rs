//! The keys of a group. Workers of different releases share them, so they never change.
//!
//! | key below `NAME/{group}/` | held by |
//! |---|---|
//! | `0`, `1`, … | the owner of that partition, with the value `partitions=COUNT` |
//! | `worker-ID` | one worker, while it is a member; the value `failing=0,3,seen=TOKEN` names partitions whose work fails, and the newest worker that it has seen |
//! | `size` | every member, and every worker that is still leaving: a semaphore with as many permits as there are partitions. An independent worker's value is `accepts=COUNT` |
//!
//! The tag puts all of them into one shard. So every worker sees their changes in the same order, and
//! a worker is known by one lease.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::group::{FAILING, INFIX, SIZE, WORKER};
pub(super) use leasehold_protocol::group::{Role, failing_of};
use leasehold_protocol::ids::Token;
use leasehold_protocol::shard::check_key;

use crate::error::Error;

const COUNT: &str = "partitions=";
const SEEN: &str = "seen=";

/// Returns the value of a worker's key. It fits into a value even if all 1,024 partitions fail.
pub(super) fn worker_value(failing: &[u32], seen: Token) -> String {
    let numbers: Vec<String> = failing.iter().map(u32::to_string).collect();
    format!("{FAILING}{},{SEEN}{}", numbers.join(","), seen.0)
}

/// Reads the token in the result of `worker_value`.
pub(super) fn seen_of(value: &[u8]) -> Option<Token> {
    str::from_utf8(value).ok()?.rsplit_once(SEEN)?.1.parse().ok().map(Token)
}

/// Returns the value with which a worker of this many partitions holds each of them.
pub(super) fn count_value(partitions: u32) -> String {
    format!("{COUNT}{partitions}")
}

/// Reads the result of `count_value`.
pub(super) fn count_of(value: &[u8]) -> Option<usize> {
    str::from_utf8(value).ok()?.strip_prefix(COUNT)?.parse().ok()
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) prefix: String,
}

impl Keys {
    pub(super) fn of(name: &str) -> Result<Self, Error> {
        if name.is_empty() {
            return Err(Error::new(ErrorCode::KEY_EMPTY, "the name of the group is empty"));
        }
        if name.split_once('{').is_some_and(|(_, rest)| rest.starts_with('}')) {
            let text = "the name of a group cannot have an empty tag, {}";
            return Err(Error::new(ErrorCode::BAD_COMBINATION, text));
        }
        let keys = Self { prefix: format!("{name}{INFIX}") };
        check_key(keys.worker(0).as_bytes()).map_err(|code| {
            Error::new(code, format!("the name of the group has {} bytes, at most 480", name.len()))
        })?;
        Ok(keys)
    }

    pub(super) fn partition(&self, number: u32) -> String {
        format!("{}{number}", self.prefix)
    }

    pub(super) fn worker(&self, id: u64) -> String {
        format!("{}{WORKER}{id:016x}", self.prefix)
    }

    pub(super) fn size(&self) -> String {
        format!("{}{SIZE}", self.prefix)
    }

    /// Returns a key of the worker with this id.
    pub(super) fn key(&self, role: Role, id: u64) -> String {
        match role {
            Role::Partition(number) => self.partition(number),
            Role::Worker => self.worker(id),
            Role::Size => self.size(),
        }
    }

    /// Returns `None` for keys that the group does not use.
    pub(super) fn role(&self, key: &[u8]) -> Option<Role> {
        Role::of(str::from_utf8(key.strip_prefix(self.prefix.as_bytes())?).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::limits::PERMITS_MAX;
    use leasehold_protocol::shard::{check_value, shard_of};

    use super::*;

    #[test]
    fn keys_are_fixed_and_share_a_shard() {
        let keys = Keys::of("a/b").expect("valid");
        let all = [keys.partition(10), keys.worker(255), keys.size()];
        assert_eq!(
            all,
            ["10", "worker-00000000000000ff", "size"].map(|it| format!("a/b/{{group}}/{it}"))
        );
        assert_eq!(count_value(12), "partitions=12");
        assert_eq!(worker_value(&[0, 3], Token(7)), "failing=0,3,seen=7");
        assert_eq!((failing_of(b"failing=0,3"), seen_of(b"failing=0,3")), (vec![0, 3], None));
        for failing in [Vec::new(), (0..PERMITS_MAX).collect()] {
            let value = worker_value(&failing, Token(u64::MAX));
            assert_eq!(seen_of(value.as_bytes()), Some(Token(u64::MAX)));
            assert!(check_value(value.as_bytes()).is_ok());
            assert_eq!(failing_of(value.as_bytes()), failing);
        }
        let roles = all.map(|key| keys.role(key.as_bytes()));
        assert_eq!(roles, [Role::Partition(10), Role::Worker, Role::Size].map(Some));
        for other in ["010", "+1", "1/x", "worker-1", ""] {
            assert_eq!(keys.role(format!("{}{other}", keys.prefix).as_bytes()), None, "{other}");
        }
        for name in ["a", "{a}", "a{", "a}", &"a".repeat(480)] {
            let keys = Keys::of(name).expect("valid");
            let shard = |key: String| shard_of(key.as_bytes(), 64);
            assert!((0..64).all(|number| shard(keys.partition(number)) == shard(keys.size())));
        }
        for name in ["", "a{}", &"a".repeat(481)] {
            assert!(Keys::of(name).is_err(), "{name}");
        }
    }
}
