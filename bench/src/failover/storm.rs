//! A reconnect storm: the leader is killed, and all of its many clients turn to the other nodes at once.

use std::io;

use leasehold::Client;
use serde::Serialize;
use tokio::runtime::Runtime;

use super::{TTL, is_lost};
use crate::apart::apart_from;
use crate::stats::{Latencies, Summary};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;

/// What the storm did.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Storm {
    /// Clients, each with its own connections, session and lock.
    pub clients: usize,
    /// Sessions that were lost.
    pub lost: usize,
    /// Elections since the cluster was ready. One is for the killed leader.
    pub elections: u64,
    /// Time from the leader's death until a client's renewal was acknowledged.
    pub renewed: Summary,
}

/// Kills the leader of this many clients, all of which then renew at once, and watches them for two
/// TTLs: they open their new connections seconds later, and a loss shows only a TTL after that.
pub fn run_storm(spec: Spec, clients: usize) -> io::Result<Storm> {
    process::raise_open_files()?;
    let mut cluster = Cluster::start(spec)?;
    let nodes: Vec<_> = cluster.ids().filter_map(|id| cluster.pid(id)).collect();
    apart_from(nodes, || measure(&mut cluster, clients))
}

fn measure(cluster: &mut Cluster, clients: usize) -> io::Result<Storm> {
    let term = cluster.newest_term();
    let runtime = Runtime::new()?;
    let mut guards = Vec::with_capacity(clients);
    for number in 0..clients {
        let guard = runtime.block_on(async {
            let client = Client::with_config(cluster.client_config()).await?;
            client.session(TTL)?.lock(format!("storm/{number}")).await
        });
        guards.push(guard.map_err(io::Error::other)?);
    }
    let leader = cluster.wait_leader(0, PATIENCE)?;
    let end = Deadline::after(2 * TTL);
    let fault_ns = now_ns();
    cluster.kill(leader)?;
    let renewals = guards.iter().map(|guard| {
        let renewal = guard.renew();
        runtime.spawn(async move { renewal.await.map(|_| now_ns() - fault_ns) })
    });
    let mut times = Latencies::default();
    for renewal in renewals.collect::<Vec<_>>() {
        // A client that could not renew loses its session, which is counted below.
        if let Ok(time_ns) = runtime.block_on(renewal)? {
            times.record(time_ns);
        }
    }
    std::thread::sleep(end.left());
    let lost = guards.iter().filter(|guard| is_lost(guard)).count();
    let elections = cluster.newest_term() - term;
    Ok(Storm { clients, lost, elections, renewed: times.summary() })
}
