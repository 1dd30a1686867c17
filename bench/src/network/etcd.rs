//! etcd on a routed network.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, LeaseKeepAliveStream, LeaseKeeper, ResponseHeader};
use leasehold_harness::clock::Deadline;
use leasehold_harness::keys::Keys;
use leasehold_harness::loop_disk::LoopDisk;
use leasehold_harness::network::{Host, Network};
use leasehold_harness::process::Process;
use leasehold_harness::runtime;
use leasehold_harness::sickness::{Patient, Sick, Sickness};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{CLIENT, Holder, Service, Setup};
use crate::compare::grpc::client_tls;
use crate::compare::peers::etcd::{
    LEADER_CHANGES, Owner, PROGRAM, counter, is_healthy, leads, name, start_node, tls_flags,
};
use crate::compare::peers::wait_ready;
use crate::load::tasks::Locker as _;
use crate::storage::Disks;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const ENCRYPTED_PORT: u16 = 2381;
/// The pause before a broken stream of renewals is opened again, as in etcd's own client.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// The fields are dropped in this order.
pub(super) struct Etcd {
    processes: Vec<Process>,
    disks: Vec<LoopDisk>,
    storage: Option<Disks>,
    network: Network,
    keys: Option<Keys>,
    dir: TempDir,
}

fn address(id: u64, port: u16) -> SocketAddr {
    (Host::Node(id).ip(), port).into()
}

/// Returns keys whose server certificate is valid for every node.
fn keys_for(nodes: u64) -> io::Result<Keys> {
    let hosts: Vec<_> = (1..=nodes).map(|id| Host::Node(id).ip().to_string()).collect();
    let keys = Keys::temporary(PROGRAM)?;
    let order = ["create-gateway"].into_iter().chain(hosts.iter().map(String::as_str));
    keys.make(&order.collect::<Vec<_>>())?;
    Ok(keys)
}

impl Etcd {
    fn node_dir(&self, id: u64) -> PathBuf {
        match &self.storage {
            Some(disks) => disks.dir(id as usize - 1),
            None => self.dir.path().join(format!("node{id}")),
        }
    }

    /// Runs `work` on a node's own host, with the node's address for clients.
    fn at<T>(&self, id: u64, work: impl FnOnce(SocketAddr) -> T) -> io::Result<T> {
        let _inside = self.network.enter(Host::Node(id))?;
        Ok(work(address(id, CLIENT_PORT)))
    }

    async fn client(&self, id: u64) -> Result<Client, String> {
        let (port, options) = match &self.keys {
            Some(keys) => {
                let tls = client_tls(keys).map_err(|error| error.to_string())?;
                (ENCRYPTED_PORT, Some(ConnectOptions::new().with_tls(tls)))
            }
            None => (CLIENT_PORT, None),
        };
        Client::connect([address(id, port).to_string()], options).await.map_err(name)
    }

    /// Makes node 1 the leader, as in a new Leasehold cluster: in zones, its position matters.
    fn move_leader_to_first(&self) -> io::Result<()> {
        let leader = self.leader()?;
        if leader == 1 {
            return Ok(());
        }
        let moved = self.at(leader, |_| {
            runtime::on_this_thread().block_on(async {
                let status = self.client(1).await?.status().await.map_err(name)?;
                let id = status.header().map_or(0, ResponseHeader::member_id);
                self.client(leader).await?.move_leader(id).await.map_err(name)
            })
        })?;
        moved.map_err(io::Error::other)?;
        wait_ready(PROGRAM, || self.leader().is_ok_and(|leader| leader == 1))
    }
}

impl Service for Etcd {
    type Client = Owner;

    fn start(setup: Setup) -> io::Result<Self> {
        let ids = || 1..=setup.nodes;
        let mut etcd = Self {
            processes: Vec::new(),
            disks: Vec::new(),
            storage: setup.disks()?,
            network: Network::routed(ids().map(Host::Node).chain([CLIENT]), setup.layout)?,
            keys: setup.is_secure.then(|| keys_for(setup.nodes)).transpose()?,
            dir: tempfile::Builder::new().prefix("leasehold-etcd-").tempdir()?,
        };
        let nodes: Vec<_> =
            ids().map(|id| (address(id, CLIENT_PORT), address(id, PEER_PORT))).collect();
        for (index, id) in ids().enumerate() {
            let dir = etcd.node_dir(id);
            std::fs::create_dir_all(&dir)?;
            if setup.loop_disks {
                etcd.disks.push(LoopDisk::mount(&dir.join("data"))?);
            }
            let flags = match &etcd.keys {
                Some(keys) => tls_flags(&nodes, index, address(id, ENCRYPTED_PORT), keys)?,
                None => Vec::new(),
            };
            let process = etcd.at(id, |_| start_node(&nodes, index, &dir, &flags))??;
            etcd.processes.push(process);
        }
        wait_ready(PROGRAM, || ids().all(|id| etcd.at(id, is_healthy).unwrap_or(false)))?;
        etcd.move_leader_to_first()?;
        Ok(etcd)
    }

    fn network(&self) -> &Network {
        &self.network
    }

    fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    fn sicken(&self, id: u64, sickness: Sickness) -> io::Result<Sick> {
        sickness.inflict(&Patient {
            network: Some(&self.network),
            host: Host::Node(id),
            pid: self.processes[id as usize - 1].pid(),
            data_dir: self.node_dir(id).join("data"),
        })
    }

    fn leader(&self) -> io::Result<u64> {
        let leads = |addr| leads(addr).unwrap_or(false);
        let mut ids = 1..=self.processes.len() as u64;
        ids.find(|id| self.at(*id, leads).unwrap_or(false))
            .ok_or_else(|| io::Error::other("no node leads"))
    }

    fn leader_changes(&self, id: u64) -> io::Result<u64> {
        self.at(id, |addr| counter(addr, LEADER_CHANGES))?
    }

    async fn connect(&self, leader: u64) -> Result<Owner, String> {
        Owner::new(self.client(leader).await?, false).await
    }
}

impl Holder for Owner {
    async fn hold(&self, key: &str, ttl: Duration) -> Result<JoinHandle<()>, String> {
        hold_counting(self, key, ttl, Arc::default()).await
    }
}

/// Renews like etcd's own client: three times per TTL, until none is confirmed for a whole TTL.
pub(crate) async fn hold_counting(
    owner: &Owner,
    key: &str,
    ttl: Duration,
    renewals: Arc<AtomicU64>,
) -> Result<JoinHandle<()>, String> {
    let granted = owner.client.lease_client().grant(ttl.as_secs() as i64, None).await;
    let owner = Owner { lease: granted.map_err(name)?.id(), ..owner.clone() };
    owner.acquire(key).await?;
    Ok(tokio::spawn(async move {
        let mut stream = None;
        loop {
            let valid = Deadline::after(ttl);
            sleep(ttl / 3).await;
            if timeout(valid.left(), renew(&owner, &mut stream)).await != Ok(true) {
                break;
            }
            renewals.fetch_add(1, Ordering::Relaxed);
        }
    }))
}

/// Tries until etcd answers, and returns whether the lease still exists.
async fn renew(owner: &Owner, stream: &mut Option<(LeaseKeeper, LeaseKeepAliveStream)>) -> bool {
    loop {
        if let Some((keeper, answers)) = stream {
            if keeper.keep_alive().await.is_ok()
                && let Ok(Some(answer)) = answers.message().await
            {
                return answer.ttl() > 0;
            }
            *stream = None;
        } else {
            // Opening the stream renews the lease.
            *stream = owner.client.lease_client().keep_alive(owner.lease).await.ok();
            if stream.is_some() {
                return true;
            }
        }
        sleep(RECONNECT_PAUSE).await;
    }
}
