//! `leaseholdd node`: adds and removes nodes, and replaces and revokes their certificates.
//!
//! These commands change the members only in the files. `leasehold member` changes the running cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use clap::{Args, Parser};
use toml::Value;

use super::call::Call;
use super::delivery::{Delivery, retrying};
use super::directory::Directory;
use super::inherit::Differences;
use super::kubernetes::{Namespace, pod_of};
use super::node::Node;
use super::nodes::{self, Host};
use super::{
    Applying, CA, CLIENTS, CONFIG, NODES, Place, REMOVED, at, client, edit, revoke, set_mode,
};
use crate::access::{NODE_PREFIX, SINCE_LINE};
use crate::cli::Failure;
use crate::cli::cert::{self, Certificate, Ledger, Revoked};
use crate::config::{self, HostPort};

/// The file with the highest id that a node has ever had.
const LAST_ID: &str = "last-node-id";

/// Manage nodes and their certificates in the files written by `init`
#[derive(Debug, Parser)]
#[command(name = "node")]
pub enum Member {
    /// Write a new node's files, and add its address to those of the nodes and clients
    Add {
        /// The node's name or IP address. HOST:PORT uses that port and the next two. Omit it on
        /// Kubernetes
        host: Option<String>,
        /// Also remove this node, which may be on the same host
        #[arg(long, value_name = "ID")]
        replace: Option<u64>,
        /// The new node's id [default: the next unused one]
        #[arg(long)]
        id: Option<u32>,
        /// The node's zone and leader priority.
        #[command(flatten)]
        profile: Profile,
        /// The directory.
        #[command(flatten)]
        place: Place,
    },
    /// Remove a node's address from the files of the nodes and clients, and revoke its certificates
    Remove(Numbered),
    /// Issue a new certificate; earlier ones stay valid
    Renew(Numbered),
    /// Revoke all of a node's certificates
    Revoke {
        /// The node.
        #[command(flatten)]
        node: Numbered,
        /// How the change reaches the cluster.
        #[command(flatten)]
        applying: Applying,
    },
}

/// The settings that a new node does not take from the others.
#[derive(Debug, Args)]
pub struct Profile {
    /// The new node's zone
    #[arg(long, value_name = "NAME", value_parser = config::name)]
    zone: Option<String>,
    /// The new node's leader priority
    #[arg(long, value_name = "N", value_parser = config::leader_priority)]
    leader_priority: Option<u32>,
}

/// A node in a directory.
#[derive(Debug, Args)]
pub struct Numbered {
    /// The node's id
    id: u64,
    #[command(flatten)]
    place: Place,
}

impl Member {
    /// Changes the files, and returns what to print.
    pub fn run(&self) -> Result<String, Failure> {
        retrying(|| match self {
            Self::Add { host, replace, id, profile, place } => {
                let cluster = Cluster::open(place, *replace)?;
                let host = cluster.new_host(host.as_deref(), *replace)?;
                cluster.add(&host, *id, *replace, profile)
            }
            Self::Remove(Numbered { id, place }) => Cluster::open(place, Some(*id))?.remove(*id),
            Self::Renew(Numbered { id, place }) => Ok(Cluster::open(place, Some(*id))?.renew(*id)?),
            Self::Revoke { node: Numbered { id, place }, applying } => {
                // The node may have been removed already.
                let mut cluster = Cluster::open(place, None)?;
                let mut delivery = applying.open_to_revoke(&mut cluster.dir)?;
                let text = cluster.revoke(*id, &mut delivery)?;
                delivery.finish(&mut cluster.dir, &text, "")
            }
        })
    }
}

struct Cluster {
    dir: Directory,
    ca: PathBuf,
    /// The nodes' directories before the change; at least one.
    nodes: Vec<Node>,
    /// The nodes that any configuration names.
    peers: BTreeMap<u64, HostPort>,
    last_id: u64,
}

impl Cluster {
    /// Reads the directory, which must know the node `id`.
    fn open(place: &Place, id: Option<u64>) -> Result<Self, String> {
        let dir = Directory::open(&place.dir)?;
        let nodes = Node::all(&dir)?;
        let peers: BTreeMap<_, _> = nodes.iter().flat_map(|node| node.peers.clone()).collect();
        if peers.is_empty() {
            return Err(format!("no {CONFIG} in {} has peers", dir.join(NODES).display()));
        }
        if let Some(id) = id.filter(|id| !peers.contains_key(id)) {
            let known = nodes::peer_list(&peers).join(", ");
            return Err(format!("there is no node {id}; the nodes are {known}"));
        }
        let (mut last_id, file) = (peers.keys().copied().max().unwrap_or(0), dir.join(LAST_ID));
        if file.exists() {
            let recorded = dir.read(&file)?.trim().parse::<u64>();
            last_id = last_id.max(recorded.map_err(|why| format!("{}: {why}", file.display()))?);
        }
        Ok(Self { ca: dir.join(CA), dir, nodes, peers, last_id })
    }

    /// Returns a node's own directory, or the one that all nodes share.
    fn node(&self, id: u64) -> Option<&Node> {
        let with = |id| self.nodes.iter().find(|node| node.id == id);
        with(Some(id)).or_else(|| with(None))
    }

    /// Returns the address at which clients reach a node.
    fn endpoint(&self, id: u64) -> HostPort {
        let peer = &self.peers[&id];
        let advertised = self.node(id).and_then(|node| node.text("client-advertise")?.parse().ok());
        advertised.unwrap_or_else(|| peer.with_port(peer.port() - 1))
    }

    /// Returns the host of a new node. A `StatefulSet` numbers its pods without gaps, so on Kubernetes
    /// there is no choice.
    fn new_host(&self, given: Option<&str>, old: Option<u64>) -> Result<Host, String> {
        let given = given.map(Host::parse).transpose()?;
        let Some(namespace) = Namespace::of(&self.dir) else {
            return given.ok_or_else(|| "name the new node's HOST".to_owned());
        };
        let pod = old.map(|old| pod_of(&self.peers[&old])).transpose()?;
        let host = namespace.host(pod.map_or(self.peers.len() as u32, |(pod, _)| pod))?;
        match given {
            Some(given) if given.0 != host.0 => Err(format!("the new node must be {}", host.0)),
            _ => Ok(host),
        }
    }

    fn add(
        mut self,
        host: &Host,
        id: Option<u32>,
        old: Option<u64>,
        profile: &Profile,
    ) -> Result<String, Failure> {
        let id = id.map_or(self.last_id.saturating_add(1), u64::from);
        if id <= self.last_id {
            return Err(format!(
                "--id {id}: ids are never reused; give one above {}",
                self.last_id
            )
            .into());
        }
        let staying = self.nodes.iter().find(|node| old.is_none() || node.id != old);
        let model = staying.filter(|_| old.is_none() || self.peers.len() > 1);
        let model = model.cloned();
        let model = model
            .ok_or_else(|| "add the new node first, and then remove the only one".to_owned())?;
        if model.id.is_none() && (profile.zone.is_some() || profile.leader_priority.is_some()) {
            return Err("all nodes share one configuration; give --zone and --leader-priority to \
                 `leaseholdd start` instead"
                .to_owned()
                .into());
        }
        self.check_host(host, old, &model)?;
        let own = self.dir.join(NODES).join(host.dir_name());
        if own.exists() && old.and_then(|old| self.movable(old)).as_ref() != Some(&own) {
            let own = own.display();
            return Err(
                format!("{own} exists; stop its node and delete it, or use another port").into()
            );
        }
        self.last_id = id;
        let mut text = self.change_members(old, Some((id, host)))?;
        let last_steps = self.last_steps();
        let mut files = BTreeMap::new();
        if model.id.is_some() {
            let differences = self.differences(&model, host, old, profile);
            files = model.files_for(&self.dir, id, host, &differences)?;
            for note in differences.notes {
                let _ = writeln!(text, "check {}: {note}", own.join(CONFIG).display());
            }
        }
        self.dir.commit()?;
        if let Some(old) = old {
            self.move_away(old)?;
        }
        for (name, content) in files {
            self.dir.put(own.join(name), content, 0o640);
        }
        self.dir.commit()?;
        if model.id.is_some() {
            set_mode(&own, 0o750)?;
        }
        let verb = old.map_or_else(|| "add".to_owned(), |old| format!("replace {old}"));
        let admit = format!("member {verb} {id} --peer {}", host.peer());
        if let Some(namespace) = Namespace::of(&self.dir) {
            let steps = namespace.steps_to_add(&self.dir, host, old.is_some(), &admit)?;
            return Ok(format!("{text}start node {id}, and admit it:\n{steps}"));
        }
        let (name, installed) = (host.client().host(), model.installed().display());
        let how = match model.id {
            None => format!("give the container {name} the new files of {}", model.dir.display()),
            Some(_) if model.is_in_place() => {
                format!("leaseholdd start --config {}", own.join(CONFIG).display())
            }
            Some(_) => format!("copy the files of {} to {installed} on {name}", own.display()),
        };
        let _ = writeln!(text, "start node {id} with an empty data directory:\n  {how}");
        let _ = writeln!(text, "admit it:\n  leasehold {admit}");
        if let Some(old) = old.filter(|old| self.peers[old] != host.peer()) {
            text += &self.stop_step(old);
        }
        Ok(text + &last_steps)
    }

    /// Fails unless a node on `host` can run beside those that stay.
    fn check_host(&self, host: &Host, old: Option<u64>, model: &Node) -> Result<(), String> {
        let mut hosts = Vec::new();
        for id in self.peers.keys().filter(|id| Some(**id) != old) {
            let other = Host(self.endpoint(*id));
            if other.shares_port_with(host) {
                return Err(format!(
                    "{} would share a port with node {id} at {}; to replace that node, give \
                     --replace {id}",
                    host.0, other.0
                ));
            }
            hosts.push(other);
        }
        hosts.push(Host(host.client().clone()));
        nodes::check_hosts(&hosts, model.is_in_place(), model.id.is_none())
    }

    /// Returns the settings that a new node on `host` does not take from its model.
    fn differences(
        &self,
        model: &Node,
        host: &Host,
        old: Option<u64>,
        profile: &Profile,
    ) -> Differences {
        let former = old.filter(|old| self.endpoint(*old) == *host.client());
        let former = former.and_then(|old| self.node(old)).filter(|node| !node.is_in_place());
        let origin = model.id.filter(|id| self.peers.contains_key(id)).map(|id| self.endpoint(id));
        let origin = Host(origin.unwrap_or_else(|| host.client().clone()));
        let mut differences = former
            .map_or_else(|| Differences::on_host(model, &origin, host), Differences::in_place_of);
        let keys = &mut differences.keys;
        keys.extend(profile.zone.clone().map(|zone| ("zone", Some(zone.into()))));
        keys.extend(profile.leader_priority.map(|it| ("leader-priority", Some(it.into()))));
        if model.text("zone").is_some() && keys["zone"].is_none() {
            differences.notes.push("unlike other nodes, it has no zone".to_owned());
        }
        differences
    }

    fn remove(mut self, id: u64) -> Result<String, Failure> {
        if self.peers.len() == 1 || self.nodes.iter().all(|node| node.id == Some(id)) {
            return Err(format!("node {id} is the only node").into());
        }
        let (namespace, last_pod) = (Namespace::of(&self.dir), self.peers.len() as u32 - 1);
        if namespace.is_some() && pod_of(&self.peers[&id])?.0 != last_pod {
            let why = "a StatefulSet can give up only its last pod";
            return Err(format!("{why}; remove the node of leasehold-{last_pod} instead").into());
        }
        let (text, last_steps) = (self.change_members(Some(id), None)?, self.last_steps());
        self.dir.commit()?;
        if let Some(namespace) = namespace {
            let steps = [
                namespace.leasehold(&format!("member remove {id}")),
                namespace
                    .kubectl(&format!("wait pod/leasehold-{last_pod} --for=condition=Ready=false")),
                namespace.apply(&self.dir),
                namespace.upgrade(&self.dir),
                namespace.kubectl(&format!("delete pvc/data-leasehold-{last_pod}")),
            ];
            return Ok(format!("{text}remove node {id}, and then its pod:\n{}", steps.concat()));
        }
        self.move_away(id)?;
        Ok(format!(
            "{text}unless you have done so, remove the node from the cluster:\n  leasehold member \
             remove {id}\n{}{last_steps}",
            self.stop_step(id)
        ))
    }

    /// Changes the files of the clients, and of the nodes that stay. Returns what to print.
    fn change_members(
        &mut self,
        old: Option<u64>,
        new: Option<(u64, &Host)>,
    ) -> Result<String, Failure> {
        // First, so that a new node's model has the policy's permissions.
        let delivery = Delivery::if_reachable(&mut self.dir);
        self.dir.put(self.dir.join(LAST_ID), format!("{}\n", self.last_id), 0o644);
        let mut in_use = Vec::new();
        for node in &self.nodes {
            if old.is_some() && node.id == old {
                self.dir.put(node.dir.join(REMOVED), String::new(), 0o640);
                continue;
            }
            in_use.extend(node.certificate()?);
            let mut peers = self.peers.clone();
            peers.extend(node.peers.clone());
            peers.retain(|id, _| Some(*id) != old);
            peers.extend(new.map(|(id, host)| (id, host.peer())));
            self.dir.edit(&node.dir.join(CONFIG), |text| with_peers(text, node, &peers))?;
        }
        let gone = old.map(|old| self.endpoint(old));
        client::change_endpoints(&mut self.dir, gone.as_ref(), new.map(|(_, host)| host.client()))?;
        let Some(old) = old else { return Ok(String::new()) };
        let mut certificates = self.certificates(old)?;
        let is_shared = self.node(old).is_some_and(|node| node.id.is_none());
        certificates.retain(|it| !is_shared && !in_use.contains(it));
        self.retire(old, new.map(|(_, host)| host), &certificates, delivery)
    }

    /// Revokes the certificates of a node that leaves, unless it may have to take part in that change.
    /// Returns what to print.
    fn retire(
        &mut self,
        id: u64,
        successor: Option<&Host>,
        certificates: &[Certificate],
        mut delivery: Delivery,
    ) -> Result<String, Failure> {
        let stays = format!("the certificate of node {id} stays valid\n");
        let uses_files = matches!(delivery, Delivery::Files);
        if certificates.is_empty() || uses_files && !revoke::has_list(&self.dir) {
            return Ok(stays);
        }
        let is_needed = match &delivery {
            Delivery::Now(draft) => draft.policy.nodes.is_connected(id),
            Delivery::Later => true,
            // The node must stop before its successor can start.
            Delivery::Files if successor.is_some_and(|it| it.peer() == self.peers[&id]) => false,
            // Without an answer, go by the manual's order: `node remove` follows the change of members,
            // and `node add --replace` precedes it.
            Delivery::Files => (Call::default().fetch(&self.dir))
                .map_or(successor.is_some(), |policy| policy.nodes.is_connected(id)),
        };
        if is_needed {
            // The printed command finds a certificate only in the ledger.
            self.node(id)
                .map_or(Ok(()), |node| cert::adopt(&self.ca, &node.dir.join("node.pem")))?;
            return Ok(
                stays + &revoke::last_step(&self.dir, certificates, "when the node has left")
            );
        }
        let text = delivery.revoke(&mut self.dir, certificates)?;
        let rest = match delivery.draft() {
            Some(draft) => draft.apply(&mut self.dir).map(|it| it.report(&it.differences))?,
            None => format!(
                "{}a node accepts that certificate until it has the new {}\n",
                revoke::enable(&mut self.dir)?,
                cert::CRL
            ),
        };
        Ok(text + &rest)
    }

    /// Returns a node's own directory, unless the node may be running from there.
    fn movable(&self, id: u64) -> Option<PathBuf> {
        let node = self.node(id).filter(|node| node.id.is_some() && !node.is_in_place())?;
        Some(node.dir.clone())
    }

    fn move_away(&self, id: u64) -> Result<(), String> {
        let Some(own) = self.movable(id) else { return Ok(()) };
        let removed = self.dir.join(REMOVED);
        fs::create_dir_all(&removed).map_err(at(&removed))?;
        fs::rename(&own, removed.join(id.to_string())).map_err(at(&own))
    }

    fn stop_step(&self, id: u64) -> String {
        let in_place = self.node(id).filter(|node| node.is_in_place());
        let data =
            in_place.map_or_else(|| "its data".to_owned(), |it| it.dir.display().to_string());
        format!("when its clients have moved, stop node {id} and delete {data}\n")
    }

    fn last_steps(&self) -> String {
        let (text, clients) = (self.dir.reload_step(), self.dir.join(CLIENTS));
        format!("{text}give the clients the new addresses in {}/*/env\n", clients.display())
    }

    fn certificates(&self, id: u64) -> Result<Vec<Certificate>, String> {
        let node = self.node(id);
        let file = node.map_or_default(|node| node.dir.join("node.pem"));
        let id = node.map_or(Some(id), |node| node.id);
        Ledger::read(&self.ca)?.find(&file, |it| it.is_of_node(id))
    }

    fn renew(mut self, id: u64) -> Result<String, String> {
        let node = self.node(id).ok_or_else(|| format!("node {id} has no directory"))?.clone();
        cert::adopt(&self.ca, &node.dir.join("node.pem"))?;
        let mut superseded = self.certificates(id).unwrap_or_default();
        for other in self.nodes.iter().filter(|other| other.dir != node.dir) {
            let in_use = other.certificate().ok().flatten();
            superseded.retain(|it| Some(it) != in_use.as_ref());
        }
        let pair = cert::issue_node(&self.ca, node.cluster(), node.id)?;
        self.dir.put(node.dir.join("node.pem"), pair.certificate, 0o640);
        let key = node.dir.join("node-key.pem");
        self.dir.put(key.clone(), pair.key, cert::NODE_KEY_MODE);
        let text =
            self.dir.reload_step() + &revoke::last_step(&self.dir, &superseded, "afterwards");
        self.dir.commit()?;
        // A file that is replaced keeps its mode, with which the service may not be able to read it.
        set_mode(&key, cert::NODE_KEY_MODE).map(|()| text)
    }

    /// Revokes a node's certificates. Returns what to print.
    fn revoke(&mut self, id: u64, delivery: &mut Delivery) -> Result<String, String> {
        let certificates = self.certificates(id)?;
        // A replaced certificate that names no node may have been this node's.
        let in_use = self.nodes.iter().map(Node::certificate).collect::<Result<Vec<_>, _>>()?;
        let is_replaced = |it: &Certificate| !in_use.iter().flatten().any(|used| used == it);
        let ledger = Ledger::read(&self.ca)?;
        if certificates.is_empty() {
            let ca = self.ca.display();
            return Err(format!("node {id} has no known certificate of the CA in {ca}"));
        }
        let others = self.nodes.iter().zip(&in_use).filter(|(node, _)| node.id != Some(id));
        if let Some(it) = others.flat_map(|(_, it)| it).find(|it| certificates.contains(it)) {
            let revoke = self.dir.command(&format!("cert revoke {}", it.serial()));
            return Err(format!(
                "other nodes use the certificate of node {id} too; install new ones from `node \
                 renew`, and then run {revoke}"
            ));
        }
        if let Some(draft) = delivery.draft() {
            draft.cuts_off = Some(id);
        }
        // Also covers the certificates that another copy of the directory has issued.
        let since = format!("\n{SINCE_LINE}{NODE_PREFIX}{id} {}\n", cert::cut_off());
        delivery.edit(&mut self.dir, |old, _| Ok(format!("{old}{since}")))?;
        let mut text = delivery.revoke(&mut self.dir, &certificates)?;
        let mut revoked = Revoked::new(&ledger);
        revoked.merge(&self.ca)?;
        for it in ledger.certificates.iter().filter(|it| it.is_of_node(None) && is_replaced(it)) {
            if ledger.has_issued(it) && !certificates.contains(it) && !revoked.contains(it) {
                let revoke = self.dir.command(&format!("cert revoke {}", it.serial()));
                let _ = writeln!(text, "an earlier certificate may be this node's too: {revoke}");
            }
        }
        Ok(text)
    }
}

/// Returns a node's configuration with these peers.
fn with_peers(text: &str, node: &Node, peers: &BTreeMap<u64, HostPort>) -> Result<String, String> {
    let list = nodes::peer_list(peers);
    config::parse_peers(&list.join(","))?;
    let text = edit::set(text, None, "peers", Some(list.into()))?;
    if peers.len() == 1 || node.id.is_none() {
        return edit::set(&text, None, "join", (peers.len() > 1).then_some(Value::Boolean(true)));
    }
    Ok(text)
}
