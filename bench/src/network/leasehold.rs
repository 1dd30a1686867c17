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
use crate::storage::Disks;

/// TTL of the sessions that send a load.
const TTL: Duration = Duration::from_mins(1);

pub(super) struct Leasehold {
    // The nodes end before their disks are unmounted.
    cluster: Cluster,
    _disks: Option<Disks>,
}

impl Service for Leasehold {
    type Client = Owner;

    fn start(setup: Setup) -> io::Result<Self> {
        let disks = setup.disks()?;
        let use_disks = |cluster: &mut Cluster| match &disks {
            Some(disks) => disks.give_to(cluster),
            None => Ok(()),
        };
        let cluster = Cluster::start_with(setup.spec()?, use_disks)?;
        Ok(Self { cluster, _disks: disks })
    }

    fn network(&self) -> &Network {
        self.cluster.network()
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.ids().filter_map(|id| self.cluster.pid(id)).collect()
    }

    fn sicken(&self, id: u64, sickness: Sickness) -> io::Result<Sick> {
        self.cluster.sicken(id, sickness)
    }

    fn leader(&self) -> io::Result<u64> {
        self.cluster.wait_leader(0, PATIENCE)
    }

    fn leader_changes(&self, id: u64) -> io::Result<u64> {
        Ok(self.cluster.metric(id, "leasehold_leader_changes_total", "")? as u64)
    }

    /// The library knows all nodes, and finds the leader by itself.
    async fn connect(&self, _: u64) -> Result<Owner, String> {
        let client = Client::with_config(self.cluster.client_config()).await;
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
