//! Neither leaked nor dead connections, nor a crowd, lock out an administrator or a holder that reconnects. And no
//! holder's slot goes to anybody else.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::bare::{self, LIMIT, Lease, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::wire::Wire;
use leasehold_harness::{process, runtime};
use leasehold_protocol::conn::{ClientConn, ClientEvent};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{Request, StatusRequest};

const PLACES: usize = 8;
/// More than the slots and the reserve together.
const CROWD: usize = 100;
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
        Self::start_as(Spec::default(), places, rules_of_leaky)
    }

    fn start_as(spec: Spec, places: usize, rules_of_leaky: &str) -> Self {
        let section = |(name, rules)| {
            let hash = token_hash(&token(name));
            format!("[{name}]\ntoken-sha256 = \"{hash}\"\nlock = [\"*\"]\n{rules}\n")
        };
        let sections = [("leaky", rules_of_leaky), ("tidy", ""), ("ops", "admin = true")];
        let spec = Spec { nodes: 1, permissions: Some(sections.map(section).concat()), ..spec };
        let cluster =
            Cluster::start(spec.flag("client-connections-max", places)).expect("a cluster");
        let mut node = Self { cluster, id: ClusterId::UNKNOWN };
        node.id = node.enter("ops").hello().cluster;
        node
    }

    fn connect(&self, name: &str) -> io::Result<Wire> {
        Wire::connect_as(self.cluster.endpoint(1), &token(name), LIMIT)
    }

    fn connect_to(&self, cluster: ClusterId, name: &str) -> io::Result<Wire> {
        Wire::connect_with(self.cluster.endpoint(1), cluster, &token(name), LIMIT)
    }

    /// Connects as soon as the node admits the client. It may not have seen the end of another connection yet.
    fn enter_as(&self, cluster: ClusterId, name: &str) -> Wire {
        let mut wire = None;
        until("the node admits the client", || {
            wire = self.connect_to(cluster, name).ok();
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

    /// Returns a connection whose first request has renewed a lease, if the node allows that.
    fn try_renew(&self, cluster: ClusterId, name: &str, lease: &Lease) -> Option<TcpStream> {
        let mut stream = TcpStream::connect(self.cluster.endpoint(1)).expect("it listens");
        stream.set_read_timeout(Some(LIMIT)).expect("a socket");
        let mut conn = ClientConn::new(cluster, token(name).into(), 0).expect("a short token");
        let mut buffer = [0; 4096];
        loop {
            match conn.poll_event() {
                Some(ClientEvent::Hello(_)) => {
                    conn.request(&lease.renew()).ok()?;
                }
                Some(ClientEvent::Reply { reply, .. }) => {
                    return is_success(&reply).then_some(stream);
                }
                Some(_) => return None,
                None => {
                    stream.write_all(&conn.take_output(Vec::new())).ok()?;
                    let len = stream.read(&mut buffer).ok().filter(|len| *len > 0)?;
                    conn.feed(&buffer[..len], 0);
                }
            }
        }
    }

    /// Connects a crowd of holders, as far as the node admits them.
    fn crowd(&self, lease: &Lease) -> Vec<TcpStream> {
        (0..CROWD).filter_map(|_| self.try_renew(self.id, "leaky", lease)).collect()
    }

    /// A client that was given its cluster's name says hello like a new one.
    fn expect_renewals(&self, name: &str, lease: &Lease) {
        for cluster in [self.id, ClusterId::UNKNOWN] {
            until("the holder renews", || self.try_renew(cluster, name, lease).is_some());
        }
    }
}

fn restart(cluster: &mut Cluster) {
    cluster.kill(1).expect("it runs");
    cluster.spawn(1).expect("it starts");
    cluster.wait_ready(PATIENCE).expect("it has its data");
}

fn is_renewed(wire: &mut Wire, lease: &Lease) -> bool {
    wire.call(&lease.renew(), LIMIT).is_ok_and(|reply| is_success(&reply))
}

fn is_success(reply: &Reply) -> bool {
    matches!(reply, Reply::Renewed(reply) if reply.results[0].error.is_none())
}

fn gets_status(wire: &mut Wire) -> bool {
    let reply = wire.call(&Request::Status(StatusRequest { timeout_ms: 1_000 }), LIMIT);
    matches!(reply, Ok(Reply::Status(_)))
}

/// Waits until this error ends both the connecting of a new client and the first read of one that returns.
fn expect_refusal(node: &Node, name: &str, error: &str) {
    until(error, || node.connect(name).expect_err("there is no room").to_string().contains(error));
    until(error, || {
        let answer = node.reconnect(name).call(&bare::list("k"), LIMIT);
        answer.expect_err("there is no room").to_string().contains(error)
    });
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
            assert!(is_renewed(&mut returned[0], &holder));
            count_served(&mut leaked) == PLACES - 2
        });

        let mut evicted_earlier = [node.reconnect("leaky")];
        assert!(is_renewed(&mut evicted_earlier[0], &empty));
        until("it is closed", || count_served(&mut evicted_earlier) == 0);
        let served = [&mut leaked[..], &mut busy, &mut returned].map(count_served);
        assert_eq!(served, [PLACES - 2, 1, 1], "{rules}");
    }
}

#[test]
fn a_holder_renews_although_nobody_can_make_room_and_its_other_requests_are_refused() {
    let _slot = process::beside_others();
    let cases = [(1, "", "too_many_connections"), (100, "connections = 1", "quota_reached")];
    for (places, rules, error) in cases {
        let node = Node::start(places, rules);
        let [holder, _] = node.sessions("leaky");
        // It stands for a connection of the same client that has broken unnoticed.
        let mut other = [bare::occupy(node.enter("leaky"))];
        let mut returned = node.reconnect("leaky");
        for _ in 0..2 {
            assert!(is_renewed(&mut returned, &holder), "{rules}");
            let reply = returned.call(&bare::list("k"), LIMIT).expect("an answer");
            assert!(
                matches!(&reply, Reply::Error(error) if error.code == ErrorCode::BUSY),
                "{reply:?}"
            );
        }
        // With `busy`, a client without locks would keep asking this node, although others may have room.
        expect_refusal(&node, "leaky", error);
        assert_eq!(count_served(&mut other), 1);
    }
}

#[test]
fn holders_keep_all_places_and_administrators_are_served_without_one() {
    let _slot = process::beside_others();
    let node = Node::start(PLACES, "");
    let mut holders: Vec<_> = (0..PLACES).map(|_| bare::occupy(node.enter("leaky"))).collect();
    for name in ["leaky", "tidy"] {
        expect_refusal(&node, name, "too_many_connections");
    }
    let mut admins: Vec<_> = (0..PLACES).map(|_| bare::occupy(node.enter("ops"))).collect();
    assert_eq!([&mut holders[..], &mut admins].map(count_served), [PLACES; 2]);
}

#[test]
fn after_a_restart_a_holder_renews_although_a_larger_tenant_came_first() {
    let _slot = process::beside_others();
    for cores in [1, 2] {
        let spec = Spec::default().flag("cores", cores);
        let mut node = Node::start_as(spec, PLACES, "");
        let [[of_crowd, _], [holder, _]] = ["leaky", "tidy"].map(|name| node.sessions(name));
        restart(&mut node.cluster);
        let _crowd = node.crowd(&of_crowd);
        node.expect_renewals("tidy", &holder);
        node.expect_renewals("leaky", &of_crowd);
    }
}

#[test]
fn a_client_that_names_its_cluster_keeps_its_lock_and_its_wait_without_a_slot() {
    let _slot = process::beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("client-connections-max", PLACES);
    let name = spec.name.clone();
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let config = cluster.client_config().cluster(name).call_timeout(PATIENCE);
    // The client runs only inside `block_on`, so the others come first.
    runtime::on_this_thread().block_on(async {
        let client = Client::with_config(config).await.expect("there is room");
        let session = client.session(Duration::from_mins(10)).expect("in range");
        let guard = session.lock("k").await.expect("free");
        let second = client.session(Duration::from_secs(15)).expect("in range");
        let waiting = tokio::spawn(second.lock("k").patient().into_future());
        let is_queued = async || !client.get("k").await.expect("read").info.waiters.is_empty();
        runtime::eventually("the second session waits", is_queued).await;
        restart(&mut cluster);
        let _others: Vec<_> =
            (0..PLACES).map(|_| bare::occupy(bare::connect(cluster.endpoint(1)))).collect();
        guard.renew().await.expect("it needs no slot");
        guard.release().await.expect("nor does this");
        let granted = tokio::time::timeout(PATIENCE, waiting).await.expect("it hears of its grant");
        drop(granted.expect("no panic").expect("it has kept its position"));
    });
}

#[test]
fn an_administrator_gets_in_and_stays_beside_every_kind_of_crowd() {
    let _slot = process::beside_others();
    let node = Node::start(PLACES, "");
    let [holder, _] = node.sessions("leaky");
    let _holders = node.crowd(&holder);
    let mut admin = node.enter("ops");
    let connect = |_| TcpStream::connect(node.cluster.endpoint(1)).expect("it listens");
    let _silent: Vec<_> = (0..CROWD).map(connect).collect();
    let _idle: Vec<_> = (0..CROWD).map(|_| node.connect_to(node.id, "leaky")).collect();
    let _more_holders = node.crowd(&holder);
    assert!(gets_status(&mut admin) && gets_status(&mut node.enter("ops")));
}

#[test]
fn a_full_node_without_permissions_tells_its_status() {
    let _slot = process::beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("client-connections-max", 1);
    let cluster = Cluster::start(spec).expect("a cluster");
    let _holder = bare::occupy(bare::connect(cluster.endpoint(1)));
    let status = cluster.cli(&["status"]);
    assert!(status.status.success(), "{status:?}");
}

#[test]
fn dead_connections_that_fill_a_quota_keep_no_holder_out() {
    let _slot = process::beside_others();
    let node = Node::start(1_000, "connections = 3");
    let [holder, _] = node.sessions("leaky");
    // To the node, they look like those of living holders.
    let _dead: Vec<_> = (0..3).map(|_| node.try_renew(node.id, "leaky", &holder)).collect();
    node.expect_renewals("leaky", &holder);
    let _more_dead = node.crowd(&holder);
    node.expect_renewals("leaky", &holder);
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
