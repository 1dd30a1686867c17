//! One core: its WAL, its Raft groups, its shards, its connections.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::State;
use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::Event;
use leasehold_protocol::ids::{ClusterId, ShardId};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::backup::Answer;
use super::birth::Founding;
use super::memory::Shares;
use super::open_files::Place;
use super::stop::die;
use super::{Production, ToCore, post_all, publish};
use crate::access::{Access, Remote};
use crate::admin::{Metrics, Phase};
use crate::config::Config;
use crate::disk::linux::LinuxDisk;
use crate::env::{ByteReader, Clock, Env};
use crate::error::NodeError;
use crate::exit::Exit;
use crate::identity::{CoreDir, DataDir, Owner};
use crate::lease::CoreWheel;
use crate::net::{
    BirthService, ClosedFront, ConnectionLimits, Connections, CoreService, Front, Guest, Hop, Hops,
    NodeFront, Router,
};
use crate::raft::{
    ApplySink, Group, GroupFailed, GroupSpec, Identity, Member, Peers, Timings, first_leader,
};
use crate::reply::ReplyTo;
use crate::rt::barrier::Barrier;
use crate::rt::clock::OsClock;
use crate::rt::executor::Core;
use crate::rt::hop::{Mailbox, Ports};
use crate::rt::inbox::{Inbox, Post};
use crate::shard::{Beginning, Shard, ShardCore, run_wheel};
use crate::tls::{NodeNet, Reader, Tls, adopt};
use crate::wal::{Wal, WalConfig, WalError, WalIdentity};
use crate::watch::Sizes;

type Rt = <Production as Env>::Rt;

/// The identity of this process.
#[derive(Clone, Debug)]
pub(super) struct Who {
    /// The owner of the data directory.
    pub(super) owner: Owner,
    /// Number of times that the directory was opened.
    pub(super) boot: u64,
    /// A random number that identifies this process.
    pub(super) nonce: [u8; 16],
    /// The cluster secret; empty for a single node without one.
    pub(super) secret: Arc<[u8]>,
}

/// What a core needs to run.
pub(super) struct CoreInput {
    /// The configuration.
    pub(super) config: Arc<Config>,
    /// The identity of this process.
    pub(super) who: Who,
    /// The node's keys, if it uses TLS.
    pub(super) tls: Option<Tls>,
    /// On core 0: the data directory.
    pub(super) dir: Option<DataDir>,
    /// This core's part of the data directory.
    pub(super) core_dir: CoreDir,
    /// Limits of the client connections on this core.
    pub(super) connections: ConnectionLimits,
    /// How the node's memory is divided.
    pub(super) shares: Shares,
    /// Who clients are, and what they may do.
    pub(super) access: Access,
    /// Messages from other threads to this core.
    pub(super) inbox: Inbox<ToCore>,
    /// The senders to all cores' inboxes.
    pub(super) posts: Vec<Post<ToCore>>,
    /// The lanes to the other cores.
    pub(super) ports: Ports<Hop>,
    /// The metrics of this process.
    pub(super) metrics: Arc<Metrics>,
    /// The barrier at which the cores wait for each other before they stop.
    pub(super) handed_over: Arc<Barrier>,
    /// On cores other than 0: whether this node initialises the shards, as reported by core 0.
    pub(super) initialises: bool,
}

/// A core's main future. Returns after an orderly stop. A core that cannot run ends the process:
/// the others must not serve half of the shards.
pub(super) async fn run(core: Core, input: CoreInput) {
    if let Err(error) = serve(core, input).await {
        die(error.exit(), error);
    }
}

async fn serve(core: Core, mut input: CoreInput) -> Result<(), NodeError> {
    let net = NodeNet::new(input.tls.clone());
    let peers = peers(&core, &input, net.clone());
    let founding = match input.dir.take() {
        Some(dir) => Some(Founding::new(&input.config, &input.who, dir)?),
        None => None,
    };
    let service = CoreService::new(founding.clone().map(|birth| birth as Rc<dyn BirthService>));
    peers.set_service(Rc::clone(&service) as _);
    let clients = Clients::new(&input, net);
    let founded = founded(&mut input, founding.as_ref(), &peers, &clients).await?;
    let Some(record) = founded else { return Ok(()) };
    peers.set_cluster(record.cluster);
    for member in &record.members {
        peers.set_disk(member.node, member.disk);
    }
    let wheel = CoreWheel::new(OsClock.now());
    let (wal, shards) = open_shards(&core, &input, &record, &peers, &wheel).await?;
    let initialises = match &founding {
        Some(founding) => founding.birth.borrow().initialises(),
        None => input.initialises,
    };
    let (outbox, mailbox) = input.ports.connect().await;
    let hops: Rc<dyn Hops> = Rc::new(outbox);
    let router = Router::new(
        (core.id, core.count),
        (record.cluster, record.shards),
        shards.clone(),
        Rc::clone(&peers),
        record.members.iter().map(|m| (m.node, m.client_addr.clone())).collect(),
        hops,
        input.connections.buffers,
    );
    router.set_access(input.access.clone());
    let running = Running {
        wal,
        shards,
        router: Rc::clone(&router),
        peers,
        handed_over: Arc::clone(&input.handed_over),
        clients,
        front: NodeFront::new(
            Rc::clone(&router),
            Rc::clone(&record),
            input.metrics.handle(core.id as u32),
            OsClock,
        ),
        founding,
        health: Arc::clone(&input.metrics),
        turns_clients_away: Cell::new(false),
    };
    service.open(Rc::clone(&router));
    running.start(Beginning::from(&*record), wheel, mailbox);
    if initialises {
        running.initialise(&record).await?;
    }
    running.start_membership(&record, input.posts.clone());
    if core.id == 0 {
        input.metrics.health().enter(Phase::Running);
    }
    running.serve(&mut input.inbox).await?;
    if core.id == 0 {
        post_all(&input.posts[1..], || ToCore::Stop).await;
    }
    running.stop(&mut input.inbox).await
}

fn peers(core: &Core, input: &CoreInput, net: NodeNet) -> Rc<Peers<Production>> {
    let identity = Identity {
        cluster: ClusterId::UNKNOWN,
        node: input.who.owner.node,
        disk: input.who.owner.disk,
        boot: input.who.boot,
        nonce: input.who.nonce,
        secret: peer_secret(&input.who.secret),
        peer_addr: input.config.peer_advertise().to_string(),
        client_addr: input.config.client_advertise().to_string(),
    };
    let peers = Peers::new(identity, net, OsClock, ShardId(core.id as u32));
    for (node, address) in &input.config.cluster.peers {
        peers.set_address(*node, address.to_string());
    }
    peers
}

/// Returns the secret that peers must prove. A single node without a configured secret has no
/// peers, so it uses a random one that nobody knows.
fn peer_secret(configured: &[u8]) -> Rc<[u8]> {
    if !configured.is_empty() {
        return configured.into();
    }
    let mut unguessable = [0; 32];
    getrandom::fill(&mut unguessable).expect("the kernel has random bytes");
    unguessable.into()
}

/// Waits until the cluster is founded. Meanwhile serves peers and answers clients with `not_ready`.
/// Returns `None` if the process is asked to stop first. All cores must agree on that, so core 0
/// forwards what it receives to the others in the same order.
async fn founded(
    input: &mut CoreInput,
    founding: Option<&Rc<Founding>>,
    peers: &Rc<Peers<Production>>,
    clients: &Clients,
) -> Result<Option<Rc<BirthRecord>>, NodeError> {
    let config = Arc::clone(&input.config);
    let waits = |founding: &Rc<Founding>| {
        founding.joins(&config) && founding.birth.borrow().record().is_none()
    };
    if founding.is_some_and(waits) {
        input.metrics.health().enter(Phase::WaitingForAdmission);
    }
    let run = async {
        match founding {
            Some(founding) => founding.run(&config, Rc::clone(peers)).await,
            None => std::future::pending().await,
        }
    };
    let mut run = std::pin::pin!(run);
    loop {
        match Rt::select2(run.as_mut(), input.inbox.recv()).await {
            Select2::First(record) => {
                let record = Arc::new(record?);
                let initialises =
                    founding.is_some_and(|founding| founding.birth.borrow().initialises());
                let message = || ToCore::Founded(Arc::clone(&record), initialises);
                post_all(&input.posts[1..], message).await;
                return Ok(Some(Rc::new((*record).clone())));
            }
            Select2::Second(message) => match message {
                Some(ToCore::Founded(record, initialises)) => {
                    input.initialises = initialises;
                    return Ok(Some(Rc::new((*record).clone())));
                }
                Some(ToCore::Peer(socket, place)) => serve_peer(peers, socket, place),
                Some(ToCore::Client(socket, place)) => {
                    let code = ErrorCode::NOT_READY;
                    let front = ClosedFront { cluster: ClusterId::UNKNOWN, code };
                    clients.serve(Rc::new(front), socket, place);
                }
                Some(ToCore::Removed | ToCore::Request(..)) => {}
                Some(ToCore::Stop) | None => {
                    if founding.is_some() {
                        post_all(&input.posts[1..], || ToCore::Stop).await;
                    }
                    return Ok(None);
                }
            },
        }
        if founding.is_some_and(|founding| founding.birth.borrow().waits_for_admission()) {
            input.metrics.health().enter(Phase::WaitingForAdmission);
        }
    }
}

/// The client port, as far as it is this core's.
#[derive(Clone)]
pub(super) struct Clients {
    pub(super) connections: Rc<Connections>,
    net: NodeNet,
    access: Access,
}

impl Clients {
    fn new(input: &CoreInput, net: NodeNet) -> Self {
        let (secret, access) = (Arc::clone(&input.who.secret), input.access.clone());
        let connections = Connections::new(input.connections, secret, access.clone());
        // Now, because a node may wait long until it belongs to a cluster.
        drop(Rt::spawn(Rc::clone(&connections).run_deadlines::<Production>(OsClock)));
        Self { connections, net, access }
    }

    fn serve(&self, front: Rc<dyn Front>, socket: OwnedFd, place: Place) {
        let (clients, guest) = (self.clone(), self.connections.arrive::<Production>());
        drop(Rt::spawn(async move {
            clients.serve_one(guest, front, socket).await;
            drop(place);
        }));
    }

    async fn serve_one(self, guest: Guest, front: Rc<dyn Front>, socket: OwnedFd) {
        let address = address_of(&socket);
        let accepted = match Rt::select2(guest.replaced(), self.net.accept_client(socket)).await {
            Select2::First(()) => return,
            Select2::Second(accepted) => accepted,
        };
        let (reader, writer, refusal) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Otherwise the client has gone away, or never said anything.
                if error.kind() == ErrorKind::InvalidData {
                    self.access.turned_away(address, &error.to_string());
                }
                return tracing::debug!("a client's TLS handshake failed: {error}");
            }
        };
        // A permissions file says who clients are; some have a token instead of a certificate.
        let is_restricted = self.access.is_restricted();
        let judged = |code: &ErrorCode| !is_restricted || *code != ErrorCode::CERTIFICATE_REQUIRED;
        let front: Rc<dyn Front> = match refusal.filter(judged) {
            Some(code) => {
                self.access.turned_away(address, code.text());
                Rc::new(ClosedFront { cluster: front.cluster(), code })
            }
            None => front,
        };
        let remote = Remote {
            address,
            encrypted: matches!(reader, Reader::Tls(_)),
            uri_names: reader.certificate().map(|names| names.uris.clone()),
        };
        self.connections.serve::<Production>(guest, front, reader, writer, remote, OsClock).await;
    }
}

/// The other end's address; an impossible one if it has gone away already.
fn address_of(socket: &OwnedFd) -> SocketAddr {
    let address = socket2::SockRef::from(socket).peer_addr().ok();
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    address.and_then(|address| address.as_socket()).unwrap_or(nowhere)
}

fn serve_peer(peers: &Rc<Peers<Production>>, socket: OwnedFd, place: Place) {
    let peers = Rc::clone(peers);
    let (reader, writer) = adopt(socket);
    drop(Rt::spawn(async move { peers.serve_counted(reader, writer, place).await }));
}

async fn open_shards(
    core: &Core,
    input: &CoreInput,
    record: &BirthRecord,
    peers: &Rc<Peers<Production>>,
    wheel: &CoreWheel,
) -> Result<(Wal<Production>, Vec<Rc<Shard<Production>>>), NodeError> {
    let dir = &input.core_dir;
    let open_disk = || LinuxDisk::open(&dir.path()).map_err(|e| NodeError::Storage(e.to_string()));
    // Each has its own thread, so the log never waits for the sync of a snapshot.
    let (log_disk, disk) = (open_disk()?, open_disk()?);
    let identity = WalIdentity {
        cluster: record.cluster,
        node: input.who.owner.node,
        disk: input.who.owner.disk,
        core: core.id as u32,
        cores: core.count as u32,
        boot: input.who.boot,
    };
    let wal_config = WalConfig {
        segment_len: input.config.process.wal_segment_mib << 20,
        must_exist: dir.has_log(),
        ..WalConfig::default()
    };
    let wal_config = wal_config.with_memory(input.shares.log);
    let opened = Wal::open(wal_config, identity, log_disk, random).await;
    let (wal, mut recovered) = opened.map_err(|error| match error {
        WalError::Missing => dir.log_missing().into(),
        error => NodeError::Damaged(error.to_string()),
    })?;
    // Must come before this node's first vote. From then on a missing log is a loss.
    dir.mark_log_begun().map_err(|error| NodeError::Storage(error.to_string()))?;
    let shard_core = ShardCore {
        shards_total: record.shards,
        clock: OsClock,
        wheel: wheel.clone(),
        metrics: input.metrics.handle(core.id as u32),
        watch_sizes: Sizes { views: input.shares.state as usize, ..Sizes::of(record.shards) },
        access: input.access.clone(),
        state_size_max: input.shares.state as usize,
        ttl_ms_max: input.config.cluster.ttl_ms_max(),
    };
    let mut shards = Vec::new();
    for shard in (0..record.shards).filter(|shard| *shard as usize % core.count == core.id) {
        let id = ShardId(shard);
        let state = Rc::new(RefCell::new(State::new(id)));
        let sink = Rc::new(Sink::default());
        let spec = spec(input, record.cluster, id);
        let group = Group::open(
            spec,
            wal.shard(id),
            recovered.remove(&id).unwrap_or_default(),
            disk.clone(),
            Rc::clone(peers),
            Rc::clone(&state),
            Rc::clone(&sink) as _,
        )
        .await
        .map_err(|error| NodeError::Damaged(error.to_string()))?;
        let shard = Shard::new(id, group, state, Rc::clone(peers), shard_core.clone());
        sink.0.replace(Some(Rc::clone(&shard)));
        shards.push(shard);
    }
    Ok((wal, shards))
}

fn spec(input: &CoreInput, cluster: ClusterId, shard: ShardId) -> GroupSpec {
    let config = &input.config;
    let default = GroupSpec::new(cluster, shard, input.who.owner.node);
    let timings = Timings {
        heartbeat: Duration::from_millis(config.cluster.heartbeat_ms),
        election_min: Duration::from_millis(config.cluster.election_min_ms),
        election_max: Duration::from_millis(config.cluster.election_max_ms),
    };
    GroupSpec {
        timings,
        snapshot_entries: config.process.snapshot_entries,
        snapshot_bytes: default.snapshot_bytes.min(input.shares.log / 4),
        log_keep: config.snapshot_keep_entries(),
        ..default
    }
}

fn random() -> u64 {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    u64::from_ne_bytes(bytes)
}

/// Breaks the circle: a group needs its sink before the shard over the group exists.
#[derive(Default)]
struct Sink(RefCell<Option<Rc<Shard<Production>>>>);

impl ApplySink for Sink {
    fn counted(&self, commands: usize) {
        if let Some(shard) = &*self.0.borrow() {
            shard.counted(commands);
        }
    }

    fn applied(&self, _state: &State, events: &[Event]) {
        if let Some(shard) = &*self.0.borrow() {
            shard.applied(events);
        }
    }

    fn answered(&self) {
        if let Some(shard) = &*self.0.borrow() {
            shard.answered();
        }
    }

    fn installed(&self, _state: &State) {
        if let Some(shard) = &*self.0.borrow() {
            shard.installed();
        }
    }
}

/// A running core.
pub(super) struct Running {
    pub(super) wal: Wal<Production>,
    pub(super) shards: Vec<Rc<Shard<Production>>>,
    router: Rc<Router<Production>>,
    peers: Rc<Peers<Production>>,
    pub(super) clients: Clients,
    front: Rc<NodeFront<Production>>,
    pub(super) handed_over: Arc<Barrier>,
    /// On core 0.
    founding: Option<Rc<Founding>>,
    health: Arc<Metrics>,
    /// Set when a stopping node has nothing left to do for clients. New ones are then refused.
    pub(super) turns_clients_away: Cell<bool>,
}

impl Running {
    fn start(&self, beginning: Beginning, wheel: CoreWheel, mailbox: Mailbox<Hop>) {
        drop(Rt::spawn(end_on_failure(self.wal.clone())));
        for shard in &self.shards {
            drop(Rt::spawn(Rc::clone(shard).run_proposals()));
            drop(Rt::spawn(Rc::clone(shard).run_deadlines()));
            drop(Rt::spawn(Rc::clone(shard).run_watches()));
            drop(Rt::spawn(Rc::clone(shard).run_freshness()));
            drop(Rt::spawn(Rc::clone(shard).run_leadership(beginning)));
        }
        for shard in &self.shards {
            drop(Rt::spawn(end_on_engine_failure(Rc::clone(shard))));
        }
        drop(Rt::spawn(run_wheel(wheel, self.shards.clone(), OsClock)));
        drop(Rt::spawn(hops(Rc::clone(&self.router), mailbox)));
        drop(Rt::spawn(publish::run(
            self.health.handle(self.router.core() as u32),
            Rc::clone(&self.router),
            Rc::clone(&self.clients.connections),
            self.wal.clone(),
        )));
        let shards = self.shards.clone();
        self.wal.on_pin(move |pinning, _bytes| {
            let pinning = shards.iter().find(|shard| shard.id() == pinning);
            if let Some(group) = pinning.map(|shard| Rc::clone(shard.group())) {
                drop(Rt::spawn(async move { group.trigger_snapshot().await }));
            }
        });
    }

    /// Starts the tasks for membership: on the core of shard 0 they follow the member table; on
    /// every core they listen for a peer that refuses this node as removed.
    fn start_membership(&self, record: &Rc<BirthRecord>, posts: Vec<Post<ToCore>>) {
        if let Some(shard) = self.shards.iter().find(|shard| shard.id() == ShardId(0)) {
            let membership = self.router.add_membership(Rc::clone(shard), Rc::clone(record));
            drop(Rt::spawn(membership.run()));
        }
        drop(Rt::spawn(Rc::clone(&self.peers).run_comparisons()));
        let peers = Rc::clone(&self.peers);
        drop(Rt::spawn(async move {
            peers.until_outside().await;
            post_all(&posts, || ToCore::Removed).await;
        }));
    }

    /// Handles the removal of this node from the cluster: ends its client connections. New clients
    /// are given the addresses of the remaining members.
    fn removed(&self) -> Result<(), NodeError> {
        if !self.front.remove() {
            return Ok(());
        }
        self.health.health().enter(Phase::Removed);
        self.clients.connections.refuse_all(ErrorCode::NODE_REMOVED);
        if let Some(founding) = &self.founding {
            tracing::error!("this node was removed from its cluster: it serves nobody any more");
            let marked = founding.dir.borrow().mark_removed();
            marked.map_err(|error| NodeError::Storage(error.to_string()))?;
        }
        Ok(())
    }

    async fn initialise(&self, record: &BirthRecord) -> Result<(), NodeError> {
        let members = record.members.iter().map(|member| {
            let value = Member {
                disk: member.disk,
                peer_addr: member.peer_addr.clone(),
                client_addr: member.client_addr.clone(),
            };
            (member.node.0, value)
        });
        let members: std::collections::BTreeMap<_, _> = members.collect();
        for shard in &self.shards {
            let formed = shard.group().initialize(members.clone()).await;
            if formed.map_err(NodeError::internal)? {
                let group = Rc::clone(shard.group());
                let leader = first_leader(shard.id(), &members);
                drop(Rt::spawn(async move { group.settle(leader).await }));
            }
        }
        Ok(())
    }

    /// Handles messages until the process is asked to stop.
    pub(super) async fn serve(&self, inbox: &mut Inbox<ToCore>) -> Result<(), NodeError> {
        while let Some(message) = inbox.recv().await {
            match message {
                ToCore::Stop => break,
                ToCore::Removed => self.removed()?,
                message => self.take(message),
            }
        }
        Ok(())
    }

    fn take(&self, message: ToCore) {
        match message {
            ToCore::Client(socket, place) => {
                self.clients.serve(self.front_for_new_clients(), socket, place);
            }
            ToCore::Peer(socket, place) => serve_peer(&self.peers, socket, place),
            ToCore::Request(request, sender) => {
                let to = ReplyTo::new(Rc::new(Answer::new(sender)), 0);
                self.front.request(*request, to);
            }
            ToCore::Founded(..) | ToCore::Removed | ToCore::Stop => {}
        }
    }

    fn front_for_new_clients(&self) -> Rc<dyn Front> {
        if self.turns_clients_away.get() {
            let (cluster, code) = (self.router.cluster(), ErrorCode::SHUTTING_DOWN);
            return Rc::new(ClosedFront { cluster, code });
        }
        Rc::clone(&self.front) as _
    }
}

/// A failed log ends the process: nothing may be acknowledged, voted or renewed any more.
async fn end_on_failure(wal: Wal<Production>) {
    let failure = wal.until_failed().await;
    die(Exit::StorageFailed, format_args!("the write-ahead log failed: {failure}"));
}

/// Ends the process if openraft has stopped. A restart continues from what is on disk.
async fn end_on_engine_failure(shard: Rc<Shard<Production>>) {
    let reason = shard.group().failed().await;
    if shard.is_stopping() {
        return;
    }
    let exit = match reason {
        GroupFailed::Storage(_) => Exit::StorageFailed,
        _ => Exit::Internal,
    };
    die(exit, format_args!("shard {} stopped: {reason}", shard.id()));
}

async fn hops(router: Rc<Router<Production>>, mut mailbox: Mailbox<Hop>) {
    while let Some((_from, hop)) = mailbox.recv().await {
        router.hopped(hop);
    }
}
