//! A running Leasehold cluster as the target of a load, and the clients that can send it.

use std::io;
use std::net::SocketAddr;

use leasehold::Config;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::keys;

use super::{Outcome, Plan, c, library, run_bare};

/// The client that sends a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// The Rust library in this process, on one thread. Closed loops only.
    Library,
    /// The C library, with a thread for each cycle. Closed loops only.
    C,
    /// The C library, with one event loop for all cycles. Closed loops only.
    CEvents,
    /// The protocol without a library, on one thread.
    Bare,
}

/// A running cluster.
#[derive(Clone, Debug)]
pub struct Target {
    /// The leader's address for clients.
    pub leader: SocketAddr,
    /// The same for the C library, with its settings.
    pub address: String,
    /// The configuration of the Rust library.
    pub config: Config,
    /// The nodes' process ids, the leader's first.
    pub nodes: Vec<u32>,
}

impl Target {
    /// Waits until a cluster has a leader.
    pub fn of(cluster: &Cluster) -> io::Result<Self> {
        let leader = cluster.wait_leader(0, PATIENCE)?;
        let ids = [leader].into_iter().chain(cluster.ids().filter(move |id| *id != leader));
        let leader = cluster.addresses(leader).client;
        let settings = cluster.keys().map_or_default(keys::Keys::address_settings);
        Ok(Self {
            leader,
            address: format!("{leader}{settings}"),
            config: cluster.client_config(),
            nodes: ids.filter_map(|id| cluster.pid(id)).collect(),
        })
    }

    /// Runs a plan.
    pub fn run(&self, client: Client, plan: Plan) -> io::Result<Outcome> {
        match client {
            Client::Library => library::run(&self.config, plan),
            Client::C => c::run(self, plan, "threads"),
            Client::CEvents => c::run(self, plan, "events"),
            Client::Bare => run_bare(self.leader, plan, &self.nodes),
        }
    }
}
