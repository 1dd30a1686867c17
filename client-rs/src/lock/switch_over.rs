//! A request to release a lock in favour of a chosen waiter.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::reply::KeyInfo;
use leasehold_protocol::shard::check_reason;

use super::millis;
use crate::client::Client;
use crate::error::Error;

/// Number of waiters that an error lists.
const LISTED_MAX: usize = 8;

impl Client {
    /// Like [`request_release`](Self::request_release), and makes a chosen waiter the next holder. The
    /// other waiters keep their order.
    ///
    /// `successor` is the label of one of the first 256 waiters, with or without its identity, or the id
    /// of its lease. Unless that waiter shows within 1.5 s that it is alive, the request fails with
    /// `successor_silent`, and nothing changes. If it holds the key already, the request succeeds.
    pub async fn request_release_to(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        successor: &str,
        reason: &str,
        within: Duration,
    ) -> Result<(), Error> {
        let key = key.into();
        let successor = find(&self.get(key.clone()).await?.info, successor)?;
        self.switch_over(key, token, successor, reason, within).await
    }

    pub(super) async fn switch_over(
        &self,
        key: Vec<u8>,
        token: Token,
        successor: LeaseId,
        reason: &str,
        within: Duration,
    ) -> Result<(), Error> {
        let (who, why) = (self.label(), check_reason(reason.as_bytes())?.into());
        let within_ms = u32::try_from(millis(within)).unwrap_or(u32::MAX);
        let command =
            Command::SwitchOver { key: key.clone(), token, who, why, within_ms, successor };
        self.command(key, command).await.map(drop).map_err(explain)
    }
}

fn explain(error: Error) -> Error {
    match error.code() {
        // Earlier nodes cannot decode the command.
        ErrorCode::MALFORMED => {
            Error::new(ErrorCode::UNSUPPORTED_VERSION, "a switch-over needs 0.7.0 on every node")
        }
        ErrorCode::NOT_QUEUED => {
            error.with_message("the successor is not among the first 256 waiters of the key")
        }
        ErrorCode::BAD_COMBINATION => error.with_message(
            "a switch-over needs an exclusive holder, and a successor that waits for this key alone",
        ),
        _ => error,
    }
}

/// Returns the lease that `name` stands for. Holders count only if no waiter has that name.
fn find(info: &KeyInfo, name: &str) -> Result<LeaseId, Error> {
    let fits = |(lease, label): &(LeaseId, &str)| {
        let own_part = label.split_once('/').map(|(_, rest)| rest);
        *label == name || own_part == Some(name) || name.parse() == Ok(lease.0)
    };
    let list = |all: &[(LeaseId, &str)]| {
        let first = all.iter().take(LISTED_MAX);
        first
            .map(|(lease, label)| format!("{label:?} (lease {lease})"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let waiters: Vec<_> = info.waiters.iter().map(|it| (it.lease, it.label.as_str())).collect();
    let holder = info.holders.iter().map(|it| (it.lease, it.label.as_str())).find(fits);
    match (&waiters.iter().copied().filter(fits).collect::<Vec<_>>()[..], holder) {
        (&[(lease, _)], _) | (&[], Some((lease, _))) => Ok(lease),
        ([], None) if waiters.is_empty() => {
            Err(Error::new(ErrorCode::NOT_QUEUED, "nobody waits for the key"))
        }
        ([], None) => {
            let text =
                format!("no waiter is called {name:?}; the queue begins with {}", list(&waiters));
            Err(Error::new(ErrorCode::NOT_QUEUED, text))
        }
        (several, _) => {
            let text =
                format!("{name:?} fits several waiters; name one by its lease: {}", list(several));
            Err(Error::new(ErrorCode::BAD_COMBINATION, text))
        }
    }
}
