//! The nodes of another system, on loopback or on hosts of their own.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::Place;
use leasehold_harness::network::{Host, Network};
use leasehold_harness::ports;
use leasehold_harness::process::{POLL, Process};
use leasehold_workload::Fault;

use super::{Nodes, System, etcd, redis, zookeeper};
use crate::stage::{CLIENT, DOOMED, Site};

const START_LIMIT: Duration = Duration::from_mins(1);

/// What differs between the systems.
pub(super) struct Recipe {
    pub(super) name: &'static str,
    /// The program, and the argument with which it prints its version.
    pub(super) program: [&'static str; 2],
    /// Completes the command for one of the nodes.
    pub(super) configure: fn(&mut Command, &[Node], usize, &Site) -> io::Result<()>,
    /// Returns whether the node at a `Node::plain` leads, or `None` if it does not serve.
    pub(super) leads: fn(SocketAddr) -> Option<bool>,
}

/// The addresses of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    /// With TLS, the node is only asked for its state here.
    pub(super) plain: SocketAddr,
    pub(super) encrypted: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) election: SocketAddr,
}

/// The fields are dropped in this order.
pub(crate) struct Peer {
    processes: Vec<Process>,
    network: Option<Network>,
    system: System,
    pub(super) nodes: Vec<Node>,
    has_tls: bool,
    is_known_whole: bool,
}

/// What the environment of a crowd says.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) system: System,
    pub(crate) endpoints: Vec<String>,
    /// The texts of the CA, the certificate and its key.
    pub(crate) tls: Option<[String; 3]>,
}

impl Access {
    pub(super) fn from_env(system: System) -> Result<Self, Fault> {
        let endpoints =
            std::env::var("LEASEHOLD_ENDPOINTS")?.split(',').map(str::to_owned).collect();
        let text = |name| std::fs::read_to_string(std::env::var_os(name)?).ok();
        let tls =
            || Some([text("LEASEHOLD_CA")?, text("LEASEHOLD_CERT")?, text("LEASEHOLD_CERT_KEY")?]);
        Ok(Self { system, endpoints, tls: tls() })
    }
}

const fn recipe(system: System) -> Recipe {
    match system {
        System::ZooKeeper => zookeeper::RECIPE,
        System::Redis => redis::RECIPE,
        _ => etcd::RECIPE,
    }
}

/// Returns a system's name, and its version as it says it itself, or why it cannot take part.
pub(super) fn version(system: System) -> Result<String, String> {
    let Recipe { name, program: [program, argument], .. } = recipe(system);
    let output = command(program).and_then(|mut command| command.arg(argument).output());
    // Such as `etcd Version: 3.4.23`, `… version 3.8.0, …` and `Redis server v=7.0.15 …`.
    let text =
        String::from_utf8_lossy(&output.map_err(|error| error.to_string())?.stdout).into_owned();
    let mut words = text.split([' ', ',', '=', '\n', '-']);
    let version = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
    Ok(format!("{name} {}", version.ok_or_else(|| format!("{program} does not say its version"))?))
}

/// Looks for a program in `PATH`, and where Debian puts those that are not in it.
pub(crate) fn command(program: &str) -> io::Result<Command> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = ["/usr/sbin", "/usr/share/zookeeper/bin"].map(PathBuf::from);
    let mut paths = std::env::split_paths(&path).chain(debian).map(|place| place.join(program));
    let path = paths.find(|path| path.is_file());
    path.map(Command::new).ok_or_else(|| io::Error::other(format!("{program} is not installed")))
}

impl Peer {
    pub(crate) fn start(system: System, site: &Site) -> io::Result<Self> {
        let (Site { setting, keys, .. }, recipe) = (site, recipe(system));
        let ids = 1..=if system == System::Redis { 1 } else { setting.nodes };
        let hosts = ids.clone().map(Host::Node).chain([DOOMED, CLIENT]);
        let network = match setting.place {
            Place::Loopback => None,
            Place::Hosts { .. } => Some(Network::new(hosts)?),
            Place::Routed { layout, .. } => Some(Network::routed(hosts, layout)?),
        };
        if let (Some(keys), Some(_)) = (keys, &network) {
            let ips: Vec<_> = ids.clone().map(|id| Host::Node(id).ip().to_string()).collect();
            keys.make(
                &["create-gateway"]
                    .into_iter()
                    .chain(ips.iter().map(String::as_str))
                    .collect::<Vec<_>>(),
            )?;
        }
        let (mut nodes, mut taken) = (Vec::new(), Vec::new());
        for id in ids {
            let mut at = |port| match network {
                Some(_) => Ok((Host::Node(id).ip(), port).into()),
                None => ports::free(&mut taken),
            };
            nodes.push(Node {
                plain: at(2001)?,
                encrypted: at(2002)?,
                peer: at(2003)?,
                election: at(2004)?,
            });
        }
        let (has_tls, is_known_whole) = (keys.is_some(), setting.is_known_whole);
        let mut peer =
            Self { processes: Vec::new(), network, system, nodes, has_tls, is_known_whole };
        for index in 0..peer.nodes.len() {
            let (mut command, dir) = (command(recipe.program[0])?, site.disks.dir(index));
            (recipe.configure)(&mut command, &peer.nodes, index, site)?;
            // Not on the node's disk, which may be made to hang.
            let log = tempfile::tempfile()?;
            command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            peer.processes.push(peer.at(index, |_| Process::spawn(command))??);
        }
        // In a new Leasehold cluster, node 1 leads. In zones, its position matters.
        if peer.leader()? != 1 && peer.is_etcd() && peer.network.is_some() {
            etcd::move_leader_to_first(&peer, site).map_err(io::Error::other)?;
        }
        Ok(peer)
    }

    const fn is_etcd(&self) -> bool {
        matches!(self.system, System::Etcd | System::EtcdLock)
    }

    /// Runs `work` on a node's own host, with its `Node::plain`.
    pub(super) fn at<T>(&self, index: usize, work: impl FnOnce(SocketAddr) -> T) -> io::Result<T> {
        let host = Host::Node(index as u64 + 1);
        let _inside = self.network.as_ref().map(|network| network.enter(host)).transpose()?;
        Ok(work(self.nodes[index].plain))
    }

    pub(super) fn endpoint(&self, index: usize) -> SocketAddr {
        if self.has_tls { self.nodes[index].encrypted } else { self.nodes[index].plain }
    }

    /// Returns the highest value of one of etcd's metrics.
    fn counter(&self, name: &str) -> Option<u64> {
        let nodes = (0..self.nodes.len()).filter(|_| self.is_etcd());
        nodes.filter_map(|index| self.at(index, |addr| etcd::counter(addr, name)).ok()?).max()
    }
}

impl Nodes for Peer {
    fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    /// Waits until all nodes serve, and exactly one leads.
    fn leader(&self) -> io::Result<u64> {
        let (recipe, deadline) = (recipe(self.system), Deadline::after(START_LIMIT));
        while !deadline.passed() {
            let roles = (0..self.nodes.len()).map(|index| self.at(index, recipe.leads).ok()?);
            let roles = roles.collect::<Option<Vec<bool>>>().unwrap_or_default();
            if let [(id, _)] = (1..).zip(roles).filter(|(_, leads)| *leads).collect::<Vec<_>>()[..]
            {
                return Ok(id);
            }
            std::thread::sleep(POLL);
        }
        Err(io::Error::other(format!("{} was not ready within {START_LIMIT:?}", recipe.name)))
    }

    fn endpoints(&self) -> io::Result<Vec<SocketAddr>> {
        let leader = self.leader()? as usize - 1;
        let known = (0..self.nodes.len()).filter(|index| self.is_known_whole || *index == leader);
        Ok(known.map(|index| self.endpoint(index)).collect())
    }

    fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    fn elections(&self) -> Option<u64> {
        self.counter("etcd_server_leader_changes_seen_total")
    }

    fn expired(&self) -> Option<u64> {
        self.counter("etcd_debugging_lease_revoked_total")
    }
}
