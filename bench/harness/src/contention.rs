//! Many recorded clients that compete for few keys: the load during which tests inject faults.
//!
//! Three phases. First the clients run: they acquire, hold briefly, read and release, and sometimes
//! try without waiting, time out, or change their session. Then they freeze: holders keep their
//! holds and all other clients wait, so that the final state can be compared with what the clients
//! know. At the end they stop without closing their sessions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::actor::{Actor, Failed, Held};
use crate::cluster::Cluster;
use crate::finals;
use leasehold_check::history::{FaultKind, Recorder};

mod library;

/// Timeout of a single call; it passes only if the cluster does not recover.
const CALL_LIMIT: Duration = Duration::from_mins(2);
/// Longer than any run.
const FOR_EVER: Duration = Duration::from_hours(24);

/// Parameters of the load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of clients.
    pub clients: u32,
    /// Number of keys.
    pub keys: u32,
    /// TTL of the sessions, in milliseconds.
    pub ttl_ms: u32,
    /// Longest hold, in milliseconds.
    pub hold_ms_max: u64,
    /// One in this many holds is abandoned by a client that stops renewing; 0 for none.
    pub abandon_in: u64,
    /// Seed of the clients' random choices.
    pub seed: u64,
    /// The first client's number in the history.
    pub first_client: u32,
    /// Whether clients also use nodes that replies name, not only the given endpoints.
    pub learns: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            clients: 32,
            keys: 8,
            ttl_ms: 5_000,
            hold_ms_max: 20,
            abandon_in: 0,
            seed: 1,
            first_client: 0,
            learns: false,
        }
    }
}

/// Returns the name of a key.
pub fn key_name(index: u32) -> String {
    format!("contended/{index}")
}

#[derive(Debug, Default)]
struct Shared {
    freeze: AtomicBool,
    grants: AtomicU64,
    /// Number of holds that count towards `Plan::abandon_in`.
    holds: AtomicU64,
    lost: AtomicU64,
    stuck: AtomicU64,
}

/// Running clients.
#[derive(Debug)]
pub struct Contention {
    shared: Arc<Shared>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Contention {
    /// Starts the clients.
    pub fn start(endpoints: &[SocketAddr], recorder: &Recorder, plan: &Plan) -> Self {
        let mut load = Self { shared: Arc::default(), stop: Arc::default(), threads: Vec::new() };
        for client in load.clients(endpoints, recorder, plan) {
            load.threads.push(std::thread::spawn(move || client.run()));
        }
        load
    }

    fn clients(&self, endpoints: &[SocketAddr], recorder: &Recorder, plan: &Plan) -> Vec<Client> {
        let client = |number| Client {
            number,
            endpoints: endpoints.to_vec(),
            recorder: recorder.clone(),
            stop: Arc::clone(&self.stop),
            shared: Arc::clone(&self.shared),
            plan: plan.clone(),
            rng: SmallRng::seed_from_u64(plan.seed.wrapping_add(u64::from(number) << 32)),
        };
        (plan.first_client..plan.first_client + plan.clients).map(client).collect()
    }

    /// Adds clients that use the `leasehold` crate and generate the same load.
    pub fn add_library_clients(
        &mut self,
        endpoints: &[SocketAddr],
        recorder: &Recorder,
        plan: &Plan,
    ) {
        self.threads.push(library::start(self.clients(endpoints, recorder, plan)));
    }

    /// Returns the number of grants so far.
    pub fn grants(&self) -> u64 {
        self.shared.grants.load(Ordering::Relaxed)
    }

    /// Returns the number of sessions that the cluster reported as dead.
    pub fn lost(&self) -> u64 {
        self.shared.lost.load(Ordering::Relaxed)
    }

    /// Returns the number of calls without an answer within their timeout.
    pub fn stuck(&self) -> u64 {
        self.shared.stuck.load(Ordering::Relaxed)
    }

    /// Waits for `grants` more grants; returns false if they are not made within `limit`.
    pub fn progress(&self, grants: u64, limit: Duration) -> bool {
        let until = self.grants() + grants;
        let deadline = crate::clock::Deadline::after(limit);
        while self.grants() < until {
            if deadline.passed() {
                return false;
            }
            std::thread::sleep(crate::process::POLL);
        }
        true
    }

    /// Freezes the load: holders keep their holds, all other clients wait.
    pub fn freeze(&self) {
        self.shared.freeze.store(true, Ordering::Relaxed);
    }

    /// Freezes the load, records the final state, and ends the load after `linger`. Asserts that no
    /// session was lost and that every call was answered.
    pub fn finish(self, cluster: &Cluster, recorder: &Recorder, linger: Duration) {
        self.freeze();
        finals::record(cluster, recorder);
        std::thread::sleep(linger);
        assert_eq!((self.lost(), self.stuck()), (0, 0), "lost sessions, calls without an answer");
        self.end();
    }

    /// Stops all clients immediately, without closing their sessions.
    pub fn end(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a client of the load does not panic");
        }
    }
}

impl Drop for Contention {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct Client {
    number: u32,
    endpoints: Vec<SocketAddr>,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
    shared: Arc<Shared>,
    plan: Plan,
    rng: SmallRng,
}

impl Client {
    fn run(mut self) {
        let Some(mut actor) = self.session() else { return };
        while !self.frozen() && !self.stopped() {
            if actor.is_dead() {
                self.shared.lost.fetch_add(1, Ordering::Relaxed);
            }
            // One cycle in twenty ends the session with a close, which must release everything it
            // holds.
            if actor.is_dead() || self.rng.random_ratio(1, 20) {
                let _ = actor.close(CALL_LIMIT);
                let Some(next) = self.successor(&actor) else { return };
                actor = next;
            }
            if self.cycle(&mut actor).is_some() {
                // The load was frozen during the hold.
                return self.keep(&mut actor);
            }
        }
        let key = self.key();
        if actor.acquire(&key, u32::MAX, FOR_EVER).is_ok() {
            self.shared.grants.fetch_add(1, Ordering::Relaxed);
            self.keep(&mut actor);
        }
    }

    fn session(&self) -> Option<Actor> {
        let endpoints = self.endpoints.clone();
        let stop = Arc::clone(&self.stop);
        let actor = Actor::new(self.number, endpoints, self.recorder.clone(), stop);
        let mut actor = if self.plan.learns { actor.learning() } else { actor };
        if actor.open(self.plan.ttl_ms, CALL_LIMIT).is_ok() {
            return Some(actor);
        }
        self.note_stuck();
        None
    }

    /// Opens the next session with the endpoints that the former one knew, because the original
    /// ones may all have been removed.
    fn successor(&mut self, former: &Actor) -> Option<Actor> {
        self.endpoints = former.endpoints().to_vec();
        self.session()
    }

    /// Runs one acquire and everything that follows it. Returns the hold if the load was frozen
    /// meanwhile.
    fn cycle(&mut self, actor: &mut Actor) -> Option<Held> {
        let key = self.key();
        let wait_ms = match self.rng.random_range(0..10) {
            0 => 0,
            1 => 50,
            _ => u32::MAX,
        };
        match actor.acquire(&key, wait_ms, CALL_LIMIT) {
            Ok(held) => {
                self.shared.grants.fetch_add(1, Ordering::Relaxed);
                actor.idle(Duration::from_millis(self.rng.random_range(0..=self.plan.hold_ms_max)));
                if self.rng.random_ratio(1, 8) {
                    let _ = actor.get(&key, CALL_LIMIT);
                }
                if self.frozen() {
                    return Some(held);
                }
                let holds = self.shared.holds.fetch_add(1, Ordering::Relaxed) + 1;
                if self.plan.abandon_in > 0 && holds.is_multiple_of(self.plan.abandon_in) {
                    self.fall_silent(actor);
                    return None;
                }
                if actor.release(&held, CALL_LIMIT) == Err(Failed::Stopped) {
                    self.note_stuck();
                }
            }
            Err(Failed::Stopped) => self.note_stuck(),
            // The key was taken: pause before the next attempt.
            Err(Failed::Refused(_) | Failed::Ended) => actor.idle(Duration::from_millis(5)),
        }
        None
    }

    /// Continues as a new client with its own session, and leaves the hold to expire.
    fn fall_silent(&mut self, actor: &mut Actor) {
        self.recorder.fault(FaultKind::ClientKilled, 0);
        actor.abandon();
        if let Some(next) = self.successor(actor) {
            *actor = next;
        }
    }

    /// Keeps the hold until the clients are stopped.
    fn keep(&self, actor: &mut Actor) {
        while !self.stopped() {
            actor.idle(FOR_EVER);
        }
    }

    fn key(&mut self) -> String {
        key_name(self.rng.random_range(0..self.plan.keys))
    }

    fn frozen(&self) -> bool {
        self.shared.freeze.load(Ordering::Relaxed)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Counts a call without an answer, unless the clients were stopped.
    fn note_stuck(&self) {
        if !self.stopped() {
            self.shared.stuck.fetch_add(1, Ordering::Relaxed);
        }
    }
}
