//! The assembly of one core: its peers, its WAL, its Raft groups, its shards, its connections.
//! Production and the simulator both run `run_core`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, ShardId};
use leasehold_protocol::peer::envelope::Capabilities;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::backup::Answer;
use super::clients::Clients;
use super::host::{Directory as _, Host};
use super::open_files::Place;
use super::setup::Setup;
use super::start::Start;
use super::wiring::{Part, Ports, ToCore, Wiring};
use super::{Rt, limits, publish, shards};
use crate::admin::Phase;
use crate::env::{Clock, Env, give_way};
use crate::error::NodeError;
use crate::exit::Exit;
use crate::health::Monitor;
use crate::identity::{Promise, is_absent};
use crate::lease::CoreWheel;
use crate::net::{
    BirthService, ClosedFront, Connections, CoreService, Front, Hop, NodeFront, Router,
};
use crate::policy::{self, PolicyService};
use crate::raft::{GroupFailed, Identity, Member, Peers, first_leader};
use crate::reply::ReplyTo;
use crate::rt::inbox::Inbox;
use crate::shard::{Beginning, Shard};
use crate::wal::Wal;

/// Number of messages from other cores after which a core looks at its own sockets.
const HOPS_PER_TURN: usize = 4096;
/// How long a founder leaves the forming of the shards to the one before it, which may have died. All
/// form them alike, but at the same time they would split the vote.
const INITIALISE_AFTER: Duration = Duration::from_secs(3);

/// A core's main future; core 0 gets the data directory. Returns after an orderly stop. After an
/// error the process must end: the other cores must not serve half of the shards.
pub async fn run_core<H: Host>(
    host: H,
    wiring: Arc<Wiring<H::Socket>>,
    Ports { core, mut inbox, hops }: Ports<H::Socket>,
    directory: Option<H::Directory>,
) -> Result<(), NodeError> {
    let (host, setup) = (Rc::new(host), &wiring.setup);
    let peers = peers(&*host, setup, core);
    let founding = directory
        .map(|dir| Start::new(Rc::clone(&host), Arc::clone(&wiring), Rc::clone(&peers), dir))
        .transpose()?;
    let metrics = setup.metrics.handle(core as u32);
    let birth = founding.clone().map(|birth| birth as Rc<dyn BirthService>);
    let service = CoreService::new(birth, metrics.clone(), host.clock());
    peers.set_service(Rc::clone(&service) as _);
    let clients = Clients::new(Rc::clone(&host), setup);
    let base = Base { host, wiring: Arc::clone(&wiring), peers, clients, founding };
    let Some((record, part)) = base.founded(&mut inbox).await? else { return Ok(()) };
    let Base { host, peers, .. } = &base;
    peers.set_cluster(record.cluster);
    for member in &record.members {
        peers.set_disk(member.node, member.disk);
    }
    let wheel = CoreWheel::new(host.clock().slow_now());
    let (wal, shards) = shards::open(&**host, (setup, core), &record, peers, &wheel).await?;
    wiring.opened.arrive::<Rt<H>>().await;
    let router = Router::new(
        (core, setup.cores),
        (record.cluster, record.shards),
        shards.clone(),
        Rc::clone(peers),
        record.members.iter().map(|m| (m.node, m.client_addr.clone())).collect(),
        Rc::new(wiring.lanes.clone()),
        setup.limits.connections.buffers,
    );
    router.set_access(setup.access.clone());
    service.open(Rc::clone(&router));
    let front = NodeFront::new(
        Rc::clone(&router),
        Rc::clone(&record),
        metrics,
        host.clock(),
        setup.timings,
    );
    let running =
        Running { wal, shards, front, base, router, turns_clients_away: Cell::new(false) };
    running.start(Beginning::from(&*record), wheel, hops);
    for shard in &running.shards {
        drop(Rt::<H>::spawn(Rc::clone(shard).run_upgrade()));
    }
    if let Some(rank) = part.rank {
        initialise(&running.shards, &record, rank).await?;
    }
    running.start_membership(&record);
    running.start_policy_service(&record);
    if let Some(founding) = running.base.founding.clone() {
        let (record, route) = (Rc::clone(&record), running.router.own_route());
        drop(Rt::<H>::spawn(
            async move { limits::restore::<H>(&founding.dir, &record, route).await },
        ));
    }
    if core == 0 {
        setup.metrics.health().enter(Phase::Running);
    }
    running.base.host.started(&running);
    let watch = async {
        let Some(founding) = &running.base.founding else { return std::future::pending().await };
        founding.run().await.map(drop)
    };
    let (Select2::First(ended) | Select2::Second(ended)) =
        Rt::<H>::select2(running.serve(&mut inbox), watch).await;
    if ended.as_ref().is_err_and(|error| !error.needs_restart()) {
        return ended;
    }
    if core == 0 {
        wiring.post_all::<H::Env>(1, || ToCore::Stop).await;
    }
    running.stop(&mut inbox).await.and(ended)
}

fn peers<H: Host>(host: &H, setup: &Setup, core: usize) -> Rc<Peers<H::Env>> {
    let identity = Identity {
        cluster: ClusterId::UNKNOWN,
        node: setup.me.node,
        disk: setup.me.disk,
        boot: setup.boot,
        nonce: setup.nonce,
        secret: Rc::from(&*setup.peer_secret),
        previous_secret: setup.previous_secret.as_deref().map(Rc::from),
        peer_addr: setup.me.peer_addr.clone(),
        client_addr: setup.me.client_addr.clone(),
    };
    let peers = Peers::new(identity, host.net(), host.clock(), ShardId(core as u32));
    peers.seats.are_used.set(setup.start.rejoin);
    for (node, address) in &setup.peers {
        peers.set_address(if *node == setup.seat { setup.me.node } else { *node }, address.clone());
    }
    if setup.keeps_old_rules {
        peers.capabilities.set(Capabilities::CURRENT.with(Capabilities::KEEPS_LEVEL_2));
    }
    if setup.is_rolled_back {
        peers.withdraw();
    }
    peers
}

/// The parts of a core that exist before its node belongs to a cluster.
pub(super) struct Base<H: Host> {
    host: Rc<H>,
    pub(super) wiring: Arc<Wiring<H::Socket>>,
    peers: Rc<Peers<H::Env>>,
    clients: Rc<Clients<H>>,
    /// On core 0.
    founding: Option<Rc<Start<H>>>,
}

impl<H: Host> Base<H> {
    /// Waits until the cluster is founded. Meanwhile serves peers and answers clients with
    /// `not_ready`. Returns the cluster's record and this node's part in its birth, or
    /// `None` if the process is asked to stop first. All cores must agree on that, so core 0
    /// forwards what it receives to the others in the same order.
    async fn founded(
        &self,
        inbox: &mut Inbox<ToCore<H::Socket>>,
    ) -> Result<Option<(Rc<BirthRecord>, Part)>, NodeError> {
        let (setup, founding) = (&self.wiring.setup, self.founding.as_deref());
        let mut run = std::pin::pin!(async {
            let Some(founding) = founding else { return std::future::pending().await };
            let Promise { record, joined, .. } = founding.run().await?;
            let before =
                record.members.iter().filter(|it| it.node < setup.me.node && !is_absent(it.disk));
            let part = Part { rank: (!joined).then(|| before.count() as u32) };
            Ok::<_, NodeError>((Arc::new(record), part))
        });
        let (record, part) = loop {
            match Rt::<H>::select2(run.as_mut(), inbox.recv()).await {
                Select2::First(founded) => {
                    if founded.as_ref().is_err_and(NodeError::needs_restart) {
                        self.wiring.post_all::<H::Env>(1, || ToCore::Stop).await;
                    }
                    let (record, part) = founded?;
                    let message = || ToCore::Founded(Arc::clone(&record), part);
                    self.wiring.post_all::<H::Env>(1, message).await;
                    break (record, part);
                }
                Select2::Second(message) => match message {
                    Some(ToCore::Founded(record, part)) => break (record, part),
                    Some(ToCore::Peer(socket, place)) => self.serve_peer(socket, place),
                    Some(ToCore::Client(socket, place)) => {
                        let (code, reason) =
                            (ErrorCode::NOT_READY, setup.metrics.health().notes().reason);
                        let front = ClosedFront { cluster: ClusterId::UNKNOWN, code, reason };
                        self.clients.serve(Rc::new(front), socket, place);
                    }
                    Some(ToCore::Removed | ToCore::RolledBack | ToCore::Request(..)) => {}
                    Some(ToCore::Stop) | None => {
                        if founding.is_some() {
                            self.wiring.post_all::<H::Env>(1, || ToCore::Stop).await;
                        }
                        return Ok(None);
                    }
                },
            }
        };
        Ok(Some((Rc::new((*record).clone()), part)))
    }

    fn serve_peer(&self, socket: H::Socket, place: Place) {
        let (peers, (reader, writer)) = (Rc::clone(&self.peers), self.host.adopt_peer(socket));
        drop(Rt::<H>::spawn(async move { peers.serve_counted(reader, writer, place).await }));
    }
}

/// A running core.
pub struct Running<H: Host> {
    /// Its log.
    pub wal: Wal<H::Env>,
    /// Its shards.
    pub shards: Vec<Rc<Shard<H::Env>>>,
    /// What answers its clients.
    pub front: Rc<NodeFront<H::Env>>,
    pub(super) base: Base<H>,
    router: Rc<Router<H::Env>>,
    /// Set when a stopping node has nothing left to do for clients. New ones are then refused.
    pub(super) turns_clients_away: Cell<bool>,
}

impl<H: Host> Running<H> {
    /// Returns the connections of its clients.
    pub fn connections(&self) -> &Rc<Connections> {
        &self.base.clients.connections
    }

    fn start(&self, beginning: Beginning, wheel: CoreWheel, hops: Inbox<Hop>) {
        let Base { host, wiring, .. } = &self.base;
        drop(Rt::<H>::spawn(end_on_failure(Rc::clone(host), self.wal.clone())));
        shards::start_shards(&self.shards, beginning, wheel, host.clock());
        for shard in &self.shards {
            drop(Rt::<H>::spawn(end_on_engine_failure(Rc::clone(host), Rc::clone(shard))));
        }
        drop(Rt::<H>::spawn(receive_hops(Rc::clone(&self.router), hops)));
        drop(Rt::<H>::spawn(publish::run(
            wiring.setup.metrics.handle(self.router.core() as u32),
            Rc::clone(&self.router),
            Rc::clone(self.connections()),
            self.wal.clone(),
        )));
        let monitor = Monitor {
            core: self.router.core(),
            profile: wiring.setup.profile.clone(),
            groups: self.shards.iter().map(|shard| Rc::clone(shard.group())).collect(),
            peers: Rc::clone(&self.base.peers),
            wal: self.wal.clone(),
            metrics: wiring.setup.metrics.handle(self.router.core() as u32),
            clock: host.clock(),
        };
        drop(Rt::<H>::spawn(monitor.run()));
        let shards = self.shards.clone();
        self.wal.on_pin(move |pinning, _bytes| {
            let pinning = shards.iter().find(|shard| shard.id() == pinning);
            if let Some(group) = pinning.map(|shard| Rc::clone(shard.group())) {
                drop(Rt::<H>::spawn(async move { group.trigger_snapshot().await }));
            }
        });
    }

    /// Starts the tasks for membership: on the core of shard 0 they follow the member table; on
    /// every core they listen for a peer that refuses this node as removed or rolled back.
    fn start_membership(&self, record: &Rc<BirthRecord>) {
        if let Some(shard) = self.shards.iter().find(|shard| shard.id() == ShardId(0)) {
            let len = self.base.wiring.setup.limits.table_len_usual;
            let membership = self.router.add_membership(Rc::clone(shard), Rc::clone(record), len);
            if let Some(founding) = &self.base.founding {
                founding.membership.get_or_init(|| Rc::clone(&membership));
            }
            drop(Rt::<H>::spawn(membership.run()));
        }
        let (peers, wiring) = (Rc::clone(&self.base.peers), Arc::clone(&self.base.wiring));
        drop(Rt::<H>::spawn(Rc::clone(&peers).run_comparisons()));
        let (told, cores) = (Rc::clone(&peers), Arc::clone(&wiring));
        drop(Rt::<H>::spawn(async move {
            peers.until_outside().await;
            wiring.post_all::<H::Env>(0, || ToCore::Removed).await;
        }));
        // Core 0 serves all peers, so no other one is told.
        if self.router.core() == 0 {
            drop(Rt::<H>::spawn(async move {
                told.until_rolled_back().await;
                cores.post_all::<H::Env>(0, || ToCore::RolledBack).await;
            }));
        }
    }

    /// On the core of shard 0, starts the tasks that follow the access policy.
    fn start_policy_service(&self, record: &BirthRecord) {
        let Some(shard) = self.shards.iter().find(|shard| shard.id() == ShardId(0)) else { return };
        let Base { host, wiring, peers, .. } = &self.base;
        self.router.set_policy_service(PolicyService::start(policy::Context {
            shard: Rc::clone(shard),
            route: Box::new(self.router.own_route()),
            peers: Rc::clone(peers),
            shards: record.shards,
            ancestors: self
                .base
                .founding
                .iter()
                .flat_map(|it| it.heritage.borrow().ancestors.clone())
                .collect(),
            enforcer: wiring.setup.enforcer.clone(),
            metrics: wiring.setup.metrics.handle(self.router.core() as u32),
            clock: host.clock(),
        }));
    }

    /// Handles the news that the data directory is an old image. It is marked as such, because later
    /// leaders could not tell.
    fn rolled_back(&self) -> Result<(), NodeError> {
        let Base { peers, founding, wiring, .. } = &self.base;
        peers.withdraw();
        let Some(founding) = founding else { return Ok(()) };
        if !wiring.setup.is_rolled_back {
            let marked = founding.dir.mark_rolled_back();
            marked.map_err(|error| NodeError::Storage(error.to_string()))?;
        }
        wiring.setup.metrics.health().enter(Phase::RolledBack);
        tracing::error!(
            "this node has lost entries that it had acknowledged, as with an old image of its disk: \
             it takes no part any more; replace it with `leasehold member replace`"
        );
        Ok(())
    }

    /// Handles the removal of this node from the cluster: ends its client connections. New clients
    /// are given the addresses of the remaining members.
    fn removed(&self) -> Result<(), NodeError> {
        if let Some(start) = &self.base.founding
            && start.is_rejoining()
        {
            start.note_aborted_rejoin();
            return Ok(());
        }
        if !self.front.remove() {
            return Ok(());
        }
        self.base.wiring.setup.metrics.health().enter(Phase::Removed);
        self.connections().refuse_all(ErrorCode::NODE_REMOVED);
        if let Some(founding) = &self.base.founding {
            tracing::error!("this node was removed from its cluster: it serves nobody any more");
            let marked = founding.dir.mark_removed();
            marked.map_err(|error| NodeError::Storage(error.to_string()))?;
        }
        Ok(())
    }

    /// Handles messages until the process is asked to stop.
    pub(super) async fn serve(
        &self,
        inbox: &mut Inbox<ToCore<H::Socket>>,
    ) -> Result<(), NodeError> {
        while let Some(message) = inbox.recv().await {
            match message {
                ToCore::Stop => break,
                ToCore::Removed => self.removed()?,
                ToCore::RolledBack => self.rolled_back()?,
                message => self.take(message),
            }
        }
        Ok(())
    }

    fn take(&self, message: ToCore<H::Socket>) {
        match message {
            ToCore::Client(socket, place) => {
                self.base.clients.serve(self.front_for_new_clients(), socket, place);
            }
            ToCore::Peer(socket, place) => self.base.serve_peer(socket, place),
            ToCore::Request(request, sender) => {
                let to = ReplyTo::new(Rc::new(Answer::new(sender)), 0);
                self.front.request(*request, to);
            }
            ToCore::Founded(..) | ToCore::Removed | ToCore::RolledBack | ToCore::Stop => {}
        }
    }

    fn front_for_new_clients(&self) -> Rc<dyn Front> {
        if self.turns_clients_away.get() {
            let (cluster, code) = (self.router.cluster(), ErrorCode::SHUTTING_DOWN);
            return Rc::new(ClosedFront { cluster, code, reason: None });
        }
        Rc::clone(&self.front) as _
    }
}

async fn initialise<E: Env>(
    shards: &[Rc<Shard<E>>],
    record: &BirthRecord,
    rank: u32,
) -> Result<(), NodeError> {
    let members = record.members.iter().map(|member| {
        let value = Member {
            disk: member.disk,
            peer_addr: member.peer_addr.as_str().into(),
            client_addr: member.client_addr.as_str().into(),
        };
        (member.node.0, value)
    });
    let members: BTreeMap<_, _> = members.collect();
    for shard in shards {
        let (group, members) = (Rc::clone(shard.group()), members.clone());
        if rank == 0 && group.initialize(members.clone()).await.map_err(NodeError::internal)? {
            let leader = first_leader(shard.id(), &members);
            drop(E::Rt::spawn(async move { group.settle(leader).await }));
            continue;
        }
        drop(E::Rt::spawn(async move {
            loop {
                E::Rt::sleep(INITIALISE_AFTER * rank.max(1)).await;
                if group.status().last_index > 0
                    || group.known_leader().is_none() && group.rescue(&members).await.is_none()
                {
                    break;
                }
            }
        }));
    }
    Ok(())
}

/// A failed log ends the process: nothing may be acknowledged, voted or renewed any more.
async fn end_on_failure<H: Host>(host: Rc<H>, wal: Wal<H::Env>) {
    let failure = wal.until_failed().await;
    host.exit(Exit::StorageFailed, &format_args!("the write-ahead log failed: {failure}"));
}

/// Ends the process if openraft has stopped. A restart continues from what is on disk.
async fn end_on_engine_failure<H: Host>(host: Rc<H>, shard: Rc<Shard<H::Env>>) {
    let reason = shard.group().failed().await;
    if shard.is_stopping() {
        return;
    }
    let exit = match reason {
        GroupFailed::Storage(_) => Exit::StorageFailed,
        _ => Exit::Internal,
    };
    host.exit(exit, &format_args!("shard {} stopped: {reason}", shard.id()));
}

async fn receive_hops<E: Env>(router: Rc<Router<E>>, mut hops: Inbox<Hop>) {
    loop {
        for _ in 0..HOPS_PER_TURN {
            let Some(hop) = hops.recv().await else { return };
            router.hopped(hop);
        }
        give_way::<E>().await;
    }
}
