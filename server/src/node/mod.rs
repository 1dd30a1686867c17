//! The composition root: what a node is made of, in which order it starts and stops.
//!
//! Start: check that the data directory belongs to this node and is free; open the sockets; start
//! the cores. Core 0 then founds or joins the cluster, and every core opens its WAL, its Raft
//! groups and its shards. Only then does the node serve clients. Stop (`stop`): hand
//! over leadership, send clients to the other nodes, seal the logs, exit. A storage failure on any
//! core ends the process at once with its own exit code.

mod backup;
mod birth;
mod core;
mod lanes;
mod memory;
mod open_files;
mod publish;
mod stop;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime as _;
use tokio::sync::oneshot;

use self::core::CoreInput;
use self::memory::Shares;
use self::open_files::{Place, Places};
use crate::access::Access;
use crate::admin::{self, Metrics, Phase};
use crate::config::Config;
use crate::disk::linux::LinuxDisk;
use crate::disk::sigbus;
use crate::env::Env;
use crate::error::NodeError;
use crate::exit::Exit;
use crate::identity::DataDir;
use crate::reload::Reload;
use crate::rt::barrier::Barrier;
use crate::rt::clock::OsClock;
use crate::rt::executor::{self, CorePlacement, ExecutorConfig, StartError};
use crate::rt::glommio::GlommioRt;
use crate::rt::hop;
use crate::rt::inbox::{Post, PostError, inbox};
use crate::rt::net::{Acceptor, ListenError, Listener};
use crate::shutdown::Shutdown;
use crate::tls::{NodeNet, Tls};

/// Maximum number of messages from other threads that wait for a core.
const INBOX_LEN: usize = 4096;
/// Maximum number of messages that wait in the queue from one core to another.
const LANE_LEN: usize = 16 * 1024;

/// The production environment: glommio, Linux, TCP and TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Production;

impl Env for Production {
    type Rt = GlommioRt;
    type Clock = OsClock;
    type Disk = LinuxDisk;
    type Net = NodeNet;
}

/// A message from another thread to a core.
#[derive(Debug)]
enum ToCore {
    /// A client has connected, and was given a place among the open files.
    Client(OwnedFd, Place),
    /// A connection to the peer port, with its place among the open files until its handshake is
    /// over.
    Peer(OwnedFd, Place),
    /// A request of this process itself, and where its reply goes.
    Request(Box<Request>, oneshot::Sender<Reply>),
    /// Core 0 reports that the cluster is founded, and whether this node initialises the shards.
    Founded(Arc<BirthRecord>, bool),
    /// A peer has refused this node as one that was removed from the cluster.
    Removed,
    /// The process is asked to stop. Core 0 forwards this to the others.
    Stop,
}

/// Puts a message into each inbox.
async fn post_all(posts: &[Post<ToCore>], message: impl Fn() -> ToCore) {
    for post in posts {
        // A full inbox will soon have room; a closed one belongs to a core that has ended.
        while let Err(PostError::Full(_)) = post.try_send(message()) {
            GlommioRt::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Runs a node until it is asked to stop.
pub fn run(config: Config, shutdown: Shutdown, metrics: Arc<Metrics>) -> Result<(), NodeError> {
    let cores = config.process.cores as usize;
    let connections_max = open_files::client_connections_max(&config)?;
    let shares = shares(&config);
    let dir = DataDir::open(&config)?;
    let client_addr = config.process.client_listen.to_string();
    let clients = listen("client-listen", &client_addr)?;
    let peers = listen("peer-listen", &config.process.peer_listen.to_string())?;
    if let Some(address) = config.process.admin_listen {
        admin::start(address, Arc::clone(&metrics), config.process.data_dir.clone())
            .map_err(|source| NodeError::Listen { key: "admin-listen", address, source })?;
    }
    let secret: Arc<[u8]> = config.secret()?.unwrap_or_default().into();
    let (tls, access) = (config.tls()?, config.access()?);
    reload_on_request(tls.clone(), access.clone(), shutdown.reload(), &metrics);
    sigbus::install(i32::from(Exit::StorageFailed.code())).map_err(NodeError::internal)?;
    let config = Arc::new(config);
    let (posts, inboxes): (Vec<_>, Vec<_>) = (0..cores).map(|_| inbox(INBOX_LEN)).unzip();
    let core_dirs =
        (0..config.process.cores).map(|core| dir.core_dir(core)).collect::<Result<Vec<_>, _>>()?;
    let who =
        core::Who { owner: dir.owner().clone(), boot: dir.boot(), nonce: dir.nonce(), secret };
    let handed_over = Arc::new(Barrier::new(cores));
    let mut dir = Some(dir);
    let inputs = inboxes
        .into_iter()
        .zip(hop::lanes(cores, LANE_LEN))
        .zip(core_dirs)
        .map(|((inbox, ports), core_dir)| CoreInput {
            config: Arc::clone(&config),
            who: who.clone(),
            tls: tls.clone(),
            // Core 0 keeps the directory, for the promise at the cluster's birth.
            dir: dir.take(),
            core_dir,
            connections: open_files::limits_of_core(connections_max, cores, shares.buffers),
            shares,
            access: access.clone(),
            inbox,
            posts: posts.clone(),
            ports,
            metrics: Arc::clone(&metrics),
            handed_over: Arc::clone(&handed_over),
            initialises: false,
        })
        .collect();
    let executors = executor::start(&executors(&config), inputs, core::run).map_err(start_error)?;
    let gauges: Vec<_> = executors.gauges().to_vec();
    let places = Places::for_clients(connections_max);
    let client = move |socket| Some(ToCore::Client(socket, places.take()?));
    let clients = accept(clients, "client", &posts, client)?;
    let handshakes = Places::for_handshakes();
    let peer = move |socket| Some(ToCore::Peer(socket, handshakes.take()?));
    let peers = accept(peers, "peer", &posts[..1], peer)?;
    let accepts = publish::Accepts { client: clients.counters(), peer: peers.counters() };
    backup::start(&config, posts[0].clone(), &metrics)?;
    publish::watch_threads(gauges, accepts, tls.clone(), Arc::clone(&metrics));
    tracing::info!(
        node = config.process.node_id.0, boot = who.boot, disk = %who.owner.disk,
        clients = %client_addr, "started"
    );
    let stopper = std::thread::spawn(move || stop_on_request(&shutdown, &metrics, &posts[0]));
    for ended in executors.join() {
        ended.map_err(NodeError::internal)?;
    }
    stopper.join().map_err(|_| NodeError::internal("the shutdown thread failed"))?;
    tracing::info!("stopped");
    Ok(())
}

/// Waits until the process is asked to stop, and passes that on to core 0.
fn stop_on_request(shutdown: &Shutdown, metrics: &Metrics, core: &Post<ToCore>) {
    shutdown.wait();
    metrics.health().enter(Phase::Stopping);
    while let Err(PostError::Full(_)) = core.try_send(ToCore::Stop) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Divides the memory that the node may use.
fn shares(config: &Config) -> Shares {
    let memory = memory::available();
    let mut shares = Shares::of(memory, config.cluster.shards, config.process.cores);
    if let Some(mib) = config.process.state_max_mib {
        shares.state = mib << 20;
    }
    tracing::info!(memory_mib = memory >> 20, state_max_mib = shares.state >> 20, "memory");
    shares
}

fn reload_on_request(tls: Option<Tls>, access: Access, reload: &Reload, metrics: &Arc<Metrics>) {
    if let Some(tls) = tls {
        let metrics = Arc::clone(metrics);
        reload.add(move || tls.reload(&metrics));
    }
    let metrics = Arc::clone(metrics);
    reload.add(move || access.reload(&metrics));
}

fn executors(config: &Config) -> ExecutorConfig {
    let placement =
        if config.process.pin_cores { CorePlacement::Fixed } else { CorePlacement::Unbound };
    ExecutorConfig {
        placement,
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

fn listen(key: &'static str, address: &str) -> Result<Listener, NodeError> {
    Listener::bind(address).map_err(|error| {
        let source = match error {
            ListenError::InUse { .. } => std::io::ErrorKind::AddrInUse.into(),
            ListenError::Unresolved { reason, .. } | ListenError::Failed { reason, .. } => reason,
        };
        let address = address.parse().expect("the configuration holds a socket address");
        NodeError::Listen { key, address, source }
    })
}

/// Distributes accepted sockets over the cores in turn. If `wrap` refuses a socket or the core's
/// inbox is full, the socket is closed, and the client tries again.
fn accept(
    listener: Listener,
    name: &str,
    posts: &[Post<ToCore>],
    wrap: impl Fn(OwnedFd) -> Option<ToCore> + Send + 'static,
) -> Result<Acceptor, NodeError> {
    let posts = posts.to_vec();
    let next = AtomicUsize::new(0);
    let deliver = move |socket, _from| {
        let Some(message) = wrap(socket) else { return };
        let core = next.fetch_add(1, Ordering::Relaxed) % posts.len();
        let _refused = posts[core].try_send(message);
    };
    Acceptor::start(listener, name, deliver).map_err(NodeError::internal)
}
