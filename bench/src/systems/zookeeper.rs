//! `ZooKeeper`. A lock is one ephemeral node. Owners that compete use the lock of its "Recipes and Solutions": an
//! ephemeral sequential node for each, which waits for the end of the one before it.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use leasehold_workload::{Crowd, Fault, Kept, Locker};
use zookeeper_client::{Acls, Client, Connector, CreateMode, Error, TlsOptions};

use super::eager;
use super::peer::{Access, Node, Recipe};
use crate::stage::Site;

pub(super) const RECIPE: Recipe =
    Recipe { name: "ZooKeeper", program: ["zkServer.sh", "version"], configure, leads };

/// As in `ZooKeeper`'s example configuration, but for the last two: it allows 60 connections from one address, and all
/// nodes would open the same port for HTTP.
const CONFIG: &str =
    "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n";

fn configure(command: &mut Command, nodes: &[Node], index: usize, site: &Site) -> io::Result<()> {
    let (Node { plain, encrypted, .. }, dir) = (nodes[index], site.disks.dir(index));
    let server =
        |(id, node): (u64, &Node)| format!("server.{id}={}:{}\n", node.peer, node.election.port());
    let mut lines: Vec<_> = (1..).zip(nodes).map(server).collect();
    lines.push(format!("dataDir={}\n", dir.display()));
    lines.push(format!("clientPort={}\nclientPortAddress={}\n", plain.port(), plain.ip()));
    if let Some(keys) = &site.keys {
        let ([cert, key], both, ca) =
            (keys.of_server()?, dir.join("both.pem"), keys.path("ca.pem"));
        std::fs::write(&both, [std::fs::read(key)?, std::fs::read(cert)?].concat())?;
        for link in ["ssl", "ssl.quorum"] {
            lines.push(format!("{link}.keyStore.location={}\n", both.display()));
            lines.push(format!("{link}.trustStore.location={}\n", ca.display()));
        }
        // The nodes' certificate is only for servers, so they show none when they connect to each other.
        lines.push(format!(
            "secureClientPort={}\nsecureClientPortAddress={}\nsslQuorum=true\nssl.quorum.clientAuth=none\n\
             serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n",
            encrypted.port(),
            encrypted.ip()
        ));
    }
    // Later lines take precedence.
    if let Some(tick_ms) = site.setting.peers_tuned_for.map(|ttl| ttl.as_millis() / 10) {
        lines.push(format!(
            "tickTime={tick_ms}\nsyncLimit=2\ninitLimit=100\ncnxTimeout={tick_ms}\n"
        ));
    }
    std::fs::write(dir.join("myid"), (index + 1).to_string())?;
    std::fs::write(dir.join("zoo.cfg"), CONFIG.to_owned() + &lines.concat())?;
    command.arg("start-foreground").arg(dir.join("zoo.cfg"));
    // Debian's script sets a log directory of its own; what comes last counts.
    command.env("JVMFLAGS", format!("-Dzookeeper.log.dir={}", dir.display()));
    Ok(())
}

fn leads(addr: SocketAddr) -> Option<bool> {
    let (mut stream, mut answer) = (TcpStream::connect(addr).ok()?, String::new());
    stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    stream.write_all(b"srvr").and_then(|()| stream.read_to_string(&mut answer)).ok()?;
    answer.contains("Mode:").then(|| answer.contains("Mode: leader"))
}

/// A session.
#[derive(Clone)]
pub(super) struct Owner {
    client: Client,
    competes: bool,
    access: Arc<Access>,
}

fn path_of(key: &str) -> String {
    format!("/{}", key.replace('/', "-"))
}

async fn open(connector: Connector, access: &Access) -> Result<Client, Error> {
    let all = access.endpoints.join(",");
    let Some([ca, cert, key]) = &access.tls else { return connector.connect(&all).await };
    let tls = TlsOptions::new().with_pem_ca(ca)?.with_pem_identity(cert, key)?;
    connector.with_tls(tls).secure_connect(&all).await
}

async fn create(client: &Client, path: &str) -> Result<(), Error> {
    client.create(path, b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await.map(drop)
}

impl Owner {
    /// Enters the queue of a lock, and returns the path of its place when that is the first.
    async fn queue(&self, dir: &str) -> Result<String, Error> {
        let place = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        let path = format!("{dir}/lock-");
        let (_, sequence) = match self.client.create(&path, b"", &place).await {
            // The first contender of a key makes its directory.
            Err(Error::NoNode) => {
                self.client
                    .mkdir(dir, &CreateMode::Persistent.with_acls(Acls::anyone_all()))
                    .await?;
                self.client.create(&path, b"", &place).await?
            }
            created => created?,
        };
        let own = format!("lock-{sequence}");
        loop {
            let places = self.client.list_children(dir).await?;
            let before = places.into_iter().filter(|place| *place < own).max();
            let Some(before) = before else { return Ok(format!("{dir}/{own}")) };
            if let (Some(_), ended) =
                self.client.check_and_watch_stat(&format!("{dir}/{before}")).await?
            {
                ended.changed().await;
            }
        }
    }

    /// Opens a session, and waits until it has created the ephemeral node.
    async fn lead(&self, path: &str, ttl: Duration) -> Result<Client, Error> {
        let connector =
            Client::connector().with_session_timeout(ttl).with_connection_timeout(ttl / 5);
        let client = open(connector, &self.access).await?;
        while let (Some(_), ended) = client.check_and_watch_stat(path).await? {
            ended.changed().await;
        }
        create(&client, path).await.map(|()| client)
    }
}

impl Locker for Owner {
    type Access = Access;
    /// The path of the lock, or of the place in its queue.
    type Hold = String;

    async fn connect(access: Access, _: String) -> Result<Self, Fault> {
        let client = open(Client::connector(), &access).await?;
        Ok(Self { client, competes: false, access: Arc::new(access) })
    }

    async fn acquire(&self, key: &str, _: &[u8]) -> Result<String, Fault> {
        let path = path_of(key);
        if self.competes {
            return Ok(self.queue(&path).await?);
        }
        Ok(create(&self.client, &path).await.map(|()| path)?)
    }

    async fn release(&self, path: String) -> Result<(), Fault> {
        Ok(self.client.delete(&path, None).await?)
    }

    /// What excludes others is the place, not the session.
    async fn rival(&self) -> Result<Self, Fault> {
        Ok(Self { competes: true, ..self.clone() })
    }

    async fn keep(&self, key: String, crowd: Crowd) -> Result<Kept, Fault> {
        let client = loop {
            match self.lead(&path_of(&key), crowd.ttl).await {
                Ok(client) => break client,
                Err(_) => tokio::time::sleep(eager::PAUSE).await,
            }
        };
        Ok(eager::keep(crowd.ttl, move |_| {
            let client = client.clone();
            async move { client.sync("/").await.is_ok() }
        }))
    }
}
