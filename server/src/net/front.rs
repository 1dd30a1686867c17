//! How a node answers clients: before it belongs to a cluster, as a member, after its removal, and
//! while it stops. Counts requests and refusals, and decides nothing else.

use std::cell::Cell;
use std::rc::Rc;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{
    FAST_FAILOVER, NodeAddress, OutcomeReply, RESTORED, Reply, ServerHello, TAKES_LABEL,
};
use leasehold_protocol::request::Request;
use leasehold_protocol::watch::WatchRequest;

use super::connection::{Asked, Front};
use super::router::Router;
use crate::admin::{CoreHandle, Counter, Distribution};
use crate::env::{Clock, Env};
use crate::health;
use crate::raft::Timings;
use crate::reply::ReplyTo;
use crate::shard::Origin;
use crate::watch::WatchName;

/// The front of a node that serves no clients, because it does not belong to a cluster yet or is
/// stopping.
pub struct ClosedFront {
    /// The node's cluster; `ClusterId::UNKNOWN` before the node's admission.
    pub cluster: ClusterId,
    /// Why clients are refused.
    pub code: ErrorCode,
    /// The same for people, if there is more to say.
    pub reason: Option<String>,
}

impl Front for ClosedFront {
    fn cluster(&self) -> ClusterId {
        self.cluster
    }

    fn hello(&self) -> Result<ServerHello, ErrorCode> {
        Err(self.code)
    }

    fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    fn request(&self, _request: Request, to: ReplyTo) {
        to.error(self.code, NodeId(0));
    }

    fn answered(&self, _reply: &Reply) {}
}

/// The front of a member of the cluster.
pub struct NodeFront<E: Env> {
    router: Rc<Router<E>>,
    record: Rc<BirthRecord>,
    metrics: CoreHandle,
    clock: E::Clock,
    timings: Timings,
    /// Whether the node was removed from the cluster. Then it only tells clients the addresses of
    /// the remaining members.
    removed: Cell<bool>,
}

impl<E: Env> NodeFront<E> {
    /// Creates the front of a member of this record's cluster.
    pub fn new(
        router: Rc<Router<E>>,
        record: Rc<BirthRecord>,
        metrics: CoreHandle,
        clock: E::Clock,
        timings: Timings,
    ) -> Rc<Self> {
        Rc::new(Self { router, record, metrics, clock, timings, removed: Cell::new(false) })
    }

    /// Marks the node as removed. Returns false if it already was.
    pub fn remove(&self) -> bool {
        !self.removed.replace(true)
    }

    /// Returns whether the node was removed.
    pub fn is_removed(&self) -> bool {
        self.removed.get()
    }
}

impl<E: Env> Front for NodeFront<E> {
    fn cluster(&self) -> ClusterId {
        self.record.cluster
    }

    fn hello(&self) -> Result<ServerHello, ErrorCode> {
        let address = |(node, client_addr)| NodeAddress { node, client_addr };
        let restored = if self.record.restored.is_some() { RESTORED } else { 0 };
        let fast = if self.timings.is_fast() { FAST_FAILOVER } else { 0 };
        Ok(ServerHello {
            version: 0,
            cluster: self.record.cluster,
            cluster_name: self.record.name.clone(),
            node: self.router.peers().node(),
            shards: self.record.shards,
            key_hash: self.record.key_hash,
            features: restored | fast | TAKES_LABEL,
            nodes: self.router.members().into_iter().map(address).collect(),
            leaders: self.router.leaders(),
            server_version: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }

    fn request(&self, request: Request, to: ReplyTo) {
        self.metrics.count(figures_of(&request).0);
        if self.removed.get() {
            return to.error(ErrorCode::NODE_REMOVED, NodeId(0));
        }
        match request {
            request if request.is_internal() => to.error(ErrorCode::INTERNAL_COMMAND, NodeId(0)),
            Request::Status(request) => self.router.status(request, to, Origin::Client),
            Request::Load(request) => self.router.load(request, to, Origin::Client),
            Request::Health => match self.metrics.health().published() {
                Some(published) => {
                    let has_old_rules = self.metrics.health().has_old_rules();
                    to.send(&Reply::Health(health::answer_client(
                        &published.diagnosis,
                        has_old_rules,
                    )));
                }
                None => to.error(ErrorCode::BUSY, NodeId(0)),
            },
            request => self.router.route(request, to, Origin::Client),
        }
    }

    fn watch(&self, request: WatchRequest, to: ReplyTo) -> Option<WatchName> {
        if self.removed.get() {
            to.error(ErrorCode::NODE_REMOVED, NodeId(0));
            return None;
        }
        self.router.watch(request, to)
    }

    fn unwatch(&self, shard: ShardId, name: WatchName) {
        self.router.unwatch(shard, name);
    }

    fn asked(&self, request: &Request) -> Option<Asked> {
        if matches!(request, Request::Watch(_) | Request::Unwatch(_)) {
            self.metrics.count(Counter::RequestOther);
            return None;
        }
        Some(Asked { kind: figures_of(request).1, at: self.clock.now() })
    }

    fn took(&self, asked: Asked) {
        self.metrics.record(asked.kind, self.clock.now().since(asked.at).as_nanos() as u64);
    }

    fn answered(&self, reply: &Reply) {
        match reply {
            Reply::Error(error) => self.metrics.count(match error.code.class() {
                ErrorClass::Retryable => Counter::ErrorRetryable,
                ErrorClass::NotApplied => Counter::ErrorNotApplied,
                ErrorClass::Unknown => Counter::ErrorUnknown,
            }),
            Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, .. }, .. }) => {
                self.metrics.count(refusal(*code));
            }
            _ => {}
        }
    }
}

/// Returns the counter of refusals with this code.
const fn refusal(code: ErrorCode) -> Counter {
    match code {
        ErrorCode::HELD => Counter::RefusedHeld,
        ErrorCode::ALREADY_HELD => Counter::RefusedAlreadyHeld,
        ErrorCode::DELAYED => Counter::RefusedDelayed,
        ErrorCode::NOT_OWNER => Counter::RefusedNotOwner,
        ErrorCode::LEASE_DEAD => Counter::RefusedLeaseDead,
        ErrorCode::QUEUE_FULL => Counter::RefusedQueueFull,
        ErrorCode::LEASE_FULL => Counter::RefusedLeaseFull,
        ErrorCode::LEASES_FULL => Counter::RefusedLeasesFull,
        _ => Counter::RefusedOther,
    }
}

/// Returns the metrics for a request: its counter and the distribution of its duration.
fn figures_of(request: &Request) -> (Counter, Distribution) {
    let other = (Counter::RequestOther, Distribution::TookOther);
    match request {
        Request::Command(request) => match &request.command {
            Command::Open { .. } => (Counter::RequestOpen, Distribution::TookOpen),
            Command::Acquire { .. } | Command::AcquireAll { .. } => {
                (Counter::RequestAcquire, Distribution::TookAcquire)
            }
            Command::Cancel { .. } => (Counter::RequestCancel, Distribution::TookCancel),
            Command::Release { .. } | Command::ReleaseAll { .. } | Command::ReleaseOwn { .. } => {
                (Counter::RequestRelease, Distribution::TookRelease)
            }
            Command::Close { .. } => (Counter::RequestClose, Distribution::TookClose),
            Command::ForceRelease { .. } => {
                (Counter::RequestForceRelease, Distribution::TookForceRelease)
            }
            _ => other,
        },
        // A client checks whether a slow node can still answer.
        Request::Renew(renew) if renew.items.is_empty() => {
            (Counter::RequestProbe, Distribution::TookProbe)
        }
        Request::Renew(_) => (Counter::RequestRenew, Distribution::TookRenew),
        Request::Get(_) => (Counter::RequestGet, Distribution::TookGet),
        Request::List(_) | Request::ListAhead(_) => (Counter::RequestList, Distribution::TookList),
        _ => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_counted_under_the_names_of_their_codes() {
        let mut named = 0;
        for code in ErrorCode::ALL {
            let counter = refusal(*code);
            if counter != Counter::RefusedOther {
                let label = Counter::TABLE[counter as usize].label;
                assert_eq!(label, format!("code=\"{}\"", code.name()));
                named += 1;
            }
        }
        let family = Counter::TABLE.iter().filter(|spec| spec.name == "leasehold_refusals_total");
        assert_eq!(named + 1, family.count(), "each has its code, and one is for all others");
    }
}
