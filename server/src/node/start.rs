//! The one loop that asks the peers, lets `identity::decide` choose, and carries the choice out. It runs on
//! core 0. Once the shards run, it keeps the heritage up to date, and asks only while there is no leader.

mod legacy;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_protocol::birth::{BirthRecord, JoinAnswer, KIND_JOIN};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use openraft::AsyncRuntime;
use rand::RngExt as _;

use super::Rt;
use super::host::{Directory as _, Host};
use super::setup::Setup;
use super::wiring::Wiring;
use crate::admin::{Notes, Phase};
use crate::env::{Clock, Env, MonoTime};
use crate::error::NodeError;
use crate::identity::{
    BirthError, Decision, Facts, FileError, FirstStart, Heritage, Offer, Promise, Reason, Report,
    Stage, build_unix_ms, check_promise, decide,
};
use crate::member::Membership;
use crate::net::BirthService;
use crate::raft::Peers;
use crate::raft::peers::{Question, Statement};

/// Longest time for one request to one node.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds is an eighth of the time since the peers last changed, within these
/// limits. Each round costs a look-up and a handshake for each peer.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval at which a working node compares its heritage with the member table.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Time without a leader after which a member asks its peers. Elections are over sooner.
const ASK_AFTER: Duration = Duration::from_secs(2);

type Answers = BTreeMap<NodeId, Report>;

/// See the module.
pub(super) struct Start<H: Host> {
    host: Rc<H>,
    wiring: Arc<Wiring<H::Socket>>,
    peers: Rc<Peers<H::Env>>,
    pub(super) dir: H::Directory,
    /// What the directory and `keep-dir` have.
    promise: RefCell<Option<Promise>>,
    pub(super) heritage: RefCell<Heritage>,
    /// Why the last write to `keep-dir` has failed.
    fault: RefCell<Option<String>>,
    /// The longest TTL that a peer has announced.
    announced_ttl_ms: Cell<u32>,
    /// Judged at the start: no first cluster can be born without this node while it waits.
    is_first: bool,
    /// Why each silent peer was last logged.
    unreached: RefCell<BTreeMap<NodeId, String>>,
    /// Set once the shards run.
    pub(super) membership: OnceCell<Rc<Membership<H::Env>>>,
}

impl<H: Host> Start<H> {
    pub(super) fn new(
        host: Rc<H>,
        wiring: Arc<Wiring<H::Socket>>,
        peers: Rc<Peers<H::Env>>,
        dir: H::Directory,
    ) -> Result<Rc<Self>, BirthError> {
        let (setup, promise) = (&wiring.setup, dir.promise());
        promise.iter().try_for_each(|promise| check_promise(promise, &setup.me, &setup.plan))?;
        let is_first =
            setup.first_start.as_ref().is_none_or(|it| it.is_valid(host.clock().wall_ms()));
        let (promise, heritage) = (promise.into(), dir.heritage().into());
        let (fault, announced_ttl_ms, unreached, membership) = Default::default();
        Ok(Rc::new(Self {
            host,
            wiring,
            peers,
            dir,
            promise,
            heritage,
            fault,
            announced_ttl_ms,
            is_first,
            unreached,
            membership,
        }))
    }

    fn setup(&self) -> &Setup {
        &self.wiring.setup
    }

    /// Returns the promise when the shards may be opened. Called again, it returns only an error.
    pub(super) async fn run(&self) -> Result<Promise, NodeError> {
        let (clock, membership) = (self.host.clock(), self.membership.get());
        let [mut changed_at, mut waits_since, mut worked_at]: [MonoTime; 3] = [clock.now(); 3];
        let (mut earlier, mut asks) = (Answers::new(), false);
        loop {
            let wall_ms = clock.wall_ms();
            let answers = if asks { self.ask(&earlier).await } else { Answers::new() };
            let me = self.report(wall_ms);
            let facts = Facts {
                configured_id: self.setup().seat,
                me: &me,
                peers: &self.setup().peers,
                answers: &answers,
                is_first_start: self.is_first,
                waited: clock.now().since(waits_since),
                wall_ms,
                build_ms: build_unix_ms(),
                new_cluster: ClusterId(Rt::<H>::thread_rng().random()),
            };
            // Answers come at different times. What a directory was in two rounds, it was in between.
            let is_steady = answers
                .iter()
                .all(|(seat, now)| earlier.get(seat).is_some_and(|it| it.member == now.member));
            let stages = |all: &Answers| {
                all.values().map(|it| (it.stage.clone(), it.has_quorum)).collect::<Vec<_>>()
            };
            if !is_steady || stages(&answers) != stages(&earlier) {
                changed_at = clock.now();
            }
            let decision = if asks || me.is_member() { Some(decide(&facts)?) } else { None };
            let reason = match decision {
                Some(Decision::Run) if membership.is_none() => return self.begin(&facts).await,
                Some(Decision::Promise(..)) if !is_steady => None,
                // Nobody is missing who was not asked.
                Some(Decision::Wait(Reason::Missing(_))) if !asks && membership.is_some() => None,
                Some(decision) => self.carry_out(decision, &facts).await?,
                None => None,
            };
            if self.report(wall_ms).stage != me.stage
                || reason
                    .as_ref()
                    .is_some_and(|it| !matches!(it, Reason::Birth(_)) && me.stage == Stage::Empty)
            {
                waits_since = clock.now();
            }
            self.update_heritage().await;
            if reason.is_some() || membership.is_some() {
                self.publish(reason.as_ref(), answers.values().any(Report::is_member));
            }
            if membership.is_some() {
                H::Env::doze(if asks { PAUSE_MAX } else { LOOK_EVERY }).await;
            } else if reason.is_some() {
                Rt::<H>::sleep((clock.now().since(changed_at) / 8).clamp(PAUSE_MIN, PAUSE_MAX))
                    .await;
            }
            if membership.is_some_and(|it| it.has_quorum()) {
                worked_at = clock.now();
            }
            asks = match membership {
                Some(_) => {
                    clock.now().since(worked_at) >= ASK_AFTER
                        && self.setup().metrics.health().phase() == Phase::Running
                }
                None => reason.is_some() || !self.report(wall_ms).is_member(),
            };
            earlier = answers;
        }
    }

    /// Returns what the node waits for now, if anything.
    async fn carry_out(
        &self,
        decision: Decision,
        facts: &Facts<'_>,
    ) -> Result<Option<Reason>, NodeError> {
        match decision {
            Decision::Run => {}
            Decision::Wait(reason) => return Ok(Some(reason)),
            Decision::NewId(node) => return Err(NodeError::NewId(node)),
            Decision::FetchPolicy(peer) => {
                let address = &self.addresses(facts.answers)[&peer];
                let before = self.setup().enforcer.edition();
                if let Ok(Statement::Policy(bytes)) =
                    self.peers.inquire(peer, address, Question::Policy).await
                {
                    self.inherit_policy(bytes).await?;
                }
                return Ok(
                    (self.setup().enforcer.edition() == before).then(|| Reason::Birth(vec![peer]))
                );
            }
            Decision::Promise(record, heritage) => {
                // A first start has no earlier birth to outrank.
                let heritage = record.is_restored().then_some(heritage);
                self.save(heritage, Promise { record, founded: false, joined: false }).await?;
            }
            Decision::Bootstrap(record, heritage) => {
                self.save(Some(heritage), Promise { record, founded: true, joined: false }).await?;
            }
            Decision::Join(reason) => {
                let Some(record) = self.ask_for_admission(facts.answers).await? else {
                    return Ok(Some(reason));
                };
                let (own, new) = (&facts.me.heritage, facts.heritage_as_newcomer(&record));
                // Only peers of an earlier release leave a node with the policy of another cluster.
                if own.is_known() && own.cluster != record.cluster && own.policy > new.policy {
                    self.inherit_policy(Vec::new()).await?;
                }
                // A node returns to its own cluster even if `keep-dir` is full.
                let is_new =
                    own.cluster != record.cluster || own.ttl_ms < self.setup().start.ttl_ms_max;
                self.save(is_new.then_some(new), Promise { record, founded: true, joined: true })
                    .await?;
            }
        }
        Ok(None)
    }

    /// Completes the heritage of a member, which an earlier release or other settings may have left.
    async fn begin(&self, facts: &Facts<'_>) -> Result<Promise, NodeError> {
        let (promise, stored) = (
            self.promise.borrow().clone().expect("it is a member"),
            self.heritage.borrow().clone(),
        );
        let ttl_ms = stored.ttl_ms.max(self.setup().start.ttl_ms_max);
        let needed = if stored.cluster == promise.record.cluster {
            Heritage { ttl_ms, ..stored.clone() }
        } else {
            facts.heritage_as_newcomer(&promise.record)
        };
        if needed != stored {
            self.keep(needed).await.map_err(BirthError::from)?;
        }
        self.setup().first_start.iter().for_each(FirstStart::use_up);
        self.publish(None, true);
        Ok(promise)
    }

    /// Makes a promise, unless its heritage cannot be stored. The next decision deals with that.
    async fn save(&self, heritage: Option<Heritage>, promise: Promise) -> Result<(), BirthError> {
        if let Some(heritage) = heritage
            && let Err(error) = self.keep(heritage).await
        {
            return if self.setup().start.has_keep_dir { Ok(()) } else { Err(error.into()) };
        }
        self.dir.save(&promise)?;
        self.promise.replace(Some(promise));
        Ok(())
    }

    async fn keep(&self, heritage: Heritage) -> Result<(), FileError> {
        // A disk that hangs is a fault too, so that the other founders go on.
        let hangs = async {
            Rt::<H>::sleep(crate::identity::PATIENCE).await;
            self.fault.replace(Some("a write does not end".to_owned()));
            std::future::pending::<Result<(), FileError>>().await
        };
        let (stored, _) = futures_util::future::select(
            Box::pin(self.dir.keep(heritage.clone())),
            Box::pin(hangs),
        )
        .await
        .factor_first();
        self.fault.replace(stored.as_ref().err().map(ToString::to_string));
        stored.map(|()| drop(self.heritage.replace(heritage)))
    }

    async fn inherit_policy(&self, bytes: Vec<u8>) -> Result<(), NodeError> {
        let enforcer = self.setup().enforcer.clone();
        match H::Env::offload(move || enforcer.inherit(&bytes)).await {
            Ok(true) => return Err(NodeError::NewPolicy),
            Ok(false) => {}
            Err(error) => drop(self.fault.replace(Some(error.to_string()))),
        }
        Ok(())
    }

    /// Stores what the node has learnt since, and tries a failed `keep-dir` again.
    async fn update_heritage(&self) {
        let mut new = self.heritage.borrow().clone();
        if new.is_known() || self.promise.borrow().is_some() {
            new.ttl_ms = new.ttl_ms.max(self.announced_ttl_ms.take());
        }
        if let Some(membership) = self.membership.get() {
            // While a node catches up, its table can be older than one that it has vouched for.
            let is_newer = |version| {
                new.roster
                    .as_ref()
                    .map_or_else(|| membership.is_current(), |it| it.version < version)
            };
            new.roster =
                membership.roster().filter(|it| is_newer(it.version)).or(new.roster.clone());
            if membership.grants() {
                new.quarantine_ms = 0;
            }
        }
        if new != *self.heritage.borrow() || self.fault.borrow().is_some() {
            let _shown_as_fault = self.keep(new).await;
        }
    }

    /// Returns the other nodes in `peers`, and the members that anybody remembers.
    fn addresses(&self, answers: &Answers) -> BTreeMap<NodeId, String> {
        let roster = self.heritage.borrow().merge(answers.values().map(|it| &it.heritage)).roster;
        let mut all: BTreeMap<_, _> =
            answers.iter().map(|(seat, it)| (*seat, it.member.peer_addr.clone())).collect();
        all.extend(roster.iter().flat_map(|it| it.lists().flatten().cloned()));
        all.extend(self.setup().peers.clone());
        all.remove(&self.setup().seat);
        all
    }

    async fn ask(&self, earlier: &Answers) -> Answers {
        let Setup { me, start, .. } = self.setup();
        let question = Question::Start(
            (me.node, me.disk),
            if start.has_keep_dir { start.ttl_ms_max } else { 0 },
        );
        let ask = async |(seat, address): (NodeId, String)| {
            let report = match self.peers.inquire(seat, &address, question).await {
                Ok(Statement::Start(report)) => *report,
                Ok(Statement::Seat(answer)) => self.complete_report(seat, &address, answer).await?,
                Ok(_) => return None,
                Err(why) => {
                    let earlier = self.unreached.borrow_mut().insert(seat, why.clone());
                    if earlier.as_ref() != Some(&why) && self.membership.get().is_none() {
                        tracing::warn!(peer = seat.0, "not reached: {address}: {why}");
                    }
                    return None;
                }
            };
            report.record().is_none_or(BirthRecord::is_well_formed).then_some((seat, report))
        };
        join_all(self.addresses(earlier).into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn ask_for_admission(
        &self,
        answers: &Answers,
    ) -> Result<Option<BirthRecord>, BirthError> {
        let (Setup { me, seat, plan, .. }, addresses) = (self.setup(), self.addresses(answers));
        let ask = async |(peer, _): (&NodeId, &Report)| {
            let answer = self
                .peers
                .ask_at(*peer, &addresses[peer], KIND_JOIN, &codec::encode(me), ASK_TIMEOUT)
                .await;
            Some((*peer, codec::decode::<JoinAnswer>(&answer.ok()?.0).ok()?))
        };
        for (by, answer) in join_all(answers.iter().filter(|it| it.1.is_member()).map(ask))
            .await
            .into_iter()
            .flatten()
        {
            match answer {
                // A node that rejoins is offered the next id instead.
                JoinAnswer::Refused(code) if me.node == *seat => {
                    return Err(BirthError::NotAdmitted { by, code });
                }
                JoinAnswer::Admitted(record) if record.is_well_formed() => {
                    let promise = Promise { record, founded: true, joined: true };
                    return Ok(check_promise(&promise, me, plan).ok().map(|()| promise.record));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    fn report(&self, wall_ms: u64) -> Report {
        let Setup { me, plan, start, enforcer, .. } = self.setup();
        let stage = match self.promise.borrow().clone() {
            None => Stage::Empty,
            Some(Promise { record, founded: false, .. }) => Stage::Promised(record),
            Some(Promise { record, .. }) => Stage::Member(Some(record)),
        };
        Report {
            member: me.clone(),
            plan: plan.clone(),
            settings: Some(*start),
            has_consent: !matches!(stage, Stage::Member(_)) && self.dir.has_consent(),
            stage,
            lacks_vote: matches!(
                self.setup().metrics.health().phase(),
                Phase::Removed | Phase::RolledBack
            ) || self.membership.get().is_some_and(|it| it.is_rejoining()),
            has_quorum: self.membership.get().is_some_and(|it| it.has_quorum()),
            heritage: Heritage {
                policy: enforcer.edition(),
                ..self.heritage.borrow().as_of(wall_ms, build_unix_ms())
            },
            fault: self.fault.borrow().clone(),
            offer: Offer::default(),
        }
    }

    /// Shows the reason in the log, and through `Notes` in `status`, `/readyz` and `doctor`.
    fn publish(&self, reason: Option<&Reason>, has_members: bool) {
        let Setup { metrics, start, peers, enforcer, .. } = self.setup();
        let fault = self.fault.borrow().clone().or_else(|| enforcer.fault());
        let mut risks = Vec::from_iter(
            fault.map(|why| format!("cannot store what a later cluster needs: {why}")),
        );
        if let Some(roster) = self.heritage.borrow().roster.as_ref().filter(|it| it.next.is_empty())
            && !start.has_keep_dir
            && (!start.join || start.rejoin)
            && !roster.voters.iter().map(|it| &it.0).eq(peers.keys())
        {
            risks.push("has other peers than the members, and could found a second cluster if it lost its data; update peers".to_owned());
        }
        let (health, text) = (metrics.health(), reason.map(ToString::to_string));
        match reason.filter(|_| health.notes().reason != text) {
            Some(reason @ (Reason::Birth(_) | Reason::Admission | Reason::Rejoin(None))) => {
                tracing::info!("{reason}");
            }
            Some(reason @ Reason::Outside) => tracing::error!("{reason}"),
            Some(reason) => tracing::warn!("{reason}"),
            None => {}
        }
        if reason.is_some() && (has_members || start.join) && health.phase() == Phase::Starting {
            health.enter(Phase::WaitingForAdmission);
        }
        health.set_notes(Notes { reason: text, risks });
    }
}

impl<H: Host> BirthService for Start<H> {
    fn serve(&self, kind: u8, body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        self.serve_birth(kind, body)
    }

    fn statement(&self, question: &Question) -> Option<Statement> {
        let &Question::Start((node, disk), ttl_ms) = question else {
            return Some(Statement::Policy(self.setup().enforcer.export()));
        };
        self.announced_ttl_ms
            .update(|longest| longest.max(ttl_ms.min(leasehold_protocol::limits::TTL_MS_MAX)));
        let offer = self.membership.get().map(|it| it.offer(node, disk)).unwrap_or_default();
        Some(Statement::Start(Box::new(Report {
            offer,
            ..self.report(self.host.clock().wall_ms())
        })))
    }
}
