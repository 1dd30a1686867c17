//! Leasehold on a routed network.

use std::io;
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::network::Network;
use leasehold_harness::sickness::{Sick, Sickness};
use tokio::task::JoinHandle;

use super::{Holder, Service, Setup};
use crate::load::library::Owner;
use crate::load::tasks::Locker as _;

/// TTL of the sessions that send a load.
const TTL: Duration = Duration::from_mins(1);

pub(super) struct Leasehold(Cluster);

impl Service for Leasehold {
    type Client = Owner;

    fn start(setup: Setup) -> io::Result<Self> {
        Cluster::start(setup.spec()).map(Self)
    }

    fn network(&self) -> &Network {
        self.0.network()
    }

    fn pids(&self) -> Vec<u32> {
        self.0.ids().filter_map(|id| self.0.pid(id)).collect()
    }

    fn sicken(&self, id: u64, sickness: Sickness) -> io::Result<Sick> {
        self.0.sicken(id, sickness)
    }

    fn leader(&self) -> io::Result<u64> {
        self.0.wait_leader(0, PATIENCE)
    }

    fn leader_changes(&self, id: u64) -> io::Result<u64> {
        Ok(self.0.metric(id, "leasehold_leader_changes_total", "")? as u64)
    }

    /// The library knows all nodes, and finds the leader by itself.
    async fn connect(&self, _: u64) -> Result<Owner, String> {
        let client = Client::with_config(self.0.client_config()).await;
        Owner::new(client.map_err(|error| error.to_string())?, TTL)
    }
}

impl Holder for Owner {
    async fn hold(&self, key: &str, ttl: Duration) -> Result<JoinHandle<()>, String> {
        let guard = Self::new(self.client.clone(), ttl)?.acquire(key).await?;
        Ok(tokio::spawn(async move {
            guard.lost().await;
        }))
    }
}
