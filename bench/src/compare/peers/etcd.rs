//! etcd: three nodes, and its lock service, which runs the recipe of ordered keys inside the server.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use etcd_client::{Client, LockOptions};
use tempfile::TempDir;

use super::{Running, command, spawn, wait_ready};
use crate::load::tasks::{self, Keys, Locker};
use crate::load::{Outcome, Plan};
use leasehold_harness::process::Process;
use leasehold_harness::{http, ports};

pub(super) const PROGRAM: &str = "etcd";

/// TTL of the leases, in seconds. No run lasts that long, so nothing renews them.
const TTL_S: i64 = 600;

struct Etcd {
    endpoints: Vec<String>,
    // The processes end before their directory is deleted.
    _processes: Vec<Process>,
    _dir: TempDir,
}

pub(super) fn start() -> io::Result<Box<dyn Running>> {
    let dir = tempfile::Builder::new().prefix("leasehold-etcd-").tempdir()?;
    let mut taken = Vec::new();
    let mut addresses = || Ok::<_, io::Error>((ports::free(&mut taken)?, ports::free(&mut taken)?));
    let nodes: Vec<(SocketAddr, SocketAddr)> =
        (0..3).map(|_| addresses()).collect::<io::Result<_>>()?;
    let members: Vec<String> =
        nodes.iter().enumerate().map(|(id, (_, peer))| format!("n{id}=http://{peer}")).collect();
    let mut processes = Vec::new();
    for (id, (client, peer)) in nodes.iter().enumerate() {
        let node = dir.path().join(format!("node{id}"));
        std::fs::create_dir(&node)?;
        let mut command = command(PROGRAM)?;
        command.arg(format!("--name=n{id}")).arg("--data-dir=data");
        command.arg(format!("--listen-client-urls=http://{client}"));
        command.arg(format!("--advertise-client-urls=http://{client}"));
        command.arg(format!("--listen-peer-urls=http://{peer}"));
        command.arg(format!("--initial-advertise-peer-urls=http://{peer}"));
        command.arg(format!("--initial-cluster={}", members.join(",")));
        processes.push(spawn(command, &node)?);
    }
    wait_ready(PROGRAM, || {
        nodes.iter().all(|(client, _)| {
            matches!(http::get(*client, "/health", Duration::from_secs(1)), Ok((200, _)))
        })
    })?;
    let endpoints = nodes.iter().map(|(client, _)| client.to_string()).collect();
    Ok(Box::new(Etcd { endpoints, _processes: processes, _dir: dir }))
}

impl Running for Etcd {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Option<Outcome>> {
        tasks::run(plan, keys, async || {
            Owner::new(Client::connect(&self.endpoints, None).await.map_err(name)?).await
        })
        .map(Some)
    }
}

/// A client with a lease.
#[derive(Clone)]
struct Owner {
    client: Client,
    lease: i64,
}

impl Owner {
    async fn new(client: Client) -> Result<Self, String> {
        let lease = client.lease_client().grant(TTL_S, None).await.map_err(name)?.id();
        Ok(Self { client, lease })
    }
}

impl Locker for Owner {
    /// The key that stands for the place in the queue.
    type Hold = Vec<u8>;

    async fn acquire(&self, key: &str) -> Result<Vec<u8>, String> {
        let options = LockOptions::new().with_lease(self.lease);
        let locked = self.client.lock_client().lock(key, Some(options)).await;
        Ok(locked.map_err(name)?.key().to_vec())
    }

    async fn release(&self, place: Vec<u8>) -> Result<(), String> {
        self.client.lock_client().unlock(place).await.map(drop).map_err(name)
    }

    async fn rival(&self) -> Result<Self, String> {
        Self::new(self.client.clone()).await
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn name(error: etcd_client::Error) -> String {
    error.to_string()
}
