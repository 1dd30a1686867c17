//! etcd: three nodes, and two ways to lock. The fastest is one transaction that creates the key if it
//! is absent. Its lock service adds a queue, and runs the recipe of ordered keys inside the server.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, LockOptions, PutOptions, TlsOptions, Txn, TxnOp,
};
use tempfile::TempDir;

use super::{Running, command, encrypted_addresses, leader_first, spawn, wait_ready};
use crate::compare::Nodes;
use crate::compare::grpc::client_tls;
use crate::load::tasks::{self, Keys, Locker, Threads};
use crate::load::{Outcome, Plan};
use crate::storage::Disks;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::Process;
use leasehold_harness::{http, keys, ports};

pub(crate) const PROGRAM: &str = "etcd";

pub(crate) const LEADER_CHANGES: &str = "etcd_server_leader_changes_seen_total";
/// TTL of the leases, in seconds. No run lasts that long, so nothing renews them.
const TTL_S: i64 = 86_400;

pub(crate) struct Etcd {
    lock_service: bool,
    /// With the address for each node's encrypted connections.
    tls: Option<(TlsOptions, BTreeMap<SocketAddr, SocketAddr>)>,
    // The processes end before their directory is deleted.
    nodes: Vec<(SocketAddr, Process)>,
    _dir: TempDir,
}

impl Etcd {
    pub(crate) fn start(
        lock_service: bool,
        disks: Option<&Disks>,
        keys: Option<&keys::Keys>,
    ) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("leasehold-etcd-").tempdir()?;
        let mut taken = Vec::new();
        let mut addresses =
            || Ok::<_, io::Error>((ports::free(&mut taken)?, ports::free(&mut taken)?));
        let nodes: Vec<(SocketAddr, SocketAddr)> =
            (0..3).map(|_| addresses()).collect::<io::Result<_>>()?;
        let plain: Vec<_> = nodes.iter().map(|(client, _)| *client).collect();
        let encrypted = encrypted_addresses(&plain, &mut taken)?;
        let mut processes = Vec::new();
        for (id, client) in plain.iter().enumerate() {
            let node = disks.map_or_else(|| dir.path().join(format!("node{id}")), |it| it.dir(id));
            std::fs::create_dir_all(&node)?;
            let flags =
                keys.map(|keys| tls_flags(&nodes, id, encrypted[client], keys)).transpose()?;
            processes.push((*client, start_node(&nodes, id, &node, &flags.unwrap_or_default())?));
        }
        wait_ready(PROGRAM, || plain.iter().all(|client| is_healthy(*client)))?;
        let tls = keys.map(client_tls).transpose()?.map(|tls| (tls, encrypted));
        Ok(Self { lock_service, tls, nodes: processes, _dir: dir })
    }

    /// Returns the leader's address for `connect`.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        let leader = self.nodes()?.leader;
        Ok(self.tls.as_ref().map_or(leader, |(_, encrypted)| encrypted[&leader]))
    }

    pub(crate) async fn connect(&self, address: SocketAddr) -> Result<Client, String> {
        let options = self.tls.as_ref().map(|(tls, _)| ConnectOptions::new().with_tls(tls.clone()));
        Client::connect([address.to_string()], options).await.map_err(name)
    }
}

/// Returns flags that replace those of `start_node`. The nodes make their certificates for each other.
pub(crate) fn tls_flags(
    nodes: &[(SocketAddr, SocketAddr)],
    id: usize,
    encrypted: SocketAddr,
    keys: &keys::Keys,
) -> io::Result<Vec<String>> {
    let ((plain, peer), [cert, key]) = (nodes[id], keys.of_server()?);
    Ok(vec![
        // On an encrypted port that also serves HTTP, gRPC takes a much slower path.
        format!("--listen-client-urls=https://{encrypted}"),
        format!("--listen-client-http-urls=http://{plain}"),
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!("--initial-cluster={}", members(nodes, "https")),
        format!("--cert-file={}", cert.display()),
        format!("--key-file={}", key.display()),
        format!("--trusted-ca-file={}", keys.path("ca.pem").display()),
        "--client-cert-auth".to_owned(),
        "--peer-auto-tls".to_owned(),
    ])
}

fn members(nodes: &[(SocketAddr, SocketAddr)], scheme: &str) -> String {
    let members =
        nodes.iter().enumerate().map(|(id, (_, peer))| format!("n{id}={scheme}://{peer}"));
    members.collect::<Vec<_>>().join(",")
}

/// Starts one of `nodes`, which are addresses for clients and for peers. Its data is in `dir/data`.
pub(crate) fn start_node(
    nodes: &[(SocketAddr, SocketAddr)],
    id: usize,
    dir: &Path,
    flags: &[String],
) -> io::Result<Process> {
    let (client, peer) = nodes[id];
    let mut command = command(PROGRAM)?;
    command.arg(format!("--name=n{id}")).arg("--data-dir=data");
    command.arg(format!("--listen-client-urls=http://{client}"));
    command.arg(format!("--advertise-client-urls=http://{client}"));
    command.arg(format!("--listen-peer-urls=http://{peer}"));
    command.arg(format!("--initial-advertise-peer-urls=http://{peer}"));
    command.arg(format!("--initial-cluster={}", members(nodes, "http"))).args(flags);
    spawn(command, dir)
}

pub(crate) fn is_healthy(addr: SocketAddr) -> bool {
    matches!(http::get(addr, "/health", Duration::from_secs(1)), Ok((200, _)))
}

/// Reads a metric of a node.
pub(crate) fn counter(addr: SocketAddr, name: &str) -> io::Result<u64> {
    let (_, page) = http::get_unchunked(addr, "/metrics", PATIENCE / 10)?;
    let count = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    Ok(count.ok_or_else(|| io::Error::other(format!("etcd has no metric {name}")))? as u64)
}

impl Running for Etcd {
    fn nodes(&self) -> io::Result<Nodes> {
        let leads = |addr| leads(addr).unwrap_or(false);
        let (leader, pids) = leader_first(&self.nodes, leads)?;
        Ok(Nodes { leader, pids, elections: counter(leader, LEADER_CHANGES)? })
    }

    fn expired(&self) -> io::Result<u64> {
        counter(self.nodes[0].0, "etcd_debugging_lease_revoked_total")
    }

    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome> {
        let (pids, leader) = (self.nodes()?.pids, self.address()?);
        tasks::run(plan, keys, Threads::PerCore, &pids, async || {
            Owner::new(self.connect(leader).await?, self.lock_service).await
        })
    }
}

pub(crate) fn leads(addr: SocketAddr) -> io::Result<bool> {
    Ok(counter(addr, "etcd_server_is_leader")? == 1)
}

/// A client with a lease.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) client: Client,
    pub(crate) lease: i64,
    pub(crate) lock_service: bool,
}

impl Owner {
    pub(crate) async fn new(client: Client, lock_service: bool) -> Result<Self, String> {
        let lease = client.lease_client().grant(TTL_S, None).await.map_err(name)?.id();
        Ok(Self { client, lease, lock_service })
    }
}

impl Locker for Owner {
    /// The key that stands for the lock, or for the place in its queue.
    type Hold = Vec<u8>;

    async fn acquire(&self, key: &str) -> Result<Vec<u8>, String> {
        if self.lock_service {
            let options = LockOptions::new().with_lease(self.lease);
            let locked = self.client.lock_client().lock(key, Some(options)).await;
            return Ok(locked.map_err(name)?.key().to_vec());
        }
        let absent = Compare::create_revision(key, CompareOp::Equal, 0);
        let put = TxnOp::put(key, "", Some(PutOptions::new().with_lease(self.lease)));
        let done = self.client.kv_client().txn(Txn::new().when([absent]).and_then([put])).await;
        if done.map_err(name)?.succeeded() { Ok(key.into()) } else { Err("taken".to_owned()) }
    }

    /// A plain delete, which favours etcd: an owner that may have lost its lease needs a transaction.
    async fn release(&self, key: Vec<u8>) -> Result<(), String> {
        if self.lock_service {
            return self.client.lock_client().unlock(key).await.map(drop).map_err(name);
        }
        self.client.kv_client().delete(key, None).await.map(drop).map_err(name)
    }

    async fn rival(&self) -> Result<Self, String> {
        Self::new(self.client.clone(), self.lock_service).await
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn name(error: etcd_client::Error) -> String {
    error.to_string()
}
