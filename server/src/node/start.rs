//! The one loop that asks the peers, lets `identity::decide` choose, and carries the choice out. It runs on
//! core 0. Once the shards run, it keeps the heritage up to date, and asks only while something is wrong.

mod ask;
mod keep;
mod report;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{ClusterId, NodeId};
use openraft::AsyncRuntime;
use rand::RngExt as _;

use super::Rt;
use super::host::{Directory as _, Host};
use super::setup::Setup;
use super::wiring::Wiring;
use crate::admin::Phase;
use crate::env::{Clock, Env, MonoTime};
use crate::error::NodeError;
use crate::identity::{
    BirthError, Decision, Facts, Heritage, Promise, Reason, Report, Stage, build_unix_ms,
    check_promise, decide,
};
use crate::member::Membership;
use crate::raft::Peers;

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

/// The peers' reports, by configured id.
type Answers = BTreeMap<NodeId, Report>;

/// What a node knows about the cluster to which it belongs, or for which it looks.
pub(super) struct Start<H: Host> {
    host: Rc<H>,
    wiring: Arc<Wiring<H::Socket>>,
    peers: Rc<Peers<H::Env>>,
    pub(super) dir: H::Directory,
    /// What the directory and `keep-dir` have.
    promise: RefCell<Option<Promise>>,
    pub(super) heritage: RefCell<Heritage>,
    /// See `Loaded::needs_storing`.
    needs_storing: Cell<bool>,
    /// Why the last write to `keep-dir` has failed.
    fault: RefCell<Option<String>>,
    /// The longest TTL that a peer has announced.
    announced_ttl_ms: Cell<u32>,
    is_rejoin_aborted: Cell<bool>,
    /// Whether the directory was marked as superseded before this start.
    is_retired: bool,
    /// Why each silent peer was last logged.
    unreached: RefCell<BTreeMap<NodeId, String>>,
    /// Set once the shards run.
    pub(super) membership: OnceCell<Rc<Membership<H::Env>>>,
}

/// What one round of the loop leaves for the next.
struct Rounds {
    /// Whether the next round asks the peers. A member starts without asking.
    asks: bool,
    earlier_answers: Answers,
    peers_changed_at: MonoTime,
    /// Since when the node has been waiting for the same bootstrap.
    waits_since: MonoTime,
    /// When a running node last had no reason to ask.
    worked_at: MonoTime,
}

impl<H: Host> Start<H> {
    pub(super) fn new(
        host: Rc<H>,
        wiring: Arc<Wiring<H::Socket>>,
        peers: Rc<Peers<H::Env>>,
        dir: H::Directory,
    ) -> Result<Rc<Self>, BirthError> {
        let setup = &wiring.setup;
        let promise = dir.promise();
        if let Some(promise) = &promise {
            check_promise(promise, &setup.me, &setup.plan)?;
        }
        let loaded = dir.heritage();
        let is_retired = dir.is_superseded()?;
        Ok(Rc::new(Self {
            host,
            wiring,
            peers,
            dir,
            promise: RefCell::new(promise),
            heritage: RefCell::new(loaded.heritage),
            needs_storing: Cell::new(loaded.needs_storing),
            fault: RefCell::new(None),
            announced_ttl_ms: Cell::new(0),
            is_rejoin_aborted: Cell::new(false),
            is_retired,
            unreached: RefCell::default(),
            membership: OnceCell::new(),
        }))
    }

    fn setup(&self) -> &Setup {
        &self.wiring.setup
    }

    pub(super) fn is_rejoining(&self) -> bool {
        self.membership.get().is_some_and(|membership| membership.is_rejoining())
    }

    /// Passes on to the next decision that the cluster has removed this node during its rejoin.
    pub(super) fn note_aborted_rejoin(&self) {
        if !self.is_rejoin_aborted.get() {
            tracing::warn!("the rejoin of this node was aborted, so it begins again");
            self.is_rejoin_aborted.set(true);
        }
    }

    /// Returns the promise when the shards may be opened. Called again, it returns only an error.
    pub(super) async fn run(&self) -> Result<Promise, NodeError> {
        let clock = self.host.clock();
        let is_running = self.membership.get().is_some();
        let mut rounds = Rounds {
            asks: false,
            earlier_answers: Answers::new(),
            peers_changed_at: clock.now(),
            waits_since: clock.now(),
            worked_at: clock.now(),
        };
        loop {
            let wall_ms = clock.wall_ms();
            let answers =
                if rounds.asks { self.ask(&rounds.earlier_answers).await } else { Answers::new() };
            let me = self.report(wall_ms);
            let facts = Facts {
                configured_id: self.setup().seat,
                me: &me,
                peers: &self.setup().peers,
                answers: &answers,
                earlier_answers: &rounds.earlier_answers,
                is_rejoin_aborted: self.is_rejoin_aborted.get(),
                is_retired: self.is_retired,
                is_disposable: self.setup().is_disposable,
                has_permissions: self.setup().has_permissions,
                waited: clock.now().since(rounds.waits_since),
                wall_ms,
                build_ms: build_unix_ms(),
                new_cluster: ClusterId(Rt::<H>::thread_rng().random()),
            };
            if have_peers_changed(&facts) {
                rounds.peers_changed_at = clock.now();
            }
            let has_seen_quorum = facts.sees_working_cluster();
            // The operator's word that the old cluster is gone has turned out wrong.
            if has_seen_quorum && me.has_consent {
                self.dir.withdraw_consent().map_err(BirthError::from)?;
            }
            let can_decide = rounds.asks || me.is_member();
            let decision = if can_decide { decide(&facts)? } else { Decision::AskAgain };
            let reason = match decision {
                Decision::Run if !is_running => return self.begin(&facts).await,
                // Neither "no leader" nor a remedy for a lost majority may invite starting more old nodes.
                Decision::Run | Decision::Wait(Reason::Missing(_))
                    if let Some(reason) = facts.other_cluster() =>
                {
                    Some(reason)
                }
                // Nobody is missing who was not asked.
                Decision::Wait(Reason::Missing(_)) if is_running && !rounds.asks => None,
                // It has run because new nodes were waiting to join.
                Decision::Wait(Reason::OtherPeers { .. }) if is_running => None,
                decision => self.carry_out(decision, &facts).await?,
            };
            let has_moved_on = self.report(wall_ms).stage != me.stage;
            let waits_for_more = reason.as_ref().is_some_and(|reason| !reason.is_bootstrap());
            if has_moved_on || waits_for_more && me.stage == Stage::Empty {
                rounds.waits_since = clock.now();
            }
            self.update_heritage(has_seen_quorum).await;
            if reason.is_some() || is_running {
                self.publish(reason.as_ref(), answers.values().any(Report::is_member));
            }
            rounds.earlier_answers = answers;
            if is_running {
                self.pause_while_running(&mut rounds).await;
            } else {
                self.pause_while_starting(&mut rounds, reason.is_some()).await;
            }
        }
    }

    async fn pause_while_starting(&self, rounds: &mut Rounds, waits: bool) {
        let clock = self.host.clock();
        if waits {
            let unchanged_for = clock.now().since(rounds.peers_changed_at);
            Rt::<H>::sleep((unchanged_for / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
        rounds.asks = waits || !self.report(clock.wall_ms()).is_member();
    }

    async fn pause_while_running(&self, rounds: &mut Rounds) {
        let clock = self.host.clock();
        let pause = H::Env::doze(if rounds.asks { PAUSE_MAX } else { LOOK_EVERY });
        // Until `keep-dir` knows of an opening, the next cluster would need an operator.
        let membership = self.membership.get().expect("the node runs");
        Rt::<H>::select2(pause, membership.until_opened()).await;
        if !self.report(clock.wall_ms()).needs_answers() {
            rounds.worked_at = clock.now();
        }
        // A node that is out of its cluster still answers clients, so it must learn of a successor too.
        let phase = self.setup().metrics.health().phase();
        let may_ask = matches!(phase, Phase::Running | Phase::Removed | Phase::RolledBack);
        rounds.asks = may_ask && clock.now().since(rounds.worked_at) >= ASK_AFTER;
    }

    /// Returns what the node waits for now, if anything.
    async fn carry_out(
        &self,
        decision: Decision,
        facts: &Facts<'_>,
    ) -> Result<Option<Reason>, NodeError> {
        match decision {
            Decision::Run | Decision::AskAgain => {}
            Decision::Wait(reason) => return Ok(Some(reason)),
            Decision::NewId(node) => return Err(NodeError::NewId(node)),
            Decision::Retire => {
                self.dir.mark_superseded().map_err(BirthError::from)?;
                return Err(NodeError::Superseded);
            }
            Decision::FetchPolicy(peer) => {
                let before = self.setup().enforcer.edition();
                if let Some(policy) = self.ask_for_policy(peer, facts.answers).await {
                    self.inherit_policy(policy).await?;
                }
                if self.setup().enforcer.edition() == before {
                    return Ok(Some(Reason::Birth(vec![peer])));
                }
            }
            Decision::Promise(record, heritage) => {
                self.save(heritage, Promise { record, founded: false, joined: false }).await?;
            }
            Decision::Bootstrap(record, heritage) => {
                self.save(Some(heritage), Promise { record, founded: true, joined: false }).await?;
            }
            Decision::Join(reason) => {
                let Some(record) = self.ask_for_admission(facts.answers).await? else {
                    return Ok(Some(reason));
                };
                let heritage = facts.heritage_on_admission(&record);
                self.save(heritage, Promise { record, founded: true, joined: true }).await?;
            }
        }
        Ok(None)
    }

    /// Takes a member's last steps before its shards are opened.
    async fn begin(&self, facts: &Facts<'_>) -> Result<Promise, NodeError> {
        let promise = self.promise.borrow().clone().expect("only a member runs");
        let stored = self.heritage.borrow().clone();
        let needed = facts.heritage_to_run(&stored, &promise.record);
        if needed != stored {
            self.keep(needed).await.map_err(BirthError::from)?;
        }
        self.update_heritage(false).await;
        self.publish(None, true);
        Ok(promise)
    }
}

fn have_peers_changed(facts: &Facts<'_>) -> bool {
    let progress = |report: &Report| (report.stage.clone(), report.has_quorum);
    let earlier = facts.earlier_answers.values().map(progress);
    !facts.are_answers_steady() || facts.answers.values().map(progress).ne(earlier)
}
