//! The production process around the cores: data directory, sockets, threads and signals.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use leasehold_dial::Link;
use leasehold_protocol::birth::{BirthMember, Plan};
use leasehold_protocol::shard::KEY_HASH;

use super::linux::{Linux, die};
use super::memory::{self, Shares};
use super::reloader::Reloader;
use super::setup::{Limits, Setup};
use super::wiring::{ToCore, Wiring};
use super::{backup, notify, open_files, publish, run_core};
use crate::admin::{self, Counter, Gauge, Metrics, Phase};
use crate::config::{Config, DISPOSABLE_VAR};
use crate::disk::segment::is_in_memory;
use crate::disk::sigbus;
use crate::error::NodeError;
use crate::exit::Exit;
use crate::health::Profile;
use crate::identity::{DataDir, DataDirError, Settings};
use crate::policy::Enforcer;
use crate::raft::Timings;
use crate::rt::executor::{self, Core, CorePlacement, ExecutorConfig, StartError};
use crate::rt::inbox::{Post, PostError};
use crate::rt::net::{Acceptor, ListenError, Listener};
use crate::rt::runtime::Io;
use crate::shutdown::Shutdown;
use crate::tls::{NodeNet, Tls};

/// Runs a node until it is asked to stop. After an error that `needs_restart`, the process must start
/// again. `explain` adds to the message with which a core ends the process.
pub fn run(
    config: &Config,
    shutdown: Shutdown,
    metrics: Arc<Metrics>,
    explain: impl Fn() -> String + Clone + Send + 'static,
) -> Result<(), NodeError> {
    let memory = memory::available();
    let limits = limits(config, memory)?;
    open_files::prepare_for(config, limits.connections_max);
    let counted = Arc::clone(&metrics);
    let commands = move || counted.total(Counter::CommandsApplied);
    crate::heap::start(memory::for_heap(memory, &config.process.data_dir), commands);
    let dir = DataDir::open(config)?;
    let client_addr = config.process.client_listen.to_string();
    let clients = listen("client-listen", &client_addr, Link::Client)?;
    let peers = listen("peer-listen", &config.process.peer_listen.to_string(), Link::Peer)?;
    if let Some(address) = config.process.admin_listen {
        admin::start(address, Arc::clone(&metrics), config.process.data_dir.clone())
            .map_err(|source| NodeError::Listen { key: "admin-listen", address, source })?;
    }
    let tls = config.tls()?;
    let (wiring, ports) =
        Wiring::new(setup(config, &dir, tls.clone(), limits, Arc::clone(&metrics))?);
    let wiring = Arc::new(wiring);
    Reloader::start(config, &wiring.setup, tls.clone(), shutdown.reload());
    sigbus::install(i32::from(Exit::StorageFailed.code())).map_err(NodeError::internal)?;
    let core_dirs = (0..config.process.cores).map(|core| dir.core_dir(core));
    let core_dirs = core_dirs.collect::<Result<Vec<_>, _>>()?;
    // A node that rejoins is awaited like any member.
    let is_member = dir.promise().is_some() || config.cluster.rejoin && dir.heritage().is_known();
    let presence = dir.presence();
    // Core 0 keeps the directory, for the promise at the cluster's birth.
    let mut dir = Some(dir);
    let inputs = ports.into_iter().zip(core_dirs).map(|input| (input, dir.take())).collect();
    let (shared, keys) = (Arc::clone(&wiring), tls.clone());
    let main = move |core: Core, ((ports, dir), data_dir)| async move {
        let in_use = if Io::current() == Io::Uring { Gauge::IoUring } else { Gauge::IoEpoll };
        shared.setup.metrics.handle(core.id as u32).set(in_use, 1);
        let (net, access) = (NodeNet::new(keys), shared.setup.access.clone());
        let host = Linux { core: core.id, dir, net, access };
        match run_core(host, shared, ports, data_dir).await {
            Ok(()) => None,
            Err(again) if again.needs_restart() => Some(again),
            Err(error) => die(error.exit(), format_args!("{error}{}", explain())),
        }
    };
    let executors = executor::start(&executors(config), inputs, main).map_err(start_error)?;
    let clients = accept(clients, "client", &wiring, Wiring::accept_client);
    let peers = accept(peers, "peer", &wiring, Wiring::accept_peer);
    let accepts = publish::Accepts { client: clients.counters(), peer: peers.counters() };
    let first = wiring.posts[0].clone();
    backup::start(config, first.clone(), &metrics)?;
    publish::watch_threads(
        executors.gauges().to_vec(),
        accepts,
        tls,
        Arc::clone(&metrics),
        presence,
    );
    let Setup { me, boot, .. } = &wiring.setup;
    tracing::info!(node = me.node.0, boot, disk = %me.disk, clients = %client_addr, "started");
    notify::start(Arc::clone(&metrics), is_member);
    let stopper = std::thread::spawn(move || stop_on_request(&shutdown, &metrics, &first));
    for ended in executors.join() {
        if let Some(again) = ended.map_err(NodeError::internal)? {
            if let NodeError::NewId(node) = again {
                DataDir::discard(config, node)?;
            }
            return Err(again);
        }
    }
    stopper.join().map_err(|_| NodeError::internal("the shutdown thread failed"))?;
    tracing::info!("stopped");
    Ok(())
}

fn setup(
    config: &Config,
    dir: &DataDir,
    tls: Option<Tls>,
    limits: Limits,
    metrics: Arc<Metrics>,
) -> Result<Setup, NodeError> {
    let Config { cluster, process, .. } = config;
    let secret = config.secret()?.map(Arc::<[u8]>::from);
    let access = config.access()?;
    let dirs = [&process.data_dir, config.keep_dir()];
    let enforcer = Enforcer::open(access.clone(), tls, &dirs).map_err(NodeError::Damaged)?;
    let peers: BTreeMap<_, _> =
        cluster.peers.iter().map(|(node, at)| (*node, at.to_string())).collect();
    if process.rescue_token_file.is_some() {
        tracing::warn!(
            "the token in rescue-token-file is an administrator's; remove the key after use"
        );
    }
    Ok(Setup {
        me: BirthMember {
            node: dir.owner().node,
            disk: dir.owner().disk,
            peer_addr: config.peer_advertise().to_string(),
            client_addr: config.client_advertise().to_string(),
        },
        seat: process.node_id,
        plan: Plan {
            name: cluster.name.clone(),
            nodes: peers.keys().copied().collect(),
            shards: cluster.shards,
            key_hash: KEY_HASH,
        },
        peers,
        start: Settings {
            join: process.join,
            rejoin: cluster.rejoin,
            has_keep_dir: process.keep_dir.is_some(),
            is_ephemeral: config.is_ephemeral(),
            ttl_ms_max: cluster.ttl_ms_max(),
            token_floor: cluster.token_floor,
        },
        is_disposable: std::env::var_os(DISPOSABLE_VAR).is_some_and(|value| value == "1"),
        has_permissions: cluster.permissions.is_some(),
        keeps_old_rules: process.keeps_old_rules,
        is_rolled_back: dir.is_rolled_back().map_err(DataDirError::from)?,
        boot: dir.boot(),
        nonce: dir.nonce(),
        secret: secret.clone().unwrap_or_default(),
        peer_secret: secret.unwrap_or_else(|| rand::random::<[u8; 32]>().into()),
        previous_secret: config.previous_secret()?.map(Arc::from),
        cores: process.cores as usize,
        timings: Timings {
            heartbeat: Duration::from_millis(cluster.heartbeat_ms),
            election_min: Duration::from_millis(cluster.election_min_ms),
            election_max: Duration::from_millis(cluster.election_max_ms),
        },
        profile: Profile {
            zone: process.zone.clone(),
            leader_priority: process.leader_priority,
            auto_transfer: cluster.auto_transfer,
        },
        snapshot_entries: process.snapshot_entries,
        log_keep: config.snapshot_keep_entries(),
        audit_prefixes: cluster.audit_prefixes.clone(),
        record_prefixes: cluster.record_prefixes.clone(),
        limits,
        access,
        enforcer: enforcer.copying_to(&dirs),
        metrics,
    })
}

/// Divides the open files and the memory that the node may use.
fn limits(config: &Config, memory: u64) -> Result<Limits, NodeError> {
    let Config { cluster, process, .. } = config;
    let connections_max = open_files::client_connections_max(config)?;
    let in_memory = is_in_memory(&process.data_dir);
    let mut shares =
        Shares::of(memory::for_process(memory, &process.data_dir), cluster.shards, process.cores);
    if let Some(mib) = process.state_max_mib {
        shares.state = mib << 20;
    }
    tracing::info!(memory_mib = memory >> 20, state_max_mib = shares.state >> 20, "memory");
    let counts = (cluster.shards, process.cores as usize);
    let mut limits = Limits::new(shares, counts, connections_max, process.wal_segment_mib << 20);
    limits.wal.overlaps_syncs = process.overlap_syncs;
    if in_memory {
        limits.wal = limits.wal.on_tmpfs();
    }
    Ok(limits)
}

/// Waits until the process is asked to stop, and passes that on to core 0.
fn stop_on_request(shutdown: &Shutdown, metrics: &Metrics, core: &Post<ToCore<OwnedFd>>) {
    shutdown.wait();
    metrics.health().enter(Phase::Stopping);
    while let Err(PostError::Full(_)) = core.try_send(ToCore::Stop) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn executors(config: &Config) -> ExecutorConfig {
    let placement =
        if config.process.pin_cores { CorePlacement::Fixed } else { CorePlacement::Unbound };
    ExecutorConfig {
        placement,
        io: config.process.io,
        polls: config.process.poll,
        stall_limit: Duration::from_millis(config.process.watchdog_ms),
        ..ExecutorConfig::new(i32::from(Exit::Watchdog.code()))
    }
}

fn start_error(error: StartError) -> NodeError {
    match error {
        StartError::Probe(error) => NodeError::IoUring(error.to_string()),
        error => NodeError::internal(error),
    }
}

fn listen(key: &'static str, address: &str, link: Link) -> Result<Listener, NodeError> {
    Listener::bind(address, link).map_err(|error| {
        let source = match error {
            ListenError::InUse { .. } => std::io::ErrorKind::AddrInUse.into(),
            ListenError::Unresolved { reason, .. } | ListenError::Failed { reason, .. } => reason,
        };
        let address = address.parse().expect("the configuration holds a socket address");
        NodeError::Listen { key, address, source }
    })
}

fn accept(
    listener: Listener,
    name: &str,
    wiring: &Arc<Wiring<OwnedFd>>,
    deliver: fn(&Wiring<OwnedFd>, OwnedFd),
) -> Acceptor {
    let wiring = Arc::clone(wiring);
    Acceptor::start(listener, name, move |socket, _from| deliver(&wiring, socket))
}
