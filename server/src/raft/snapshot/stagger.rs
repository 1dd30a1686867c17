//! Lets the nodes of a group write large snapshots one after another, so that the others can commit
//! undisturbed.
//!
//! Snapshots fall due on all nodes at about the same entry. Each node then asks its peers for their
//! places in the queue, until none is ahead of it. A peer that does not answer is not waited for.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::codec;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::peer::envelope::SNAPSHOT_PLACE;
use openraft::{AsyncRuntime, Instant as _};

use crate::env::{Env, within};
use crate::raft::message::Notice;
use crate::raft::peers::Peers;

/// A smaller state is written in less time than it takes to agree on the order.
pub(super) const STATE_SIZE_MIN: usize = 4 * 1024 * 1024;
/// Pause before each question. Before the first one, it lets the peers reach the same entry.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Longest wait for an answer: a new connection and a question over a link between continents.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has neither asked nor written for this long loses its place, because its disk hangs.
const PLACE_LASTS: Duration = Duration::from_secs(2);
/// Longest wait, so that a peer with a slow disk cannot hold up the others for good.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The place of a node that is writing. That of a waiting node is the last index of its snapshot.
const WRITING: u64 = 0;
/// The place of a node without a large snapshot in the making.
const NO_PLACE: u64 = u64::MAX;

type Instant<E> = <<E as Env>::Rt as AsyncRuntime>::Instant;

/// This node's part in the queue of one group.
pub(crate) struct Turns<E: Env> {
    peers: Rc<Peers<E>>,
    shard: ShardId,
    /// Nobody waits while the log grows by more than this, because it cannot be cut meanwhile.
    logged_max: u64,
    /// The place, and when it was last confirmed.
    place: Cell<Option<(u64, Instant<E>)>>,
}

impl<E: Env> Turns<E> {
    pub(crate) fn new(peers: Rc<Peers<E>>, shard: ShardId, logged_max: u64) -> Rc<Self> {
        Rc::new(Self { peers, shard, logged_max, place: Cell::new(None) })
    }

    /// Returns this node's place. The lowest place goes first, and among equal ones the lowest node id.
    pub(crate) fn place(&self) -> u64 {
        let fresh = self.place.get().filter(|(_, since)| since.elapsed() < PLACE_LASTS);
        fresh.map_or(NO_PLACE, |(place, _)| place)
    }

    /// Waits until this node may write its snapshot up to `index`. `logged` returns by how many bytes
    /// the log has grown since then, or `None` if the log is short of room.
    pub(super) async fn wait(&self, index: u64, logged: impl Fn() -> Option<u64>) {
        let began = Instant::<E>::now();
        while began.elapsed() < WAIT_MAX && logged().is_some_and(|bytes| bytes < self.logged_max) {
            self.take(index);
            E::Rt::sleep(ASK_EVERY).await;
            let places = join_all(self.peers.others().into_iter().map(|node| self.ask(node))).await;
            if places.into_iter().flatten().all(|other| other > (index, self.peers.node())) {
                break;
            }
        }
        self.keep_writing();
    }

    /// Confirms that this node's snapshot is making progress.
    pub(super) fn keep_writing(&self) {
        self.take(WRITING);
    }

    /// Lets the next node write.
    pub(super) fn leave(&self) {
        self.place.set(None);
    }

    fn take(&self, place: u64) {
        self.place.set(Some((place, Instant::<E>::now())));
    }

    async fn ask(&self, node: NodeId) -> Option<(u64, NodeId)> {
        let question = Notice { shard: self.shard, body: Vec::new() };
        let call = self.peers.call_in_envelope(node, SNAPSHOT_PLACE, &question);
        let answer = within::<E, _>(ANSWER_TIMEOUT, call).await?.ok()?;
        Some((codec::decode(&answer).ok()?, node))
    }
}
