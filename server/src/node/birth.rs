//! Runs the cluster's birth over the peer connections of core 0.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use openraft::AsyncRuntime;
use rand::RngExt as _;

use super::Rt;
use super::host::{Directory as _, Host};
use super::setup::Setup;
use crate::env::{Clock, Env};
use crate::error::NodeError;
use crate::identity::{
    Birth, BirthError, BirthTransport, FirstStart, Mint, RestorePlan, build_unix_ms, found, join,
};
use crate::net::BirthService;
use crate::raft::{Class, Peers};

/// Longest time for one request to one node.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The state machine of the birth and the data directory that stores its promise. Shared with the
/// service that answers peers.
pub(super) struct Founding<H: Host> {
    host: Rc<H>,
    /// The state machine.
    pub(super) birth: RefCell<Birth>,
    /// The data directory.
    pub(super) dir: RefCell<H::Directory>,
}

impl<H: Host> Founding<H> {
    /// Creates the birth of this node from its configuration and its stored promise.
    pub(super) fn new(
        host: Rc<H>,
        setup: &Setup,
        dir: H::Directory,
    ) -> Result<Rc<Self>, BirthError> {
        let birth = Birth::new(setup.me.clone(), setup.plan.clone(), dir.promise())?;
        let restores = dir.restore().is_some() && dir.promise().is_none();
        if restores && !birth.initialises() {
            return Err(BirthError::NotLowest(setup.me.node));
        }
        Ok(Rc::new(Self { host, birth: RefCell::new(birth), dir: RefCell::new(dir) }))
    }

    /// Returns whether this node waits to be admitted to a cluster. A restored directory founds one, also
    /// if its node had joined the lost cluster.
    pub(super) fn joins(&self, setup: &Setup) -> bool {
        setup.join && self.dir.borrow().restore().is_none()
    }

    /// Returns the cluster's record once this node may run its shards.
    pub(super) async fn run(
        &self,
        setup: &Setup,
        peers: Rc<Peers<H::Env>>,
    ) -> Result<BirthRecord, NodeError> {
        // Judged at the start: no cluster can be born without this node while it waits for the others.
        let is_used = |file: &FirstStart| !file.is_valid(self.host.clock().wall_ms());
        let may_replace_lost = setup.first_start.as_ref().is_some_and(is_used);
        let wait = may_replace_lost.then(|| RestorePlan::after_unknown_cluster(setup.ttl_ms_max));
        let restore = self.dir.borrow().restore().or(wait);
        let mint = || Mint {
            cluster: ClusterId(Rt::<H>::thread_rng().random()),
            wall_ms: self.host.clock().wall_ms(),
            earliest_ms: build_unix_ms(),
            token_floor: setup.token_floor,
            restore,
        };
        let transport = PeerTransport(peers);
        let record = if self.joins(setup) {
            let nodes: Vec<NodeId> = setup.peers.keys().copied().collect();
            join(&self.birth, &self.dir, &transport, &nodes).await?
        } else {
            found(&self.birth, &self.dir, &transport, mint).await?
        };
        setup.first_start.iter().for_each(FirstStart::use_up);
        Ok(record)
    }
}

impl<H: Host> BirthService for Founding<H> {
    fn serve(&self, kind: u8, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        let mut dir = self.dir.borrow_mut();
        let served = self.birth.borrow_mut().serve(kind, body, &mut *dir);
        served.unwrap_or_else(|error| {
            // The promise may or may not be on disk; only a restart can find out.
            self.host.exit(error.exit(), &format_args!("birth: {error}"));
            Err(ErrorCode::NOT_READY)
        })
    }
}

struct PeerTransport<E: Env>(Rc<Peers<E>>);

impl<E: Env> BirthTransport for PeerTransport<E> {
    async fn ask(&self, node: NodeId, kind: u8, body: Vec<u8>) -> Option<Vec<u8>> {
        self.0.call(node, Class::Forward, kind, &body, ASK_TIMEOUT).await.ok()
    }

    async fn pause(&self, duration: Duration) {
        E::Rt::sleep(duration).await;
    }
}
