//! Shared parts of the recipes: a client of the wire protocol that sends exactly what it is given,
//! and queries to nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::actor::Actor;
use crate::clock::Deadline;
use crate::cluster::{Cluster, PATIENCE, Spec};
use crate::wire::{Wire, error_of, refusal};
use crate::{process, random};
use leasehold_check::history::Recorder;
use leasehold_protocol::command::{Caller, Command, Want};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{
    HoldSetVersion, LeaseId, Mode, NodeId, Number, RequestId, Secret, ShardId, Token,
};
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{KeyInfo, KeysReply, Reply, SessionInfo, ShardStatus};
use leasehold_protocol::request::{
    CommandRequest, Freshness, GetRequest, HoldsRequest, ListRequest, RenewItem, RenewRequest,
    Request, SessionsRequest, TransferRequest,
};
use leasehold_testkit::plain;

/// Timeout that requests carry.
pub const TIMEOUT_MS: u32 = 3_000;
/// Time within which a running node answers.
pub const LIMIT: Duration = Duration::from_secs(20);
/// Maximum number of requests in flight.
pub const AT_ONCE: usize = 500;
const SHARD: ShardId = ShardId(0);

/// Returns whether the long form of the recipes is selected: more rounds and longer times.
pub fn long() -> bool {
    std::env::var_os("LEASEHOLD_LONG").is_some()
}

/// Returns one of two values, for the short or for the long form.
pub fn scaled<T>(short: T, in_long_form: T) -> T {
    if long() { in_long_form } else { short }
}

/// Returns the specification of a cluster that does not elect another leader because a busy machine
/// slows the current one down.
pub fn calm() -> Spec {
    Spec::default().flag("election-min-ms", 1_500).flag("election-max-ms", 2_400)
}

/// Waits until `fits` returns true.
pub fn until(what: &str, fits: impl FnMut() -> bool) {
    until_within(PATIENCE, what, fits);
}

/// Like [`until`], with a different limit.
pub fn until_within(limit: Duration, what: &str, mut fits: impl FnMut() -> bool) {
    let deadline = Deadline::after(limit);
    while !fits() {
        assert!(!deadline.passed(), "within {limit:?}: {what}");
        std::thread::sleep(process::POLL);
    }
}

/// Returns a request with a command for the only shard.
pub fn command(command: Command) -> Request {
    Request::Command(CommandRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, command })
}

/// Sends requests that the test does not repeat, with a timeout so long that a node does not give
/// them up when a busy machine slows it down.
pub trait Patient {
    /// Sends a request; a command, a renewal or a read of keys gets the timeout `PATIENCE`.
    fn send_patiently(&mut self, request: &Request) -> RequestId;
}

impl Patient for Wire {
    fn send_patiently(&mut self, request: &Request) -> RequestId {
        let mut request = request.clone();
        if let Request::Command(CommandRequest { timeout_ms, .. })
        | Request::Renew(RenewRequest { timeout_ms, .. })
        | Request::Get(GetRequest { timeout_ms, .. })
        | Request::List(ListRequest { timeout_ms, .. }) = &mut request
        {
            *timeout_ms = PATIENCE.as_millis() as u32;
        }
        self.send(&request).expect("sent")
    }
}

/// A lease as its owner knows it.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The secret that it was opened with.
    pub secret: Secret,
    /// The floor that requests carry; 0 makes the cluster remember everything.
    pub floor: u64,
}

impl Lease {
    /// Returns the caller of the request with this number.
    pub fn caller(&self, number: u64) -> Caller {
        let (lease, secret, acks) = (self.id, self.secret, Vec::new());
        Caller { lease, secret, number: Number(number), floor: Number(self.floor), acks }
    }

    /// Returns an exclusive acquire of one key.
    pub fn acquire(&self, number: u64, key: &str, wait_ms: u32) -> Request {
        command(plain::acquire(self.caller(number), key, Vec::new(), wait_ms))
    }

    /// Returns an acquire with a mode, for one or more keys. `wait_ms` limits the wait; `delay_ms`
    /// is the lock-delay, for which the keys stay blocked if the hold is lost.
    pub fn acquire_all(
        &self,
        number: u64,
        wants: &[Want],
        (wait_ms, delay_ms): (u32, u32),
    ) -> Request {
        let (caller, wants, value) = (self.caller(number), wants.to_vec(), Vec::new());
        command(Command::AcquireAll { caller, wants, own: None, value, wait_ms, delay_ms })
    }

    /// Returns a conversion of a hold to another mode.
    pub fn convert(&self, number: u64, key: &str, token: Token, mode: Mode) -> Request {
        let (caller, key) = (self.caller(number), key.as_bytes().to_vec());
        command(Command::Convert { caller, key, token, mode })
    }

    /// Returns a release of one hold.
    pub fn release(&self, number: u64, key: &str, token: Token) -> Request {
        command(Command::Release {
            caller: self.caller(number),
            key: key.as_bytes().to_vec(),
            token,
        })
    }

    /// Returns a release of everything that the acquire with the number `acquire` still holds.
    pub fn release_all(&self, number: u64, acquire: u64) -> Request {
        let (caller, acquire) = (self.caller(number), Number(acquire));
        command(Command::ReleaseAll { caller, acquire })
    }

    /// Returns a cancel of the acquire with the number before `number`.
    pub fn cancel(&self, number: u64) -> Request {
        command(Command::Cancel { caller: self.caller(number), release_if_granted: true })
    }

    /// Returns the request that closes the lease.
    pub fn close(&self) -> Request {
        command(Command::Close { lease: self.id, secret: self.secret })
    }

    /// Returns a renewal of the lease.
    pub fn renew(&self) -> Request {
        renewal(&[*self])
    }

    /// Returns a request for the lease's holds.
    pub fn holds(&self) -> Request {
        let (lease, secret) = (self.id, self.secret);
        Request::Holds(HoldsRequest { shard: SHARD, lease, secret, timeout_ms: TIMEOUT_MS })
    }
}

/// Returns one renewal request for several leases.
pub fn renewal(leases: &[Lease]) -> Request {
    let version = HoldSetVersion(0);
    let item = |lease: &Lease| RenewItem { lease: lease.id, secret: lease.secret, version };
    let items = leases.iter().map(item).collect();
    Request::Renew(RenewRequest { shard: SHARD, timeout_ms: TIMEOUT_MS, items })
}

fn want(key: &str, mode: Mode, limit: u32) -> Want {
    Want { key: key.as_bytes().to_vec(), mode, limit, reentrant: false }
}

/// Returns a want for an exclusive hold.
pub fn exclusive(key: &str) -> Want {
    want(key, Mode::EXCLUSIVE, 0)
}

/// Returns a want for a shared hold.
pub fn shared(key: &str) -> Want {
    want(key, Mode::SHARED, 0)
}

/// Returns a want for `count` permits of a semaphore with `limit` permits.
pub fn permits(key: &str, count: u32, limit: u32) -> Want {
    want(key, Mode::permits(count), limit)
}

/// Returns the secret of a new lease and the request that opens it.
pub fn open(ttl_ms: u32) -> (Secret, Request) {
    let secret = Secret(random::bytes());
    let label = b"recipe".to_vec();
    (secret, command(Command::Open { ttl_ms, secret, label }))
}

/// Returns a read of a key.
pub fn get(key: &str, freshness: Freshness) -> Request {
    plain::get(key, freshness, TIMEOUT_MS)
}

/// Returns a request for the first page of keys that are held or waited for.
pub fn list(prefix: &str) -> Request {
    let (prefix, after, limit) = (prefix.as_bytes().to_vec(), Vec::new(), 256);
    let (freshness, timeout_ms) = (Freshness::Linearizable, TIMEOUT_MS);
    Request::List(ListRequest { shard: SHARD, prefix, after, limit, freshness, timeout_ms })
}

/// Returns a request for the first page of leases.
pub fn sessions() -> Request {
    let (after, limit) = (LeaseId(0), 256);
    Request::Sessions(SessionsRequest { shard: SHARD, after, limit, timeout_ms: TIMEOUT_MS })
}

/// Returns a request to transfer the leadership.
pub fn transfer(to: u64) -> Request {
    Request::Transfer(TransferRequest { shard: SHARD, to: NodeId(to), timeout_ms: TIMEOUT_MS })
}

/// Connects to a node, which may still be starting.
pub fn connect(addr: SocketAddr) -> Wire {
    let mut wire = None;
    until("a node answers a hello", || {
        wire = Wire::connect(addr, LIMIT).ok();
        wire.is_some()
    });
    wire.expect("just made")
}

/// Starts a cluster and returns it with its leader.
pub fn with_leader(spec: Spec) -> (Cluster, u64) {
    let cluster = Cluster::start(spec).expect("a cluster");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    (cluster, leader)
}

/// Starts a cluster and returns it with its leader and a connection to that node.
pub fn at_leader(spec: Spec) -> (Cluster, u64, Wire) {
    let (cluster, leader) = with_leader(spec);
    let wire = connect(cluster.addresses(leader).client);
    (cluster, leader, wire)
}

/// Returns a client of these nodes with an open session, whose history is not kept.
pub fn actor(endpoints: Vec<SocketAddr>, client: u32, ttl_ms: u32) -> Actor {
    let mut actor = Actor::new(client, endpoints, Recorder::new(), Arc::default());
    actor.open(ttl_ms, PATIENCE).expect("a session");
    actor
}

/// Repeats a request until its answer is not retryable. Only for a cluster that is healthy or about
/// to be.
pub fn call(wire: &mut Wire, request: &Request) -> Reply {
    let deadline = Deadline::after(PATIENCE);
    loop {
        let reply = wire.call(request, LIMIT).expect("an answer");
        if !is_retryable(&reply) {
            return reply;
        }
        assert!(!deadline.passed(), "still refused: {reply:?}");
        std::thread::sleep(process::POLL);
    }
}

fn is_retryable(reply: &Reply) -> bool {
    error_of(reply).is_some_and(|error| error.code.class() != ErrorClass::NotApplied)
}

/// Sends a command and returns its outcome.
pub fn outcome(wire: &mut Wire, request: &Request) -> Outcome {
    match call(wire, request) {
        Reply::Outcome(reply) => reply.outcome,
        reply => panic!("no outcome: {reply:?}"),
    }
}

/// Returns the lease that a reply has opened.
pub fn opened(reply: &Reply, secret: Secret) -> Lease {
    match reply {
        Reply::Outcome(reply) => match reply.outcome {
            Outcome::Opened { lease, .. } => Lease { id: lease, secret, floor: 0 },
            outcome => panic!("no lease: {outcome:?}"),
        },
        reply => panic!("no lease: {reply:?}"),
    }
}

/// Opens a lease.
pub fn open_lease(wire: &mut Wire, ttl_ms: u32) -> Lease {
    let (secret, request) = open(ttl_ms);
    opened(&call(wire, &request), secret)
}

/// Opens many leases. After a retryable error it asks for another.
pub fn open_leases(wire: &mut Wire, count: usize, ttl_ms: u32) -> Vec<Lease> {
    let deadline = Deadline::after(4 * PATIENCE);
    let mut leases = Vec::new();
    // In batches that a node accepts without answering `busy`.
    while leases.len() < count {
        let mut secrets = BTreeMap::new();
        for _ in 0..(count - leases.len()).min(AT_ONCE) {
            let (secret, request) = open(ttl_ms);
            secrets.insert(wire.send_patiently(&request), secret);
        }
        for _ in 0..secrets.len() {
            match wire.recv(Deadline::after(PATIENCE)).expect("connected").expect("an answer") {
                (_, reply) if is_retryable(&reply) && !deadline.passed() => {}
                (id, reply) => leases.push(opened(&reply, secrets[&id])),
            }
        }
    }
    leases
}

/// Makes a connection that of a holder for five minutes, so that a full node does not take its place.
pub fn occupy(mut wire: Wire) -> Wire {
    let lease = open_lease(&mut wire, 600_000);
    grant(&mut wire, &lease, 1, &format!("occupied/{}", lease.id.0));
    call(&mut wire, &lease.renew());
    wire
}

/// Acquires a free key.
pub fn grant(wire: &mut Wire, lease: &Lease, number: u64, key: &str) -> Grant {
    match outcome(wire, &lease.acquire(number, key, 0)) {
        Outcome::Granted(grant) => grant,
        outcome => panic!("{key} is not granted: {outcome:?}"),
    }
}

/// Acquires locks with the longest values until the state has no room for more.
pub fn fill_state(wire: &mut Wire, lease: &Lease) {
    for number in (1..).step_by(3) {
        let (key, value) = (format!("filler/{number}"), vec![7; VALUE_LEN_MAX]);
        let acquire = command(plain::acquire(lease.caller(number), key, value, 0));
        match refusal(&wire.call(&acquire, LIMIT).expect("an answer")) {
            None => {}
            Some(ErrorCode::BUSY) => return,
            Some(code) => panic!("{code}"),
        }
    }
}

/// Reads a key linearizably.
pub fn key(wire: &mut Wire, name: &str) -> KeyInfo {
    match call(wire, &get(name, Freshness::Linearizable)) {
        Reply::Keys(KeysReply { mut keys, .. }) => keys.pop().expect("one key was asked for"),
        reply => panic!("no key: {reply:?}"),
    }
}

/// Returns the leases, read linearizably, if the node can answer.
pub fn try_sessions(wire: &mut Wire, limit: Duration) -> Option<Vec<SessionInfo>> {
    match wire.call(&sessions(), limit) {
        Ok(Reply::Sessions(reply)) => Some(reply.sessions),
        _ => None,
    }
}

/// Returns a node's status of its own replica of the shard.
pub fn own_status(cluster: &Cluster, id: u64) -> Option<ShardStatus> {
    let status = cluster.status_of(id).ok()?;
    let node = status.nodes.into_iter().find(|node| node.node == NodeId(id))?;
    node.shards.into_iter().next()
}

/// Checks that no node has logged a panic.
pub fn assert_no_panic(cluster: &Cluster) {
    for id in cluster.ids() {
        let log = cluster.log(id);
        let line = log.lines().find(|line| line.contains("panicked"));
        assert_eq!(line, None, "node {id}");
    }
}
