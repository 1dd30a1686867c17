//! `ZooKeeper`: three nodes. A lock is one ephemeral node. Owners that compete use the lock of its
//! "Recipes and Solutions": an ephemeral sequential node for each, which waits for the end of the one
//! before it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use zookeeper_client::{Acls, Client, CreateMode, Error, TlsOptions};

use super::{Running, command, encrypted_addresses, leader_first, spawn, wait_ready};
use crate::compare::Case;
use crate::load::tasks::{self, Keys, Locker, Threads};
use crate::load::{Outcome, Plan};
use leasehold_harness::process::Process;
use leasehold_harness::{keys, ports};

pub(super) const PROGRAM: &str = "zkServer.sh";

/// As in `ZooKeeper`'s example configuration, but for the last two: it allows 60 connections from
/// one address, and all nodes would open the same port for HTTP.
pub(crate) const CONFIG: &str = "tickTime=2000
initLimit=10
syncLimit=5
dataDir=data
maxClientCnxns=0
admin.enableServer=false
";

/// Java compiles the servers while they run. So they get loads of this length before they are measured, until
/// `STEADY_RUNS` in a row have raised the best rate by less than `STEADY_GAIN`.
const WARM_UP_MS: u64 = 3_000;
const STEADY_RUNS: usize = 4;
const STEADY_GAIN: f64 = 1.03;

struct ZooKeeper {
    /// With the address for each node's encrypted connections.
    tls: Option<(TlsOptions, BTreeMap<SocketAddr, SocketAddr>)>,
    // The processes end before their directory is deleted.
    nodes: Vec<(SocketAddr, Process)>,
    _dir: TempDir,
}

pub(super) fn start(keys: Option<&keys::Keys>) -> io::Result<Box<dyn Running>> {
    let dir = tempfile::Builder::new().prefix("leasehold-zookeeper-").tempdir()?;
    let mut taken = Vec::new();
    let mut config = CONFIG.to_owned();
    let mut clients: Vec<SocketAddr> = Vec::new();
    for id in 1..=3 {
        clients.push(ports::free(&mut taken)?);
        let (peer, election) = (ports::free(&mut taken)?, ports::free(&mut taken)?);
        writeln!(config, "server.{id}={peer}:{}", election.port()).map_err(io::Error::other)?;
    }
    let encrypted = encrypted_addresses(&clients, &mut taken)?;
    let mut processes = Vec::new();
    for (index, client) in clients.iter().enumerate() {
        let node = dir.path().join(format!("node{index}"));
        let tls = keys.map(|keys| tls_config(keys, encrypted[client])).transpose()?;
        let config = config.clone() + &tls.unwrap_or_default();
        processes.push((*client, start_node(&config, index, *client, &node)?));
    }
    wait_ready("ZooKeeper", || {
        clients.iter().all(|client| says(*client, "Mode:").unwrap_or(false))
    })?;
    let tls = keys.map(client_tls).transpose()?.map(|tls| (tls, encrypted));
    let zookeeper = ZooKeeper { tls, nodes: processes, _dir: dir };
    let (mut best, mut steady) = (0.0, 0);
    while steady < STEADY_RUNS {
        let rate = zookeeper.run(Keys::Distinct, Case::FewConnections.plan(WARM_UP_MS))?.ops_per_s;
        steady = if rate > STEADY_GAIN * best { 0 } else { steady + 1 };
        best = rate.max(best);
        eprintln!("    warming up: {rate:.0} operations/s");
    }
    Ok(Box::new(zookeeper))
}

/// The nodes' certificate is only for servers, so they show none when they connect to each other.
fn tls_config(keys: &keys::Keys, encrypted: SocketAddr) -> io::Result<String> {
    let ([cert, key], both) = (keys.of_server()?, keys.path("zookeeper.pem"));
    std::fs::write(&both, [std::fs::read(key)?, std::fs::read(cert)?].concat())?;
    let stores = ["ssl", "ssl.quorum"].map(|link| {
        let (both, ca) = (both.display(), keys.path("ca.pem"));
        format!("{link}.keyStore.location={both}\n{link}.trustStore.location={}\n", ca.display())
    });
    Ok(format!(
        "{}secureClientPort={}\nsecureClientPortAddress={}\nsslQuorum=true\nssl.quorum.clientAuth=none\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n",
        stores.concat(),
        encrypted.port(),
        encrypted.ip()
    ))
}

fn client_tls(keys: &keys::Keys) -> io::Result<TlsOptions> {
    let [ca, cert, key] = keys.texts()?;
    TlsOptions::new()
        .with_pem_ca(&ca)
        .and_then(|tls| tls.with_pem_identity(&cert, &key))
        .map_err(io::Error::other)
}

/// Starts a node in the directory `node`.
pub(crate) fn start_node(
    config: &str,
    index: usize,
    client: SocketAddr,
    node: &Path,
) -> io::Result<Process> {
    let data = node.join("data");
    std::fs::create_dir_all(&data)?;
    std::fs::write(data.join("myid"), (index + 1).to_string())?;
    let file = node.join("zoo.cfg");
    let config = config.replace("dataDir=data", &format!("dataDir={}", data.display()));
    let own = format!("clientPort={}\nclientPortAddress={}\n", client.port(), client.ip());
    std::fs::write(&file, config + &own)?;
    let mut command = command(PROGRAM)?;
    command.arg("start-foreground").arg(&file);
    // Debian's script sets a log directory of its own; what comes last counts.
    command.env("JVMFLAGS", format!("-Dzookeeper.log.dir={}", node.display()));
    spawn(command, node)
}

/// Returns true if a node's status contains this text.
pub(crate) fn says(addr: SocketAddr, text: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"srvr")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.contains(text))
}

impl Running for ZooKeeper {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome> {
        let leads = |addr| says(addr, "Mode: leader").unwrap_or(false);
        let (leader, nodes) = leader_first(&self.nodes, leads)?;
        tasks::run(plan, keys, Threads::PerCore, &nodes, async || {
            let client = match &self.tls {
                Some((tls, encrypted)) => {
                    Client::connector()
                        .with_tls(tls.clone())
                        .secure_connect(&encrypted[&leader].to_string())
                        .await
                }
                None => Client::connect(&leader.to_string()).await,
            };
            client.map(|client| Owner(client, keys)).map_err(|error| error.to_string())
        })
    }
}

/// A session, and whether it competes.
#[derive(Clone)]
struct Owner(Client, Keys);

impl Owner {
    /// Enters the queue of a lock and returns the name of its place.
    async fn enter(&self, dir: &str) -> Result<String, Error> {
        let place = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        let path = format!("{dir}/lock-");
        let created = match self.0.create(&path, b"", &place).await {
            // The first contender of a key makes its directory.
            Err(Error::NoNode) => {
                let parent = CreateMode::Persistent.with_acls(Acls::anyone_all());
                self.0.mkdir(dir, &parent).await?;
                self.0.create(&path, b"", &place).await
            }
            created => created,
        };
        created.map(|(_, sequence)| format!("lock-{sequence}"))
    }

    async fn lock(&self, dir: &str) -> Result<String, Error> {
        let own = self.enter(dir).await?;
        loop {
            let places = self.0.list_children(dir).await?;
            let before = places.into_iter().filter(|place| *place < own).max();
            let Some(before) = before else { return Ok(format!("{dir}/{own}")) };
            let (stat, ended) = self.0.check_and_watch_stat(&format!("{dir}/{before}")).await?;
            if stat.is_some() {
                ended.changed().await;
            }
        }
    }
}

impl Locker for Owner {
    /// The path of the lock, or of the place in its queue.
    type Hold = String;

    async fn acquire(&self, key: &str) -> Result<String, String> {
        let path = format!("/{}", key.replace('/', "-"));
        let locked = if self.1 == Keys::One {
            self.lock(&path).await
        } else {
            let node = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
            self.0.create(&path, b"", &node).await.map(|_| path)
        };
        locked.map_err(|error| error.to_string())
    }

    async fn release(&self, place: String) -> Result<(), String> {
        self.0.delete(&place, None).await.map_err(|error| error.to_string())
    }

    /// What excludes others is the place, not the session.
    async fn rival(&self) -> Result<Self, String> {
        Ok(self.clone())
    }
}
