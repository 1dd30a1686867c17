//! Replaces a voter by the node that has come back empty in its seat.
//!
//! The replacement is an operator's `member replace`, under a new id. So Raft never sees a node forget
//! anything.
//!
//! Local disks and memory are faster than network disks, but nodes on them routinely come back empty. Without
//! this, a cluster in memory would need an operator at each reboot. An unmounted volume looks like a lost one,
//! so `rejoin` is off by default.
//!
//! - Under its old id, the node could vote twice in a term, or replay old memberships and elect itself. The
//!   configured id is its *seat*, and each return adds 1,000.
//! - The node re-executes itself, so that no running part sees its id change, and a supervisor sees no exit.
//! - The seat must have a voter, or a removed node could return. That voter must be silent, and the claimant
//!   must answer at its address.
//! - A claim aborts an earlier rejoin of its seat, or any change that has stalled for 15 s.
//! - Above 100 entries, the member table forgets removed ids below each seat's highest. That bounds it without
//!   a pause between rejoins, which would lengthen the time without redundancy.
//!
//! Two other ways around slow disks were rejected. A provisional answer before the sync speeds up only acquires
//! of free keys, and a stalled disk could take such a lock away. Committing unsynced entries changes recovery,
//! weakens G5 to G7 for everyone, and lets a power cut end every lock.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::KIND_QUERY;
use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::member::{
    MemberChange, MemberChangeRequest, MemberCommand, MemberOperation, NewMember, SEATS, Standing,
    seat_of,
};
use leasehold_protocol::reply::Reply;
use openraft::AsyncRuntime;

use super::Membership;
use super::change::ASK_TIMEOUT;
use crate::env::{Env, within};
use crate::identity::Offer;
use crate::raft::Leadership;
use crate::reply::OneReply;
use crate::shard::Origin;

/// Time in which the voter of a seat must answer to keep it. The claimant must also be at its address.
const VOTER_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for which a change of members may stay in one phase while a rejoin waits for its turn.
const STALLED_AFTER: Duration = Duration::from_secs(15);
/// That time doubles with each failed attempt of the waiting node, this often. So two nodes that are
/// only slow do not abort each other for ever.
const DOUBLINGS_MAX: u64 = 6;
/// Interval between two looks at that change. An aborted node needs longer to ask again.
const LOOK_EVERY: Duration = Duration::from_millis(25);

impl<E: Env> Membership<E> {
    /// Returns the id under which the node with this empty data directory can replace the voter of its
    /// seat; `None` if there is no such voter, or if the node is a member as it is.
    fn next_id(&self, node: NodeId, disk: DiskId) -> Option<NodeId> {
        let nodes = self.in_seat(node);
        let is_member =
            nodes.iter().any(|it| (it.0, it.1) == (node, disk) && it.2 != Standing::Removed);
        self.voter_in_seat(node).filter(|_| !is_member)?;
        Some(NodeId(nodes.last()?.0.0.checked_add(SEATS)?))
    }

    /// Returns what an empty node needs to know to replace the voter of its seat.
    pub fn offer(&self, node: NodeId, disk: DiskId) -> Offer {
        Offer {
            id: self.next_id(node, disk),
            refusal: self.last_refusal.borrow().get(&seat_of(node)).cloned(),
        }
    }

    /// Returns whether the table has forgotten this id, and so must count it as removed.
    pub fn has_forgotten(&self, node: NodeId) -> bool {
        let nodes = self.in_seat(node);
        nodes.iter().all(|it| it.0 != node) && nodes.iter().any(|it| it.0 > node)
    }

    /// Returns the known nodes of a seat, ascending; none without the key `rejoin`.
    fn in_seat(&self, node: NodeId) -> Vec<(NodeId, DiskId, Standing)> {
        let state = self.shard.state().borrow();
        let mut nodes: Vec<_> =
            state.members().nodes().map(|it| (it.entry.node, it.entry.disk, it.standing)).collect();
        if nodes.is_empty() {
            nodes.extend(self.record.members.iter().map(|it| (it.node, it.disk, Standing::Voter)));
        }
        nodes.retain(|it| self.peers.seats.are_used.get() && seat_of(it.0) == seat_of(node));
        nodes
    }

    fn voter_in_seat(&self, node: NodeId) -> Option<NodeId> {
        self.in_seat(node).iter().find(|it| it.2 == Standing::Voter).map(|it| it.0)
    }

    /// Handles the request of a node that the table does not know. It repeats its request. Any member
    /// does this, because the node's `peers` need not name the leader.
    pub(super) fn claim(self: &Rc<Self>, new: NodeId, disk: DiskId) {
        let old = self.voter_in_seat(new).filter(|_| self.next_id(new, disk) == Some(new));
        let Some(old) = old.filter(|_| self.claims.borrow_mut().insert(new)) else { return };
        let membership = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let refusal = membership.replace(old, new).await.err();
            let earlier = membership.last_refusal.borrow_mut().remove(&seat_of(new));
            if let Some(why) = refusal {
                if earlier.as_ref() != Some(&why) {
                    tracing::info!("node {new} cannot replace node {old} yet: {why}");
                }
                membership.last_refusal.borrow_mut().insert(seat_of(new), why);
            }
            membership.claims.borrow_mut().remove(&new);
        });
    }

    async fn replace(self: &Rc<Self>, old: NodeId, new: NodeId) -> Result<(), String> {
        // Without these two checks, a copy of a healthy node's configuration would evict that node.
        if self.shard.group().answers(old, VOTER_TIMEOUT).await {
            return Err(format!("node {old} still answers"));
        }
        let peer_addr = self.peers.address(old).unwrap_or_default();
        if self.peers.ask_at(new, &peer_addr, KIND_QUERY, &[], ASK_TIMEOUT).await.is_err() {
            return Err(format!(
                "it does not answer at {peer_addr}; at another address, it needs a new node-id and `join`"
            ));
        }
        if let Some(other) = self.operation().filter(|it| it.add != new) {
            let is_own =
                other.remove == old && other.add < new && seat_of(other.add) == seat_of(new);
            let attempts = (new.0 - old.0) / SEATS - 1;
            let patience = STALLED_AFTER * (1 << attempts.min(DOUBLINGS_MAX));
            let why = "another change of the members comes first; it is aborted if it stalls";
            self.last_refusal.borrow_mut().insert(seat_of(new), why.to_owned());
            if is_own || !self.becomes(patience, |now| now != Some(other)).await {
                tracing::warn!(
                    "node {new} must rejoin, so the stalled change of the members is aborted"
                );
                self.request(MemberChange::Abort { operation: other.operation }).await?;
                self.becomes(STALLED_AFTER, |now| {
                    now.is_none_or(|it| it.operation != other.operation)
                })
                .await;
            }
            // Much may have happened, so the node must ask again, unless it is first in line now.
            if self.operation().is_some() || self.shard.group().answers(old, VOTER_TIMEOUT).await {
                return Err(why.to_owned());
            }
        }
        let new = NewMember { node: new, peer_addr, client_addr: String::new() };
        self.request(MemberChange::Replace { old, new }).await
    }

    fn operation(&self) -> Option<MemberOperation> {
        self.shard.state().borrow().members().operation()
    }

    /// Returns whether the change that is under way meets a condition in time.
    async fn becomes(
        &self,
        time: Duration,
        is_so: impl Fn(Option<MemberOperation>) -> bool,
    ) -> bool {
        let wait = async {
            while !is_so(self.operation()) {
                E::Rt::sleep(LOOK_EVERY).await;
            }
        };
        within::<E, _>(time, wait).await.is_some()
    }

    /// Returns whether this node has yet to replace the voter of its seat, as far as it knows.
    pub fn is_rejoining(&self) -> bool {
        let me = self.peers.node();
        self.voter_in_seat(me).is_some_and(|voter| voter < me)
    }

    async fn request(self: &Rc<Self>, change: MemberChange) -> Result<(), String> {
        let (to, answer) = OneReply::pair();
        let timeout = 3 * ASK_TIMEOUT;
        self.change(
            MemberChangeRequest { change, timeout_ms: timeout.as_millis() as u32 },
            to,
            Origin::Client,
        );
        match within::<E, _>(timeout, answer).await {
            Some(Ok(Reply::Error(error))) => Err(error.message),
            _ => Ok(()),
        }
    }

    /// Shortens a long table, because each rejoin adds to it and a full one admits nobody.
    pub(super) async fn forget_if_long(&self, leadership: Leadership) {
        let is_long = {
            let state = self.shard.state().borrow();
            state.members().nodes().count() > self.table_len_usual && state.members().can_forget()
        };
        if is_long && self.peers.seats.are_used.get() {
            self.propose(leadership, MemberCommand::Forget).await;
        }
    }
}
