//! Failover as a user of the Rust library sees it: the leader fails, and the same client wants its
//! next lock. Also measures reads and renewals while a follower's host is silent.
//!
//! Each round starts with a healthy cluster and a client that the leader has just served. The kinds
//! of faults take turns, so that a busy moment of the machine affects all of them alike. The clock
//! starts before the fault is caused, so a result is never too low.

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use leasehold::{Client, Guard, HoldState, Session};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::stats::{Latencies, Summary};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::network::{Host, Inside};

mod beside;
mod storm;

pub use beside::{Beside, run_beside};
pub use storm::{Storm, run_storm};

/// Pause between a healthy cluster and the next fault, so that rounds do not affect each other.
const REST: Duration = Duration::from_millis(300);
/// Time after which all nodes reach each other again, once the network is healed. TCP repeats what was
/// lost after growing pauses, and a second fault before that would cost more than one election.
const HEALED: Duration = Duration::from_millis(1_500);
/// TTL of the sessions.
const TTL: Duration = Duration::from_secs(5);
/// One round in this many has a fault that lasts longer than the TTL.
const LONG_IN: u32 = 10;
/// A failover that takes longer counts as slow, in nanoseconds.
const SLOW_NS: u64 = 500_000_000;

/// The leader's fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Case {
    /// `kill -9`. The host resets the connections, so clients notice at once.
    Killed,
    /// The host vanishes from the network.
    Silent,
    /// SIGSTOP.
    Frozen,
    /// The node loses its peers, but not its clients.
    CutOff,
    /// SIGTERM.
    Terminated,
    /// `kill -9`, as soon as a follower has restarted. The election needs that follower's vote.
    AfterRestart,
}

impl Case {
    /// The name shown in tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Silent => "host silent",
            Self::Frozen => "frozen",
            Self::CutOff => "cut off from its peers",
            Self::Terminated => "stopped by SIGTERM",
            Self::AfterRestart => "killed after a restart",
        }
    }

    const fn needs_network(self) -> bool {
        matches!(self, Self::Silent | Self::CutOff)
    }
}

/// Results of all rounds of one case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The leader's fault.
    pub case: Case,
    /// Times without a lock.
    pub summary: Summary,
    /// Rounds that took longer than 500 ms.
    pub slow: u32,
    /// Sessions that were lost.
    pub lost: u32,
    #[serde(skip)]
    times: Latencies,
}

/// Runs the rounds of each case. `report` gets each case with its time in nanoseconds.
pub fn run(
    spec: Spec,
    rounds: u32,
    cases: &[Case],
    mut report: impl FnMut(u32, Case, u64),
) -> io::Result<Vec<Outcome>> {
    let mut rig = Rig::start(spec, cases.iter().any(|case| case.needs_network()))?;
    let mut outcomes: Vec<Outcome> = cases.iter().copied().map(Outcome::new).collect();
    for round in 1..=rounds {
        for outcome in &mut outcomes {
            let (time_ns, lost) = rig.round(outcome.case, round % LONG_IN == 1)?;
            outcome.add(time_ns, lost);
            report(round, outcome.case, time_ns);
        }
    }
    Ok(outcomes)
}

impl Outcome {
    fn new(case: Case) -> Self {
        let times = Latencies::default();
        Self { case, summary: times.summary(), slow: 0, lost: 0, times }
    }

    fn add(&mut self, time_ns: u64, lost: bool) {
        self.times.record(time_ns);
        self.summary = self.times.summary();
        self.slow += u32::from(time_ns > SLOW_NS);
        self.lost += u32::from(lost);
    }
}

/// A cluster and a client. The client has its own host if the nodes do.
struct Rig {
    runtime: Runtime,
    client: Client,
    session: Session,
    /// A lock that is held all the time, under its own session.
    kept: Option<Guard>,
    cluster: Cluster,
    _inside: Option<Inside>,
}

impl Rig {
    fn start(spec: Spec, with_network: bool) -> io::Result<Self> {
        let place = if with_network { Place::Hosts { clients: 1 } } else { Place::Loopback };
        let cluster = Cluster::start(Spec { place, ..spec })?;
        let inside = with_network.then(|| cluster.network().enter(Host::Client(1))).transpose()?;
        // The runtime's threads start on the host of this thread.
        let runtime = Runtime::new()?;
        let client = runtime.block_on(Client::with_config(cluster.client_config()));
        let client = client.map_err(io::Error::other)?;
        let session = client.session(TTL).map_err(io::Error::other)?;
        Ok(Self { runtime, client, session, kept: None, cluster, _inside: inside })
    }

    /// Returns the time without a lock, and whether the lock in `kept` was lost.
    fn round(&mut self, case: Case, long: bool) -> io::Result<(u64, bool)> {
        self.cluster.wait_ready(PATIENCE)?;
        if case == Case::Terminated {
            self.restart_followers()?;
        }
        self.keep()?;
        self.cycle();
        std::thread::sleep(REST);
        let leader = self.cluster.wait_leader(0, PATIENCE)?;
        if case == Case::AfterRestart {
            self.crash_a_follower(leader)?;
        }
        let fault_ns = now_ns();
        let end = Deadline::after(TTL + TTL / 5);
        self.harm(case, leader)?;
        let mut granted_ns = self.cycle();
        let mut time_ns = granted_ns - fault_ns;
        // A node that is stopping still serves for a while. The result is therefore the longest
        // time between two grants, up to the first grant after the node has ended.
        let mut running = case == Case::Terminated;
        while running {
            running = self.cluster.is_running(leader)?;
            let before_ns = granted_ns;
            granted_ns = self.cycle();
            time_ns = time_ns.max(granted_ns - before_ns);
        }
        if long {
            std::thread::sleep(end.left());
        }
        let lost = self.kept.as_ref().is_none_or(is_lost);
        self.mend(case, leader)?;
        Ok((time_ns, lost))
    }

    /// As in a rolling restart, the leader is the last to stop: its successor has not led since its
    /// own start.
    fn restart_followers(&mut self) -> io::Result<()> {
        let leader = self.cluster.wait_leader(0, PATIENCE)?;
        for follower in self.cluster.ids().filter(|id| *id != leader) {
            self.cluster.terminate(follower, PATIENCE)?;
            self.cluster.spawn(follower)?;
            self.cluster.wait_ready(PATIENCE)?;
        }
        Ok(())
    }

    /// Kills a follower, starts it again, and waits until it is ready.
    fn crash_a_follower(&mut self, leader: u64) -> io::Result<()> {
        let Some(follower) = self.cluster.ids().find(|id| *id != leader) else { return Ok(()) };
        self.cluster.kill(follower)?;
        self.cluster.spawn(follower)?;
        self.cluster.wait_ready(PATIENCE)
    }

    fn harm(&mut self, case: Case, leader: u64) -> io::Result<()> {
        match case {
            Case::Killed | Case::AfterRestart => self.cluster.signal(leader, Signal::KILL),
            Case::Silent => self.cluster.network().unplug(Host::Node(leader)),
            Case::Frozen => self.cluster.signal(leader, Signal::STOP),
            Case::CutOff => self.cluster.network().cut_from_peers(leader),
            Case::Terminated => self.cluster.signal(leader, Signal::TERM),
        }
    }

    fn mend(&mut self, case: Case, leader: u64) -> io::Result<()> {
        match case {
            Case::Killed | Case::Terminated | Case::AfterRestart => {
                self.cluster.wait_exit(leader, PATIENCE)?;
                self.cluster.spawn(leader)
            }
            Case::Silent | Case::CutOff => {
                self.cluster.network().heal()?;
                std::thread::sleep(HEALED);
                Ok(())
            }
            Case::Frozen => self.cluster.signal(leader, Signal::CONT),
        }
    }

    /// Acquires the lock in `kept` if it is not held.
    fn keep(&mut self) -> io::Result<()> {
        if self.kept.as_ref().is_none_or(is_lost) {
            let session = self.client.session(TTL).map_err(io::Error::other)?;
            let guard = self.runtime.block_on(session.lock("failover/kept").into_future());
            self.kept = Some(guard.map_err(io::Error::other)?);
        }
        Ok(())
    }

    /// Acquires a lock and releases it. Returns the time of the grant. A failed call is repeated,
    /// as a program that needs the lock would do. If no lock is granted in time, the whole wait
    /// counts.
    fn cycle(&self) -> u64 {
        let deadline = Deadline::after(PATIENCE);
        while !deadline.passed() {
            let granted_ns = self.runtime.block_on(async {
                let guard = self.session.lock("failover/next").await.ok()?;
                let granted_ns = now_ns();
                // Released or lost: either way the key is free in the next round.
                let _ = guard.release().await;
                Some(granted_ns)
            });
            if let Some(granted_ns) = granted_ns {
                return granted_ns;
            }
        }
        now_ns()
    }
}

fn is_lost(guard: &Guard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}
