//! Runs the cluster's birth over the peer connections of core 0.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::{BirthRecord, KIND_QUERY};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;
use rand::RngExt as _;

use super::Rt;
use super::host::{Directory as _, Host};
use super::setup::Setup;
use super::survey::Survey;
use crate::env::{Clock, Env};
use crate::error::NodeError;
use crate::identity::{
    Birth, BirthError, BirthTransport, FirstStart, Kept, Mint, RestorePlan, build_unix_ms, found,
    join,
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
        (setup.join || setup.me.node != setup.seat) && self.dir.borrow().restore().is_none()
    }

    /// Returns the cluster's record once this node may run its shards, or `NodeError::NewId`.
    pub(super) async fn run(
        &self,
        setup: &Setup,
        peers: Rc<Peers<H::Env>>,
    ) -> Result<BirthRecord, NodeError> {
        let earlier = self.dir.borrow().kept();
        peers.seats.kept.replace(earlier.clone());
        let others = Vec::from_iter(setup.peers.keys().copied().filter(|it| *it != setup.me.node));
        let asks = (setup.rejoin || setup.has_keep_dir) && self.dir.borrow().promise().is_none();
        let survey = asks.then(|| Survey::new(Rc::clone(&peers), others));
        let transport = PeerTransport { peers, survey, kept: RefCell::default() };
        let new_id = async {
            let Some(survey) = &transport.survey else { return pending().await };
            survey.until_new_id(setup.rejoin && self.dir.borrow().restore().is_none()).await
        };
        let born = Rt::<H>::select2(self.join(setup, &transport), self.found(setup, &transport));
        let record = match Rt::<H>::select2(born, new_id).await {
            Select2::First(Select2::First(record) | Select2::Second(record)) => record?,
            Select2::Second(node) => return Err(NodeError::NewId(node)),
        };
        // The editions of another cluster would outrank those of this one, and undo its revocations.
        let has_joined = self.dir.borrow().promise().is_some_and(|promise| promise.joined);
        if has_joined
            && earlier.as_ref().is_some_and(|earlier| earlier.cluster != record.cluster)
            && setup.enforcer.delete_copies().map_err(BirthError::from)?
        {
            return Err(NodeError::NewId(setup.me.node));
        }
        let of_peers =
            setup.peers.keys().filter_map(|node| transport.survey.as_ref()?.kept_by(*node));
        let kept =
            Kept::of(&record, setup.ttl_ms_max, &Vec::from_iter(of_peers.flatten().chain(earlier)));
        self.dir.borrow_mut().keep(kept.clone()).map_err(BirthError::from)?;
        transport.peers.seats.kept.replace(Some(kept));
        setup.first_start.iter().for_each(FirstStart::use_up);
        Ok(record)
    }

    /// Never returns if this node does not join.
    async fn join(
        &self,
        setup: &Setup,
        transport: &PeerTransport<H::Env>,
    ) -> Result<BirthRecord, BirthError> {
        if self.joins(setup) {
            let nodes: Vec<NodeId> = setup.peers.keys().copied().collect();
            match join(&self.birth, &self.dir, transport, &nodes).await {
                // The survey brings the next id.
                Err(BirthError::NotAdmitted { .. })
                    if setup.rejoin && setup.me.node != setup.seat => {}
                joined => return joined,
            }
        }
        pending().await
    }

    /// Never returns if this node founds no cluster.
    async fn found(
        &self,
        setup: &Setup,
        transport: &PeerTransport<H::Env>,
    ) -> Result<BirthRecord, BirthError> {
        // Judged at the start: no cluster can be born without this node while it waits for the others.
        let is_used = |file: &FirstStart| !file.is_valid(self.host.clock().wall_ms());
        let may_replace_lost = setup.first_start.as_ref().is_some_and(is_used);
        let wait = may_replace_lost.then(|| RestorePlan::after_unknown_cluster(setup.ttl_ms_max));
        match &transport.survey {
            _ if !self.joins(setup) => {}
            // A node that once joined is needed for the next birth.
            Some(survey) if setup.rejoin && setup.me.node == setup.seat => {
                survey.until_all_blank().await
            }
            _ if setup.rejoin && self.dir.borrow().promise().is_some() => {}
            _ => pending().await,
        }
        let mint = || {
            let (dir, earliest_ms) = (self.dir.borrow(), build_unix_ms());
            let kept = Vec::from_iter(
                transport.kept.borrow().values().flatten().cloned().chain(dir.kept()),
            );
            // With what was kept, the tokens rise whatever the clock says.
            let wall_ms =
                self.host.clock().wall_ms().max(if kept.is_empty() { 0 } else { earliest_ms });
            let after_kept = RestorePlan::after_kept(&kept, wall_ms, setup.ttl_ms_max);
            let kept_floor = after_kept.map_or(0, |it| it.token_floor);
            let raised =
                |it: RestorePlan| RestorePlan { token_floor: it.token_floor.max(kept_floor), ..it };
            Mint {
                cluster: ClusterId(Rt::<H>::thread_rng().random()),
                wall_ms,
                earliest_ms,
                token_floor: setup.token_floor,
                restore: dir.restore().map(raised).or(after_kept).or(wait),
            }
        };
        found(&self.birth, &self.dir, transport, mint).await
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

struct PeerTransport<E: Env> {
    peers: Rc<Peers<E>>,
    survey: Option<Survey<E>>,
    /// What each peer remembered when its answer to a query was passed on.
    kept: RefCell<BTreeMap<NodeId, Vec<Kept>>>,
}

impl<E: Env> BirthTransport for PeerTransport<E> {
    async fn ask(&self, node: NodeId, kind: u8, body: Vec<u8>) -> Option<Vec<u8>> {
        let answer = self.peers.call(node, Class::Forward, kind, &body, ASK_TIMEOUT).await.ok()?;
        // A founder does not count until it has said what it remembers.
        if let Some(survey) = self.survey.as_ref().filter(|_| kind == KIND_QUERY) {
            self.kept.borrow_mut().insert(node, survey.kept_by(node)?);
        }
        Some(answer)
    }

    async fn pause(&self, duration: Duration) {
        E::Rt::sleep(duration).await;
    }
}
