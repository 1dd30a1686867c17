//! The torture of one cluster: the sequence of faults, and the verdict.
//!
//! Invariant: at any time a majority of the nodes run, reach each other and are reachable by all
//! clients. So the library and the command line must lose no lock, whatever else happens (G10).

use std::io;
use std::time::Duration;

use leasehold_check::history::{FaultKind, Follower, Reach, Record, Recorder};
use leasehold_check::majority::Allowance;
use leasehold_check::{Needs, Verdict};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::network::{Host, Inside, Layout};
use leasehold_harness::sickness::Sickness;
use leasehold_harness::{finals, judge};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::commands::Commands;
use crate::harm::Harm;
use crate::operator;

/// Hosts of the three kinds of clients.
const BARE: Host = Host::Client(1);
const LIBRARY: Host = Host::Client(2);
const COMMAND_LINE: Host = Host::Client(3);

/// Client numbers in the history, by kind. Those of the bare protocol clients start at 0.
const CLIENTS: u32 = 6;
const FIRST_LIBRARY: u32 = 100;
const SHELL: u32 = 200;

const KEYS: u32 = 4;
const TTL_MS: u32 = 5_000;
/// With fast failover, further clients have this TTL. The faults are too rough to expect G10 for them.
const SHORT_TTL_MS: u32 = 250;
const FIRST_SHORT: u32 = 300;
/// Rest after a fault or its end, so that G10 is judged for the next one.
const SETTLING: Duration = Duration::from_millis(Allowance::REAL.failover_ms as u64 + 500);
/// The same after a change of members, after a one-way cut, and after faults without such rests.
const RECOVERY: Duration =
    Duration::from_millis(SETTLING.as_millis() as u64 + Allowance::REAL.recovery_ms as u64);
/// Number of grants that proves that the cluster serves.
const PROGRESS: u64 = 20;

/// One step of the run.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Harms the leader, or another node.
    Harm {
        harm: Harm,
        leader: bool,
    },
    /// Makes a node sick, usually the leader.
    Sicken(Sickness),
    Replace,
    /// Empties the data directory of the leader, or of another node.
    Wipe {
        leader: bool,
    },
    BackUp,
    MoveLeader,
}

struct Torment {
    nodes: u64,
    began_ns: u64,
    rng: SmallRng,
    /// Those that this machine can cause.
    sicknesses: Vec<Sickness>,
    recorder: Recorder,
    bare: Contention,
    library: Contention,
    commands: Commands,
    cluster: Cluster,
    /// Whether faults and rests last long enough for G10 to be judged in between.
    slow: bool,
    _inside: Inside,
}

/// Runs one cluster under faults for some time.
pub(crate) fn run(
    nodes: u64,
    length: Duration,
    seed: u64,
    sicknesses: &[Sickness],
    is_fast: bool,
) -> io::Result<Verdict> {
    let mut torment = Torment::start(nodes, seed, sicknesses, is_fast)?;
    let result = torment.go_on(Deadline::after(length));
    torment.end(result.err())
}

impl Torment {
    fn start(nodes: u64, seed: u64, sicknesses: &[Sickness], is_fast: bool) -> io::Result<Self> {
        let place = Place::Routed { clients: 3, layout: Layout::Zones };
        let loop_disks = sicknesses.iter().any(|sickness| sickness.needs_loop_disk());
        let timings = if is_fast { Spec::with_fast_failover() } else { Spec::default() };
        let spec = Spec { nodes, place, loop_disks, ..timings }.flag("rejoin", true);
        let cluster = Cluster::start(spec)?;
        let (recorder, endpoints) = (Recorder::new(), cluster.endpoints());
        let plan = Plan {
            clients: CLIENTS,
            keys: KEYS,
            ttl_ms: TTL_MS,
            hold_ms_max: 50,
            abandon_in: 200,
            seed,
            first_client: 0,
            learns: true,
        };
        // A thread stays in the network namespace in which it was started.
        let inside = cluster.network().enter(BARE)?;
        let bare = Contention::start(&endpoints, &recorder, &plan);
        drop(inside);
        let inside = cluster.network().enter(LIBRARY)?;
        let mut library = Contention::start(&endpoints, &recorder, &Plan { clients: 0, ..plan });
        let plan = Plan { first_client: FIRST_LIBRARY, ..plan };
        library.add_library_clients(&endpoints, &recorder, &plan);
        if is_fast {
            let plan =
                Plan { first_client: FIRST_SHORT, ttl_ms: SHORT_TTL_MS, abandon_in: 20, ..plan };
            library.add_library_clients(&endpoints, &recorder, &plan);
        }
        drop(inside);
        let inside = cluster.network().enter(COMMAND_LINE)?;
        let commands = Commands::start(SHELL, cluster.endpoint_list(), KEYS, &recorder, seed);
        let rng = SmallRng::seed_from_u64(seed ^ nodes);
        let began_ns = now_ns();
        Ok(Self {
            nodes,
            began_ns,
            rng,
            sicknesses: sicknesses.to_vec(),
            recorder,
            bare,
            library,
            commands,
            cluster,
            slow: false,
            _inside: inside,
        })
    }

    /// Runs all steps until `end`, in turns slowly and quickly. An error says what did not recover.
    /// The first round is always completed: a run without every kind of fault proves nothing.
    fn go_on(&mut self, end: Deadline) -> io::Result<()> {
        self.reach(&[]);
        self.serves()?;
        let mut is_first = true;
        while is_first || !end.passed() {
            self.slow = !self.slow;
            self.rest(RECOVERY);
            for step in self.steps() {
                let rest = if matches!(step, Step::Replace | Step::Wipe { .. }) {
                    RECOVERY
                } else {
                    SETTLING
                };
                match step {
                    Step::Harm { harm, leader } => self.harm(harm, leader)?,
                    Step::Sicken(sickness) => self.sicken(sickness)?,
                    Step::Replace => self.replace()?,
                    Step::Wipe { leader } => self.wipe(leader)?,
                    Step::BackUp => {
                        self.note(FaultKind::BackedUp, 0, "a backup is made");
                        operator::back_up(&self.cluster)?;
                    }
                    Step::MoveLeader => {
                        self.note(FaultKind::LeaderMoved, 0, "the leadership is moved");
                        operator::move_leader(&self.cluster)?;
                    }
                }
                self.serves()?;
                self.rest(rest);
                if !is_first && end.passed() {
                    break;
                }
            }
            is_first = false;
        }
        Ok(())
    }

    /// Waits for this time if steps run slowly.
    fn rest(&self, time: Duration) {
        if self.slow {
            std::thread::sleep(time);
        }
    }

    /// Every step once, in random order. If steps run slowly, the sicknesses come last: each would
    /// need a long rest before G10 is judged again.
    fn steps(&mut self) -> Vec<Step> {
        let harms = Harm::ALL.into_iter();
        let harms = harms.flat_map(|harm| [true, false].map(|leader| Step::Harm { harm, leader }));
        let sicknesses = self.sicknesses.iter().copied().map(Step::Sicken);
        let mut steps: Vec<Step> = harms
            .chain(sicknesses)
            .chain([true, false].map(|leader| Step::Wipe { leader }))
            .chain([Step::Replace, Step::BackUp, Step::MoveLeader])
            .collect();
        steps.shuffle(&mut self.rng);
        if self.slow {
            steps.sort_by_key(|step| matches!(step, Step::Sicken(_)));
        }
        steps
    }

    /// Harms one node, and of five nodes sometimes a second one in another way. Undoes that after a
    /// while; in one case of three, and always when steps run slowly, this is longer than the TTL.
    fn harm(&mut self, harm: Harm, leader: bool) -> io::Result<()> {
        let leads = self.cluster.wait_leader(0, PATIENCE)?;
        let mut others: Vec<u64> = self.cluster.ids().filter(|id| *id != leads).collect();
        others.shuffle(&mut self.rng);
        let first = if leader { leads } else { others.remove(0) };
        let mut harmed = vec![(harm, first)];
        if self.nodes > 3 && self.rng.random_ratio(1, 2) {
            harmed.push((Harm::ALL[self.rng.random_range(0..Harm::ALL.len())], others.remove(0)));
        }
        let long = self.slow || self.rng.random_ratio(1, 3);
        let lasts_ms = self.rng.random_range(if long { 5_500..8_000 } else { 100..2_500 });
        for (harm, id) in &harmed {
            let (leader, harm_name) = (if *id == leads { ", the leader" } else { "" }, harm.name());
            let text = format!("node {id}{leader}: {harm_name} for {lasts_ms} ms");
            self.note(harm.kind(*id == leads), *id, &text);
        }
        // Recorded first: to cut links takes a while, and the checker would take it for two faults.
        self.reach(&harmed);
        for (harm, id) in &harmed {
            harm.act(&mut self.cluster, *id)?;
        }
        std::thread::sleep(Duration::from_millis(lasts_ms));
        for (harm, id) in &harmed {
            harm.undo(&mut self.cluster, *id)?;
        }
        self.recorder.fault(FaultKind::Healed, 0);
        self.reach(&[]);
        // G10 allows time for recovery after voters were only partly connected. A fault within that
        // time would start it again, and so would every later fault: none of them would be judged.
        if harmed.iter().any(|(harm, _)| matches!(harm, Harm::Deafen)) {
            self.rest(RECOVERY);
        }
        Ok(())
    }

    /// Makes a node sick, in four cases of five the leader, for long enough that it may hand over.
    fn sicken(&mut self, sickness: Sickness) -> io::Result<()> {
        let leads = self.cluster.wait_leader(0, PATIENCE)?;
        let others: Vec<u64> = self.cluster.ids().filter(|id| *id != leads).collect();
        let other = others[self.rng.random_range(0..others.len())];
        let (id, leader) =
            if self.rng.random_ratio(4, 5) { (leads, ", the leader") } else { (other, "") };
        let lasts_ms = self.rng.random_range(4_000..8_000);
        let text = format!("node {id}{leader}: sick ({}) for {lasts_ms} ms", sickness.name());
        self.note(FaultKind::Sickened, id, &text);
        // G10 sets no time limits while a node is slow.
        self.recorder.push(Record::Reach(Reach { at_ns: now_ns(), ..Reach::default() }));
        let sick = self.cluster.sicken(id, sickness)?;
        std::thread::sleep(Duration::from_millis(lasts_ms));
        drop(sick);
        self.recorder.fault(FaultKind::Healed, 0);
        self.reach(&[]);
        Ok(())
    }

    /// Records who can reach whom while these nodes are harmed.
    fn reach(&self, harmed: &[(Harm, u64)]) {
        let voters: Vec<u64> = self.cluster.ids().collect();
        let clients: Vec<u32> = (FIRST_LIBRARY..FIRST_LIBRARY + CLIENTS).chain([SHELL]).collect();
        let cuts = harmed.iter().flat_map(|(harm, id)| harm.cuts(*id, &voters, &clients));
        self.recorder.push(Record::Reach(Reach {
            at_ns: now_ns(),
            cuts: cuts.collect(),
            down: harmed.iter().filter(|(harm, _)| harm.stops()).map(|(_, id)| *id).collect(),
            clients: clients
                .iter()
                .map(|client| Follower { client: *client, ttl_ms: TTL_MS })
                .collect(),
            voters,
        }));
    }

    fn replace(&mut self) -> io::Result<()> {
        let ids: Vec<u64> = self.cluster.ids().collect();
        let old = ids[self.rng.random_range(0..ids.len())];
        self.note(FaultKind::Replaced, old, &format!("node {old} is replaced"));
        // The set of voters is changing, so nothing is promised for this time.
        self.recorder.push(Record::Reach(Reach { at_ns: now_ns(), ..Reach::default() }));
        operator::replace(&mut self.cluster, old)?;
        self.commands.set_endpoints(self.cluster.endpoint_list());
        self.reach(&[]);
        Ok(())
    }

    fn wipe(&mut self, leader: bool) -> io::Result<()> {
        let leads = self.cluster.wait_leader(0, PATIENCE)?;
        let ids: Vec<u64> = self.cluster.ids().filter(|id| (*id == leads) == leader).collect();
        let id = ids[self.rng.random_range(0..ids.len())];
        self.note(FaultKind::Replaced, id, &format!("node {id} comes back empty"));
        self.recorder.push(Record::Reach(Reach { at_ns: now_ns(), ..Reach::default() }));
        self.cluster.wipe(id)?;
        self.cluster.wait_ready(PATIENCE)?;
        self.reach(&[]);
        Ok(())
    }

    /// Waits until all nodes are ready and both kinds of clients are granted locks.
    fn serves(&mut self) -> io::Result<()> {
        self.cluster.wait_ready(PATIENCE)?;
        let served = [("bare", &self.bare), ("library", &self.library)];
        match served.into_iter().find(|(_, load)| !load.progress(PROGRESS, PATIENCE)) {
            Some((name, _)) => {
                Err(io::Error::other(format!("the {name} clients get no locks for {PATIENCE:?}")))
            }
            None => Ok(()),
        }
    }

    fn note(&self, kind: FaultKind, node: u64, text: &str) {
        self.recorder.fault(kind, node);
        let seconds = (now_ns() - self.began_ns) / 1_000_000_000;
        println!("{} nodes, {seconds:>4} s: {text}", self.nodes);
    }

    /// Reads the final state and runs all checkers. `failed` says what did not recover.
    fn end(mut self, failed: Option<io::Error>) -> io::Result<Verdict> {
        let by_commands = self.commands.end()?;
        self.bare.freeze();
        self.library.freeze();
        match finals::read(&self.cluster.endpoints(), 0, PATIENCE) {
            Ok(end) => self.recorder.push(Record::Final(end)),
            Err(error) => println!("the final state cannot be read: {error}"),
        }
        // Gives every lease time for one more renewal, so that all of them outlive the final state.
        std::thread::sleep(Duration::from_millis(u64::from(TTL_MS) / 2));
        let lost = self.library.lost() + by_commands.lost;
        let grants = [self.bare.grants(), self.library.grants(), by_commands.grants];
        self.bare.end();
        self.library.end();

        let needs = needs(self.nodes, self.sicknesses.len() as u64);
        let (mut verdict, report) = judge::verdict(&self.recorder, &needs);
        let [bare, library, commands] = grants;
        println!(
            "{} nodes: {bare} grants to bare clients, {library} to the library, {commands} to the \
             command line; the last two lost {lost} locks\n{report}",
            self.nodes
        );
        if grants.contains(&0) {
            println!("INVALID: one kind of clients was granted nothing");
            verdict = verdict.max(Verdict::Invalid);
        }
        if let Some(error) = failed {
            println!("VIOLATION: the cluster does not recover: {error}");
            verdict = Verdict::Violation;
        }
        if verdict != Verdict::Ok {
            println!("{}", judge::keep(&self.recorder));
            self.cluster.keep_files();
        }
        Ok(verdict)
    }
}

fn needs(nodes: u64, sicknesses: u64) -> Needs {
    Needs {
        handovers: 100,
        tokens: 100,
        expiries: 1,
        queued_grants: 100,
        acked: 100,
        ordered: 100,
        reads: 10,
        served: PROGRESS,
        nodes,
        retries: 1,
        followed_calls: 50,
        followed_waits: 10,
        followed_holds: 50,
        followed_reduced: 50,
        faults: vec![
            (FaultKind::LeaderKilled, 1),
            (FaultKind::FollowerKilled, 1),
            (FaultKind::LeaderStopped, 1),
            (FaultKind::FollowerStopped, 1),
            (FaultKind::Terminated, 2),
            (FaultKind::HostSilent, 2),
            (FaultKind::PeersCut, 2),
            (FaultKind::ClientsCut, 2),
            (FaultKind::OneWayCut, 2),
            (FaultKind::Replaced, 3),
            (FaultKind::BackedUp, 1),
            (FaultKind::LeaderMoved, 1),
            (FaultKind::Sickened, sicknesses),
        ],
        ..Needs::default()
    }
}
