//! Locks that a client of their own holds during a measurement, to count those that are lost.

use std::io;
use std::time::Duration;

use leasehold_harness::runtime;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::Service;
use crate::load::tasks::Locker;

/// Number of locks, each with its own lease.
pub(super) const LOCKS: usize = 10;
/// Shorter than a sickness, so that the locks depend on renewals during it.
pub(super) const TTL: Duration = Duration::from_secs(5);

/// A client that can keep a lock for longer than its TTL.
pub(super) trait Holder: Locker {
    /// Takes a lock with a new lease. The returned task renews it, and ends when it is lost.
    async fn hold(&self, key: &str, ttl: Duration) -> Result<JoinHandle<()>, String>;
}

pub(super) struct Holders {
    tasks: Vec<JoinHandle<()>>,
    _runtime: Runtime,
}

impl Holders {
    pub(super) fn start(service: &impl Service, leader: u64) -> io::Result<Self> {
        let runtime = runtime::with_workers(1);
        let tasks = runtime.block_on(async {
            let client = service.connect(leader).await?;
            let mut tasks = Vec::new();
            for number in 0..LOCKS {
                tasks.push(client.hold(&format!("held/{number}"), TTL).await?);
            }
            Ok::<_, String>(tasks)
        });
        Ok(Self { tasks: tasks.map_err(io::Error::other)?, _runtime: runtime })
    }

    /// Returns how many locks were lost so far.
    pub(super) fn lost(&self) -> usize {
        self.tasks.iter().filter(|task| task.is_finished()).count()
    }
}
