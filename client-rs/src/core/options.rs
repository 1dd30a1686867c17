//! What a user asks for in an acquire, its checks, and its encoding in a command.

use std::time::Duration;

use leasehold_protocol::command::{Caller, Command, Level, OwnLease, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Secret, Token};
use leasehold_protocol::limits::{LOCK_DELAY_MS_MAX, PERMITS_MAX, TTL_MS_MAX, WANTS_MAX};
use leasehold_protocol::shard::{check_delay_ms, check_key, check_mode, check_value, check_wants};

use super::ids::SessionId;
use super::key::Key;
use crate::error::Failure;

const PROGRESS_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// How long an acquire waits in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Do not wait.
    Try,
    /// Wait for this long.
    For(Duration),
    /// Wait as long as the session's lease lives, once the cluster has queued the request.
    Unlimited,
}

/// A user's request for a lock.
#[derive(Clone, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) session: SessionId,
    pub(crate) key: Key,
    /// Further keys of the same shard: all are granted in one step, or none.
    pub(crate) more: Vec<Further>,
    pub(crate) value: Vec<u8>,
    pub(crate) wait: Wait,
    /// TTL, in milliseconds, and secret of a lease of the hold's own.
    pub(crate) own: Option<(u64, Secret)>,
    pub(crate) options: Options,
}

impl AcquireRequest {
    /// Checks it like the cluster does. Returns the lease of its own that it asks for.
    pub(super) fn check(&self) -> Result<Option<OwnLease>, Failure> {
        check_key(&self.key).map_err(Failure::of)?;
        check_value(&self.value).map_err(Failure::of)?;
        self.options.check(&self.key, &self.more, self.own.is_some())?;
        self.options.check_progress_timeout(self.own.is_some())?;
        let check = if self.options.min_hold { check_min_hold } else { check_ttl };
        self.own.map(|(ttl_ms, secret)| Ok(OwnLease { ttl_ms: check(ttl_ms)?, secret })).transpose()
    }
}

/// What a waiting acquire survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// It fails when its lease ends, or when the cluster does not answer within the call timeout.
    None,
    /// The same, but it queues again if its lease ended while the cluster was available.
    Pauses,
    /// Only its limit ends its wait. It queues again after outages and pauses.
    Full,
}

/// A further key of an acquire of several keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Further {
    pub(crate) key: Key,
    pub(crate) mode: Mode,
    /// See `Options::limit`.
    pub(crate) limit: u32,
}

/// The options of an acquire beside its key.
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
    /// See `lease::progress`. Not sent to the cluster.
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

    pub(crate) fn check_progress_timeout(&self, has_own_lease: bool) -> Result<(), Failure> {
        let Some(timeout) = self.progress_timeout else { return Ok(()) };
        if timeout < PROGRESS_TIMEOUT_MIN {
            let ms = timeout.as_millis();
            let text =
                format!("a progress timeout of {ms} ms is out of range: it is at least 100 ms");
            return Err(Failure::new(ErrorCode::DELAY_OUT_OF_RANGE, text));
        }
        if has_own_lease && !self.min_hold {
            let text =
                "a lock with its own TTL is renewed only on request, and has no progress timeout";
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

/// Returns the `ttl_ms` of a minimum hold. One that is longer than any TTL has its flag from the start.
fn check_min_hold(time_ms: u64) -> Result<u32, Failure> {
    let time_ms = Level::V3.check_own_ttl_ms(time_ms).map_err(|code| {
        let text = format!("a minimum hold of {time_ms} ms is out of range: it is from the shortest TTL to 24 hours");
        Failure::new(code, text)
    })?;
    Ok(if time_ms > TTL_MS_MAX { time_ms | OwnLease::MIN_HOLD } else { time_ms })
}

/// Checks that some cluster could accept a TTL. The failure names the given value and the range.
pub(super) fn check_ttl(ttl_ms: u64) -> Result<u32, Failure> {
    Level::V2.check_ttl_ms(ttl_ms).map_err(|code| {
        Failure::new(code, format!("a TTL of {ttl_ms} ms is out of range: {}", code.text()))
    })
}
