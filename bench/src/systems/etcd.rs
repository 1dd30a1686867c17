//! etcd, and its two ways to lock. The fastest is one transaction that creates the key if it is absent. Its lock
//! service adds a queue, and runs the recipe of ordered keys inside the server.

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, GetOptions, LeaseKeepAliveStream, LeaseKeeper,
    LockOptions, PutOptions, ResponseHeader, Txn, TxnOp, WatchOptions,
};
use leasehold_harness::clock::Deadline;
use leasehold_harness::keys::Keys;
use leasehold_harness::{http, runtime};
use leasehold_workload::{Crowd, Fault, Kept, Locker, Plan, Step, Task};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::peer::{Access, Node, Peer, Recipe};
use super::{Nodes as _, System, eager, grpc};
use crate::run::Role;
use crate::stage::Site;

pub(super) const RECIPE: Recipe =
    Recipe { name: "etcd", program: ["etcd", "--version"], configure, leads };

/// The TTL of an owner's lease. No run lasts that long, so nothing renews it.
const TTL: Duration = Duration::from_hours(24);
/// The pause before a broken stream of renewals is opened again, as in etcd's own client.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// etcd is expected to open at least this many sessions in a second.
const OPENED_PER_S: u32 = 1_500;

/// When the process of a doomed crowd is ready.
static DOOM: OnceLock<Deadline> = OnceLock::new();

fn configure(command: &mut Command, nodes: &[Node], index: usize, site: &Site) -> io::Result<()> {
    let Node { plain, encrypted, peer, .. } = nodes[index];
    let scheme = if site.keys.is_some() { "https" } else { "http" };
    let members =
        nodes.iter().enumerate().map(|(id, node)| format!("n{id}={scheme}://{}", node.peer));
    command.args([
        format!("--name=n{index}"),
        "--data-dir=data".to_owned(),
        format!("--listen-client-urls=http://{plain}"),
        format!("--advertise-client-urls=http://{plain}"),
        format!("--listen-peer-urls={scheme}://{peer}"),
        format!("--initial-advertise-peer-urls={scheme}://{peer}"),
        format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
    ]);
    if let Some(keys) = &site.keys {
        let [cert, key] = keys.of_server()?;
        command.args([
            // On an encrypted port that also serves HTTP, gRPC takes a much slower path.
            format!("--listen-client-urls=https://{encrypted}"),
            format!("--listen-client-http-urls=http://{plain}"),
            format!("--cert-file={}", cert.display()),
            format!("--key-file={}", key.display()),
            format!("--trusted-ca-file={}", keys.path("ca.pem").display()),
        ]);
        command.args(["--client-cert-auth", "--peer-auto-tls"]);
    }
    if let Some(ttl) = site.setting.peers_tuned_for {
        command.arg(format!("--heartbeat-interval={}", ttl.as_millis() / 100));
        command.arg(format!("--election-timeout={}", ttl.as_millis() / 10));
    }
    Ok(())
}

fn leads(addr: SocketAddr) -> Option<bool> {
    let is_healthy = matches!(http::get(addr, "/health", Duration::from_secs(1)), Ok((200, _)));
    is_healthy.then(|| Some(counter(addr, "etcd_server_is_leader")? == 1))?
}

pub(super) fn counter(addr: SocketAddr, name: &str) -> Option<u64> {
    let (_, page) = http::get_unchunked(addr, "/metrics", Duration::from_secs(3)).ok()?;
    page.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().parse::<f64>().ok()? as u64))
}

pub(super) fn move_leader_to_first(peer: &Peer, site: &Site) -> Result<(), Fault> {
    let (leader, tls) =
        (peer.leader()? as usize - 1, site.keys.as_ref().map(Keys::texts).transpose()?);
    let client = async |index| connect(&[peer.endpoint(index).to_string()], tls.as_ref()).await;
    let transfer = async {
        let first = client(0).await?.status().await?.header().map_or(0, ResponseHeader::member_id);
        Ok(client(leader).await?.move_leader(first).await.map(drop)?)
    };
    peer.at(leader, |_| runtime::on_this_thread().block_on(transfer))?
}

async fn connect(endpoints: &[String], tls: Option<&[String; 3]>) -> Result<Client, Fault> {
    let options = tls.map(|texts| ConnectOptions::new().with_tls(grpc::client_tls(texts)));
    Ok(Client::connect(endpoints, options).await?)
}

/// Is the process of a crowd.
pub(super) fn serve(access: Access, plan: Plan) -> Result<(), Fault> {
    if plan.program == Role::Doomed.program() {
        let opening = Duration::from_secs(plan.crowd.kept as u64) / OPENED_PER_S;
        DOOM.get_or_init(|| Deadline::after(opening + plan.crowd.ttl / 2));
    }
    super::serve::<Owner>(access, plan)
}

/// A client with a lease.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) client: Client,
    pub(crate) lease: i64,
    pub(crate) has_queue: bool,
    access: Arc<Access>,
    renewals: Arc<AtomicU64>,
}

impl Locker for Owner {
    type Access = Access;
    /// The key that stands for the lock, or for the place in its queue.
    type Hold = Vec<u8>;

    async fn connect(access: Access, _: String) -> Result<Self, Fault> {
        let client = connect(&access.endpoints, access.tls.as_ref()).await?;
        let (has_queue, access) = (access.system == System::EtcdLock, Arc::new(access));
        Self { client, lease: 0, has_queue, access, renewals: Arc::default() }.rival().await
    }

    async fn acquire(&self, key: &str, value: &[u8]) -> Result<Vec<u8>, Fault> {
        if self.has_queue {
            let options = LockOptions::new().with_lease(self.lease);
            return Ok(self.client.lock_client().lock(key, Some(options)).await?.key().to_vec());
        }
        let absent = Compare::create_revision(key, CompareOp::Equal, 0);
        let put = TxnOp::put(key, value, Some(PutOptions::new().with_lease(self.lease)));
        let done = self.client.kv_client().txn(Txn::new().when([absent]).and_then([put])).await?;
        if done.succeeded() { Ok(key.into()) } else { Err("taken".into()) }
    }

    /// A plain delete, which favours etcd: an owner that may have lost its lease needs a transaction.
    async fn release(&self, key: Vec<u8>) -> Result<(), Fault> {
        if self.has_queue {
            return Ok(self.client.lock_client().unlock(key).await.map(drop)?);
        }
        Ok(self.client.kv_client().delete(key, None).await.map(drop)?)
    }

    async fn rival(&self) -> Result<Self, Fault> {
        self.with_lease(TTL).await
    }

    async fn keep(&self, key: String, crowd: Crowd) -> Result<Kept, Fault> {
        match DOOM.get() {
            Some(doom) => self.abandon(&key, crowd, *doom).await,
            None if self.access.endpoints.len() > 1 => self.keep_eagerly(key, crowd.ttl).await,
            None => self.keep_on_a_stream(&key, crowd.ttl).await,
        }
    }

    fn renewals(&self) -> u64 {
        self.renewals.load(Ordering::Relaxed)
    }

    async fn work(&self, task: &mut Task) -> Result<(), Fault> {
        let (prefix, mut client) = (task.group(0), self.client.clone());
        let options = match task.plan.crowd.step {
            Step::Get => None,
            Step::List => Some(GetOptions::new().with_prefix()),
            Step::Watch(1) => {
                let mut watch =
                    client.watch(prefix, Some(WatchOptions::new().with_prefix())).await?;
                task.turn().await;
                while watch.message().await?.is_some() {}
                return Err("the watch has ended".into());
            }
            _ => return Err(task.unsupported()),
        };
        loop {
            task.turn().await;
            client.get(prefix.as_str(), options.clone()).await?;
            task.answered();
        }
    }
}

impl Owner {
    pub(crate) async fn with_lease(&self, ttl: Duration) -> Result<Self, Fault> {
        let lease = self.client.lease_client().grant(ttl.as_secs() as i64, None).await?.id();
        Ok(Self { lease, ..self.clone() })
    }

    /// Takes a lock whose lease ends as if its holder had died a third of the TTL after `doom`. Nothing renews it,
    /// because etcd needs a message for each renewal, and so many would saturate it.
    async fn abandon(&self, key: &str, crowd: Crowd, doom: Deadline) -> Result<Kept, Fault> {
        if doom.passed() {
            return Err(format!("etcd opened fewer than {OPENED_PER_S} sessions a second").into());
        }
        let until_renewal = (crowd.ttl / 3).mul_f64(rand::random());
        self.with_lease(doom.left() + crowd.ttl + until_renewal).await?.acquire(key, &[]).await?;
        if key.ends_with(&format!("/{}", crowd.kept - 1)) {
            sleep(doom.left()).await;
        }
        Ok(Box::new(|| false))
    }

    /// Renews like etcd's own client: three times per TTL, until none is confirmed for a whole TTL.
    async fn keep_on_a_stream(&self, key: &str, ttl: Duration) -> Result<Kept, Fault> {
        let (owner, mut stream) = (self.with_lease(ttl).await?, None);
        owner.acquire(key, &[]).await?;
        let keeper = tokio::spawn(async move {
            loop {
                sleep(ttl / 3).await;
                if timeout(ttl * 2 / 3, owner.renew(&mut stream)).await != Ok(true) {
                    break;
                }
                owner.renewals.fetch_add(1, Ordering::Relaxed);
            }
        });
        Ok(Box::new(move || keeper.is_finished()))
    }

    /// Tries until etcd answers, and returns whether the lease still exists.
    async fn renew(&self, stream: &mut Option<(LeaseKeeper, LeaseKeepAliveStream)>) -> bool {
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
                *stream = self.client.lease_client().keep_alive(self.lease).await.ok();
                if stream.is_some() {
                    return true;
                }
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Polls and renews at all nodes, because a watch or a stream at a silent one would hang for seconds.
    async fn keep_eagerly(&self, key: String, ttl: Duration) -> Result<Kept, Fault> {
        let (owner, mut at_nodes) = (self.with_lease(ttl).await?, Vec::new());
        for endpoint in self.access.endpoints.chunks(1) {
            let client = connect(endpoint, self.access.tls.as_ref()).await?;
            at_nodes.push(Self { client, ..owner.clone() });
        }
        let mut takers: JoinSet<()> =
            at_nodes.iter().map(|it| it.clone().poll(key.clone())).collect();
        let kept = eager::keep(ttl, move |turn| {
            let Self { mut client, lease, .. } = at_nodes[turn % at_nodes.len()].clone();
            async move { client.lease_keep_alive(lease).await.is_ok() }
        });
        takers.join_next().await;
        Ok(kept)
    }

    async fn poll(mut self, key: String) {
        loop {
            let read = self.client.get(&*key, Some(GetOptions::new().with_serializable())).await;
            if read.is_ok_and(|read| read.kvs().is_empty()) && self.acquire(&key, &[]).await.is_ok()
            {
                return;
            }
            sleep(2 * eager::PAUSE).await;
        }
    }
}
