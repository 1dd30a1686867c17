//! A program that leaks connections locks out neither an administrator, nor another tenant, nor a holder
//! that reconnects. And no holder's connection makes room for anybody.

use std::io;

use leasehold_harness::bare::{self, LIMIT, Lease, until};
use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

const PLACES: usize = 8;
const TTL_MS: u32 = 600_000;

fn token(name: &str) -> String {
    format!("the access token of {name}, which nobody else has")
}

/// A node with two tenants and an administrator.
struct Node {
    cluster: Cluster,
    id: ClusterId,
}

impl Node {
    fn start(places: usize, rules_of_leaky: &str) -> Self {
        let section = |(name, rules)| {
            let hash = token_hash(&token(name));
            format!("[{name}]\ntoken-sha256 = \"{hash}\"\nlock = [\"*\"]\n{rules}\n")
        };
        let sections = [("leaky", rules_of_leaky), ("tidy", ""), ("ops", "admin = true")];
        let spec =
            Spec { nodes: 1, permissions: Some(sections.map(section).concat()), ..Spec::default() };
        let cluster =
            Cluster::start(spec.flag("client-connections-max", places)).expect("a cluster");
        let mut node = Self { cluster, id: ClusterId::UNKNOWN };
        node.id = node.enter("ops").hello().cluster;
        node
    }

    fn connect(&self, name: &str) -> io::Result<Wire> {
        Wire::connect_as(self.cluster.endpoint(1), &token(name), LIMIT)
    }

    /// Connects as soon as the node admits the client. It may not have seen the end of another connection yet.
    fn enter_as(&self, cluster: ClusterId, name: &str) -> Wire {
        let mut wire = None;
        until("the node admits the client", || {
            wire = Wire::connect_with(self.cluster.endpoint(1), cluster, &token(name), LIMIT).ok();
            wire.is_some()
        });
        wire.expect("just made")
    }

    fn enter(&self, name: &str) -> Wire {
        self.enter_as(ClusterId::UNKNOWN, name)
    }

    /// Connects like a client that has met the cluster.
    fn reconnect(&self, name: &str) -> Wire {
        self.enter_as(self.id, name)
    }

    /// Returns a session with a lock and one without, whose connection has ended.
    fn sessions(&self, name: &str) -> [Lease; 2] {
        let mut wire = self.enter(name);
        let leases = [0, 1].map(|_| bare::open_lease(&mut wire, TTL_MS));
        bare::grant(&mut wire, &leases[0], 1, name);
        leases
    }
}

fn count_served(wires: &mut [Wire]) -> usize {
    wires
        .iter_mut()
        .filter_map(|wire| wire.call(&Request::Ping, LIMIT).ok())
        .filter(|reply| *reply == Reply::Pong)
        .count()
}

#[test]
fn an_idle_connection_makes_room_for_a_holder_but_not_for_an_empty_session() {
    let _slot = process::beside_others();
    for (places, rules) in [(PLACES, String::new()), (100, format!("connections = {PLACES}"))] {
        let node = Node::start(places, &rules);
        let [holder, empty] = node.sessions("leaky");
        // The oldest connection holds a lock, but has not renewed it yet.
        let mut busy = [node.enter("leaky")];
        let lease = bare::open_lease(&mut busy[0], TTL_MS);
        bare::grant(&mut busy[0], &lease, 1, "busy");
        let mut leaked: Vec<_> = (1..PLACES).map(|_| node.enter("leaky")).collect();

        let mut returned = [node.reconnect("leaky")];
        until("the holder has taken the place of another", || {
            let reply = returned[0].call(&holder.renew(), LIMIT).expect("an answer");
            assert!(matches!(reply, Reply::Renewed(_)), "{reply:?}");
            count_served(&mut leaked) == PLACES - 2
        });

        let mut evicted_earlier = [node.reconnect("leaky")];
        let reply = evicted_earlier[0].call(&empty.renew(), LIMIT).expect("an answer");
        assert!(refusal(&reply).is_some(), "{reply:?}");
        until("it is closed", || count_served(&mut evicted_earlier) == 0);
        let served = [&mut leaked[..], &mut busy, &mut returned].map(count_served);
        assert_eq!(served, [PLACES - 2, 1, 1], "{rules}");
    }
}

#[test]
fn a_holder_renews_although_nobody_can_make_room_and_its_other_requests_are_refused() {
    let _slot = process::beside_others();
    for (places, rules) in [(1, ""), (100, "connections = 1")] {
        let node = Node::start(places, rules);
        let [holder, _] = node.sessions("leaky");
        // It stands for a connection of the same client that has broken unnoticed.
        let mut other = [bare::occupy(node.enter("leaky"))];
        let mut returned = node.reconnect("leaky");
        for _ in 0..2 {
            let reply = returned.call(&holder.renew(), LIMIT).expect("an answer");
            assert!(matches!(reply, Reply::Renewed(_)), "{rules}: {reply:?}");
            let reply = returned.call(&bare::list("k"), LIMIT).expect("an answer");
            assert!(
                matches!(&reply, Reply::Error(error) if error.code == ErrorCode::BUSY),
                "{reply:?}"
            );
        }
        // With `busy`, a client without locks would keep asking this node, although others may have room.
        let mut lockless = [node.reconnect("leaky")];
        let answer = lockless[0].call(&bare::list("k"), LIMIT);
        assert!(format!("{answer:?}").contains("too_many_connections"), "{rules}: {answer:?}");
        assert_eq!(count_served(&mut lockless), 0);
        assert_eq!(count_served(&mut other), 1);
    }
}

#[test]
fn holders_keep_all_places_and_administrators_are_served_without_one() {
    let _slot = process::beside_others();
    let node = Node::start(PLACES, "");
    let mut holders: Vec<_> = (0..PLACES).map(|_| bare::occupy(node.enter("leaky"))).collect();
    for name in ["leaky", "tidy"] {
        let refused = node.connect(name).expect_err("no room").to_string();
        assert!(refused.contains("too_many_connections"), "{refused}");
    }
    let mut admins: Vec<_> = (0..PLACES).map(|_| bare::occupy(node.enter("ops"))).collect();
    assert_eq!([&mut holders[..], &mut admins].map(count_served), [PLACES; 2]);
}

#[test]
fn an_administrator_replaces_a_connection_that_holds_nothing() {
    let _slot = process::beside_others();
    let node = Node::start(2, "");
    let mut reader = [node.enter("leaky")];
    let mut holder = [bare::occupy(node.enter("leaky"))];
    bare::call(&mut reader[0], &bare::list("k"));
    let mut admin = [node.enter("ops")];
    assert_eq!([&mut reader[..], &mut holder, &mut admin].map(count_served), [0, 1, 1]);
}

#[test]
fn the_connection_of_a_dead_holder_makes_room() {
    let _slot = process::beside_others();
    let node = Node::start(1, "");
    let mut dead = node.enter("leaky");
    let lease = bare::open_lease(&mut dead, 4_000);
    bare::grant(&mut dead, &lease, 1, "k");
    bare::call(&mut dead, &lease.renew());
    until("a new client is served", || {
        node.connect("leaky").and_then(|mut next| next.call(&bare::list("k"), LIMIT)).is_ok()
    });
    assert_eq!(count_served(&mut [dead]), 0);
}
