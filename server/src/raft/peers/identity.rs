//! The identity of a node towards its peers, and the processes that are connected.
//!
//! Enforces that only one process uses a data directory: while one is connected, another process
//! with the same directory (a copy) is refused. A restarted process looks the same as a copy, so
//! the old connections are pinged and closed if they do not answer (`Peers::probe`). `copies` finds
//! copies that are connected to different nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_protocol::peer::{KnownProcess, PeerIdentity};

use super::copies::{Other, REFUSED_FOR};
use super::link::Outbox;
use crate::env::MonoTime;

/// This node's identity towards its peers.
#[derive(Clone)]
pub struct Identity {
    /// The cluster; `ClusterId::UNKNOWN` before birth or admission.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The id of the data directory.
    pub disk: DiskId,
    /// How often a server was started on that directory.
    pub boot: u64,
    /// A random number that identifies this process.
    pub nonce: [u8; 16],
    /// The cluster secret. Both sides of a connection prove that they know it.
    pub secret: Rc<[u8]>,
    /// The secret that is being replaced, for peers that do not have the new one yet.
    pub previous_secret: Option<Rc<[u8]>>,
    /// The advertised peer address, `HOST:PORT`.
    pub peer_addr: String,
    /// The advertised client address, `HOST:PORT`.
    pub client_addr: String,
}

impl Identity {
    pub(super) fn public(&self) -> PeerIdentity {
        PeerIdentity {
            cluster: self.cluster,
            node: self.node,
            disk: self.disk,
            boot: self.boot,
            nonce: self.nonce,
            peer_addr: self.peer_addr.clone(),
            client_addr: self.client_addr.clone(),
        }
    }
}

impl fmt::Debug for Identity {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.public().fmt(f)
    }
}

/// The purpose of a connection. Each class has connections of its own, so that a heartbeat never
/// queues behind bulk data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Log entries.
    Bulk,
    /// Heartbeats, votes, transfers of leadership.
    Heartbeat,
    /// Snapshots.
    Snapshot,
    /// Forwarded client requests, and requests of the services above Raft.
    Forward,
    /// One `Question`, from anybody who has the secret (`examine`).
    Inquiry,
}

impl Class {
    pub(super) fn lane(self) -> u8 {
        match self {
            Self::Bulk => 0,
            Self::Heartbeat => 1,
            Self::Snapshot => 2,
            Self::Forward => 3,
            Self::Inquiry => 4,
        }
    }

    /// Returns the name for log lines and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bulk => "bulk",
            Self::Heartbeat => "heartbeat",
            Self::Snapshot => "snapshot",
            Self::Forward => "forward",
            Self::Inquiry => "inquiry",
        }
    }

    pub(super) fn of_lane(lane: u8) -> Option<Self> {
        [Self::Bulk, Self::Heartbeat, Self::Snapshot, Self::Forward, Self::Inquiry]
            .into_iter()
            .find(|class| class.lane() == lane)
    }
}

/// The other side of a connection, after it has proved that it knows the cluster secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The identity that the peer reported.
    pub identity: PeerIdentity,
    /// What the connection is for.
    pub class: Class,
    /// Whether both sides belong to the same cluster. Otherwise only the messages of a cluster's
    /// birth are accepted.
    pub joined: bool,
}

impl PeerInfo {
    /// Returns the peer's node id.
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Returns the id of the peer's data directory.
    pub fn disk(&self) -> DiskId {
        self.identity.disk
    }
}

/// The connected processes, by data directory.
#[derive(Default)]
pub(super) struct Connected {
    by_disk: BTreeMap<DiskId, Process>,
    /// Processes that another node has found to be copies.
    refused: BTreeMap<DiskId, Refused>,
}

struct Process {
    node: NodeId,
    nonce: [u8; 16],
    since: MonoTime,
    links: Vec<Rc<Outbox>>,
}

struct Refused {
    node: NodeId,
    nonce: [u8; 16],
    since: MonoTime,
    confirmed: MonoTime,
    tried: MonoTime,
}

/// Another process with the same data directory is connected; contains its connections.
#[derive(Clone)]
pub(super) struct Copied(pub(super) Vec<Rc<Outbox>>);

impl Copied {
    pub(super) fn is_closed(&self) -> bool {
        self.0.iter().all(|link| link.is_closed())
    }

    /// Returns whether it has answered a probe that was sent because of the process with this nonce.
    pub(super) fn lives_beside(&self, nonce: [u8; 16]) -> bool {
        self.0.iter().any(|link| !link.is_closed() && link.has_answered_probe(nonce))
    }
}

impl Connected {
    /// Checks whether a process with this identity may connect.
    pub(super) fn check(&mut self, identity: &PeerIdentity, now: MonoTime) -> Result<(), Copied> {
        let refused = self.refused.get_mut(&identity.disk);
        if let Some(refused) = refused.filter(|refused| refused.nonce == identity.nonce) {
            refused.tried = now;
            return Err(Copied(Vec::new()));
        }
        let Some(process) = self.by_disk.get_mut(&identity.disk) else { return Ok(()) };
        process.links.retain(|link| !link.is_closed());
        if process.nonce == identity.nonce || process.links.is_empty() {
            return Ok(());
        }
        Err(Copied(process.links.clone()))
    }

    pub(super) fn close_all(&self) {
        self.by_disk.values().flat_map(|process| &process.links).for_each(|link| link.close());
    }

    /// Closes the connections of one data directory.
    pub(super) fn close(&self, disk: DiskId) {
        let process = self.by_disk.get(&disk);
        process.iter().flat_map(|process| &process.links).for_each(|link| link.close());
    }

    /// Adds a connection, unless another process with its data directory has connected since the
    /// handshake began.
    pub(super) fn add(
        &mut self,
        identity: &PeerIdentity,
        link: Rc<Outbox>,
        now: MonoTime,
    ) -> Result<(), Copied> {
        self.check(identity, now)?;
        self.forget_closed();
        let PeerIdentity { node, nonce, .. } = *identity;
        let new = || Process { node, nonce, since: now, links: Vec::new() };
        self.by_disk.entry(identity.disk).or_insert_with(new).links.push(link);
        Ok(())
    }

    fn forget_closed(&mut self) {
        self.by_disk.retain(|_, process| {
            process.links.retain(|link| !link.is_closed());
            !process.links.is_empty()
        });
    }

    /// Returns the connected processes and those that are refused as copies, with their nodes.
    pub(super) fn known(&mut self, now: MonoTime) -> Vec<(NodeId, KnownProcess)> {
        self.forget_closed();
        let is_recent = |at| now.since(at) < REFUSED_FOR;
        self.refused.retain(|_, refused| is_recent(refused.confirmed) && is_recent(refused.tried));
        let connected = self.by_disk.iter();
        let connected = connected.map(|(disk, it)| (disk, it.node, it.nonce, it.since));
        let refused = self.refused.iter();
        let refused = refused.map(|(disk, it)| (disk, it.node, it.nonce, it.since));
        let known = connected.chain(refused).map(|(disk, node, nonce, since)| {
            (node, KnownProcess { disk: *disk, nonce, age_ms: age_ms(now, since) })
        });
        known.collect()
    }

    /// Returns the connected process that uses the same data directory as another node's.
    pub(super) fn other(&self, theirs: &KnownProcess, now: MonoTime) -> Option<Other> {
        let ours = self.by_disk.get(&theirs.disk).filter(|ours| ours.nonce != theirs.nonce)?;
        let copied = Copied(ours.links.clone());
        let process =
            KnownProcess { nonce: ours.nonce, age_ms: age_ms(now, ours.since), ..*theirs };
        (!copied.is_closed()).then_some(Other { process, copied })
    }

    /// Refuses a process that another node has found to be a copy, and ends its connections.
    pub(super) fn refuse(&mut self, process: &KnownProcess, now: MonoTime) {
        let KnownProcess { disk, nonce, .. } = *process;
        if let Some(refused) = self.refused.get_mut(&disk).filter(|it| it.nonce == nonce) {
            refused.confirmed = now;
        } else if let Some(ours) = self.by_disk.get(&disk).filter(|ours| ours.nonce == nonce) {
            let (node, since) = (ours.node, ours.since);
            let refused = Refused { node, nonce, since, confirmed: now, tried: now };
            self.close(disk);
            self.refused.insert(disk, refused);
        }
    }
}

fn age_ms(now: MonoTime, since: MonoTime) -> u64 {
    now.since(since).as_millis() as u64
}
