//! What runs on a simulated machine: the server's own assembly, between the sockets and the disk.
//! Only the founding of the cluster is left out: founders find a promise in their data directories.
//! Nodes that come later are admitted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use leasehold_core::{Change, State};
use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::event::Event;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, ShardId};
use leasehold_protocol::shard::KEY_HASH;
use leasehold_server::access::{self, Access, Remote};
use leasehold_server::admin::Metrics;
use leasehold_server::error::NodeError;
use leasehold_server::exit::Exit;
use leasehold_server::health::Profile;
use leasehold_server::identity::{BirthError, FileError, Heritage, Loaded, Promise, Settings};
use leasehold_server::net::{Connections, NodeFront};
use leasehold_server::node::{
    Accepted, Directory, Disks, Host, Limits, Running, Setup, Shares, Stream, Wiring, run_core,
};
use leasehold_server::policy::Enforcer;
use leasehold_server::prefixes::Prefixes;
use leasehold_server::raft::{ApplySink, Group};
use leasehold_server::shard::Shard;
use leasehold_server::wal::Wal;
use leasehold_sim_env::SimEnv;
use leasehold_sim_env::net::SimHost;
use leasehold_sim_env::rt::{SimClock, SimRt};
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Death, Machine};
use crate::coverage::Seen;
use crate::image::{self, Image};
use crate::params::Params;
use crate::revoker;

pub(crate) const CLUSTER: ClusterId = ClusterId([1; 16]);

/// The access token of every client but the thief. Its identity is `sim`, in runs with permissions.
pub(crate) const TOKEN: &str = "the access token of all simulated clients";

/// Returns a label as its client gave it, without the identity that a node may have put before it.
pub(crate) fn own_words(label: &str) -> &str {
    label.strip_prefix("sim/").unwrap_or(label)
}

/// Short, so that a few rejoins make the member table forget.
pub(crate) const TABLE_LEN_USUAL: usize = 8;

/// The cluster secret.
pub(crate) const SECRET: &[u8] = b"the cluster's secret";

pub(crate) fn client_addr(node: u64) -> String {
    format!("node{node}:7000")
}

pub(crate) fn peer_addr(node: u64) -> String {
    format!("node{node}:7001")
}

/// The limits of a node with 1 GiB of memory.
pub(crate) fn limits(params: &Params) -> Limits {
    let shares = Shares::of(1 << 30, params.shards, params.cores as u32);
    let limits =
        Limits::new(shares, (params.shards, params.cores), 256 * params.cores, params.segment_len);
    Limits { watch_sizes: params.watch_sizes, table_len_usual: TABLE_LEN_USUAL, ..limits }
}

/// Of the node's first disk, or of the one that came in its place.
pub(crate) fn disk_id(node: u64, wiped: bool) -> DiskId {
    DiskId([node as u8 | u8::from(wiped) << 7; 16])
}

pub(crate) fn birth_member(node: u64, wiped: bool) -> BirthMember {
    BirthMember {
        node: NodeId(node),
        disk: disk_id(node, wiped),
        peer_addr: peer_addr(node),
        client_addr: client_addr(node),
    }
}

/// What a cluster of the nodes up to this one is born with.
pub(crate) fn record(nodes: u64, shards: u32, token_base: u64) -> BirthRecord {
    BirthRecord {
        cluster: CLUSTER,
        name: "simulated".to_owned(),
        members: (1..=nodes).map(|node| birth_member(node, false)).collect(),
        shards,
        key_hash: KEY_HASH,
        token_base,
        restored: None,
    }
}

/// A running node, as the harness looks at it.
#[derive(Clone, Default)]
pub(crate) struct Node {
    /// In the order of their ids.
    pub(crate) shards: Vec<Hosted>,
    pub(crate) cores: Vec<Core>,
    pub(crate) metrics: Option<Arc<Metrics>>,
}

/// One core of a running node.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) wal: Wal<SimEnv>,
    pub(crate) connections: Rc<Connections>,
    front: Rc<NodeFront<SimEnv>>,
}

impl Node {
    pub(crate) fn is_removed(&self) -> bool {
        self.cores.iter().all(|core| core.front.is_removed())
    }

    pub(crate) fn shard(&self, shard: ShardId) -> &Hosted {
        &self.shards[shard.0 as usize]
    }

    /// True if it leads any shard, as far as it knows.
    pub(crate) fn leads(&self) -> bool {
        self.shards.iter().any(|shard| shard.group.leadership().is_some())
    }
}

/// One shard of a running node.
#[derive(Clone)]
pub(crate) struct Hosted {
    pub(crate) id: ShardId,
    pub(crate) group: Rc<Group<SimEnv>>,
    pub(crate) state: Rc<RefCell<State>>,
    pub(crate) shard: Rc<Shard<SimEnv>>,
}

/// Tells the ledger what was applied.
struct Sink {
    node: u64,
    id: ShardId,
    cluster: Rc<Cluster>,
    /// This process has applied entries.
    lives: Cell<bool>,
    /// Number of silent leases with a recorded remaining time.
    remaining: Cell<usize>,
}

impl Sink {
    /// Counts added and removed records. Commands without events exist only to change them.
    fn note_remaining(&self, state: &State, events: &[Event]) {
        let after = state.remaining_times().len();
        let before = self.remaining.replace(after);
        if events.is_empty() && after > before {
            self.cluster.coverage.count(Seen::RemainingRecorded);
        }
        if events.is_empty() && after < before {
            self.cluster.coverage.count(Seen::RemainingRemoved);
        }
    }

    fn note(&self, state: &State, events: &[Event]) {
        self.cluster.ledger.shard(self.id).applied(
            self.node,
            state,
            events,
            &self.cluster.violations,
        );
        if self.id == ShardId(0) {
            self.cluster.tables.applied(
                state.members(),
                &self.cluster.coverage,
                &self.cluster.violations,
            );
        }
    }
}

impl ApplySink for Sink {
    fn applied(&self, state: &State, changes: &[Change]) {
        let events = &changes.iter().map(Change::to_event).collect::<Vec<_>>();
        self.lives.set(true);
        self.note_remaining(state, events);
        self.note(state, events);
    }

    fn answered(&self) {}

    fn installed(&self, state: &State) {
        self.cluster.ledger.shard(self.id).installed(self.node);
        self.remaining.set(state.remaining_times().len());
        self.cluster.coverage.count(Seen::SnapshotInstalled);
        self.cluster.coverage.add(Seen::SnapshotInstalledLive, u64::from(self.lives.get()));
        self.note(state, &[]);
    }
}

/// Starts a process on a machine. Must be called in the machine's domain.
pub(crate) fn start(cluster: &Rc<Cluster>, machine: &Rc<Machine>) {
    let setup = setup(cluster, machine);
    let node = Node { metrics: Some(setup.metrics.clone()), ..Node::default() };
    machine.metrics.replace(node.metrics.clone());
    let (wiring, ports) = Wiring::new(setup);
    #[expect(clippy::arc_with_non_send_sync, reason = "simulated cores share one thread")]
    let wiring = Arc::new(wiring);
    let process =
        Process { cluster: cluster.clone(), machine: machine.clone(), parts: Rc::new(node.into()) };
    for (core, ports) in ports.into_iter().enumerate() {
        let (process, wiring) = (process.clone(), wiring.clone());
        drop(SimRt::spawn(async move {
            let directory = (core == 0).then(|| process.clone());
            let host = SimCore { process: process.clone(), core };
            let ended = run_core(host, wiring, ports, directory).await;
            let Process { cluster, machine, .. } = process;
            // Only core 0 stops the others, on its way to a new id.
            let Err(error) = ended else { return assert!(core > 0) };
            match error {
                NodeError::Birth(BirthError::NotAdmitted { .. }) => {
                    cluster.mark_removed(&machine);
                    cluster.crash(&machine, Death::Killed, std::time::Duration::ZERO);
                }
                NodeError::NewId(node) => {
                    cluster.timeline.note(format!("node {} becomes node {node}", machine.node));
                    cluster.crash(&machine, Death::Discarded(node.0), std::time::Duration::ZERO);
                }
                error => cluster.exit(&machine, &error.to_string()),
            }
        }));
    }
    for is_client in [false, true] {
        let address = if is_client { client_addr(machine.node) } else { peer_addr(machine.node) };
        let listener = cluster.net.host(machine.domain).listen(&address);
        let mut listener = listener.expect("the address is free");
        let (wiring, process) = (wiring.clone(), process.clone());
        drop(SimRt::spawn(async move {
            loop {
                let stream = listener.accept().await;
                if !is_client {
                    wiring.accept_peer(stream);
                    continue;
                }
                let is_early = process.promise().is_none();
                process.cluster.coverage.add(Seen::CameBeforeAdmission, u64::from(is_early));
                wiring.accept_client(stream);
            }
        }));
    }
}

fn setup(cluster: &Cluster, machine: &Machine) -> Setup {
    let (params, mut me) = (&cluster.params, birth_member(machine.node, machine.is_wiped()));
    let (seat, (id, directory)) = (machine.seat.get(), machine.owner.get());
    me.node = NodeId(id);
    me.disk = if directory == 0 {
        disk_id(id, machine.is_wiped())
    } else {
        DiskId(u128::from(directory).to_le_bytes())
    };
    let others = machine.looks_for.iter().filter(|node| **node != seat);
    let mut peers = BTreeMap::from_iter(others.map(|node| (NodeId(*node), peer_addr(*node))));
    peers.insert(NodeId(seat), peer_addr(seat));
    let joins = machine.promised.borrow().as_ref().is_none_or(|promise| promise.joined);
    let permissions = || access::parse(&revoker::permissions(0)).expect("they are well-formed");
    let access = params.restricted.then(|| Access::with(permissions(), Path::new("")));
    let access = access.unwrap_or_default();
    let leader_priority = if machine.node.is_multiple_of(2) { params.even_priority } else { 0 };
    Setup {
        me,
        seat: NodeId(seat),
        plan: Plan { nodes: peers.keys().copied().collect(), ..cluster.born.plan() },
        peers,
        start: Settings {
            join: if params.rejoins { seat > params.nodes } else { joins },
            rejoin: params.rejoins,
            has_keep_dir: params.rejoins,
            is_ephemeral: params.rejoins && params.is_ephemeral,
            ttl_ms_max: params.ttl_ms_max,
            token_floor: 0,
        },
        is_disposable: true,
        has_permissions: false,
        keeps_old_rules: false,
        is_rolled_back: machine.image.get() == Image::Marked,
        boot: machine.boots(),
        nonce: [machine.boots() as u8; 16],
        secret: SECRET.into(),
        peer_secret: SECRET.into(),
        previous_secret: None,
        cores: params.cores,
        timings: params.timings,
        profile: Profile { zone: String::new(), leader_priority, auto_transfer: true },
        snapshot_entries: params.snapshot_entries,
        log_keep: 2 * params.snapshot_entries,
        audit_prefixes: Prefixes::default(),
        record_prefixes: Prefixes::default(),
        limits: limits(params),
        enforcer: Enforcer::new(access.clone()),
        access,
        metrics: Metrics::new(params.cores as u32, params.shards),
    }
}

/// One life of a node. What it stores in its data directory is on disk at once.
#[derive(Clone)]
struct Process {
    cluster: Rc<Cluster>,
    machine: Rc<Machine>,
    /// Of the cores that have started.
    parts: Rc<RefCell<Node>>,
}

impl Directory for Process {
    fn save(&self, promise: &Promise) -> Result<(), FileError> {
        self.machine.promised.replace(Some(promise.clone()));
        Ok(())
    }

    fn promise(&self) -> Option<Promise> {
        self.machine.promised.borrow().clone()
    }

    fn heritage(&self) -> Loaded {
        Loaded::of(self.machine.kept.borrow().clone(), None, &self.cluster.born.name)
    }

    async fn keep(&self, heritage: Heritage) -> Result<(), FileError> {
        self.machine.kept.replace(Some(heritage));
        Ok(())
    }

    fn has_consent(&self) -> bool {
        self.machine.has_consent.get()
    }

    fn withdraw_consent(&self) -> Result<(), FileError> {
        self.machine.has_consent.set(false);
        Ok(())
    }

    fn mark_superseded(&self) -> Result<(), FileError> {
        unreachable!("the simulator replaces only clusters whose data is ephemeral or gone")
    }

    fn is_superseded(&self) -> Result<bool, FileError> {
        Ok(false)
    }

    fn mark_removed(&self) -> Result<(), FileError> {
        self.cluster.mark_removed(&self.machine);
        Ok(())
    }

    fn mark_rolled_back(&self) -> Result<(), FileError> {
        image::mark(&self.cluster, &self.machine);
        Ok(())
    }
}

struct SimCore {
    process: Process,
    core: usize,
}

impl Host for SimCore {
    type Env = SimEnv;
    type Socket = Stream<SimEnv>;
    type Directory = Process;

    fn clock(&self) -> SimClock {
        SimClock
    }

    fn net(&self) -> SimHost {
        self.process.cluster.net.host(self.process.machine.domain)
    }

    fn open_disks(&self) -> Result<Disks<SimEnv>, NodeError> {
        let machine = &self.process.machine;
        let disk = machine.disks.borrow()[self.core].clone();
        let has_log = machine.logs_begun.borrow().contains(&self.core);
        Ok(Disks { log: disk.clone(), snapshots: disk, has_log })
    }

    fn log_missing(&self) -> NodeError {
        panic!("node {} has lost a log that it had begun", self.process.machine.node)
    }

    fn mark_log_begun(&self) -> Result<(), FileError> {
        self.process.machine.logs_begun.borrow_mut().insert(self.core);
        Ok(())
    }

    async fn accept_client(&self, stream: Self::Socket) -> Option<Accepted<SimEnv>> {
        let remote = Remote::plain(([127, 0, 0, 1], 1).into());
        Some(Accepted { stream, remote, refusal: None })
    }

    fn adopt_peer(&self, stream: Self::Socket) -> Self::Socket {
        stream
    }

    fn exit(&self, _exit: Exit, why: &dyn Display) {
        self.process.cluster.exit(&self.process.machine, &why.to_string());
    }

    fn observer(&self, id: ShardId) -> Option<Rc<dyn ApplySink>> {
        let (node, cluster) = (self.process.machine.node, self.process.cluster.clone());
        Some(Rc::new(Sink { node, id, cluster, lives: Cell::new(false), remaining: Cell::new(0) }))
    }

    fn started(&self, running: &Running<Self>) {
        let Process { cluster, machine, parts } = &self.process;
        let mut node = parts.take();
        node.shards.extend(running.shards.iter().map(|shard| Hosted {
            id: shard.id(),
            group: shard.group().clone(),
            state: shard.state().clone(),
            shard: shard.clone(),
        }));
        node.shards.sort_by_key(|shard| shard.id);
        let (wal, connections) = (running.wal.clone(), running.connections().clone());
        node.cores.push(Core { wal, connections, front: running.front.clone() });
        if node.cores.len() == cluster.params.cores {
            cluster.started(machine, node);
        } else {
            parts.replace(node);
        }
    }
}
