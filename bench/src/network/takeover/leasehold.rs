//! Leasehold, through the Rust and C libraries.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold::{Client, Config};
use leasehold_harness::bare::until;
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::network::Network;
use leasehold_harness::process::{Process, tool};
use leasehold_harness::runtime;
use tokio::task::JoinHandle;

use super::{Arbiter, Candidate, Options};
use crate::load::library::Owner;
use crate::load::trace;
use crate::storage::Disks;

/// The nodes end before their disks.
pub(super) struct Nodes {
    cluster: Cluster,
    _disks: Disks,
}

impl Nodes {
    pub(super) fn start(is_fast: bool, options: &Options) -> io::Result<Self> {
        let place = Place::Routed { clients: 2, layout: options.layout };
        let spec = if is_fast { Spec::with_fast_failover() } else { Spec::with_default_timings() };
        let disks = Disks::new(options.storage, spec.nodes as usize)?;
        let cluster = Cluster::start_with(Spec { place, ..spec }, |it| disks.give_to(it))?;
        Ok(Self { cluster, _disks: disks })
    }
}

impl Arbiter for Nodes {
    fn network(&self) -> &Network {
        self.cluster.network()
    }

    fn leader(&self) -> io::Result<u64> {
        let is_ready = |id| matches!(self.cluster.admin(id, "/readyz"), Ok((200, _)));
        until("all nodes are ready", || self.cluster.ids().all(is_ready));
        self.cluster.wait_leader(0, PATIENCE)
    }

    fn candidate(&self) -> impl Candidate + use<> {
        self.cluster.client_config()
    }

    fn observer_config(&self) -> Option<Config> {
        Some(self.cluster.client_config())
    }

    fn start_c_holders(&self, ttl: Duration) -> io::Result<Option<Process>> {
        let mut command = Command::new(tool("bench-holders")?);
        command.args([self.cluster.endpoint_list(), ttl.as_millis().to_string()]);
        command.stdout(Stdio::piped());
        Process::spawn(command).map(Some)
    }

    fn load(&self, rate: u32, time: Duration) -> io::Result<u64> {
        let term = self.cluster.newest_term();
        let trace = runtime::on_this_thread().block_on(async {
            let client = Client::with_config(self.cluster.client_config()).await;
            let owner = Owner::new(client.map_err(io::Error::other)?, PATIENCE);
            let during_ns = now_ns()..now_ns() + time.as_nanos() as u64;
            io::Result::Ok(
                trace::run(vec![owner.map_err(io::Error::other)?], rate.into(), during_ns).await,
            )
        })?;
        if trace.errors.is_empty() {
            Ok(self.cluster.newest_term().saturating_sub(term))
        } else {
            Err(io::Error::other(format!("requests have failed: {:?}", trace.errors)))
        }
    }
}

impl Candidate for Config {
    async fn lead(self, key: String, ttl: Duration) -> io::Result<JoinHandle<()>> {
        let lock =
            async { Client::with_config(self).await?.session(ttl)?.lock(key).patient().await };
        let guard = lock.await.map_err(io::Error::other)?;
        Ok(tokio::spawn(async move {
            guard.lost().await;
        }))
    }
}
