//! The proxies of a cluster: one in front of each node's client port, and one for each direction
//! in which two nodes connect to each other.
//!
//! Invariant: a cut link holds back what is sent on it, as a broken cable does under TCP, and
//! delivers it when it heals. Data is lost only by `reset`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::proxy::{Proxy, Rules, Way};

/// The proxies of a cluster, by node id; see the module.
#[derive(Debug, Default)]
pub struct Links {
    clients: BTreeMap<u64, Proxy>,
    /// By the connecting node and the node it connects to.
    peers: BTreeMap<(u64, u64), Proxy>,
}

impl Links {
    /// Puts a proxy in front of a node's client port.
    pub(crate) fn add_client(&mut self, id: u64, client: SocketAddr) -> io::Result<()> {
        self.clients.insert(id, Proxy::start(client)?);
        Ok(())
    }

    /// Puts a proxy between `from` and the peer port of `to`.
    pub(crate) fn add_peer(&mut self, from: u64, to: u64, peer: SocketAddr) -> io::Result<()> {
        self.peers.insert((from, to), Proxy::start(peer)?);
        Ok(())
    }

    /// Returns the address at which `from` reaches `to`, if there is a proxy between them.
    pub fn peer_addr(&self, from: u64, to: u64) -> Option<SocketAddr> {
        self.peers.get(&(from, to)).map(Proxy::addr)
    }

    /// Returns the proxy in front of a node's client port, if there is one.
    pub fn client(&self, id: u64) -> Option<&Proxy> {
        self.clients.get(&id)
    }

    /// Returns the proxies in front of client ports.
    pub fn clients(&self) -> impl Iterator<Item = &Proxy> {
        self.clients.values()
    }

    /// Returns the proxies between nodes, each with the connecting node and the node it connects to.
    pub fn peers(&self) -> impl Iterator<Item = ((u64, u64), &Proxy)> {
        self.peers.iter().map(|(nodes, proxy)| (*nodes, proxy))
    }

    /// Sets the same rules for all client proxies.
    pub fn set_clients(&self, rules: Rules) {
        self.clients().for_each(|proxy| proxy.set(rules));
    }

    /// Cuts the links between two nodes in both directions.
    pub fn cut(&self, a: u64, b: u64) {
        self.cut_way(a, b);
        self.cut_way(b, a);
    }

    /// Cuts the link from `from` to `to`; the other direction is unaffected.
    pub fn cut_way(&self, from: u64, to: u64) {
        let there = self.peer(from, to);
        there.set(Rules { to_server: Way::Hold, ..there.rules() });
        let back = self.peer(to, from);
        back.set(Rules { to_client: Way::Hold, ..back.rules() });
    }

    /// Cuts a node off from all others.
    pub fn isolate(&self, id: u64) {
        let others: Vec<u64> =
            self.peers.keys().map(|(_, to)| *to).filter(|to| *to != id).collect();
        for other in others {
            self.cut(id, other);
        }
    }

    /// Refuses new connections from one node to another; those that are open stay.
    pub fn refuse(&self, from: u64, to: u64) {
        self.peer(from, to).set(Rules::REFUSE);
    }

    /// Lets what `from` sends on its connections to `to` arrive byte by byte, even after its death,
    /// and discards the answers.
    pub fn trickle(&self, from: u64, to: u64, pause: Duration) {
        let to_server = Way::Trickle(pause);
        self.peer(from, to).set(Rules { refuse: false, to_server, to_client: Way::Drop });
    }

    /// Resets all connections between nodes, and returns how many there were.
    pub fn reset(&self) -> u64 {
        let open = self.peers.values().map(Proxy::open).sum();
        self.peers.values().for_each(Proxy::reset_all);
        open
    }

    /// Delays everything that nodes send to each other by this time.
    pub fn delay(&self, time: Duration) {
        let way = Way::Delay(time);
        let rules = Rules { to_server: way, to_client: way, ..Rules::default() };
        self.peers.values().for_each(|proxy| proxy.set(rules));
    }

    /// Restores every link between nodes and delivers what was held back.
    pub fn heal(&self) {
        self.peers.values().for_each(|proxy| proxy.set(Rules::default()));
    }

    fn peer(&self, from: u64, to: u64) -> &Proxy {
        self.peers.get(&(from, to)).expect("the cluster has proxies between its nodes")
    }
}
