//! The faults of a node: how each is caused, undone, and recorded in the history.

use std::io;

use leasehold_check::history::{self, FaultKind};
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::network::Host;
use rustix::process::Signal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// kill -9.
    Kill,
    /// SIGTERM.
    Terminate,
    /// SIGSTOP.
    Freeze,
    /// The host vanishes from the network.
    Silence,
    /// The node loses its peers, but not its clients.
    CutFromPeers,
    /// The node loses its clients, but not its peers.
    CutFromClients,
    /// The node no longer receives anything from one peer, which still receives from it.
    Deafen,
}

impl Harm {
    pub(crate) const ALL: [Self; 7] = [
        Self::Kill,
        Self::Terminate,
        Self::Freeze,
        Self::Silence,
        Self::CutFromPeers,
        Self::CutFromClients,
        Self::Deafen,
    ];

    /// The state of the harmed node, as text.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "killed",
            Self::Terminate => "stopped by SIGTERM",
            Self::Freeze => "frozen",
            Self::Silence => "host silent",
            Self::CutFromPeers => "cut off from its peers",
            Self::CutFromClients => "cut off from its clients",
            Self::Deafen => "deaf to one peer",
        }
    }

    pub(crate) const fn kind(self, leads: bool) -> FaultKind {
        match self {
            Self::Kill if leads => FaultKind::LeaderKilled,
            Self::Kill => FaultKind::FollowerKilled,
            Self::Terminate => FaultKind::Terminated,
            Self::Freeze if leads => FaultKind::LeaderStopped,
            Self::Freeze => FaultKind::FollowerStopped,
            Self::Silence => FaultKind::HostSilent,
            Self::CutFromPeers => FaultKind::PeersCut,
            Self::CutFromClients => FaultKind::ClientsCut,
            Self::Deafen => FaultKind::OneWayCut,
        }
    }

    pub(crate) fn act(self, cluster: &mut Cluster, id: u64) -> io::Result<()> {
        match self {
            Self::Kill => cluster.signal(id, Signal::KILL),
            Self::Terminate => cluster.signal(id, Signal::TERM),
            Self::Freeze => cluster.signal(id, Signal::STOP),
            Self::Silence => cluster.network().unplug(Host::Node(id)),
            Self::CutFromPeers => cluster.network().cut_from_peers(id),
            Self::CutFromClients => cluster.network().cut_from_clients(id),
            Self::Deafen => {
                let nodes: Vec<u64> = cluster.ids().collect();
                cluster.network().cut_way(Host::Node(unheard(id, &nodes)), Host::Node(id))
            }
        }
    }

    /// Whether the node's process does not run.
    pub(crate) const fn stops(self) -> bool {
        matches!(self, Self::Kill | Self::Terminate | Self::Freeze)
    }

    /// The directions of traffic that are cut between this node, the others and the clients.
    pub(crate) fn cuts(
        self,
        id: u64,
        nodes: &[u64],
        clients: &[u32],
    ) -> Vec<(history::Host, history::Host)> {
        let node = history::Host::Node(id);
        let both_ways = |other| [(node, other), (other, node)];
        let peers = nodes.iter().filter(|other| **other != id).map(|id| history::Host::Node(*id));
        let clients = clients.iter().map(|number| history::Host::Client(*number));
        match self {
            Self::Silence => peers.chain(clients).flat_map(both_ways).collect(),
            Self::CutFromPeers => peers.flat_map(both_ways).collect(),
            Self::CutFromClients => clients.flat_map(both_ways).collect(),
            Self::Deafen => vec![(history::Host::Node(unheard(id, nodes)), node)],
            Self::Kill | Self::Terminate | Self::Freeze => Vec::new(),
        }
    }

    /// Undoes the fault. For a network fault, heals the whole network.
    pub(crate) fn undo(self, cluster: &mut Cluster, id: u64) -> io::Result<()> {
        match self {
            Self::Kill | Self::Terminate => {
                cluster.wait_exit(id, PATIENCE)?;
                cluster.spawn(id)
            }
            Self::Freeze => cluster.signal(id, Signal::CONT),
            Self::Silence | Self::CutFromPeers | Self::CutFromClients | Self::Deafen => {
                cluster.network().heal()
            }
        }
    }
}

/// The peer that a deaf node does not receive from.
fn unheard(id: u64, nodes: &[u64]) -> u64 {
    *nodes.iter().find(|other| **other != id).expect("it has peers")
}
