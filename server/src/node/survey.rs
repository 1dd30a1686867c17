//! What a node with an empty data directory hears from its peers: whether their cluster lives on, under
//! which id the node can return to it, and what they remember of a lost cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::seat_of;
use openraft::AsyncRuntime;

use crate::env::Env;
use crate::identity::Kept;
use crate::raft::Peers;
use crate::raft::peers::{Seat, SeatAnswer};

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Survey<E: Env> {
    peers: Rc<Peers<E>>,
    /// The other configured nodes.
    others: Vec<NodeId>,
    /// The answers of the last round.
    answers: RefCell<BTreeMap<NodeId, SeatAnswer>>,
}

impl<E: Env> Survey<E> {
    pub(super) fn new(peers: Rc<Peers<E>>, others: Vec<NodeId>) -> Self {
        Self { peers, others, answers: RefCell::default() }
    }

    /// Asks the peers again and again. Returns only if the node `may_change` its id, and must.
    pub(super) async fn until_new_id(&self, may_change: bool) -> NodeId {
        let ask = |&node| async move { Some((node, self.peers.ask_about_seat(node).await?)) };
        loop {
            let answers = join_all(self.others.iter().map(ask)).await;
            self.answers.replace(answers.into_iter().flatten().collect());
            if let Some(id) = self.new_id().filter(|_| may_change) {
                return id;
            }
            E::Rt::sleep(PAUSE).await;
        }
    }

    /// A peer that lags offers an id that is spent. It is refused then, and a higher one follows.
    fn new_id(&self) -> Option<NodeId> {
        let me = self.peers.node();
        if self.are_all_blank() {
            // A new cluster is born under the configured ids.
            return Some(seat_of(me)).filter(|seat| *seat != me);
        }
        let next =
            |answer: &SeatAnswer| if let Seat::Next(id) = answer.seat { Some(id) } else { None };
        self.answers.borrow().values().filter_map(next).max().filter(|next| *next > me)
    }

    fn are_all_blank(&self) -> bool {
        let answers = self.answers.borrow();
        answers.len() == self.others.len() && answers.values().all(|it| it.seat == Seat::Blank)
    }

    pub(super) async fn until_all_blank(&self) {
        while !self.are_all_blank() {
            E::Rt::sleep(PAUSE).await;
        }
    }

    /// Returns what a peer remembers, if it has answered.
    pub(super) fn kept_by(&self, peer: NodeId) -> Option<Vec<Kept>> {
        Some(self.answers.borrow().get(&peer)?.kept.iter().cloned().collect())
    }
}
