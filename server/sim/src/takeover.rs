//! A primary and three standbys use the library with the shortest TTL that their cluster allows. The
//! primary keeps its lock when the shard's leader fails (G10). If the primary fails, a standby follows
//! neither early (G1, G3) nor late. A switch-over reaches its target, or changes nothing (G4).
//! Observers begin with the present primary (G6), and soon know of each new one, whichever node fails (G10).

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use leasehold::sans_io::{Acquire, Answer, ClientCore, Hold};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{LeaseId, Mode, ShardId};
use leasehold_protocol::lease::margin;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{KeyInfo, OutcomeReply, Reply};
use leasehold_server::env::channels::OneshotReceiver;
use leasehold_server::raft::Timings;
use leasehold_sim_env::rt::{DomainId, SimRt};
use openraft_rt::AsyncRuntime;

use crate::asker::request;
use crate::cluster::{Cluster, Death};
use crate::coverage::Seen;
use crate::harm::hang;
use crate::inject::both_ways;
use crate::library::{Ended, Library};
use crate::observer::Observer;
use crate::params::{Hardware, Params, draw_rate_ppm};
use crate::round::{LOOK_EVERY, Round, SECRET};
use crate::user::{Beliefs, config};
use crate::witness::Witness;

const SHARD: ShardId = ShardId(0);
const KEY: &[u8] = b"job";
const STEPS: u32 = 4;
/// What two clocks can drift apart in a TTL.
const DRIFT: Duration = Duration::from_millis(1);
/// The time between a node's return and the next failure, in which it connects to all its peers again.
const REST: Duration = Duration::from_millis(1_200);
/// Long enough for a leader with a hung disk to hand over.
const HANG: Duration = Duration::from_secs(4);
/// The time within which every observer knows of a grant.
const NEWS_MAX: Duration = Duration::from_secs(1);

type Checked<T = ()> = Result<T, String>;

/// A program on a machine of its own, with one request for the key.
struct Program {
    domain: DomainId,
    library: Rc<Library>,
    acquire: u64,
    lease: LeaseId,
    grant: OneshotReceiver<Ended>,
}

struct Scene<'a> {
    round: &'a Round,
    ttl: Duration,
    /// The primary, and then the standbys in the order that they must have.
    programs: VecDeque<Program>,
    observers: Vec<Observer>,
}

/// Returns what was seen, or the cluster that has gone wrong.
pub(crate) fn round(seed: u64, params: &Params) -> Result<Vec<Seen>, Rc<Cluster>> {
    if params.nodes == 1 || params.hardware != Hardware::Fast {
        return Ok(Vec::new());
    }
    let timings = if seed.is_multiple_of(3) { Timings::default() } else { Timings::FAST };
    let params = Params { timings, shards: 1, ..*params };
    Round::play(seed.rotate_left(32), &params, async |round| {
        round.cluster.form().await;
        let mut scene = Scene {
            round,
            ttl: timings.ttl_min(),
            programs: VecDeque::new(),
            observers: Vec::new(),
        };
        let played = scene.play().await;
        played
            .inspect_err(|what| round.cluster.violations.add("takeover", what))
            .unwrap_or_default()
    })
}

impl Scene<'_> {
    async fn play(&mut self) -> Checked<Vec<Seen>> {
        self.add_program().await?;
        let (mut hold, mut seen) = (self.await_grant(self.ttl).await?, Vec::new());
        let rng = &self.round.asker.rng;
        for _ in 0..STEPS {
            self.add_observers(&hold);
            while self.programs.len() < 4 {
                self.add_program().await?;
            }
            for node in self.round.cluster.voters() {
                self.round.until_ready(node).await;
            }
            SimRt::sleep(REST + Duration::from_millis(rng.below(400))).await;
            self.check_order(&hold).await?;
            let step = [
                Seen::ShortLockKept,
                Seen::StandbyTookOver,
                Seen::SwitchedOver,
                Seen::SwitchOverRefused,
            ][rng.below(4) as usize];
            let with_leader = step == Seen::ShortLockKept || rng.chance(500);
            self.round.cluster.timeline.note(format!("TAKEOVER expects {step:?}"));
            // Longer than an observer may take, so that none is saved by its node's return.
            let fault_time = 2 * self.ttl + NEWS_MAX;
            let fault = with_leader
                .then(|| SimRt::spawn(fail_leader(self.round.cluster.clone(), fault_time)));
            hold = match step {
                Seen::StandbyTookOver => self.fail_primary(&hold).await?,
                Seen::ShortLockKept => hold,
                _ => self.switch_over(hold, step == Seen::SwitchedOver).await?,
            };
            self.check_observers(&hold).await?;
            if let Some(fault) = fault {
                fault.await.expect("the harness lives");
            }
            seen.push(step);
        }
        SimRt::sleep(self.ttl).await;
        self.check_order(&hold).await.map(|()| seen)
    }

    fn add_observers(&mut self, hold: &Hold) {
        for _ in 0..2 {
            self.observers.push(Observer::start(&self.round.cluster, KEY, hold.token()));
        }
    }

    async fn check_observers(&self, hold: &Hold) -> Checked {
        let all_know = async {
            while !self.observers.iter().all(|observer| observer.knows(hold.token())) {
                SimRt::sleep(LOOK_EVERY).await;
            }
        };
        let known = SimRt::timeout(NEWS_MAX, all_know).await;
        known
            .map_err(|_| format!("G10: an observer still names another primary after {NEWS_MAX:?}"))
    }

    async fn add_program(&mut self) -> Checked {
        let (cluster, ttl_ms) = (self.round.cluster.clone(), self.ttl.as_millis() as u32);
        let domain =
            cluster.world.add_domain(Duration::from_secs(1), draw_rate_ppm(cluster.world.rng()));
        let start = async move {
            let beliefs = Beliefs::new(0, 0, &Rc::default(), &Witness::new(&cluster, false));
            let (seed, host) = (cluster.world.rng().next(), cluster.net.host(domain));
            let library = Library::start(&config(&cluster.voters()), seed, host, beliefs);
            library.ask(ClientCore::connect).await?;
            let (acquire, grant) = library.begin(|core, now_ns| {
                let session = core.open_session(now_ns, ttl_ms, String::new(), SECRET)?;
                let (keys, mode, value) = (vec![KEY.to_vec()], Mode::EXCLUSIVE, Vec::new());
                let acquire = Acquire {
                    session,
                    keys,
                    mode,
                    limit: 0,
                    reentrant: false,
                    delay_ms: 0,
                    value,
                    wait: None,
                };
                core.acquire(now_ns, acquire)
            })?;
            loop {
                SimRt::sleep(LOOK_EVERY).await;
                let lease = library.enter(|core, _| core.lease_of(acquire));
                if let Some(lease) = lease.filter(|it| order(key(&cluster).as_ref()).contains(it)) {
                    return Ok::<_, leasehold::Error>(Program {
                        domain,
                        library,
                        acquire,
                        lease,
                        grant,
                    });
                }
            }
        };
        let started = self.round.cluster.world.spawn_in(domain, start).await.expect("it lives");
        started.map(|program| self.programs.push_back(program)).map_err(|error| error.to_string())
    }

    /// Runs something on the primary's machine, by its clock.
    async fn on_primary<T: 'static>(
        &self,
        work: impl AsyncFnOnce(Rc<Library>) -> T + 'static,
    ) -> T {
        let Program { domain, library, .. } = &self.programs[0];
        let library = library.clone();
        let work = async move { work(library).await };
        self.round.cluster.world.spawn_in(*domain, work).await.expect("it lives")
    }

    async fn remaining(&self, hold: &Hold) -> Duration {
        let hold = hold.clone();
        self.on_primary(async move |library| library.enter(|_, now_ns| hold.remaining(now_ns)))
            .await
    }

    async fn await_grant(&mut self, limit: Duration) -> Checked<Hold> {
        match SimRt::timeout(limit, &mut self.programs[0].grant).await {
            Ok(Ok(Ok(Answer::Held(hold)))) => Ok(hold),
            other => Err(format!("the next standby has no lock after {limit:?}: {other:?}")),
        }
    }

    async fn check_order(&self, hold: &Hold) -> Checked {
        if self.remaining(hold).await.is_zero() {
            return Err(format!("G10: a healthy primary has lost its lock of {:?}", self.ttl));
        }
        self.round.cluster.form().await;
        let (info, expected) = (key(&self.round.cluster), self.programs.iter().map(|it| it.lease));
        let is_asked = info.iter().flat_map(|it| &it.holders).any(|it| it.asked.is_some());
        if is_asked || !expected.clone().eq(order(info.as_ref())) {
            return Err(format!("G4: expected {:?}, found {info:?}", expected.collect::<Vec<_>>()));
        }
        Ok(())
    }

    fn silence(&mut self, index: usize) -> LeaseId {
        let (program, cluster) =
            (self.programs.remove(index).expect("one of four"), &self.round.cluster);
        cluster.net.power_off(program.domain);
        cluster.world.kill(program.domain);
        program.lease
    }

    async fn fail_primary(&mut self, hold: &Hold) -> Checked<Hold> {
        let world = &self.round.cluster.world;
        let failed_ns = world.now_ns();
        let least = self.remaining(hold).await + margin(self.ttl).saturating_sub(DRIFT);
        self.silence(0);
        // Each new leader may begin before the remaining time is recorded. The second is a preferred node.
        let limits = [0, 1, 2].map(|moves| self.ttl * 5 / 4 + self.ttl / 2 * moves);
        let next = self.await_grant(limits[2]).await?;
        let took = Duration::from_nanos(world.now_ns() - failed_ns);
        let leaderships = self.round.cluster.leaderships.borrow();
        let moves = leaderships.iter().filter(|led| led.at_ns >= failed_ns).count();
        if took > limits[moves.min(2)] {
            return Err(format!("the lock moved only after {took:?}, with {moves} new leaders"));
        }
        if took < least || next.token() <= hold.token() {
            return Err(format!("G3: the lock moved after {took:?}, but lasted for {least:?}"));
        }
        Ok(next)
    }

    async fn switch_over(&mut self, hold: Hold, is_alive: bool) -> Checked<Hold> {
        let index = 1 + self.round.asker.rng.below(3) as usize;
        let successor = if is_alive { self.programs[index].lease } else { self.silence(index) };
        let (key, token, who, why) = (KEY.to_vec(), hold.token(), Vec::new(), Vec::new());
        let command = Command::SwitchOver { key, token, who, why, within_ms: 0, successor };
        let call =
            |core: &mut ClientCore, now_ns| core.call(now_ns, Some(SHARD), request(SHARD, command));
        let answer = self.on_primary(async move |library| library.ask(call).await).await;
        let is_done = matches!(
            answer,
            Ok(Answer::Reply(Reply::Outcome(OutcomeReply {
                outcome: Outcome::Changed { .. },
                ..
            })))
        );
        if is_done != is_alive {
            return Err(format!("a switch-over to lease {successor} ended with {answer:?}"));
        }
        if !is_alive {
            return Ok(hold);
        }
        let acquire = self.programs[0].acquire;
        let release = move |core: &mut ClientCore, now_ns| core.release(now_ns, acquire);
        let released = self.on_primary(async move |library| library.ask(release).await).await;
        released.map_err(|error| format!("G10: the primary's release ended with {error}"))?;
        self.programs.swap(0, index);
        self.silence(index);
        self.await_grant(self.ttl).await
    }
}

/// Fails the shard's leader within a few milliseconds, and returns when that failure is over.
async fn fail_leader(cluster: Rc<Cluster>, time: Duration) {
    let rng = cluster.world.rng();
    SimRt::sleep(Duration::from_micros(rng.below(15_000))).await;
    let Some(leader) = cluster.leader(SHARD) else { return };
    let (kind, mut cut) = (rng.below(5), Vec::new());
    cluster.timeline.note(format!("TAKEOVER fails node {} in way {kind}", leader.node));
    match kind {
        0 => cluster.crash(&leader, Death::PowerLost, time),
        1 => cluster.crash(&leader, Death::Killed, time),
        2 => cluster.world.stun(leader.domain, time),
        3 => hang(cluster.clone(), leader.node, HANG).await,
        _ => {
            let all: Vec<_> = cluster.machines().iter().map(|machine| machine.domain).collect();
            cut = both_ways(&[leader.domain], &all);
        }
    }
    for link in &cut {
        cluster.cut_link(*link);
    }
    SimRt::sleep(time).await;
    for link in cut {
        cluster.heal_link(link);
    }
}

fn key(cluster: &Cluster) -> Option<KeyInfo> {
    Some(cluster.leader(SHARD)?.running()?.shard(SHARD).shard.state().borrow().key_info(KEY))
}

/// Returns the leases of the holder and of the waiters.
fn order(info: Option<&KeyInfo>) -> Vec<LeaseId> {
    let Some(KeyInfo { holders, waiters, .. }) = info else { return Vec::new() };
    holders.iter().map(|it| it.lease).chain(waiters.iter().map(|it| it.lease)).collect()
}
