//! Options of an acquire beside its key, and their encoding in a command.

use std::time::Duration;

use leasehold_protocol::command::{Caller, Command, OwnLease, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Token};
use leasehold_protocol::limits::{LOCK_DELAY_MS_MAX, PERMITS_MAX, WANTS_MAX};
use leasehold_protocol::shard::{check_delay_ms, check_key, check_mode, check_wants};

use super::{Key, Patience};
use crate::error::Failure;

/// A further key of an acquire of several keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Further {
    pub(crate) key: Key,
    pub(crate) mode: Mode,
    /// See `Options::limit`.
    pub(crate) limit: u32,
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    /// Total permits of the semaphore if `mode` is a number of permits; otherwise 0.
    pub(crate) limit: u32,
    pub(crate) reentrant: bool,
    /// Lock-delay after a loss, in milliseconds. It is wider than on the wire, so that a value out
    /// of range is refused and not truncated.
    pub(crate) delay_ms: u64,
    /// Not sent to the cluster.
    pub(crate) patience: Patience,
    /// Whether the hold's own lease is renewed, and left to expire if the hold ends within its first
    /// TTL. Not sent to the cluster.
    pub(crate) min_hold: bool,
    /// Whether the hold is detached as soon as it is reported. Not sent to the cluster.
    pub(crate) detached: bool,
    /// See `progress`. Not sent to the cluster.
    pub(crate) progress_timeout: Option<Duration>,
}

impl Options {
    /// An exclusive hold and nothing else.
    pub(crate) const PLAIN: Self = Self {
        mode: Mode::EXCLUSIVE,
        limit: 0,
        reentrant: false,
        delay_ms: 0,
        patience: Patience::None,
        min_hold: false,
        detached: false,
        progress_timeout: None,
    };

    /// Checks the options like the cluster does, but with errors that name the given values.
    pub(crate) fn check(&self, key: &[u8], more: &[Further], own: bool) -> Result<(), Failure> {
        let checked = if self.is_simple(more) && check_mode(self.mode).is_ok() {
            check_key(key).map(drop)
        } else {
            check_wants(&self.wants(key, more), own)
        };
        checked.map_err(|code| match (code, self.mode.permit_count()) {
            (ErrorCode::BAD_COMBINATION, _) if !more.is_empty() => {
                let text =
                    "holds of several keys cannot be re-entered or have a lease of their own";
                Failure::new(code, text)
            }
            (ErrorCode::TOO_MANY_ITEMS, _) => {
                let count = more.len() + 1;
                let text =
                    format!("{count} keys are too many for one acquire: {WANTS_MAX} are allowed");
                Failure::new(code, text)
            }
            (ErrorCode::DUPLICATE_KEY, _) => twice(key, more),
            (ErrorCode::PERMITS_OUT_OF_RANGE, Some(count)) => {
                let limit = self.limit;
                let text = format!("{count} of {limit} permits are out of range: {}", code.text());
                Failure::new(code, text)
            }
            _ => Failure::of(code),
        })?;
        if u32::try_from(self.delay_ms).map(check_delay_ms) != Ok(Ok(())) {
            let text = format!(
                "a lock-delay of {} ms is out of range: it is 0 to {LOCK_DELAY_MS_MAX} ms",
                self.delay_ms
            );
            return Err(Failure::new(ErrorCode::DELAY_OUT_OF_RANGE, text));
        }
        if self.reentrant && own {
            let text = "a hold with a lease of its own cannot be re-entered";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        Ok(())
    }

    /// Whether `Command::Acquire` can express the acquire.
    fn is_simple(&self, more: &[Further]) -> bool {
        more.is_empty() && (self.limit, self.reentrant, self.delay_ms) == (0, false, 0)
    }

    fn wants(&self, key: &[u8], more: &[Further]) -> Vec<Want> {
        let Self { mode, limit, reentrant, .. } = *self;
        let first = Want { key: key.to_vec(), mode, limit, reentrant };
        let further = more.iter().map(|further| Want {
            key: further.key.to_vec(),
            mode: further.mode,
            limit: further.limit,
            reentrant,
        });
        std::iter::once(first).chain(further).collect()
    }

    /// Returns the command, which is identical in each retry.
    pub(super) fn command(
        &self,
        caller: Caller,
        (key, more): (Vec<u8>, &[Further]),
        own: Option<OwnLease>,
        value: &[u8],
        wait_ms: u32,
    ) -> Command {
        let value = value.to_vec();
        if self.is_simple(more) {
            return Command::Acquire { caller, key, mode: self.mode, own, value, wait_ms };
        }
        let (wants, delay_ms) = (self.wants(&key, more), self.delay_ms as u32);
        Command::AcquireAll { caller, wants, own, value, wait_ms, delay_ms }
    }

    /// Returns the failure for a refused acquire, with both numbers if the refusal is a mismatch.
    pub(crate) fn refusal(&self, code: ErrorCode, token: Token) -> Failure {
        let wanted = self.mode.permit_count().unwrap_or(0);
        match code {
            ErrorCode::LIMIT_MISMATCH => {
                let stated = self.limit;
                let text = format!(
                    "the semaphore has {token} permits and the request states {stated}; `leasehold set-limit` changes its capacity"
                );
                Failure { limit: Some(token.0 as u32), ..Failure::new(code, text) }
            }
            ErrorCode::PERMITS_ABOVE_LIMIT => {
                let text = format!(
                    "the semaphore was made smaller, {token} permits, than the {wanted} waited for"
                );
                Failure { limit: Some(token.0 as u32), ..Failure::new(code, text) }
            }
            code => Failure { token, ..Failure::of(code) },
        }
    }
}

/// Returns the failure that names the duplicate key.
fn twice(key: &[u8], more: &[Further]) -> Failure {
    let mut keys: Vec<&[u8]> = more.iter().map(|further| &*further.key).collect();
    keys.push(key);
    keys.sort_unstable();
    let pair = keys.windows(2).find(|pair| pair[0] == pair[1]);
    let key = String::from_utf8_lossy(pair.map_or(key, |pair| pair[0]));
    Failure::new(ErrorCode::DUPLICATE_KEY, format!("the key {key:?} is named twice"))
}

/// Checks that a limit is in range; the failure names the value and the range.
pub(crate) fn check_limit(limit: u32) -> Result<(), Failure> {
    leasehold_protocol::shard::check_limit(limit).map_err(|code| {
        Failure::new(
            code,
            format!("{limit} permits are out of range: a semaphore has 1 to {PERMITS_MAX}"),
        )
    })
}
