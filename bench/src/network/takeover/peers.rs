//! etcd and `ZooKeeper`, tuned for a quick takeover. Their holders follow Leasehold's rule: a lock is lost
//! one TTL after the last confirmed request was sent, however often the connection breaks before that.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use leasehold_harness::clock::Deadline;
use leasehold_harness::network::{Host, Layout, Network};
use leasehold_harness::process::Process;
use tempfile::TempDir;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acls, CreateMode};

use super::{Arbiter, CLIENT, Candidate, DOOMED};
use crate::compare::peers::{etcd, wait_ready, zookeeper};

const NODES: [u64; 3] = [1, 2, 3];
const CLIENT_PORT: u16 = 2_000;
const PEER_PORT: u16 = 2_001;
const ELECTION_PORT: u16 = 2_002;
/// Pause between two attempts of a client.
const PAUSE: Duration = Duration::from_millis(20);

fn address(id: u64, port: u16) -> SocketAddr {
    (Host::Node(id).ip(), port).into()
}

/// The fields are dropped in this order.
struct Nodes {
    _processes: Vec<Process>,
    network: Network,
    _dir: TempDir,
}

impl Nodes {
    fn start(
        layout: Layout,
        start: impl Fn(usize, &Path) -> io::Result<Process>,
    ) -> io::Result<Self> {
        let hosts = NODES.map(Host::Node);
        let network = Network::routed(hosts.into_iter().chain([DOOMED, CLIENT]), layout)?;
        let (dir, mut processes) = (tempfile::tempdir()?, Vec::new());
        for (index, host) in hosts.into_iter().enumerate() {
            let (_inside, own) = (network.enter(host)?, dir.path().join(index.to_string()));
            std::fs::create_dir(&own)?;
            processes.push(start(index, &own)?);
        }
        Ok(Self { _processes: processes, network, _dir: dir })
    }
}

/// Waits until all nodes serve and exactly one leads. `leads` returns `None` for a node that does not serve.
fn only_leader(leads: impl Fn(SocketAddr) -> Option<bool>) -> io::Result<u64> {
    let found = std::cell::Cell::new(0);
    wait_ready("a leader", || {
        let roles = NODES.map(|id| leads(address(id, CLIENT_PORT)));
        let leaders = NODES.iter().zip(roles).filter(|(_, role)| *role == Some(true));
        leaders.inspect(|(id, _)| found.set(**id)).count() == 1 && !roles.contains(&None)
    })?;
    Ok(found.get())
}

/// Confirms a lock three times per TTL. Attempts overlap, so that one at a dead node delays no other.
fn keep<F>(ttl: Duration, confirm: impl Fn(usize) -> F + Send + 'static) -> JoinHandle<()>
where
    F: Future<Output = bool> + Send + 'static,
{
    tokio::spawn(async move {
        let (mut valid, mut attempts) = (Deadline::after(ttl), JoinSet::new());
        for turn in 0.. {
            if valid.passed() {
                return;
            }
            let (until, attempt) = (Deadline::after(ttl), confirm(turn));
            attempts.spawn(async move {
                if attempt.await { until } else { std::future::pending().await }
            });
            if let Ok(Some(Ok(until))) =
                timeout(PAUSE.min(valid.left()), attempts.join_next()).await
            {
                (valid, attempts) = (until, JoinSet::new());
                sleep(valid.left().saturating_sub(ttl * 2 / 3)).await;
            }
        }
    })
}

pub(super) struct Etcd(Nodes);

impl Etcd {
    pub(super) fn start(ttl: Duration, layout: Layout) -> io::Result<Self> {
        let nodes = NODES.map(|id| (address(id, CLIENT_PORT), address(id, PEER_PORT)));
        let flags = [("heartbeat-interval", 100), ("election-timeout", 10)]
            .map(|(name, share)| format!("--{name}={}", ttl.as_millis() / share));
        Nodes::start(layout, |index, dir| etcd::start_node(&nodes, index, dir, &flags)).map(Self)
    }
}

impl Arbiter for Etcd {
    fn network(&self) -> &Network {
        &self.0.network
    }

    fn leader(&self) -> io::Result<u64> {
        only_leader(|addr| etcd::is_healthy(addr).then(|| etcd::leads(addr).ok())?)
    }

    fn candidate(&self) -> impl Candidate + use<> {
        EtcdCandidate
    }
}

#[derive(Clone)]
struct EtcdCandidate;

impl Candidate for EtcdCandidate {
    /// Polls all nodes, because a watch at a silent one would hang for seconds.
    async fn lead(self, key: String, ttl: Duration) -> io::Result<JoinHandle<()>> {
        let mut clients = Vec::new();
        for id in NODES {
            let client = Client::connect([address(id, CLIENT_PORT).to_string()], None).await;
            clients.push(client.map_err(io::Error::other)?);
        }
        let granted = clients[0].lease_grant(ttl.as_secs() as i64, None).await;
        let lease = granted.map_err(io::Error::other)?.id();
        let take = |client: &Client| take_key(client.clone(), key.clone(), lease);
        let mut takers: JoinSet<()> = clients.iter().map(take).collect();
        let keeps = keep(ttl, move |turn| {
            let mut client = clients[turn % NODES.len()].clone();
            // Opening the stream renews the lease.
            async move { client.lease_keep_alive(lease).await.is_ok() }
        });
        takers.join_next().await;
        Ok(keeps)
    }
}

async fn take_key(mut client: Client, key: String, lease: i64) {
    loop {
        let read = client.get(&*key, Some(GetOptions::new().with_serializable())).await;
        if read.is_ok_and(|read| read.kvs().is_empty()) {
            let absent = Compare::create_revision(&*key, CompareOp::Equal, 0);
            let put = TxnOp::put(&*key, "", Some(PutOptions::new().with_lease(lease)));
            let done = client.txn(Txn::new().when([absent]).and_then([put])).await;
            if done.is_ok_and(|done| done.succeeded()) {
                return;
            }
        }
        sleep(2 * PAUSE).await;
    }
}

pub(super) struct ZooKeeper(Nodes);

impl ZooKeeper {
    pub(super) fn start(ttl: Duration, layout: Layout) -> io::Result<Self> {
        let tick_ms = ttl.as_millis() / 10;
        let servers =
            NODES.map(|id| format!("server.{id}={}:{ELECTION_PORT}\n", address(id, PEER_PORT)));
        // Later lines take precedence.
        let config = format!(
            "{}{}tickTime={tick_ms}\nsyncLimit=2\ninitLimit=100\ncnxTimeout={tick_ms}\n",
            zookeeper::CONFIG,
            servers.concat()
        );
        let start = |index: usize, dir: &Path| {
            zookeeper::start_node(&config, index, address(NODES[index], CLIENT_PORT), dir)
        };
        Nodes::start(layout, start).map(Self)
    }
}

impl Arbiter for ZooKeeper {
    fn network(&self) -> &Network {
        &self.0.network
    }

    fn leader(&self) -> io::Result<u64> {
        let says = |addr, text| zookeeper::says(addr, text).unwrap_or(false);
        only_leader(|addr| says(addr, "Mode:").then(|| says(addr, "Mode: leader")))
    }

    fn candidate(&self) -> impl Candidate + use<> {
        ZooKeeperCandidate
    }
}

#[derive(Clone)]
struct ZooKeeperCandidate;

impl Candidate for ZooKeeperCandidate {
    async fn lead(self, key: String, ttl: Duration) -> io::Result<JoinHandle<()>> {
        let client = loop {
            match create_node(&format!("/{key}"), ttl).await {
                Ok(client) => break client,
                Err(_) => sleep(PAUSE).await,
            }
        };
        Ok(keep(ttl, move |_| {
            let client = client.clone();
            async move { client.sync("/").await.is_ok() }
        }))
    }
}

/// Opens a session, and waits until it has created the ephemeral node.
async fn create_node(
    path: &str,
    ttl: Duration,
) -> Result<zookeeper_client::Client, zookeeper_client::Error> {
    let all = NODES.map(|id| address(id, CLIENT_PORT).to_string()).join(",");
    let connector = zookeeper_client::Client::connector();
    let client =
        connector.with_session_timeout(ttl).with_connection_timeout(ttl / 5).connect(&all).await?;
    while let (Some(_), ended) = client.check_and_watch_stat(path).await? {
        ended.changed().await;
    }
    client.create(path, b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await?;
    Ok(client)
}
