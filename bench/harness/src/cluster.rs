//! A cluster of real `leaseholdd` processes in its own temporary directory, on loopback or on
//! separate hosts.
//!
//! Owns the processes, their ports and their files. Invariants: when the cluster is dropped, all
//! processes are ended by their recorded process groups, even stopped ones. The directory is
//! deleted too, unless the test is panicking or has asked to keep it; then its path is printed.

mod credentials;
mod processes;
mod queries;
mod spec;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::links::Links;
use crate::loop_disk::LoopDisk;
use crate::network::{Host, Inside, Network};
use crate::ports;
use crate::process::{Process, binary};
use crate::proxy::Proxy;
use crate::sickness::{Patient, Sick, Sickness};
use credentials::write_permissions;

pub use credentials::token_hash;
pub(crate) use credentials::{ACCESS_TOKEN, SECRET};
pub use spec::{Place, Spec};

/// Time within which a healthy cluster starts, elects a leader or catches up, on a busy two-core
/// machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Maximum number of starts of a cluster if another program takes one of its ports.
const STARTS_MAX: usize = 4;

/// Ports of nodes on separate hosts: for clients, peers and HTTP.
const PORTS: [u16; 3] = [7400, 7401, 7402];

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
    disks: BTreeMap<u64, LoopDisk>,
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
        let (disks, keep, programs) = (BTreeMap::new(), false, None);
        let mut cluster =
            Self { spec, dir, path, nodes, last_id, links, network, disks, keep, programs };
        cluster.ids().try_for_each(|id| cluster.mount_disk(id))?;
        Ok(cluster)
    }

    fn mount_disk(&mut self, id: u64) -> io::Result<()> {
        if self.spec.loop_disks {
            self.disks.insert(id, LoopDisk::mount(&self.data_dir(id))?);
        }
        Ok(())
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
        self.mount_disk(id)?;
        let addresses = addresses(id, self.network.is_some(), &mut taken)?;
        let others = self.nodes.iter().map(|(id, node)| (*id, node.addresses.peer));
        let peers = others.chain([(id, addresses.peer)]).collect();
        self.nodes.insert(id, Node { addresses, process: None, peers, joins: true });
        Ok(id)
    }

    /// Forgets a removed node, which must not be running.
    pub fn forget(&mut self, id: u64) {
        self.nodes.remove(&id);
        self.disks.remove(&id);
        if let Some(network) = &mut self.network {
            network.remove(Host::Node(id));
        }
    }

    /// Sets or removes a flag of the nodes that are started from now on.
    pub fn set_flag(&mut self, name: &str, value: Option<&str>) {
        self.spec.flags.retain(|(other, _)| other != name);
        self.spec.flags.extend(value.map(|value| (name.to_owned(), value.to_owned())));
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

    /// Makes a running node sick until the result is dropped. Sicknesses of links need
    /// [`Place::Routed`], and a hung disk needs [`Spec::loop_disks`].
    pub fn sicken(&self, id: u64, sickness: Sickness) -> io::Result<Sick> {
        let pid =
            self.pid(id).ok_or_else(|| io::Error::other(format!("node {id} does not run")))?;
        let (network, host) = (self.network.as_ref(), Host::Node(id));
        sickness.inflict(&Patient { network, host, pid, data_dir: self.data_dir(id) })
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

    /// Returns the cluster's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.path.join(format!("node{id}"))
    }

    /// Keeps the directory when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.keep = true;
    }

    fn node(&self, id: u64) -> &Node {
        self.nodes.get(&id).expect("the cluster has this node")
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the cluster has this node")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.values_mut() {
            node.process = None;
        }
        self.disks.clear();
        if (self.keep || std::thread::panicking())
            && let Some(dir) = self.dir.take()
        {
            eprintln!("logs and data are kept in {}", dir.keep().display());
        }
    }
}

fn network(spec: &Spec) -> io::Result<Option<Network>> {
    let (Place::Hosts { clients } | Place::Routed { clients, .. }) = spec.place else {
        return Ok(None);
    };
    assert!(!spec.proxied_clients && !spec.proxied_peers, "proxies are for loopback only");
    let hosts = (1..=spec.nodes).map(Host::Node).chain((1..=clients).map(Host::Client));
    match spec.place {
        Place::Routed { layout, .. } => Network::routed(hosts, layout).map(Some),
        _ => Network::new(hosts).map(Some),
    }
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
