//! Finds out whether the successor of a switch-over has got the key.
//!
//! The successor has got the key if its wait has ended with a grant. The key's holders cannot always
//! show that: a grant may create a new lease, labels are not unique, and a short hold fits between two
//! reads. So a watch reports how the wait has ended.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use leasehold::error::ErrorCode;
use leasehold::ids::LeaseId;
use leasehold::keys::{KeyInfo, KeyState};
use leasehold::watch::{Cursor, EventKind, Outcome, Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Error, Token};
use leasehold_protocol::ids::Number;
use leasehold_protocol::watch::Cursor as Positions;
use tokio::time::timeout;

/// The session that `--to` names.
pub(super) struct Successor {
    pub(super) lease: LeaseId,
    /// `None` if the name is that of a holder.
    wait: Option<Wait>,
    /// How long the watch may lag behind a read.
    patience: Duration,
}

impl Successor {
    pub(super) async fn find(
        client: &Client,
        key: &str,
        name: &str,
        patience: Duration,
    ) -> Result<Self, Error> {
        // The successor may join the queue, or get the key, while the name is looked up.
        let before = client.get(key).await?;
        let lease = client.find_successor(key, name).await?;
        let after = client.get(key).await?;
        let wait = match Wait::follow(client, &after, lease)? {
            None => Wait::follow(client, &before, lease)?,
            found => found,
        };
        Ok(Self { lease, wait, patience })
    }

    /// Returns the token of the successor's grant, if that came before the read `info`.
    pub(super) async fn granted_token(&self, info: &KeyInfo) -> Result<Option<Token>, Error> {
        if let Some(holder) = info.holders.iter().find(|holder| holder.lease == self.lease) {
            return Ok(Some(holder.token));
        }
        let Some(ended) = self.wait.as_ref().filter(|wait| !wait.id.is_queued(info)) else {
            return Ok(None);
        };
        match timeout(self.patience, ended.outcome.clone()).await {
            Ok(Some(Outcome::Granted(grant))) => Ok(Some(grant.token)),
            Ok(Some(_)) => Ok(None),
            Ok(None) | Err(_) => {
                let holder = super::who_holds(&info.key, info.holders.first());
                let problem =
                    "the successor no longer waits, but no node has told whether it got the key";
                Err(Error::new(ErrorCode::DEADLINE, format!("{problem}: {holder}")))
            }
        }
    }
}

/// A wait that is followed to its end.
struct Wait {
    id: WaitId,
    /// `None` if the watch has failed or has missed the end.
    outcome: Shared<BoxFuture<'static, Option<Outcome>>>,
}

impl Wait {
    /// Follows the wait that `lease` has in `read`, if any, from the revision of that read.
    fn follow(client: &Client, read: &KeyState, lease: LeaseId) -> Result<Option<Self>, Error> {
        let Some(waiter) = read.info.waiters.iter().find(|waiter| waiter.lease == lease) else {
            return Ok(None);
        };
        let id = WaitId { lease, number: waiter.number };
        let position = Positions::of(client.cluster_id(), read.shard, read.revision);
        let from = WatchFrom::Cursor(Cursor::from_bytes(&position.encode())?);
        let watch = client.watch(WatchTarget::key(&*read.info.key), from)?;
        let outcome = id.await_outcome(watch).boxed().shared();
        // A watch that nobody reads could fall behind the node's history.
        tokio::spawn(outcome.clone());
        Ok(Some(Self { id, outcome }))
    }
}

/// The number tells a wait from the next one of the same lease.
#[derive(Clone, Copy, PartialEq)]
struct WaitId {
    lease: LeaseId,
    number: Number,
}

impl WaitId {
    fn is_queued(self, info: &KeyInfo) -> bool {
        info.waiters
            .iter()
            .any(|waiter| self == Self { lease: waiter.lease, number: waiter.number })
    }

    async fn await_outcome(self, mut watch: Watch) -> Option<Outcome> {
        loop {
            match watch.next().await?.ok()? {
                WatchItem::Change { events, .. } => {
                    for event in events {
                        if let EventKind::WaitEnded { lease, number, outcome, .. } = event.kind
                            && self == (Self { lease, number })
                        {
                            return Some(outcome);
                        }
                    }
                }
                // The wait has ended in a gap.
                WatchItem::State { keys, .. } if !keys.iter().any(|info| self.is_queued(info)) => {
                    return None;
                }
                _ => {}
            }
        }
    }
}
