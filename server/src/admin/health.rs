//! Whether this node is ready, as reported by its cores.
//!
//! Cores write reports into atomic cells and never wait. The admin thread samples the cells once a
//! second and notices when reports stop. So the shards of a stalled core become unready, although
//! readiness depends on no clock.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::quarantine::Quarantine;

use super::diagnosis::{Published, VitalCells, Vitals};
use super::settings::ActiveSettings;
use crate::env::MonoTime;
use crate::quorum::{self, Flaw};

/// Number of samples without a new report after which a shard counts as stalled.
const SILENT_SAMPLES_MAX: u32 = 3;
/// A diagnosis that is older than two of the longest rounds comes from a core that is stalled.
const DIAGNOSIS_AGE_MAX: Duration = Duration::from_millis(1_200);

/// Distinct sets of voters.
type VoterSets = BTreeSet<BTreeSet<NodeId>>;

/// What the node is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Recovering, or waiting for the cluster's birth.
    Starting = 0,
    /// A cluster exists, but this data directory is not a member of it yet.
    WaitingForAdmission = 1,
    /// Serving requests.
    Running = 2,
    /// Handing over leadership and stopping.
    Stopping = 3,
    /// Removed from the cluster; serves no requests.
    Removed = 4,
    /// On an old image of its data directory; takes no part in Raft.
    RolledBack = 5,
}

/// What the start of a node has to say to an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Why the node has no working cluster, with the next step.
    pub reason: Option<String>,
    /// What would go wrong after a loss of data.
    pub risks: Vec<String>,
}

/// A core's report about one of its shards, due at least once a second.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct ShardReport {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Whether this node leads the shard.
    pub leads: bool,
    /// The Raft term.
    pub term: u64,
    /// The last applied revision.
    pub applied_revision: u64,
    /// Number of known entries that are not applied yet.
    pub behind: u64,
    /// Whether this node has applied what was committed a moment ago.
    pub has_caught_up: bool,
    /// Whether this node is a voter, and no longer joining.
    pub votes: bool,
    /// Whether the shard has begun: its token base is applied.
    pub begun: bool,
    /// Whether it has the rules of this release.
    pub is_upgraded: bool,
    /// Its token counter.
    pub last_token: u64,
    /// Index of the last entry purged from the log.
    pub purged_index: u64,
    /// Time since the leader last showed a sign of a majority.
    pub silence: Duration,
    /// What is left of its quarantine.
    pub quarantine: Quarantine,
    /// Whether this node would refuse what adds to the shard.
    pub is_full: bool,
    /// Number of leases with a shorter TTL than this node accepts.
    pub unsupported_leases: u64,
    /// Whether this node leads and cannot commit, or follows and makes no progress.
    pub is_stuck: bool,
}

#[derive(Debug, Default)]
struct Shard {
    leader: AtomicU64,
    leads: AtomicBool,
    term: AtomicU64,
    applied_revision: AtomicU64,
    behind: AtomicU64,
    has_caught_up: AtomicBool,
    votes: AtomicBool,
    begun: AtomicBool,
    is_upgraded: AtomicBool,
    last_token: AtomicU64,
    purged_index: AtomicU64,
    silence_ms: AtomicU64,
    quarantine_ms: AtomicU32,
    is_full: AtomicBool,
    unsupported_leases: AtomicU64,
    is_stuck: AtomicBool,
    reports: AtomicU64,
    reports_sampled: AtomicU64,
    silent_samples: AtomicU32,
    /// Samples since this node was last part of a majority.
    leaderless_samples: AtomicU32,
}

/// The health cells of this process.
#[derive(Debug)]
pub struct Health {
    phase: AtomicU8,
    shards: Box<[Shard]>,
    vitals: Box<[VitalCells]>,
    /// The sets of voters of each core's shards.
    voters: Box<[RwLock<VoterSets>]>,
    /// Cores only try this lock, so they never wait for it.
    published: RwLock<Option<Arc<Published>>>,
    /// Cores only try this lock too.
    settings: RwLock<Arc<ActiveSettings>>,
    /// Locked only for a copy of texts that are nearly always empty.
    notes: RwLock<Notes>,
    /// The ids in the key `peers` at the last reload.
    reloaded_peers: RwLock<Option<Vec<NodeId>>>,
}

impl Health {
    pub(super) fn new(cores: u32, shards: u32) -> Self {
        let shards = (0..shards).map(|_| Shard::default()).collect();
        let vitals = (0..cores).map(|_| VitalCells::default()).collect();
        let voters = (0..cores).map(|_| RwLock::default()).collect();
        let phase = AtomicU8::new(Phase::Starting as u8);
        let (published, settings, notes) = Default::default();
        Self {
            phase,
            shards,
            vitals,
            voters,
            published,
            settings,
            notes,
            reloaded_peers: RwLock::new(None),
        }
    }

    /// Returns the cells in which a core stores what it has measured of itself.
    pub fn vitals(&self, core: usize) -> &VitalCells {
        &self.vitals[core]
    }

    /// Returns the highest value of each kind among the cores.
    pub fn worst_vitals(&self, now: MonoTime) -> Vitals {
        let worse = |one: Vitals, other: Vitals| Vitals {
            pause: one.pause.max(other.pause),
            sync: one.sync.max(other.sync),
            unfinished_sync: one.unfinished_sync.max(other.unfinished_sync),
            added_patience: one.added_patience.max(other.added_patience),
        };
        self.vitals.iter().map(|cells| cells.get(now)).fold(Vitals::default(), worse)
    }

    /// Stores the sets of voters of a core's shards. A core can wait here, but only for a copy of a few
    /// numbers, and only while the members change.
    pub fn set_voters(&self, core: usize, sets: VoterSets) {
        let cell = &self.voters[core];
        if *cell.read().unwrap_or_else(PoisonError::into_inner) != sets {
            *cell.write().unwrap_or_else(PoisonError::into_inner) = sets;
        }
    }

    /// Returns the sets of voters of all shards.
    pub fn voters(&self) -> VoterSets {
        let of =
            |cell: &RwLock<VoterSets>| cell.read().unwrap_or_else(PoisonError::into_inner).clone();
        self.voters.iter().flat_map(of).collect()
    }

    /// Replaces the diagnosis, unless another thread reads it at this very moment.
    pub fn publish(&self, new: Published) {
        let new = Some(Arc::new(new));
        if let Ok(mut published) = self.published.try_write() {
            *published = new;
        }
    }

    /// Returns the diagnosis for a core; `None` before the first one, or while it is replaced.
    pub fn published(&self) -> Option<Arc<Published>> {
        self.published.try_read().ok()?.clone()
    }

    /// Returns the diagnosis for the admin thread, which may wait, or for core 0, which writes it.
    pub(super) fn wait_for_published(&self) -> Option<Arc<Published>> {
        self.published.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces what the node runs with. Not for cores, because it may wait.
    pub fn set_settings(&self, settings: ActiveSettings) {
        *self.settings.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(settings);
    }

    /// Returns what the node runs with; `None` while that is replaced.
    pub fn settings(&self) -> Option<Arc<ActiveSettings>> {
        self.settings.try_read().ok().map(|settings| Arc::clone(&settings))
    }

    /// Succeeds if all shards could commit without the nodes `gone`, by the latest diagnosis and the
    /// `further` flaws.
    pub fn can_spare(
        &self,
        gone: &[NodeId],
        further: &[Flaw],
        now: MonoTime,
    ) -> Result<(), String> {
        let published = self.wait_for_published().filter(|it| now.since(it.at) < DIAGNOSIS_AGE_MAX);
        let mut flaws =
            published.ok_or("this node has no recent news of the others")?.diagnosis.doubts.clone();
        flaws.extend(further.iter().filter(|flaw| !flaws.contains(flaw)).collect::<Vec<_>>());
        let voters = Vec::from_iter(self.voters());
        quorum::can_spare(&voters, gone, &flaws).map_err(|refusal| refusal.to_string())
    }

    /// Succeeds unless the disks or links that have lately failed would keep `voters` from committing.
    pub fn have_been_sound(&self, voters: &BTreeSet<NodeId>) -> Result<(), String> {
        let published = self.wait_for_published();
        let mut flaws = published.map(|it| it.diagnosis.doubts.clone()).unwrap_or_default();
        flaws.retain(|flaw| matches!(flaw, Flaw::Disk(_) | Flaw::Link(..)));
        quorum::can_commit(std::slice::from_ref(voters), None, &flaws).map_err(|it| it.to_string())
    }

    /// Succeeds if this node may stop. The only voter may, because nothing else would let it restart.
    pub fn may_stop(&self, now: MonoTime) -> Result<(), String> {
        let me = Vec::from_iter(self.wait_for_published().map(|published| published.node));
        let voters = quorum::all_of(&Vec::from_iter(self.voters()));
        let is_needless = me.iter().any(|me| !voters.contains(me) || voters.len() == 1);
        // With `rejoin`, a stop may cost the log that a majority will need.
        let may_lose_log = self.phase() == Phase::Running
            && self.wait_for_published().is_some_and(|it| it.has_seats);
        if is_needless || !may_lose_log && !self.serves_a_shard() {
            Ok(())
        } else {
            self.can_spare(&me, &[], now)
        }
    }

    /// Records the ids in the key `peers`, with which the node would start now.
    pub fn set_reloaded_peers(&self, peers: Vec<NodeId>) {
        *self.reloaded_peers.write().unwrap_or_else(PoisonError::into_inner) = Some(peers);
    }

    /// Returns them, if the configuration was reloaded.
    pub fn reloaded_peers(&self) -> Option<Vec<NodeId>> {
        self.reloaded_peers.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the notes.
    pub fn set_notes(&self, notes: Notes) {
        *self.notes.write().unwrap_or_else(PoisonError::into_inner) = notes;
    }

    /// Returns the notes.
    pub fn notes(&self) -> Notes {
        self.notes.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets what the node is doing.
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Returns what the node is doing.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Starting,
            1 => Phase::WaitingForAdmission,
            2 => Phase::Running,
            4 => Phase::Removed,
            5 => Phase::RolledBack,
            _ => Phase::Stopping,
        }
    }

    /// Returns whether this node leads a shard.
    pub fn leads(&self, shard: u32) -> bool {
        self.shards[shard as usize].leads.load(Ordering::Relaxed)
    }

    /// Stores a core's report.
    pub fn report(&self, shard: u32, report: &ShardReport) {
        let cell = &self.shards[shard as usize];
        cell.leader.store(report.leader.map_or(0, |node| node.0), Ordering::Relaxed);
        cell.leads.store(report.leads, Ordering::Relaxed);
        cell.term.store(report.term, Ordering::Relaxed);
        cell.applied_revision.store(report.applied_revision, Ordering::Relaxed);
        cell.behind.store(report.behind, Ordering::Relaxed);
        cell.has_caught_up.store(report.has_caught_up, Ordering::Relaxed);
        cell.votes.store(report.votes, Ordering::Relaxed);
        cell.begun.store(report.begun, Ordering::Relaxed);
        cell.is_upgraded.store(report.is_upgraded, Ordering::Relaxed);
        cell.last_token.store(report.last_token, Ordering::Relaxed);
        cell.purged_index.store(report.purged_index, Ordering::Relaxed);
        cell.silence_ms.store(report.silence.as_millis() as u64, Ordering::Relaxed);
        cell.quarantine_ms.store(report.quarantine.encode(), Ordering::Relaxed);
        cell.unsupported_leases.store(report.unsupported_leases, Ordering::Relaxed);
        cell.is_full.store(report.is_full, Ordering::Relaxed);
        cell.is_stuck.store(report.is_stuck, Ordering::Relaxed);
        // Even a leader that cannot commit renews leases.
        if report.leader.is_some() || report.is_stuck {
            cell.leaderless_samples.store(0, Ordering::Relaxed);
        }
        cell.reports.fetch_add(1, Ordering::Release);
    }

    /// Counts for how many samples each shard has sent no report; called once a second.
    pub(super) fn sample(&self) {
        for shard in &self.shards {
            shard.leaderless_samples.fetch_add(1, Ordering::Relaxed);
            let reports = shard.reports.load(Ordering::Acquire);
            if reports == shard.reports_sampled.swap(reports, Ordering::Relaxed) {
                shard.silent_samples.fetch_add(1, Ordering::Relaxed);
            } else {
                shard.silent_samples.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Returns why the node is not ready, one reason per line; empty if it is ready.
    pub fn unready(&self) -> String {
        let phase = match self.phase() {
            Phase::Running => "",
            Phase::Starting => "starting\n",
            Phase::WaitingForAdmission => "waiting for admission\n",
            Phase::Stopping => "stopping\n",
            Phase::Removed => "removed from the cluster\n",
            Phase::RolledBack => "has lost entries; replace this node\n",
        };
        let mut reasons = phase.to_owned();
        if self.vitals.iter().any(VitalCells::disk_hangs) {
            reasons += "its disk hangs\n";
        }
        for (number, shard) in self.shards.iter().enumerate() {
            if let Some(reason) = shard.unready() {
                let _ = writeln!(reasons, "shard {number}: {reason}");
            }
        }
        if !reasons.is_empty() {
            reasons.extend(self.notes().reason.map(|reason| reason + "\n"));
        }
        reasons
    }

    /// Returns the strictest quarantine of the shards, if any has one.
    pub fn quarantine(&self) -> Option<Quarantine> {
        let of_shards = self.shards.iter().map(Shard::quarantine);
        of_shards.filter(|it| it.wait_ms > 0).max_by_key(|quarantine| quarantine.encode())
    }

    /// Returns the highest token counter of the shards.
    pub fn highest_token(&self) -> u64 {
        self.shards.iter().map(|shard| shard.last_token.load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    /// Returns whether this node is sure that no shard has switched to the rules of this release.
    pub fn has_old_rules(&self) -> bool {
        let is_old = |shard: &Shard| !shard.is_upgraded.load(Ordering::Relaxed);
        self.shards.iter().all(|shard| is_old(shard) && shard.unready().is_none())
    }

    /// Returns whether any lease has a shorter TTL than this node accepts.
    pub fn has_unsupported_leases(&self) -> bool {
        self.shards.iter().any(|shard| shard.unsupported_leases.load(Ordering::Relaxed) > 0)
    }

    /// Returns whether this node was lately part of a majority in any shard. An election is no reason
    /// to let it stop.
    fn serves_a_shard(&self) -> bool {
        let serves =
            |shard: &Shard| shard.leaderless_samples.load(Ordering::Relaxed) < SILENT_SAMPLES_MAX;
        self.phase() == Phase::Running && self.shards.iter().any(serves)
    }

    /// Returns which shards grant nothing new although the node is ready, one per line.
    pub fn restrictions(&self) -> String {
        let mut lines = String::new();
        for (number, shard) in self.shards.iter().enumerate() {
            let Quarantine { closure, wait_ms } = shard.quarantine();
            let left_s = wait_ms.div_ceil(1_000);
            if closure.is_some() {
                let _ = writeln!(lines, "shard {number}: closed; `leasehold status` says why");
            } else if left_s > 0 {
                let _ = writeln!(
                    lines,
                    "shard {number}: in quarantine; no key is granted for {left_s} s"
                );
            }
            if shard.is_full.load(Ordering::Relaxed) {
                let _ = writeln!(lines, "shard {number}: full; new locks and sessions are refused");
            }
        }
        lines
    }

    /// Returns the family's value for every shard, in order.
    pub(super) fn values(&self, family: &ShardFamily) -> impl Iterator<Item = f64> {
        self.shards.iter().map(|shard| (family.value)(shard) as f64 * family.scale)
    }
}

/// A metric that exists per shard, with the last reported value.
pub(super) struct ShardFamily {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    /// What a stored value is multiplied with when it is shown.
    scale: f64,
    value: fn(&Shard) -> u64,
}

/// All per-shard metrics.
pub(super) const SHARD_FAMILIES: &[ShardFamily] = &[
    ShardFamily {
        name: "leasehold_shard_leader",
        help: "Node id of the shard leader; 0 if this node knows no leader with a quorum.",
        scale: 1.0,
        value: |shard| shard.leader.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_leads",
        help: "1 if this node leads the shard.",
        scale: 1.0,
        value: |shard| shard.leads.load(Ordering::Relaxed).into(),
    },
    ShardFamily {
        name: "leasehold_shard_term",
        help: "Raft's term of the shard.",
        scale: 1.0,
        value: |shard| shard.term.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_applied_revision",
        help: "The revision of the shard that this node has applied.",
        scale: 1.0,
        value: |shard| shard.applied_revision.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_behind_entries",
        help: "Known log entries that this node has yet to receive or apply.",
        scale: 1.0,
        value: |shard| shard.behind.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_purged_index",
        help: "Last entry cut from the shard's log; a node that lacks it needs a snapshot.",
        scale: 1.0,
        value: |shard| shard.purged_index.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_silence_seconds",
        help: "Time since the shard leader was last known to have a quorum.",
        scale: 1e-3,
        value: |shard| shard.silence_ms.load(Ordering::Relaxed),
    },
    ShardFamily {
        name: "leasehold_shard_quarantine_seconds",
        help: "Time left of a quarantine, in which no lock is granted; otherwise 0. It stands still while the cluster is closed.",
        scale: 1e-3,
        value: |shard| shard.quarantine().wait_ms.into(),
    },
    ShardFamily {
        name: "leasehold_shard_full",
        help: "1 if this node would refuse new locks and sessions: the shard's state or log is full.",
        scale: 1.0,
        value: |shard| shard.is_full.load(Ordering::Relaxed).into(),
    },
    ShardFamily {
        name: "leasehold_shard_rollback_release",
        help: "The oldest release that knows the rules of the shard: 700 for 0.7.0, or 1200 for 0.12.0.",
        scale: 1.0,
        value: |shard| if shard.is_upgraded.load(Ordering::Relaxed) { 1200 } else { 700 },
    },
    ShardFamily {
        name: "leasehold_shard_stuck",
        help: "1 if this node leads the shard and cannot commit, or follows and makes no progress.",
        scale: 1.0,
        value: |shard| shard.is_stuck.load(Ordering::Relaxed).into(),
    },
];

impl Shard {
    fn quarantine(&self) -> Quarantine {
        Quarantine::decode(self.quarantine_ms.load(Ordering::Relaxed))
    }

    fn unready(&self) -> Option<String> {
        if self.reports.load(Ordering::Acquire) == 0 {
            return Some("not recovered yet".to_owned());
        }
        if self.silent_samples.load(Ordering::Relaxed) >= SILENT_SAMPLES_MAX {
            return Some("its core does not report".to_owned());
        }
        let has_leader = self.leader.load(Ordering::Relaxed) != 0;
        if self.is_stuck.load(Ordering::Relaxed) {
            return Some(if has_leader { "makes no progress" } else { "cannot commit" }.to_owned());
        }
        if !has_leader {
            return Some("no leader with a majority".to_owned());
        }
        if !self.begun.load(Ordering::Relaxed) {
            return Some("not begun yet".to_owned());
        }
        if !self.has_caught_up.load(Ordering::Relaxed) {
            return Some(format!("{} entries behind", self.behind.load(Ordering::Relaxed)));
        }
        (!self.votes.load(Ordering::Relaxed)).then(|| "has no vote".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: ShardReport = ShardReport {
        leader: Some(NodeId(2)),
        leads: false,
        term: 3,
        applied_revision: 9,
        behind: 5_000,
        has_caught_up: true,
        votes: true,
        begun: true,
        is_upgraded: true,
        last_token: 7,
        purged_index: 5,
        silence: Duration::ZERO,
        quarantine: Quarantine::decode(0),
        is_full: false,
        unsupported_leases: 0,
        is_stuck: false,
    };

    fn health(report: &ShardReport) -> Health {
        let health = Health::new(1, 2);
        health.enter(Phase::Running);
        health.report(0, &GOOD);
        health.report(1, report);
        health
    }

    #[test]
    fn ready_needs_every_shard() {
        assert_eq!(health(&GOOD).unready(), "");
        for (report, reason) in [
            (ShardReport { leader: None, ..GOOD }, "shard 1: no leader with a majority\n"),
            (ShardReport { begun: false, ..GOOD }, "shard 1: not begun yet\n"),
            (ShardReport { has_caught_up: false, ..GOOD }, "shard 1: 5000 entries behind\n"),
            (ShardReport { votes: false, ..GOOD }, "shard 1: has no vote\n"),
        ] {
            assert_eq!(health(&report).unready(), reason);
        }
        assert_eq!(
            Health::new(1, 1).unready(),
            "starting\nshard 0: not recovered yet\n",
            "a fresh node is not ready"
        );
    }

    #[test]
    fn a_node_serves_as_long_as_one_shard_has_a_majority() {
        let leaderless = ShardReport { leader: None, ..GOOD };
        let health = health(&leaderless);
        let serves_after = |samples, report: &ShardReport| {
            for _ in 0..samples {
                health.sample();
                health.report(0, report);
            }
            health.serves_a_shard()
        };
        assert!(serves_after(9, &GOOD));
        assert!(serves_after(9, &ShardReport { is_stuck: true, ..leaderless }), "it renews leases");
        assert!(serves_after(1, &leaderless), "an election");
        assert!(!serves_after(SILENT_SAMPLES_MAX, &leaderless));
    }

    #[test]
    fn a_ready_node_says_which_shards_grant_nothing_new() {
        let health = |report| health(&report);
        let restored = health(ShardReport { quarantine: Quarantine::decode(1_001), ..GOOD });
        let full = health(ShardReport { is_full: true, ..GOOD });
        for (health, restriction) in [
            (health(GOOD), ""),
            (restored, "shard 1: in quarantine; no key is granted for 2 s\n"),
            (full, "shard 1: full; new locks and sessions are refused\n"),
        ] {
            assert_eq!(
                (health.unready(), health.restrictions().as_str()),
                (String::new(), restriction)
            );
        }
    }

    #[test]
    fn ready_needs_the_running_phase() {
        for (phase, text) in [
            (Phase::Starting, "starting\n"),
            (Phase::WaitingForAdmission, "waiting for admission\n"),
            (Phase::Stopping, "stopping\n"),
        ] {
            let health = health(&GOOD);
            health.enter(phase);
            assert_eq!((health.phase(), health.unready().as_str()), (phase, text));
        }
    }

    #[test]
    fn a_core_that_falls_silent_is_noticed_and_one_report_heals_it() {
        let health = health(&GOOD);
        health.sample();
        for _ in 0..SILENT_SAMPLES_MAX {
            assert_eq!(health.unready(), "");
            health.report(0, &GOOD);
            health.sample();
        }
        assert_eq!(health.unready(), "shard 1: its core does not report\n");
        health.report(1, &GOOD);
        health.sample();
        assert_eq!(health.unready(), "");
    }
}
