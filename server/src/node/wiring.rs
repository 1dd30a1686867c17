//! How messages reach the cores of a node: from each other, from the listening sockets, and from
//! other threads of the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime as _;
use tokio::sync::oneshot;

use super::open_files::{Place, Places};
use super::setup::Setup;
use crate::env::Env;
use crate::net::{Hop, Hops};
use crate::rt::barrier::Barrier;
use crate::rt::inbox::{Inbox, Post, PostError, inbox};

/// Maximum number of messages from other threads that wait for a core.
const INBOX_LEN: usize = 4096;
/// Maximum number of messages that wait for a core, for each other core.
const LANE_LEN: usize = 16 * 1024;

/// A message from another thread to a core. `S` is an accepted socket.
pub(super) enum ToCore<S> {
    /// A client has connected, and was given a place among the open files.
    Client(S, Place),
    /// A connection to the peer port, with its place among the open files until its handshake is
    /// over.
    Peer(S, Place),
    /// A request of this process itself, and where its reply goes.
    Request(Box<Request>, oneshot::Sender<Reply>),
    /// Core 0 reports that the cluster is founded, and this node's part in that.
    Founded(Arc<BirthRecord>, Part),
    /// A peer has refused this node as one that was removed from the cluster.
    Removed,
    /// The data directory is an old image.
    RolledBack,
    /// The process is asked to stop. Core 0 forwards this to the others.
    Stop,
}

/// What the cores of a node share.
pub struct Wiring<S> {
    pub(super) setup: Setup,
    pub(super) posts: Vec<Post<ToCore<S>>>,
    pub(super) lanes: Lanes,
    /// Where the cores wait for each other before they serve, and before they stop.
    pub(super) opened: Barrier,
    pub(super) handed_over: Barrier,
    clients: Places,
    handshakes: Places,
    next_core: AtomicUsize,
}

/// The receiving ends of one core.
pub struct Ports<S> {
    pub(super) core: usize,
    pub(super) inbox: Inbox<ToCore<S>>,
    pub(super) hops: Inbox<Hop>,
}

impl<S> Wiring<S> {
    /// Connects the cores of a node. Element *i* belongs to core *i*.
    pub fn new(setup: Setup) -> (Self, Vec<Ports<S>>) {
        let (cores, mut posts, mut lanes) = (setup.cores, Vec::new(), Vec::new());
        let ports = (0..cores).map(|core| {
            let ((post, messages), (lane, hops)) =
                (inbox(INBOX_LEN), inbox((LANE_LEN * (cores - 1)).max(1)));
            posts.push(post);
            lanes.push(lane);
            Ports { core, inbox: messages, hops }
        });
        let ports = ports.collect();
        let wiring = Self {
            posts,
            lanes: Lanes(lanes),
            opened: Barrier::new(cores),
            handed_over: Barrier::new(cores),
            clients: Places::for_clients(setup.limits.connections_max, cores),
            handshakes: Places::for_handshakes(),
            next_core: AtomicUsize::new(0),
            setup,
        };
        (wiring, ports)
    }

    /// Passes a client's socket to the cores in turn. If sockets arrive faster than the cores make
    /// room for them, it is closed, and the client tries again. For one thread only.
    pub fn accept_client(&self, socket: S) {
        let Some(place) = self.clients.take() else { return };
        let core = self.next_core.fetch_add(1, Ordering::Relaxed) % self.posts.len();
        let _refused = self.posts[core].try_send(ToCore::Client(socket, place));
    }

    /// Like `accept_client`, for the peer port, which core 0 serves.
    pub fn accept_peer(&self, socket: S) {
        let Some(place) = self.handshakes.take() else { return };
        let _refused = self.posts[0].try_send(ToCore::Peer(socket, place));
    }

    /// Puts a message into the inbox of each core from `first` on.
    pub(super) async fn post_all<E: Env>(&self, first: usize, message: impl Fn() -> ToCore<S>) {
        for post in &self.posts[first..] {
            // A full inbox will soon have room; a closed one belongs to a core that has ended.
            while let Err(PostError::Full(_)) = post.try_send(message()) {
                E::Rt::sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

/// The queues to all cores. A full one refuses a message at once, so two cores can never wait for
/// each other.
#[derive(Clone)]
pub(super) struct Lanes(Vec<Post<Hop>>);

impl Hops for Lanes {
    fn send(&self, core: usize, hop: Hop) -> Result<(), Hop> {
        self.0[core].try_send(hop).map_err(|(PostError::Full(hop) | PostError::Closed(hop))| hop)
    }
}

/// A node's part in the birth of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// The number of founders before it; `None` if it has joined later.
    pub rank: Option<u32>,
}
