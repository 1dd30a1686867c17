//! The failure detector. It decides when to suspect a node, to probe, to hedge and to leave, and when to open a
//! connection that no request waits for. It reads the nodes and the connections, and returns `Action`s. Requests
//! choose their own routes and pauses, by its findings (`route`, `retry`).
//!
//! | Signal | The node becomes | Action | In |
//! |---|---|---|---|
//! | a connection with open requests is quiet | | ping it | `silence` |
//! | a request has no answer after the hedge delay; or a ping, where requests are queued | *doubted* | probe it | `search` |
//! | a doubted node serves an earlier request | | give the probe more time | |
//! | the probe has no answer either, or fails | *suspect* | probe the others in turn, and connect to further ones | |
//! | another node then serves | | hedge: copy requests and move streams to that node | |
//! | a suspect serves, or its time is over | *healthy* | | `health` |
//! | an attempt times out, or the node says that it cannot serve | *suspect* | retry at the best other node | |
//! | a ping or a handshake times out, or a connection in use breaks | *down* | close; connect after a growing pause | |
//! | it refuses the handshake for good, or is no member | *excluded* | ask it last, and never probe it | |
//! | a keepalive fails repeatedly | | connect to a further node | `dial` |
//! | only one node is connected | | open a spare connection, unless there is a storm | |
//! | a third node's connection is so idle that it needs a ping | | close it, unless that node leads | |
//! | a request had to take a detour, or a connection that two lanes share has bulk traffic | | open the missing connection; in a storm, only if the traffic is heavy | |
//! | a keepalive has a third of its TTL left, and has not reached its host | | connect anew to each silent node in turn, ever more often | `urgent_renewals` |
//!
//! A *storm* follows the loss of a node, which thousands of clients notice at once. Their handshakes would
//! delay the election and each other's keepalives, so for a random time each opens only what it must.
//!
//! Invariant: every state expires. Ten seconds after the last fault, the next one is handled as fast as by a
//! new client.

mod dial;
mod health;
mod rtt;
mod search;
mod silence;
mod urgent_renewals;

use std::collections::{BTreeMap, VecDeque};

use leasehold_protocol::ids::ShardId;

use self::dial::Storm;
use self::health::Health;
pub(super) use self::health::Standing;
use self::rtt::RttEstimator;
use self::search::Search;
pub(super) use self::urgent_renewals::Urgency;
use super::conn::Lane;
use super::conns::Conns;
use super::nodes::{Nodes, Target};
use super::{ConnId, Timing};
use crate::clock::BootTime;
use crate::core::rng::Rng;

/// What a request needs of a node. A node may fail at one of these, and not at the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    /// A way to the shard's leader and its majority.
    Shard(ShardId),
    /// A current copy of the shard, and room for a stream.
    Stream(ShardId),
    /// Only the node itself.
    Node,
}

/// What the transport must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ping(ConnId),
    /// Report the shards of this connection's requests as `late`.
    ReportLate(ConnId),
    Probe {
        shard: ShardId,
        conn: ConnId,
    },
    /// Give this connection's node what is stuck at others.
    Hedge {
        shard: ShardId,
        conn: ConnId,
    },
    Connect {
        target: Target,
        lane: Lane,
    },
    /// Open a connection for keepalives, even if the address has one.
    Redial(Target),
    Close {
        conn: ConnId,
        why: &'static str,
    },
    /// Drop the hint that this node leads the shard, or any shard.
    ForgetLeader {
        target: Target,
        shard: Option<ShardId>,
    },
}

/// What the detector sees when it gets a signal.
pub(super) struct Context<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) conns: &'a Conns,
    pub(super) now: BootTime,
    pub(super) rng: &'a mut Rng,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Detector {
    timing: Timing,
    pub(super) rtt: RttEstimator,
    /// Only of the addresses against which something speaks.
    health: BTreeMap<Target, Health>,
    searches: BTreeMap<ShardId, Search>,
    storm: Storm,
    /// When to check next whether a spare connection is needed.
    spare_at: BootTime,
    /// When a keepalive in a hurry could last open a connection, and to which address one did.
    hurried_at: BootTime,
    redialled: Option<Target>,
    actions: VecDeque<Action>,
}

impl Detector {
    pub(super) const fn new(timing: Timing) -> Self {
        Self {
            timing,
            rtt: RttEstimator::new(),
            health: BTreeMap::new(),
            searches: BTreeMap::new(),
            storm: Storm::NONE,
            spare_at: BootTime::NEVER,
            hurried_at: BootTime(0),
            redialled: None,
            actions: VecDeque::new(),
        }
    }

    pub(super) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn next_deadline(&self) -> BootTime {
        self.searches.values().map(Search::due).fold(self.spare_at, BootTime::min)
    }

    /// Does one thing that is due. Its actions may change what the next one sees.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        if let Some((&shard, _)) =
            self.searches.iter().find(|(_, search)| search.due() <= context.now)
        {
            self.search_due(context, shard);
        } else if self.spare_at <= context.now {
            self.spare_due(context);
        }
    }

    /// Whether an answer from this address could change anything. Most answers need no signal.
    #[inline]
    pub(super) fn awaits_news(&self, target: Target) -> bool {
        !self.searches.is_empty() || self.health.contains_key(&target)
    }

    /// Returns the addresses of nodes other than that at `than`, in turn from the one behind `after`.
    fn others(
        &self,
        nodes: &Nodes,
        after: Target,
        than: Target,
    ) -> impl Iterator<Item = Target> + Clone {
        nodes.after(after).filter(move |target| {
            !self.is_excluded(nodes, *target) && !nodes.is_same_node(*target, than)
        })
    }

    /// Returns the nodes that could be asked instead of this one.
    pub(super) fn alternatives(
        &self,
        nodes: &Nodes,
        target: Target,
    ) -> impl Iterator<Item = Target> + Clone {
        self.others(nodes, target, target)
    }
}
