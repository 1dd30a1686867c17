//! A cluster of real `leaseholdd` processes in its own temporary directory, on loopback or on
//! separate hosts.
//!
//! Owns the processes, their ports and their files. Invariants: when the cluster is dropped, all
//! processes are ended by their recorded process groups, even stopped ones. The directory is
//! deleted too, unless the test is panicking or has asked to keep it; then its path is printed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::{Reply, Role, StatusReply};
use leasehold_protocol::request::{Request, StatusRequest};
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::clock::Deadline;
use crate::keys::{CLIENT, Keys};
use crate::links::Links;
use crate::network::{Host, Inside, Network};
use crate::process::{POLL, Process, binary};
use crate::proxy::Proxy;
use crate::wire::{Wire, error_of};
use crate::{http, ports};

/// Time within which a healthy cluster starts, elects a leader or catches up, on a busy two-core
/// machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The secret of every cluster started here. It can be public, because these clusters listen on
/// this machine only.
pub(crate) const SECRET: &str = "the secret of a cluster of tests";

/// The rig's own access token. It gives no rights; it lets the rig ask nodes for their status.
pub(crate) const ACCESS_TOKEN: &str = "the access token of the rig that runs tests";

/// The name of the permissions file.
const PERMISSIONS: &str = "permissions.toml";
/// The documented exit code of a node whose port is in use.
const PORT_IN_USE: i32 = 3;
/// Maximum number of starts of a cluster if another program takes one of its ports.
const STARTS_MAX: usize = 4;

/// Ports of nodes on separate hosts: for clients, peers and HTTP.
const PORTS: [u16; 3] = [7400, 7401, 7402];

/// Where a cluster's nodes run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// On the loopback address.
    #[default]
    Loopback,
    /// Each node on its own host, in a network that also has hosts for clients.
    Hosts {
        /// Number of hosts for clients.
        clients: u8,
    },
}

/// The kind of cluster to start.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Its name.
    pub name: String,
    /// Number of nodes; their ids start at 1.
    pub nodes: u64,
    /// Number of shards.
    pub shards: u32,
    /// Additional flags for every node, such as `("snapshot-entries", "100")`; later ones take
    /// precedence.
    pub flags: Vec<(String, String)>,
    /// Clients reach the nodes through proxies.
    pub proxied_clients: bool,
    /// Nodes reach each other through proxies.
    pub proxied_peers: bool,
    /// Where the nodes run. Proxies work on loopback only.
    pub place: Place,
    /// With keys, all connections are encrypted.
    pub keys: Option<Keys>,
    /// The permissions file, without the rig's own identity; `None` if there is none.
    pub permissions: Option<String>,
}

impl Default for Spec {
    /// Three nodes, one shard, and timings for tests that load both cores.
    fn default() -> Self {
        let spec = Self {
            name: "bench".into(),
            nodes: 3,
            shards: 1,
            flags: Vec::new(),
            proxied_clients: false,
            proxied_peers: false,
            place: Place::Loopback,
            keys: None,
            permissions: None,
        };
        spec.flag("heartbeat-ms", 50).flag("election-min-ms", 300).flag("election-max-ms", 500)
    }
}

impl Spec {
    /// The server's own default timings.
    pub fn with_default_timings() -> Self {
        Self { flags: Vec::new(), ..Self::default() }
    }

    /// Encrypts all connections, and gives the client of `client_config` an identity that may lock
    /// every key.
    pub fn secure(self) -> io::Result<Self> {
        let keys = Some(Keys::temporary(&self.name)?);
        let permissions = Some(format!("[{CLIENT}]\nlock = [\"*\"]"));
        Ok(Self { keys, permissions, ..self })
    }

    /// Adds a flag.
    #[expect(clippy::needless_pass_by_value, reason = "numbers and texts read alike")]
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.flags.retain(|flag| flag.0 != name);
        self.flags.push((name.to_owned(), value.to_string()));
        self
    }
}

/// The addresses of one node.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// For clients.
    pub client: SocketAddr,
    /// For peers.
    pub peer: SocketAddr,
    /// For HTTP.
    pub admin: SocketAddr,
}

struct Node {
    addresses: Addresses,
    process: Option<Process>,
    /// The peers in its configuration: all nodes of the start, or those that may admit it.
    peers: BTreeMap<u64, SocketAddr>,
    /// Whether it waits for admission.
    joins: bool,
}

/// A running cluster.
pub struct Cluster {
    spec: Spec,
    dir: Option<TempDir>,
    path: PathBuf,
    nodes: BTreeMap<u64, Node>,
    /// The highest id that any node had: ids are never used again in a cluster.
    last_id: u64,
    links: Links,
    network: Option<Network>,
    keep: bool,
    /// The directory of the programs, if they are not the ones under test.
    programs: Option<PathBuf>,
}

impl Cluster {
    /// Starts all nodes and waits until they are ready.
    pub fn start(spec: Spec) -> io::Result<Self> {
        Self::start_with(spec, |_| Ok(()))
    }

    /// Like [`Self::start`], but calls `setup` before any node runs.
    pub fn start_with(spec: Spec, setup: impl Fn(&mut Self) -> io::Result<()>) -> io::Result<Self> {
        for _ in 1..STARTS_MAX {
            let mut cluster = Self::prepare(spec.clone())?;
            setup(&mut cluster)?;
            match cluster.start_all() {
                Ok(()) => return Ok(cluster),
                // Another program on this machine took one of the ports before the node did.
                Err(_) if cluster.lost_a_port() => cluster.keep = false,
                Err(error) => return Err(error),
            }
        }
        let mut cluster = Self::prepare(spec)?;
        setup(&mut cluster)?;
        cluster.start_all().map(|()| cluster)
    }

    fn start_all(&mut self) -> io::Result<()> {
        for id in self.ids() {
            self.spawn(id)?;
        }
        self.wait_ready(PATIENCE)
    }

    /// Returns whether a node ended because its port was in use.
    fn lost_a_port(&mut self) -> bool {
        let mut processes = self.nodes.values_mut().filter_map(|node| node.process.as_mut());
        processes.any(|process| {
            let status = process.try_wait().ok().flatten();
            status.is_some_and(|status| status.code() == Some(PORT_IN_USE))
        })
    }

    /// Creates the directory, the secret and the ports, but starts no process.
    pub fn prepare(spec: Spec) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("leasehold-").tempdir()?;
        let path = dir.path().to_owned();
        let secret = path.join("secret");
        let secret = OpenOptions::new().write(true).create_new(true).mode(0o600).open(secret);
        secret?.write_all(SECRET.as_bytes())?;
        if let Some(text) = &spec.permissions {
            write_permissions(&path, text)?;
        }
        let network = network(&spec)?;
        let mut nodes = BTreeMap::new();
        let mut taken = Vec::new();
        for id in 1..=spec.nodes {
            let addresses = addresses(id, network.is_some(), &mut taken)?;
            let peers = BTreeMap::new();
            nodes.insert(id, Node { addresses, process: None, peers, joins: false });
        }
        let peers: BTreeMap<u64, SocketAddr> =
            nodes.iter().map(|(id, node)| (*id, node.addresses.peer)).collect();
        for node in nodes.values_mut() {
            node.peers.clone_from(&peers);
        }
        let links = links(&spec, &nodes)?;
        let last_id = spec.nodes;
        let dir = Some(dir);
        Ok(Self { spec, dir, path, nodes, last_id, links, network, keep: false, programs: None })
    }

    /// From now on, starts nodes and the command line from this directory. Running ones stay.
    pub fn use_programs(&mut self, dir: &Path) {
        self.programs = Some(dir.to_owned());
    }

    fn program(&self, name: &str) -> io::Result<PathBuf> {
        self.programs.as_ref().map_or_else(|| binary(name), |dir| Ok(dir.join(name)))
    }

    /// Forgets all other nodes, and removes them from the configuration of these.
    pub fn retain(&mut self, ids: &[u64]) {
        self.nodes.retain(|id, _| ids.contains(id));
        for node in self.nodes.values_mut() {
            node.peers.retain(|id, _| ids.contains(id));
        }
    }

    /// Returns the node ids.
    pub fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        self.nodes.keys().copied().collect::<Vec<_>>().into_iter()
    }

    /// Adds a node without starting it. Once started, it waits until the others admit it.
    pub fn add_joining(&mut self) -> io::Result<u64> {
        self.last_id += 1;
        let id = self.last_id;
        let taken = self.nodes.values().flat_map(|node| {
            let Addresses { client, peer, admin } = node.addresses;
            [client.port(), peer.port(), admin.port()]
        });
        let mut taken: Vec<u16> = taken.collect();
        if let Some(network) = &mut self.network {
            network.add(Host::Node(id))?;
        }
        let addresses = addresses(id, self.network.is_some(), &mut taken)?;
        let others = self.nodes.iter().map(|(id, node)| (*id, node.addresses.peer));
        let peers = others.chain([(id, addresses.peer)]).collect();
        self.nodes.insert(id, Node { addresses, process: None, peers, joins: true });
        Ok(id)
    }

    /// Forgets a removed node, which must not be running.
    pub fn forget(&mut self, id: u64) {
        self.nodes.remove(&id);
        if let Some(network) = &mut self.network {
            network.remove(Host::Node(id));
        }
    }

    /// Returns a node's addresses.
    pub fn addresses(&self, id: u64) -> Addresses {
        self.node(id).addresses
    }

    /// Returns all client addresses in the order of the ids: those of the proxies, if there are
    /// any.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.ids().map(|id| self.endpoint(id)).collect()
    }

    /// Returns the address at which clients reach a node: that of its proxy, if there is one.
    pub fn endpoint(&self, id: u64) -> SocketAddr {
        self.links.client(id).map_or(self.addresses(id).client, Proxy::addr)
    }

    /// Returns the proxies that the spec requested.
    pub const fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the network. Panics unless the spec placed the nodes on hosts.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster runs on hosts of its own")
    }

    /// Moves the calling thread to a node's host, if it has one. From there the node can be reached
    /// whatever the state of the network.
    fn enter(&self, id: u64) -> io::Result<Option<Inside>> {
        self.network.as_ref().map(|network| network.enter(Host::Node(id))).transpose()
    }

    /// Returns all client addresses as a comma-separated list.
    pub fn endpoint_list(&self) -> String {
        let list: Vec<String> = self.endpoints().iter().map(ToString::to_string).collect();
        list.join(",")
    }

    /// Returns the path of the file with the cluster secret.
    pub fn secret_file(&self) -> PathBuf {
        self.path.join("secret")
    }

    /// Writes the permissions file anew. Nodes read it at SIGHUP.
    pub fn write_permissions(&self, text: &str) -> io::Result<()> {
        write_permissions(&self.path, text)
    }

    /// Returns the `leasehold` command, configured for this cluster with an operator's rights.
    pub fn command_line(&self) -> io::Result<Command> {
        let mut command = Command::new(self.program("leasehold")?);
        command.env("LEASEHOLD_ENDPOINTS", self.endpoint_list());
        command.env("LEASEHOLD_SECRET_FILE", self.secret_file());
        if let Some(keys) = &self.spec.keys {
            command.envs(keys.variables());
        }
        Ok(command)
    }

    /// Returns a client configuration with an operator's rights.
    pub fn client_config(&self) -> leasehold::Config {
        let config = leasehold::Config::new(&self.endpoint_list()).expect("the list is right");
        let config = config.secret_file(self.secret_file()).expect("the secret was written");
        match &self.spec.keys {
            Some(keys) => keys.apply(config),
            None => config,
        }
    }

    /// Connects a client of the library with an operator's rights.
    pub async fn client(&self) -> leasehold::Client {
        leasehold::Client::with_config(self.client_config()).await.expect("the cluster answers")
    }

    /// Returns the cluster's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.path.join(format!("node{id}"))
    }

    /// Returns the log output of a node so far.
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    /// Keeps the directory when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.keep = true;
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.node(id).process.as_ref().map(Process::pid)
    }

    /// Returns whether a node's process is still running.
    pub fn is_running(&mut self, id: u64) -> io::Result<bool> {
        Ok(self.process(id)?.try_wait()?.is_none())
    }

    /// Returns the command that starts a node, so that a test can change it before it spawns it.
    pub fn command(&self, id: u64) -> io::Result<Command> {
        let node = self.node(id);
        let reached =
            |peer: &u64, addr: &SocketAddr| self.links.peer_addr(id, *peer).unwrap_or(*addr);
        let peers: Vec<String> =
            node.peers.iter().map(|(id, addr)| format!("{id}={}", reached(id, addr))).collect();
        let mut command = Command::new(self.program("leaseholdd")?);
        command.arg("start");
        command.arg(format!("--node-id={id}"));
        command.arg(format!("--cluster={}", self.spec.name));
        command.arg(format!("--data-dir={}", self.data_dir(id).display()));
        command.arg(format!("--client-listen={}", node.addresses.client));
        command.arg(format!("--peer-listen={}", node.addresses.peer));
        command.arg(format!("--admin-listen={}", node.addresses.admin));
        command.arg(format!("--peers={}", peers.join(",")));
        if let Some(proxy) = self.links.client(id) {
            command.arg(format!("--client-advertise={}", proxy.addr()));
        }
        if node.joins {
            command.arg("--join=true");
        }
        command.arg(format!("--shards={}", self.spec.shards));
        command.arg(format!("--secret-file={}", self.secret_file().display()));
        if let Some(keys) = &self.spec.keys {
            command.args(keys.flags());
        }
        let is_secure = self.spec.keys.is_some() && self.spec.permissions.is_some();
        if self.network.is_some() && !is_secure {
            command.arg("--insecure=true");
        }
        if self.spec.permissions.is_some() {
            command.arg(format!("--permissions={}", self.path.join(PERMISSIONS).display()));
        }
        for (name, value) in &self.spec.flags {
            command.arg(format!("--{name}={value}"));
        }
        command.stdin(Stdio::null());
        Ok(command)
    }

    /// Starts a node's process without waiting until it is ready. Its output goes to its log.
    pub fn spawn(&mut self, id: u64) -> io::Result<()> {
        let command = self.command(id)?;
        self.spawn_as(id, command)
    }

    /// Starts a node with a modified form of its command.
    pub fn spawn_as(&mut self, id: u64, mut command: Command) -> io::Result<()> {
        let log = self.open_log(id)?;
        command.stdout(log.try_clone()?).stderr(log);
        let _inside = self.enter(id)?;
        self.node_mut(id).process = Some(Process::spawn(command)?);
        Ok(())
    }

    /// Sends a signal to a node.
    pub fn signal(&mut self, id: u64, signal: Signal) -> io::Result<()> {
        self.process(id)?.signal(signal)
    }

    /// kill -9.
    pub fn kill(&mut self, id: u64) -> io::Result<()> {
        self.process(id)?.kill()?;
        self.node_mut(id).process = None;
        Ok(())
    }

    /// kill -9 of all running nodes, as close together as possible.
    pub fn kill_all(&mut self) -> io::Result<()> {
        for node in self.nodes.values_mut() {
            if let Some(process) = &mut node.process {
                process.signal(Signal::KILL)?;
            }
        }
        self.nodes.values_mut().try_for_each(|node| match node.process.take() {
            Some(mut process) => process.kill().map(|_| ()),
            None => Ok(()),
        })
    }

    /// Sends SIGTERM to a node and returns its exit status.
    pub fn terminate(&mut self, id: u64, limit: Duration) -> io::Result<ExitStatus> {
        let process = self.process(id)?;
        process.signal(Signal::TERM)?;
        let status = process.wait(limit)?;
        self.node_mut(id).process = None;
        Ok(status)
    }

    /// Waits for a node that ends by itself, and returns its exit status.
    pub fn wait_exit(&mut self, id: u64, limit: Duration) -> io::Result<ExitStatus> {
        let status = self.process(id)?.wait(limit)?;
        self.node_mut(id).process = None;
        Ok(status)
    }

    /// Waits until every running node reports that it is ready, and all of them know one leader per
    /// shard.
    pub fn wait_ready(&mut self, limit: Duration) -> io::Result<()> {
        let running: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.process.is_some())
            .map(|(id, _)| *id)
            .collect();
        let deadline = Deadline::after(limit);
        for id in running.iter().copied() {
            loop {
                if self.is_ready(id) {
                    break;
                }
                // This node may be waiting for one that has ended.
                for other in &running {
                    if let Some(status) = self.process(*other)?.try_wait()? {
                        return Err(self.failed(*other, &format!("ended with {status}")));
                    }
                }
                if deadline.passed() {
                    return Err(self.failed(id, &format!("was not ready within {limit:?}")));
                }
                std::thread::sleep(POLL);
            }
        }
        for shard in 0..self.spec.shards {
            self.wait_leader(shard, deadline.left().max(Duration::from_secs(1)))?;
        }
        Ok(())
    }

    fn is_ready(&self, id: u64) -> bool {
        matches!(self.page(id, "/readyz", Duration::from_secs(1)), Ok((200, _)))
    }

    /// Returns a page of a node's admin port: status code and body.
    pub fn admin(&self, id: u64, path: &str) -> io::Result<(u16, String)> {
        self.page(id, path, Duration::from_secs(5))
    }

    fn page(&self, id: u64, path: &str, limit: Duration) -> io::Result<(u16, String)> {
        let _inside = self.enter(id)?;
        http::get(self.addresses(id).admin, path, limit)
    }

    /// Returns the sum of a metric's samples whose labels contain this text.
    pub fn metric(&self, id: u64, name: &str, label: &str) -> io::Result<f64> {
        let (_, page) = self.admin(id, "/metrics")?;
        let samples = page.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let labels = series.strip_prefix(name).filter(|rest| !rest.starts_with('_'))?;
            labels.contains(label).then(|| value.parse::<f64>().ok())?
        });
        Ok(samples.sum())
    }

    /// Returns the status of the cluster as one node reports it.
    pub fn status_of(&self, id: u64) -> io::Result<StatusReply> {
        let limit = Duration::from_secs(2);
        let _inside = self.enter(id)?;
        let mut wire = Wire::connect(self.addresses(id).client, limit)?;
        let reply = wire.call(&Request::Status(StatusRequest { timeout_ms: 1_000 }), limit)?;
        match reply {
            Reply::Status(status) => Ok(status),
            reply => Err(io::Error::other(match error_of(&reply) {
                Some(error) => format!("node {id}: {}: {}", error.code, error.message),
                None => format!("node {id} answered a status with {reply:?}"),
            })),
        }
    }

    /// Returns the status that each running node reports of itself, by id; nodes that do not answer
    /// are left out.
    pub fn statuses(&self) -> BTreeMap<u64, StatusReply> {
        let running = self.nodes.iter().filter(|(_, node)| node.process.is_some());
        running.filter_map(|(id, _)| Some((*id, self.status_of(*id).ok()?))).collect()
    }

    /// Returns the leader of a shard: of the nodes that report that they lead it, the one with the
    /// highest term.
    pub fn leader(&self, shard: u32) -> Option<u64> {
        if self.spec.keys.is_some() {
            return self.leader_by_metrics(shard);
        }
        let statuses = self.statuses();
        let own = |(id, status): (&u64, &StatusReply)| {
            let node = status.nodes.iter().find(|node| node.node == NodeId(*id))?;
            let part = node.shards.iter().find(|part| part.shard.0 == shard)?;
            (part.role == Role::Leader).then_some((part.term, *id))
        };
        statuses.iter().filter_map(own).max().map(|(_, id)| id)
    }

    /// The same from metrics, which are up to 250 ms old, because `status_of` cannot encrypt.
    fn leader_by_metrics(&self, shard: u32) -> Option<u64> {
        let label = format!("shard=\"{shard}\"");
        let term = |id: &u64| {
            let leads = self.metric(*id, "leasehold_shard_leads", &label).ok()? > 0.0;
            leads.then(|| self.term(*id, shard).ok())?
        };
        let running = self.nodes.iter().filter(|(_, node)| node.process.is_some());
        running.filter_map(|(id, _)| Some((term(id)?, *id))).max().map(|(_, id)| id)
    }

    /// Returns a shard's term as one node reports it in its metrics.
    pub fn term(&self, id: u64, shard: u32) -> io::Result<u64> {
        let term = self.metric(id, "leasehold_shard_term", &format!("shard=\"{shard}\""))?;
        Ok(term as u64)
    }

    /// Returns the highest term of shard 0 that a node reports. It rises with each election.
    pub fn newest_term(&self) -> u64 {
        if self.spec.keys.is_some() {
            return self.ids().filter_map(|id| self.term(id, 0).ok()).max().unwrap_or(0);
        }
        let own = |(id, status): (u64, StatusReply)| {
            let node = status.nodes.into_iter().find(|node| node.node == NodeId(id))?;
            Some(node.shards.first()?.term)
        };
        self.statuses().into_iter().filter_map(own).max().unwrap_or(0)
    }

    /// Waits until a shard has a leader, and returns it.
    pub fn wait_leader(&self, shard: u32, limit: Duration) -> io::Result<u64> {
        let deadline = Deadline::after(limit);
        loop {
            if let Some(leader) = self.leader(shard) {
                return Ok(leader);
            }
            if deadline.passed() {
                let text = format!("shard {shard} had no leader within {limit:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            std::thread::sleep(POLL);
        }
    }

    fn failed(&mut self, id: u64, what: &str) -> io::Error {
        self.keep = true;
        let log = self.log(id);
        let tail: Vec<&str> = log.lines().rev().take(20).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        io::Error::other(format!("node {id} {what}; its log ends:\n{}", tail.join("\n")))
    }

    fn log_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("node{id}.log"))
    }

    /// Opens a node's log for appending.
    pub fn open_log(&self, id: u64) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).open(self.log_path(id))
    }

    fn node(&self, id: u64) -> &Node {
        self.nodes.get(&id).expect("the cluster has this node")
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the cluster has this node")
    }

    fn process(&mut self, id: u64) -> io::Result<&mut Process> {
        let none = || io::Error::other(format!("node {id} does not run"));
        self.node_mut(id).process.as_mut().ok_or_else(none)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.values_mut() {
            node.process = None;
        }
        if (self.keep || std::thread::panicking())
            && let Some(dir) = self.dir.take()
        {
            eprintln!("logs and data are kept in {}", dir.keep().display());
        }
    }
}

fn write_permissions(dir: &Path, text: &str) -> io::Result<()> {
    let hash = token_hash(ACCESS_TOKEN);
    fs::write(dir.join(PERMISSIONS), format!("{text}\n[rig]\ntoken-sha256 = \"{hash}\"\n"))
}

/// What a permissions file says of an access token.
pub fn token_hash(token: &str) -> String {
    format!("{:x}", Sha256::digest(token))
}

fn network(spec: &Spec) -> io::Result<Option<Network>> {
    let Place::Hosts { clients } = spec.place else { return Ok(None) };
    assert!(!spec.proxied_clients && !spec.proxied_peers, "proxies are for loopback only");
    let nodes = (1..=spec.nodes).map(Host::Node);
    Network::new(nodes.chain((1..=clients).map(Host::Client))).map(Some)
}

/// Returns new addresses for a node: on its own host, or on loopback ports that are not in `taken`.
fn addresses(id: u64, own_host: bool, taken: &mut Vec<u16>) -> io::Result<Addresses> {
    if own_host {
        let [client, peer, admin] = PORTS.map(|port| (Host::Node(id).ip(), port).into());
        return Ok(Addresses { client, peer, admin });
    }
    let mut next = || ports::free(taken);
    Ok(Addresses { client: next()?, peer: next()?, admin: next()? })
}

fn links(spec: &Spec, nodes: &BTreeMap<u64, Node>) -> io::Result<Links> {
    let mut links = Links::default();
    for (id, node) in nodes {
        if spec.proxied_clients {
            links.add_client(*id, node.addresses.client)?;
        }
        for from in nodes.keys().filter(|from| spec.proxied_peers && *from != id) {
            links.add_peer(*from, *id, node.addresses.peer)?;
        }
    }
    Ok(links)
}

/// Occupies a port, for tests in which a node finds it taken.
pub fn occupy(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}
