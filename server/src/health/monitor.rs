//! The task of a core that measures, exchanges reports, and lets its shards' leaders move.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::health::{NodeHealth, Problem};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use openraft::AsyncRuntime;
use rand::RngExt as _;

use super::agreement::Agreement;
use super::commit_time::CommitTime;
use super::diagnosis::{diagnose, lost_majority, quarantine, refusal};
use super::link::{Link, OVERDUE, SUSPECT_ROUNDS};
use super::problem_log::ProblemLog;
use super::recent_failures::Doubts;
use super::reports::{REPORT_AGE_MS_MAX, Reports};
use super::safe_ttl::SafeTtl;
use super::series::{Series, micros, millis};
use crate::admin::{
    ActiveSettings, CoreHandle, Counter, Health, Published, RISK, SLOW_FAILOVER, Setting, Vitals,
};
use crate::env::{Clock, Env, MonoTime};
use crate::raft::peers::Rejection;
use crate::raft::{Cause, Group, Peers, TransferReason};
use crate::wal::Wal;

/// Range of a round's length. It varies, so that the probes do not keep step with periodic trouble.
const ROUND: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_millis(300);
/// Interval between two samples while something is suspect.
const SUSPECT_STEP: Duration = Duration::from_millis(25);
/// Time without a sync after which the log is written, because only a write shows a hung disk.
const TOUCH_LOG_AFTER: Duration = Duration::from_secs(2);

/// What a node's configuration says about its place in the cluster.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Its leader priority.
    pub leader_priority: u32,
    /// Whether it transfers its leaderships by itself.
    pub auto_transfer: bool,
}

/// The monitor of one core.
pub struct Monitor<E: Env> {
    /// The number of the core.
    pub core: usize,
    /// The node's settings.
    pub profile: Profile,
    /// The core's groups. Core 0 has that of shard 0 first.
    pub groups: Vec<Rc<Group<E>>>,
    /// The core's connections.
    pub peers: Rc<Peers<E>>,
    /// The core's log.
    pub wal: Wal<E>,
    /// The core's metrics, and the node's health.
    pub metrics: CoreHandle,
    /// Time.
    pub clock: E::Clock,
}

/// What core 0 keeps from round to round. The others use only `commit_time`.
#[derive(Default)]
struct Knowledge {
    links: BTreeMap<NodeId, Link>,
    /// This node's report of the last round.
    own: Option<NodeHealth>,
    /// The other nodes' reports, each with the time at which it had its `age_ms`.
    reports: BTreeMap<NodeId, (MonoTime, NodeHealth)>,
    agreement: Agreement,
    commit_time: CommitTime,
    doubts: Doubts,
    pauses: Series,
    syncs: Series,
    log: ProblemLog,
}

impl<E: Env> Monitor<E> {
    /// Measures as long as the core runs. Runs as one task.
    pub async fn run(self) {
        let Some(first) = self.groups.first() else { return };
        let (margin, known) = (first.timings().margin(), Rc::<RefCell<Knowledge>>::default());
        // A go-ahead must not outlive the connections on which it rests.
        let revise = async {
            loop {
                self.peers.until_link_closes().await;
                self.publish(&mut known.borrow_mut(), margin);
            }
        };
        E::Rt::select2(self.run_rounds(&known, margin), revise).await;
    }

    async fn run_rounds(&self, known: &Rc<RefCell<Knowledge>>, margin: Duration) {
        let (first, started) = (&self.groups[0], self.clock.now());
        let (mut synced_at, mut entries, mut suspect_rounds) = (started, 0, SUSPECT_ROUNDS);
        let mut last_sync = None;
        loop {
            // Waking up is most of what an idle node does, so its rounds are longer.
            let is_idle = std::mem::replace(&mut entries, self.entries()) == entries;
            let length = E::Rt::thread_rng().random_range(ROUND);
            let length = if is_idle && suspect_rounds == 0 { 2 * length } else { length };
            let began = self.clock.now();
            self.metrics.health().vitals(self.core).expect_at(began.after(length));
            let pause = self.sample(known, length, suspect_rounds > 0).await;
            let now = self.clock.now();
            let (mean_sync, unfinished_sync) = self.wal.take_sync_times();
            // An overdue sync speaks for the disk until the next one has finished.
            last_sync = mean_sync.or(last_sync.filter(|time| *time >= OVERDUE));
            if mean_sync.is_some() || !unfinished_sync.is_zero() {
                synced_at = now;
            } else if last_sync.is_some() || now.since(synced_at) >= TOUCH_LOG_AFTER {
                first.touch_log();
            }
            let sync = last_sync.unwrap_or_default().max(unfinished_sync);
            let added = self.groups.iter().map(|group| group.added_patience());
            let added_patience = added.max().unwrap_or_default();
            let vitals = Vitals { pause, sync, unfinished_sync, added_patience };
            self.metrics.health().vitals(self.core).set(vitals);
            let voters = self.groups.iter().flat_map(|group| group.membership().voters);
            self.metrics.health().set_voters(self.core, voters.collect());
            if self.core == 0 {
                self.report(&mut known.borrow_mut(), now.since(started), margin);
                self.publish(&mut known.borrow_mut(), margin);
            }
            self.time_commits(&mut known.borrow_mut().commit_time);
            self.place_leaders(now.since(began));
            // One sample in each round can miss periodic pauses for seconds. Ticks are more frequent.
            let missed_ticks = self.groups.iter().filter(|group| group.take_missed_tick()).count();
            let is_suspect = pause > margin / 2
                || missed_ticks > 0
                || known.borrow().links.values().any(Link::is_suspect);
            suspect_rounds =
                if is_suspect { SUSPECT_ROUNDS } else { suspect_rounds.saturating_sub(1) };
        }
    }

    fn entries(&self) -> u64 {
        self.groups.iter().map(|group| group.status().last_index).sum()
    }

    /// Sends the probes of a round. Returns how long work had to wait for this core on average.
    async fn sample(
        &self,
        known: &Rc<RefCell<Knowledge>>,
        length: Duration,
        is_suspect: bool,
    ) -> Duration {
        let step = if is_suspect { SUSPECT_STEP } else { length };
        let (began, mut kind, mut waited) = (self.clock.now(), peer::REPORTS, 0.0);
        loop {
            if self.core == 0 {
                self.probe(known, std::mem::replace(&mut kind, peer::PING));
            }
            let due = self.clock.now().after(step);
            E::Rt::sleep(step).await;
            let now = self.clock.now();
            // A late sample stands for its step, and for the samples that the pause has left out.
            let late = now.since(due).as_secs_f64();
            waited += late * (step.as_secs_f64() + late / 2.0);
            if now.since(began) + step / 2 >= length {
                return Duration::from_secs_f64(waited / now.since(began).as_secs_f64());
            }
        }
    }

    /// Asks all peers for their reports, or pings those whose links are suspect.
    fn probe(&self, known: &Rc<RefCell<Knowledge>>, kind: u8) {
        let (others, sent_at) = (self.peers.others(), self.clock.now());
        let links = &mut known.borrow_mut().links;
        links.retain(|node, _| others.contains(node));
        for node in others {
            let link = links.entry(node).or_default();
            if kind == peer::PING && !link.is_suspect() {
                continue;
            }
            link.sent(sent_at);
            if kind == peer::REPORTS && link.begin_connecting(sent_at) {
                self.try_to_connect(known.clone(), node);
            }
            let (peers, known, clock) = (self.peers.clone(), known.clone(), self.clock.clone());
            drop(E::Rt::spawn(async move {
                let Some(echo) = peers.echo(node, kind).await else { return };
                let mut known = known.borrow_mut();
                if let Some(link) = known.links.get_mut(&node) {
                    link.answered(sent_at, echo.round_trip, echo.packets);
                }
                if kind == peer::REPORTS {
                    known.learn(node, &echo.body, echo.round_trip, clock.now());
                }
            }));
        }
    }

    fn try_to_connect(&self, known: Rc<RefCell<Knowledge>>, node: NodeId) {
        let (peers, clock) = (self.peers.clone(), self.clock.clone());
        drop(E::Rt::spawn(async move {
            let has_worked = peers.can_connect(node).await;
            if let Some(link) = known.borrow_mut().links.get_mut(&node) {
                link.connected(has_worked, clock.now());
            }
        }));
    }

    /// Makes this node's report.
    fn report(&self, known: &mut Knowledge, uptime: Duration, margin: Duration) {
        let (me, now, health) = (self.peers.node(), self.clock.now(), self.metrics.health());
        let Vitals { pause, sync, unfinished_sync, .. } = health.worst_vitals(now);
        let links = known.links.iter_mut().map(|(peer, link)| link.end_round(*peer, now, margin));
        let own = NodeHealth {
            node: me,
            age_ms: 0,
            uptime_ms: millis(uptime),
            zone: self.profile.zone.clone(),
            leader_priority: self.profile.leader_priority,
            is_ready: health.unready().is_empty(),
            pause_us: known.pauses.push(micros(pause)),
            sync_us: known.syncs.push(micros(sync)),
            unfinished_sync_ms: millis(unfinished_sync),
            links: links.collect(),
        };
        known.own = Some(own);
    }

    /// Tells this core's groups how long their commits should take.
    fn time_commits(&self, commit_time: &mut CommitTime) {
        let Some(published) = self.metrics.health().published() else { return };
        let reports = &published.diagnosis.reply.nodes;
        let Some(own) = Reports(reports).node(self.peers.node()) else { return };
        let times = commit_time.push(own, reports, &self.metrics.health().voters());
        for group in &self.groups {
            group.set_commit_times(times);
        }
    }

    /// Makes the diagnosis of the cluster. Only core 0 has a report to begin with.
    fn publish(&self, known: &mut Knowledge, margin: Duration) {
        let (me, now, health) = (self.peers.node(), self.clock.now(), self.metrics.health());
        let Some(own) = known.own.clone() else { return };
        let added = health.worst_vitals(now).added_patience;
        let safe = SafeTtl::estimate(self.groups[0].timings(), added, &own);
        let (uptime_ms, mut nodes) = (own.uptime_ms, vec![own]);
        let others = known.reports.values().map(|(at, report)| aged(report, now.since(*at)));
        nodes.extend(others.filter(|report| {
            report.age_ms < REPORT_AGE_MS_MAX && known.links.contains_key(&report.node)
        }));
        nodes.sort_by_key(|report| report.node);
        // A link with fewer probes than a lossy one would look better than it is.
        if nodes.iter().flat_map(|report| &report.links).any(|it| it.loss_permille.latest > 0) {
            known.links.values_mut().for_each(Link::suspect);
        }
        let mut departed = self.peers.others();
        departed.retain(|node| self.has_departed(*node, Reports(&nodes), now));
        let voters: Vec<BTreeSet<_>> = health.voters().into_iter().collect();
        let mut diagnosis = diagnose(nodes, &voters, &departed, margin);
        known.doubts.keep_among(&crate::quorum::all_of(&voters));
        known.doubts.revise(&mut diagnosis, uptime_ms, now);
        if let Some(settings) = settings_with_risks(health) {
            known.agreement.learn(me, settings, now);
        }
        let problems = &mut diagnosis.reply.problems;
        problems.extend(self.refusals().chain(known.agreement.problems(now)));
        problems.extend(health.quarantine().map(quarantine));
        problems.sort_by_key(|problem| !problem.degrades);
        known.log.update(&diagnosis.reply.problems, now);
        health.publish(Published {
            node: me,
            at: now,
            diagnosis,
            settings_heard: known.agreement.heard(),
            has_seats: self.peers.seats.are_used.get(),
            safe_ttl: safe.ttl,
            warns_of_ttl: safe.is_surprising,
        });
    }

    /// Returns whether the connection to a node has closed, and there is no sign of the node since.
    fn has_departed(&self, node: NodeId, reports: Reports<'_>, now: MonoTime) -> bool {
        let Some((closed_at, is_open_again)) = self.peers.link_closed_at(node) else {
            return false;
        };
        let is_older = |report: &NodeHealth| report.age_ms >= millis(now.since(closed_at));
        reports.node(node).map_or(!is_open_again, is_older)
    }

    /// Returns a problem for each peer that runs, but fails the handshake.
    fn refusals(&self) -> impl Iterator<Item = Problem> {
        let others = self.peers.others();
        let rejections: Vec<_> =
            others.iter().filter_map(|node| Some((*node, self.peers.rejection(*node)?))).collect();
        let is_ready = self.metrics.health().unready().is_empty();
        let is_accepted = is_ready && 2 * rejections.len() <= others.len();
        let is_empty = |it: &&(_, _)| matches!(it.1, Rejection::ForeignDisk | Rejection::Rejoins);
        let emptied = rejections.iter().filter(is_empty).map(|it| it.0).collect::<Vec<_>>();
        let lost =
            self.metrics.health().notes().reason.map(|reason| lost_majority(&emptied, reason));
        lost.into_iter().chain(
            rejections
                .into_iter()
                .filter_map(move |(node, rejection)| refusal(node, rejection, is_accepted)),
        )
    }

    /// Gives each group the predicted commit times of a round, and counts the moves that follow.
    fn place_leaders(&self, elapsed: Duration) {
        let Some(published) = self.metrics.health().published() else { return };
        let (reports, me) = (Reports(&published.diagnosis.reply.nodes), self.peers.node());
        for group in self.groups.iter().filter(|_| self.profile.auto_transfer) {
            let [voters] = &group.membership().voters[..] else { continue };
            let able = reports.voters(voters, me, &published.diagnosis.flaws);
            let Some(decision) = group.place(elapsed, able) else { continue };
            let is_slow = decision.1 == TransferReason::Slowness;
            let cause = if is_slow { reports.cause(me, voters) } else { Cause::Priority };
            let (group, metrics) = (group.clone(), self.metrics.clone());
            drop(E::Rt::spawn(async move {
                if group.move_to(decision, cause).await {
                    metrics.count(counter(cause));
                }
            }));
        }
    }
}

impl Knowledge {
    /// Keeps a peer's settings, and the reports in its answer that are newer than the known ones.
    fn learn(&mut self, peer: NodeId, answer: &[u8], round_trip: Duration, now: MonoTime) {
        let answer = codec::decode::<(Vec<NodeHealth>, ActiveSettings)>(answer);
        let Ok((reports, settings)) = answer else { return };
        self.agreement.learn(peer, Arc::new(settings), now);
        for report in reports.iter().filter(|report| self.links.contains_key(&report.node)) {
            let report = aged(report, round_trip);
            let known = self.reports.get(&report.node);
            let age_ms =
                known.map(|(at, known)| known.age_ms.saturating_add(millis(now.since(*at))));
            if age_ms.is_none_or(|age_ms| report.age_ms <= age_ms) {
                self.reports.insert(report.node, (now, report));
            }
        }
    }
}

/// Answers a peer's request of `peer::REPORTS`.
pub fn answer_peer(health: &Health, now: MonoTime) -> Result<Vec<u8>, ErrorCode> {
    let (published, settings) =
        health.published().zip(settings_with_risks(health)).ok_or(ErrorCode::BUSY)?;
    let reports = published.diagnosis.reply.nodes.iter();
    let reports: Vec<_> = reports.map(|report| aged(report, now.since(published.at))).collect();
    Ok(codec::encode(&(reports, ActiveSettings::clone(&settings))))
}

fn settings_with_risks(health: &Health) -> Option<Arc<ActiveSettings>> {
    let mut settings = health.settings()?;
    let slow = health.published().filter(|it| it.warns_of_ttl).map(|it| {
        let ms = it.safe_ttl.as_millis();
        (SLOW_FAILOVER, format!("expects a slow failover: only a TTL of {ms} ms or more is safe"))
    });
    let unsupported = health.has_unsupported_leases().then(|| {
        let text = "no longer supports the short TTL of some sessions: a failover can cost them their \
                    locks, and they cannot be opened again. `leasehold sessions` shows each TTL";
        (SLOW_FAILOVER, text.to_owned())
    });
    let risks = health.notes().risks.into_iter().map(|risk| (RISK, risk));
    for (name, shown) in risks.chain(unsupported.or(slow)) {
        let risk = Setting {
            name: name.to_owned(),
            digest: 0,
            version: (0, 0),
            shown,
            guards_access: false,
        };
        Arc::make_mut(&mut settings).shared.push(risk);
    }
    Some(settings)
}

/// Rounds up, so that a report that circulates cannot stay young.
fn aged(report: &NodeHealth, by: Duration) -> NodeHealth {
    let age_ms = report.age_ms.saturating_add(millis(by)).saturating_add(1);
    NodeHealth { age_ms, ..report.clone() }
}

const fn counter(cause: Cause) -> Counter {
    match cause {
        Cause::Network => Counter::MovedForNetwork,
        Cause::Pauses => Counter::MovedForPauses,
        Cause::Disk => Counter::MovedForDisk,
        Cause::Priority => Counter::MovedForPriority,
    }
}
