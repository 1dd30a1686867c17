//! Measures one case once.
//!
//! ```text
//! the crowds start │ settling │ warm-up │ steady │ after │
//!                             ▲ their work begins ▲ the event
//! ```

use std::io;
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::Place;
use leasehold_harness::network::Host;
use leasehold_harness::{runtime, stall};
use leasehold_workload::{Crowd, Pace, Report, Step};

use crate::event::{Event, operator};
use crate::load::{Mode, Outcome, Plan, time_until};
use crate::program::Program;
use crate::sleeper;
use crate::stage::{CLIENT, DOOMED, Setting, Stage};
use crate::syscalls::SystemCalls;
use crate::systems::System;
use crate::usage::{self, Totals};

/// A new cluster or client has opened all its connections within this time.
pub(crate) const SETTLING: Duration = Duration::from_millis(1_200);
/// A node's metrics show an event within this time.
pub(crate) const METRICS_AGE: Duration = Duration::from_millis(400);
/// An administrator who gets no answer counts with this time.
const ADMIN_PATIENCE: Duration = Duration::from_secs(1);

/// What is measured on each system.
#[derive(Clone, Debug, Default)]
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) setting: Setting,
    /// They start in this order. Unless a figure says otherwise, it is that of the first.
    pub(crate) crowds: Vec<(Role, Crowd)>,
    pub(crate) event: Event,
    pub(crate) settling: Duration,
    pub(crate) warm_up: Duration,
    pub(crate) steady: Duration,
    pub(crate) after: Duration,
    /// It leaves nothing behind that would disturb the next case with the same setting.
    pub(crate) shares_stage: bool,
    /// Systems that can run it, but would tell nothing new.
    pub(crate) skipped: &'static [System],
}

/// A crowd's part in a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    User,
    /// Another program's load, and those who watch its keys.
    Busy,
    Watchers,
    /// Clients of the user's tenant that try to fill the nodes.
    Flood,
    /// Its work begins with the event.
    Visitor,
    /// It is killed with the event.
    Doomed,
    /// Healthy holders, whose lost locks are counted.
    Holders,
    HoldersInC,
    Takeovers,
    /// Their host falls silent with the event. The next two wait for their locks.
    Primaries,
    Standbys,
    Observers,
}

impl Role {
    /// Returns the name of its program, whose crowds share their keys.
    pub(crate) const fn program(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Busy | Self::Watchers => "busy",
            Self::Flood | Self::Visitor => "visitor",
            Self::Doomed => "doomed",
            Self::Holders | Self::HoldersInC | Self::Takeovers => "holder",
            Self::Primaries | Self::Standbys | Self::Observers => "job",
        }
    }

    const fn is_only_for_leasehold(self, setting: &Setting) -> bool {
        let has_short_ttl = matches!(self, Self::Holders) && setting.has_fast_failover;
        has_short_ttl || matches!(self, Self::HoldersInC | Self::Takeovers | Self::Observers)
    }
}

/// What is measured only for a figure that needs it, because it takes time or disturbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meter {
    Idle,
    SystemCalls,
    Metrics,
    Stalls,
    Elections,
    Expiries,
    Administrator,
}

/// What one run has seen. Whatever was not measured is `None`.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub(crate) case: Case,
    pub(crate) reports: Vec<(Role, Report)>,
    /// In place of the reports, from a client with loops of its own.
    pub(crate) own: Option<Outcome>,
    pub(crate) steady_ns: Range<u64>,
    pub(crate) after_ns: Range<u64>,
    /// What was used before any crowd started, from then to the end of the settling, and in the steady part.
    pub(crate) idle: Totals,
    pub(crate) start: Totals,
    pub(crate) steady: Totals,
    /// How long the crowds took to get ready.
    pub(crate) ready: Duration,
    /// Of all crowds, at the end of the steady part.
    pub(crate) connections: usize,
    /// The round trips from the leader to its nearest majority, and to the clients.
    pub(crate) round_trips: Option<[Duration; 2]>,
    pub(crate) sleeper_p99_us: Option<f64>,
    pub(crate) writes_per_s: Option<f64>,
    pub(crate) elections: Option<u64>,
    /// The longest time for which this machine stood still.
    pub(crate) stall: Duration,
    /// When as many locks had expired as the doomed crowd kept.
    pub(crate) freed_ns: Option<u64>,
    /// How long a new client of an administrator needs for its first answer, at the end.
    pub(crate) administrator: Option<Duration>,
}

impl Case {
    pub(crate) fn crowd(&self, role: Role) -> Option<Crowd> {
        self.crowds.iter().find(|(own, _)| *own == role).map(|(_, crowd)| *crowd)
    }

    /// Whether the crowd is there only to disturb. The first one never is: it is what the case measures.
    pub(crate) fn is_neighbour(&self, role: Role) -> bool {
        use Role::{Busy, Doomed, Flood, Visitor, Watchers};
        role != self.crowds[0].0 && matches!(role, Busy | Watchers | Flood | Visitor | Doomed)
    }

    /// Returns the plan for a client with loops of its own.
    fn plan(&self) -> Plan {
        let Crowd { clients, tasks, step, pace, .. } = self.crowds[0].1;
        let closed = Plan::closed(clients, tasks, self.steady.as_millis() as u64);
        let closed = Plan { warm_up_ms: self.warm_up.as_millis() as u64, ..closed };
        match (pace, step) {
            (Pace::Open(per_s), _) => {
                Plan { mode: Mode::Open { ops_per_s: 2.0 * per_s }, keys: 8_192, ..closed }
            }
            (_, Step::Queue(_)) => Plan { keys: 0, ..closed },
            _ => closed,
        }
    }
}

pub(crate) fn measure(case: &Case, stage: &mut Stage, meters: &[Meter]) -> io::Result<Run> {
    stage.runs += 1;
    let mut run = Run { case: case.clone(), ..Run::default() };
    let elections = |stage: &Stage| {
        meters
            .contains(&Meter::Elections)
            .then(|| sleep(METRICS_AGE))
            .and_then(|()| stage.nodes.elections())
    };
    let (elections_before, writes_before, began_ns) =
        (elections(stage), stage.site.disks.writes()?, now_ns());
    if let Some(outcome) = stage.nodes.own_load(case.plan()).transpose()? {
        run.steady = Totals {
            seconds: case.steady.as_secs_f64(),
            used: outcome.used.clone(),
            ..Totals::default()
        };
        run.own = Some(outcome);
    } else {
        let crowds = run.start_crowds(stage, meters)?;
        let observe = || run.observe(crowds, stage, meters);
        let (result, stall) = if meters.contains(&Meter::Stalls) {
            stall::longest_stall(observe)
        } else {
            (observe(), Duration::ZERO)
        };
        run.stall = result.map(|()| stall)?;
    }
    let writes = stage.site.disks.writes()?.zip(writes_before).map(|(now, before)| now - before);
    run.writes_per_s = writes.map(|count| count as f64 * 1e9 / (now_ns() - began_ns) as f64);
    stage.sicknesses.clear();
    run.elections =
        elections(stage).zip(elections_before).map(|(now, before)| now.saturating_sub(before));
    Ok(run)
}

type Crowds = Vec<(Role, Program)>;

/// Begins the work of these crowds the first time, and ends it the second.
fn signal(crowds: &mut Crowds, is_meant: impl Fn(Role) -> bool) -> io::Result<()> {
    crowds
        .iter_mut()
        .filter(|(role, _)| is_meant(*role))
        .try_for_each(|(_, program)| program.write("\n"))
}

/// Runs `period`, and also returns what the clients and the nodes have used meanwhile.
fn used_during<T>(
    stage: &Stage,
    clients: &[u32],
    meters: &[Meter],
    period: impl FnOnce() -> T,
) -> io::Result<(Totals, T)> {
    let mut nodes = stage.nodes.pids();
    nodes.rotate_left(stage.leader_index);
    let count = |pids| meters.contains(&Meter::SystemCalls).then(|| SystemCalls::of(pids).ok())?;
    let calls = [count(&nodes), count(clients)];
    let metric =
        |name, label| meters.contains(&Meter::Metrics).then(|| stage.nodes.metric(name, label))?;
    let total = |side: usize| Some(calls[side].as_ref()?.total().ok()? as f64);
    let totals = || {
        let counts = [
            usage::tcp_segments(),
            total(0),
            total(1),
            metric("leasehold_allocations_total", ""),
            metric("leasehold_wal_bytes_total", ""),
            metric("leasehold_network_bytes_total", "received"),
            metric("leasehold_network_bytes_total", "sent"),
        ];
        Totals::of(clients, &nodes, counts)
    };
    let (before, result) = (totals()?, period());
    Ok((totals()? - before, result))
}

impl Run {
    fn start_crowds(&mut self, stage: &mut Stage, meters: &[Meter]) -> io::Result<Crowds> {
        let (case, is_peer) = (&self.case, stage.system.is_peer());
        stage.find_leader()?;
        if meters.contains(&Meter::Idle) {
            sleep(SETTLING);
            (self.idle, ()) = used_during(stage, &[], meters, || sleep(SETTLING))?;
        }
        let (start, crowds) = used_during(stage, &[], &[], || {
            let mut crowds = case.crowds.clone();
            crowds.retain(|(role, _)| !(is_peer && role.is_only_for_leasehold(&case.setting)));
            let began_ns = now_ns();
            let admit =
                |(role, crowd)| Ok((role, stage.admit(role, crowd, case.is_neighbour(role))?));
            let crowds = crowds.into_iter().map(admit).collect();
            self.ready = Duration::from_nanos(now_ns() - began_ns);
            sleep(case.settling);
            crowds
        })?;
        self.start = start;
        crowds
    }

    fn observe(
        &mut self,
        mut crowds: Crowds,
        stage: &mut Stage,
        meters: &[Meter],
    ) -> io::Result<()> {
        let Case { setting, event, warm_up, steady, after, .. } = self.case;
        let (leader, endpoints) = (stage.find_leader()?, stage.nodes.endpoints()?);
        self.round_trips = round_trips(stage, leader);
        for (id, sickness) in (1..=setting.nodes).zip(setting.all_sick.iter().cycle()) {
            stage.sicken(id, *sickness)?;
        }
        signal(&mut crowds, |role| role != Role::Visitor)?;
        sleep(warm_up);

        let clients: Vec<_> =
            [crowds[0].1.process.pid()].into_iter().chain(stage.nodes.gateway()).collect();
        (self.steady, self.sleeper_p99_us) = used_during(stage, &clients, meters, || {
            self.steady_ns = now_ns()..now_ns() + steady.as_nanos() as u64;
            let Pace::Open(per_s) = self.case.crowds[0].1.pace else {
                sleep(steady);
                return None;
            };
            Some(sleeper::run(self.steady_ns.clone(), per_s).p99_us)
        })?;
        self.connections = usage::connections_to(&endpoints)?;

        event.prepare(stage, leader)?;
        // The clock starts before the event is caused, so a time is never too low.
        self.after_ns = now_ns()..now_ns() + after.as_nanos() as u64;
        if self.case.crowd(Role::Primaries).is_some() {
            stage.network()?.unplug(DOOMED)?;
        }
        event.cause(stage, leader)?;
        crowds.retain(|(role, _)| *role != Role::Doomed);
        signal(&mut crowds, |role| role == Role::Visitor)?;
        if meters.contains(&Meter::Expiries) {
            self.freed_ns = self.await_expiries(stage);
        }
        sleep(time_until(self.after_ns.end));
        if meters.contains(&Meter::Administrator) {
            self.administrator = Some(time_administrator(stage)?);
        }

        crowds.retain(|(role, _)| *role != Role::Primaries);
        signal(&mut crowds, |_| true)?;
        self.after_ns.end = now_ns();
        for (role, mut program) in crowds {
            self.reports.push((role, serde_json::from_str(&program.read()?)?));
        }
        Ok(())
    }

    fn await_expiries(&self, stage: &Stage) -> Option<u64> {
        let doomed = self.case.crowd(Role::Doomed)?.kept as u64;
        while stage.nodes.expired()? < doomed {
            sleep(
                Some(time_until(self.after_ns.end))
                    .filter(|left| !left.is_zero())?
                    .min(Duration::from_secs(1)),
            );
        }
        Some(now_ns())
    }
}

fn round_trips(stage: &Stage, leader: u64) -> Option<[Duration; 2]> {
    let is_routed = matches!(stage.site.setting.place, Place::Routed { .. });
    let network = stage.nodes.network().filter(|_| is_routed)?;
    let to = |host| network.round_trip(Host::Node(leader), host);
    let followers = (1..=stage.site.setting.nodes).filter(|id| *id != leader);
    let mut to_nodes: Vec<_> =
        followers.map(|id| to(Host::Node(id))).chain([Duration::ZERO]).collect();
    to_nodes.sort();
    Some([to_nodes[to_nodes.len() / 2], to(CLIENT)])
}

/// Asks for the health, because the status would wait for the nodes that the event has stopped.
fn time_administrator(stage: &mut Stage) -> io::Result<Duration> {
    let config = operator(stage)?;
    Ok(runtime::with_workers(1).block_on(async {
        let (began_ns, ask) =
            (now_ns(), async { Client::with_config(config).await?.admin().health().await });
        match tokio::time::timeout(ADMIN_PATIENCE, ask).await {
            Ok(Ok(_)) => Duration::from_nanos(now_ns() - began_ns),
            Ok(Err(_)) | Err(_) => ADMIN_PATIENCE,
        }
    }))
}
