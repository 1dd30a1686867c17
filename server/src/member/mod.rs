//! The cluster's membership as a whole: accepts requests for changes and carries them out.
//!
//! Each node has one `Membership`, on the core of shard 0, whose state holds the member table. At
//! the leader of shard 0 it starts operations (`change`) and drives the one in progress over all
//! shards (`driver`); a new leader continues from the table. On every node it follows the table, so
//! that removed nodes are refused. It never changes a Raft group itself (`shard::member` does) and
//! stores nothing that the table does not contain. Invariant: an operation ends only when every
//! shard has reached its goal.
//!
//! openraft changes one Raft group at a time, but an operator changes all shards. Done by hand, the shards
//! would differ until somebody noticed. So one operation at a time changes them all. A second one is refused,
//! and a repeated request joins the first. Its phases are:
//!
//! - *learn*: a new node receives every shard's log.
//! - *vote*: each shard changes its voters.
//! - *undo*, after an abort: each shard returns to its former voters, once a majority of them answers and has
//!   the log. A shard that has already changed admits the outgoing node as a learner, and changes again. That
//!   node keeps its groups, and is not told of its removal, until the operation is over.
//!
//! An abort is possible even in *vote*. Otherwise a new node that dies before it votes everywhere would block
//! all further changes. An aborted operation is never resumed, and the new node's id is used up.
//!
//! A joining node must identify itself before the operation begins, and never founds a group. It learns the
//! cluster's identity once the table has its id and data directory. A node without a vote in shard 0 regularly
//! asks the members that it knows. If one answers `node_removed`, it marks its data directory, sends clients to
//! the other nodes, and never starts again.
//!
//! After the bootstrap, `peers` only says where to look for the others. Growing from one node to two has an
//! unavoidable moment in which both are needed, even for an undo. A cluster without a majority cannot change
//! its members. It needs a forced recovery, or a new bootstrap once all its nodes are empty.

mod change;
mod driver;
mod rejoin;
mod roster;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use leasehold_protocol::birth::{BirthMember, BirthRecord, JoinAnswer};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::Standing;
use leasehold_protocol::peer::MemberEntry;
use leasehold_protocol::request::Request;

use crate::env::Env;
use crate::env::channels::Notify;
use crate::raft::Peers;
use crate::reply::ReplyTo;
use crate::shard::Shard;

/// See the module.
pub struct Membership<E: Env> {
    shard: Rc<Shard<E>>,
    /// Sends a request to the leader of its shard.
    route: Box<dyn Fn(Request, ReplyTo)>,
    peers: Rc<Peers<E>>,
    record: Rc<BirthRecord>,
    /// The version of the table that was last passed to `peers`.
    followed: Cell<u64>,
    /// The nodes of that table.
    standings: RefCell<BTreeMap<NodeId, Standing>>,
    /// Notified when an operation may have begun.
    begun: Notify,
    /// The empty nodes whose claims to a seat are being checked.
    claims: RefCell<BTreeSet<NodeId>>,
    /// Why the last claim to each seat was refused. A claim is repeated often, and logged once.
    last_refusal: RefCell<BTreeMap<NodeId, String>>,
    /// See `Limits::table_len_usual`.
    table_len_usual: usize,
}

impl<E: Env> Membership<E> {
    /// Creates the membership of the cluster of `record`, over shard 0 of this node.
    pub fn new(
        shard: Rc<Shard<E>>,
        route: impl Fn(Request, ReplyTo) + 'static,
        peers: Rc<Peers<E>>,
        record: Rc<BirthRecord>,
        table_len_usual: usize,
    ) -> Rc<Self> {
        let (claims, last_refusal) = Default::default();
        let route = Box::new(route);
        let (followed, standings, begun) = (Cell::new(0), RefCell::default(), Notify::new());
        Rc::new(Self {
            shard,
            route,
            peers,
            record,
            followed,
            standings,
            begun,
            claims,
            last_refusal,
            table_len_usual,
        })
    }

    /// Answers a node that asks to be admitted: with the cluster's record, once an operation adds
    /// the node.
    pub fn admit(self: &Rc<Self>, node: &BirthMember) -> JoinAnswer {
        let state = self.shard.state().borrow();
        let members = state.members();
        let Some(known) = members.node(node.node) else {
            self.claim(node.node, node.disk);
            return JoinAnswer::Unknown;
        };
        if known.entry.disk != node.disk {
            return JoinAnswer::Refused(ErrorCode::NODE_ID_USED);
        }
        if known.standing == Standing::Removed {
            return JoinAnswer::Refused(ErrorCode::NODE_REMOVED);
        }
        let present = members.nodes().filter(|info| info.standing != Standing::Removed);
        let members = present.map(|info| founder(&info.entry)).collect();
        JoinAnswer::Admitted(BirthRecord { members, ..(*self.record).clone() })
    }

    /// Passes the present and the removed members to `peers` if the table has changed, and logs what
    /// has changed since this node knows the table.
    fn follow(&self) {
        let state = self.shard.state().borrow();
        let members = state.members();
        let former = self.followed.replace(members.version());
        if former == members.version() {
            return;
        }
        for info in members.nodes() {
            let (node, standing) = (info.entry.node, info.standing);
            let known = self.standings.borrow_mut().insert(node, standing);
            if former > 0 && known != Some(standing) {
                tracing::info!(node = node.0, "{}", change_to(standing));
            }
            if info.standing == Standing::Removed {
                self.peers.set_removed(info.entry.node, info.entry.disk);
            } else {
                self.peers.set_disk(info.entry.node, info.entry.disk);
            }
        }
    }

    /// Returns the other nodes that are or will be members, according to the table.
    fn others(&self) -> Vec<NodeId> {
        let state = self.shard.state().borrow();
        let present = state.members().nodes().filter(|info| info.standing != Standing::Removed);
        let present = present.map(|info| info.entry.node);
        present.filter(|node| *node != self.peers.node()).collect()
    }

    /// Returns the voters, according to the table.
    fn voters(&self) -> Vec<NodeId> {
        let state = self.shard.state().borrow();
        let votes = state.members().nodes().filter(|info| info.standing == Standing::Voter);
        votes.map(|info| info.entry.node).collect()
    }
}

fn change_to(standing: Standing) -> &'static str {
    match standing {
        Standing::Joining => "the node joins the cluster: it receives the log, and then its vote",
        Standing::Voter => "the node is a member of the cluster now",
        Standing::Removed => "the node was removed from the cluster",
    }
}

fn founder(entry: &MemberEntry) -> BirthMember {
    BirthMember {
        node: entry.node,
        disk: entry.disk,
        peer_addr: entry.peer_addr.clone(),
        client_addr: entry.client_addr.clone(),
    }
}
