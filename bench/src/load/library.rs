//! The load through the `leasehold` crate: one client for each connection.

use std::io;
use std::time::Duration;

use leasehold::{Client, Config, Guard, Session};

use super::tasks::{self, Keys, Locker, Threads};
use super::{Outcome, Plan};

/// A client and one of its sessions.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) client: Client,
    session: Session,
    ttl: Duration,
}

impl Owner {
    pub(crate) fn new(client: Client, ttl: Duration) -> Result<Self, String> {
        let session = client.session(ttl).map_err(|error| error.to_string())?;
        Ok(Self { client, session, ttl })
    }
}

impl Locker for Owner {
    type Hold = Guard;

    async fn acquire(&self, key: &str) -> Result<Guard, String> {
        self.session.lock(key).await.map_err(|error| error.to_string())
    }

    async fn release(&self, guard: Guard) -> Result<(), String> {
        guard.release().await.map_err(|error| error.to_string())
    }

    async fn rival(&self) -> Result<Self, String> {
        Self::new(self.client.clone(), self.ttl)
    }

    async fn close(self) -> Result<(), String> {
        self.client.close().await.map_err(|error| error.to_string())
    }
}

/// Runs a plan through the library, and measures what the processes `nodes` use.
pub(crate) fn run(
    config: &Config,
    nodes: &[u32],
    plan: Plan,
    keys: Keys,
    threads: Threads,
) -> io::Result<Outcome> {
    let ttl = Duration::from_millis(u64::from(plan.ttl_ms));
    tasks::run(plan, keys, threads, nodes, async || {
        let config = config.clone().label("bench");
        let client = Client::with_config(config).await.map_err(|error| error.to_string())?;
        Owner::new(client, ttl)
    })
}
