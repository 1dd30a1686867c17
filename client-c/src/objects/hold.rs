//! What stands behind a lock's handle: a request, and then a hold of some keys or a partition.

use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::group::{Partition, PartitionMonitor};
use leasehold::lock::{HoldMonitor, MultiGuard, QueuePositions, ReleaseRequests};
use leasehold::{Error, Guard};

use crate::ffi::error::Failure;

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A request that is under way.
pub(crate) struct Pending {
    pub(crate) outcome: BoxFuture<Result<Owned, Error>>,
    pub(crate) positions: Option<QueuePositions>,
}

impl Pending {
    pub(crate) fn sent(
        positions: QueuePositions,
        outcome: impl Future<Output = Result<Owned, Error>> + Send + 'static,
    ) -> Self {
        Self { outcome: Box::pin(outcome), positions: Some(positions) }
    }

    pub(crate) fn granted(owned: Owned) -> Self {
        Self { outcome: Box::pin(ready(Ok(owned))), positions: None }
    }
}

/// What was granted. Dropping it gives that back.
pub(crate) enum Owned {
    Keys(MultiGuard),
    Partition(Partition),
}

impl From<Guard> for Owned {
    fn from(guard: Guard) -> Self {
        Self::Keys(guard.into())
    }
}

impl Owned {
    /// Returns the guard, for what only a lock of one key can do.
    pub(crate) fn one(&self) -> Result<&Guard, Failure> {
        let guard = if let Self::Keys(keys) = self { keys.as_single() } else { None };
        let text = "this is not possible for a partition or a lock of several keys";
        guard.ok_or_else(|| Failure::new(ErrorCode::BAD_COMBINATION, text))
    }

    pub(crate) fn hold(&self) -> Hold {
        match self {
            Self::Keys(guard) => Hold { monitor: guard.monitor(), partition: None },
            Self::Partition(partition) => {
                let monitor = partition.monitor();
                Hold {
                    monitor: monitor.hold().clone(),
                    partition: Some((partition.number(), monitor)),
                }
            }
        }
    }

    /// Returns each key with the requests to release it.
    pub(crate) fn release_requests(&self) -> Vec<(String, ReleaseRequests)> {
        // A watch is refused only if the client has failed, which loses the lock.
        match self {
            Self::Keys(guard) => {
                let keys = guard.keys().map(|key| String::from_utf8_lossy(key).into_owned());
                keys.zip(guard.release_requests().unwrap_or_default()).collect()
            }
            Self::Partition(_) => Vec::new(),
        }
    }

    /// See `Guard::wanted`. A partition is wanted when its work is to stop.
    pub(crate) fn wanted(&self) -> BoxFuture<Result<(), Error>> {
        match self {
            Self::Keys(guard) => Box::pin(guard.wanted()),
            Self::Partition(partition) => {
                let monitor = partition.monitor();
                Box::pin(async move {
                    monitor.stopping().await;
                    Ok(())
                })
            }
        }
    }

    /// See `leasehold_abandon`.
    pub(crate) fn abandon(self) {
        match self {
            Self::Keys(guard) => guard.abandon(),
            Self::Partition(partition) => partition.abandon(),
        }
    }

    /// See `leasehold_restart`.
    pub(crate) fn restart(self) {
        if let Self::Partition(partition) = self {
            partition.restart();
        }
    }

    /// Needs no runtime. A partition is released in the background.
    pub(crate) async fn release(self) -> Result<(), Error> {
        match self {
            Self::Keys(guard) => guard.release().await,
            Self::Partition(partition) if partition.remaining().is_zero() => {
                Err(Error::new(ErrorCode::NOT_OWNER, "the partition had been lost before"))
            }
            Self::Partition(_) => Ok(()),
        }
    }
}

/// What the hot calls read. It takes no lock.
pub(crate) struct Hold {
    pub(crate) monitor: HoldMonitor,
    /// With its number.
    pub(crate) partition: Option<(u32, PartitionMonitor)>,
}

impl Hold {
    pub(crate) fn remaining(&self) -> Duration {
        match &self.partition {
            Some((_, partition)) => partition.remaining(),
            None => self.monitor.remaining(),
        }
    }
}
