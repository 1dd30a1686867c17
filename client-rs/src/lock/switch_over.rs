//! A request to release a lock in favour of a chosen waiter.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::reply::Waiter;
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
    /// `successor_silent`, and nothing changes. If none of those waiters has the name but the holder
    /// does, the request succeeds without a change.
    pub async fn request_release_to(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        successor: &str,
        reason: &str,
        within: Duration,
    ) -> Result<(), Error> {
        let key = key.into();
        let successor = self.find_successor(key.clone(), successor).await?;
        self.switch_over(key, token, successor, reason, within).await
    }

    /// Returns the lease that a name stands for in [`request_release_to`](Self::request_release_to). A holder
    /// counts only if no waiter has that name. Of several waiters, only those count that show within 1.5 s
    /// that they are alive, so a restarted program is not confused with its predecessor.
    pub async fn find_successor(
        &self,
        key: impl Into<Vec<u8>>,
        name: &str,
    ) -> Result<LeaseId, Error> {
        let key = key.into();
        let info = self.get(key.clone()).await?.info;
        let holder =
            info.holders.iter().find(|holder| is_called(name, holder.lease, &holder.label));
        let is_named = |waiter: &&Waiter| is_called(name, waiter.lease, &waiter.label);
        let named: Vec<&Waiter> = info.waiters.iter().filter(is_named).collect();
        let is_ambiguous = named.len() > 1;
        let candidates = if is_ambiguous { self.living(&key, named).await } else { named };

        match (&candidates[..], holder) {
            ([waiter], _) => Ok(waiter.lease),
            // Even if the holder has the name: after a success, the caller may stop that holder.
            ([], _) if is_ambiguous => Err(ErrorCode::SUCCESSOR_SILENT.into()),
            ([], Some(holder)) => Ok(holder.lease),
            ([], None) if info.waiters.is_empty() => {
                Err(Error::new(ErrorCode::NOT_QUEUED, "nobody waits for the key"))
            }
            ([], None) => {
                let queue = list(&info.waiters);
                let text = format!("no waiter is called {name:?}; the queue begins with {queue}");
                Err(Error::new(ErrorCode::NOT_QUEUED, text))
            }
            _ => {
                let several = list(candidates);
                let text =
                    format!("{name:?} fits several waiters; name one by its lease: {several}");
                Err(Error::new(ErrorCode::BAD_COMBINATION, text))
            }
        }
    }

    /// Leaves out the waiters that are known to be gone.
    async fn living<'a>(&self, key: &[u8], waiters: Vec<&'a Waiter>) -> Vec<&'a Waiter> {
        let mut trials = Vec::new();
        for waiter in &waiters {
            // The token 0 makes a switch-over a trial, which changes nothing.
            trials.push(self.switch_over(key.to_vec(), Token(0), waiter.lease, "", Duration::ZERO));
        }
        let answers = join_all(trials).await;
        let is_gone = |error: &Error| {
            matches!(error.code(), ErrorCode::SUCCESSOR_SILENT | ErrorCode::NOT_QUEUED)
        };
        let answered = waiters.into_iter().zip(answers);
        let living = answered.filter(|(_, answer)| !answer.as_ref().is_err_and(is_gone));
        living.map(|(waiter, _)| waiter).collect()
    }

    /// Like [`request_release_to`](Self::request_release_to), for the waiter with this lease.
    pub async fn switch_over(
        &self,
        key: Vec<u8>,
        token: Token,
        successor: LeaseId,
        reason: &str,
        within: Duration,
    ) -> Result<(), Error> {
        let (who, why) = (self.label(), check_reason(reason.as_bytes())?.into());
        self.inner.engine.enter(|inner, now| inner.core.vouch_for(now, successor, &key));
        let within_ms = u32::try_from(millis(within)).unwrap_or(u32::MAX);
        let command =
            Command::SwitchOver { key: key.clone(), token, who, why, within_ms, successor };
        self.command(key, command).await.map(drop).map_err(explain)
    }
}

fn explain(error: Error) -> Error {
    match error.code() {
        ErrorCode::NOT_QUEUED => {
            error.with_message("the successor is not among the first 256 waiters of the key")
        }
        ErrorCode::BAD_COMBINATION => error.with_message(
            "a switch-over needs an exclusive holder, and a successor that waits for this key alone",
        ),
        _ => error,
    }
}

/// Whether `name` is this label, with or without its identity, or the id of this lease.
fn is_called(name: &str, lease: LeaseId, label: &str) -> bool {
    let own_part = label.split_once('/').map(|(_, rest)| rest);
    label == name || own_part == Some(name) || name.parse() == Ok(lease.0)
}

fn list<'a>(waiters: impl IntoIterator<Item = &'a Waiter>) -> String {
    let name = |waiter: &Waiter| format!("{:?} (lease {})", waiter.label, waiter.lease);
    waiters.into_iter().take(LISTED_MAX).map(name).collect::<Vec<_>>().join(", ")
}
