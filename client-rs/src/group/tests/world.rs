//! A cluster and its workers, the faults that hit them, and the check that the group heals.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::Cluster;
use super::process::{Process, Stalls};
use super::witness::Witness;
use super::{TICK, TTL};

const COUNTS: [u32; 8] = [1, 2, 2, 3, 4, 6, 11, 24];
const WORKERS_MAX: usize = 7;
/// Longer than any stall, drain, lock-delay or rest.
const QUIET: Duration = Duration::from_millis(3200);
const HEALING_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Join,
    Leave,
    /// The watch ends with an error.
    Refusal,
    Crash,
    Pause,
    Outage,
    SlowDriver,
    LateEvents,
    LostEvents,
    WorkEnds,
    /// All work of a worker keeps failing.
    WorkFails,
    /// An operator forces some of the group's locks free.
    Force,
    /// An operator forces all permits free.
    ForcePermits,
    /// From now on a worker with another count is restarted until it is let in.
    NewCount,
    /// All workers leave.
    Rollout,
}

pub(super) const FAULTS: [Fault; 14] = [
    Fault::Leave,
    Fault::Refusal,
    Fault::Crash,
    Fault::Pause,
    Fault::Outage,
    Fault::SlowDriver,
    Fault::LateEvents,
    Fault::LostEvents,
    Fault::WorkEnds,
    Fault::WorkFails,
    Fault::Force,
    Fault::ForcePermits,
    Fault::NewCount,
    Fault::Rollout,
];

/// See the module.
pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) cluster: Cluster,
    pub(super) witness: Witness,
    pub(super) processes: Vec<Process>,
    /// The count that new workers state.
    pub(super) count: u32,
    /// Whether new workers declare their partitions independent.
    pub(super) is_independent: bool,
    pub(super) are_items_hashed: bool,
    pub(super) lock_delay: Duration,
    /// The probability that a request, a report or a watch advances in a tick.
    pub(super) speed: f64,
    grace: Duration,
    last_id: u64,
    seed: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            count: COUNTS[rng.random_range(..COUNTS.len())],
            lock_delay: TTL * rng.random_range(0..3),
            grace: if rng.random() { TTL / 10 } else { 3 * TTL },
            rng,
            cluster: Cluster::new(),
            witness: Witness::default(),
            processes: Vec::new(),
            is_independent: false,
            are_items_hashed: true,
            speed: 0.7,
            last_id: 0,
            seed,
        }
    }

    pub(super) fn advances(&mut self) -> bool {
        self.rng.random_bool(self.speed)
    }

    pub(super) fn drain_time(&mut self) -> Duration {
        self.grace.mul_f64(self.rng.random())
    }

    pub(super) fn join(&mut self) {
        self.last_id += 1;
        self.processes.push(Process::new(self.last_id, self.count, self.is_independent));
    }

    pub(super) fn tick(&mut self) {
        self.cluster.tick();
        let mut processes = std::mem::take(&mut self.processes);
        processes.retain_mut(|process| process.tick(self));
        self.processes = processes;
        if self.processes.iter().all(|it| it.count != self.count) && self.rng.random_bool(0.3) {
            self.join();
        }
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        if self.processes.is_empty() {
            self.join();
        }
        let index = self.rng.random_range(..self.processes.len());
        self.inject_at(fault, index);
    }

    pub(super) fn inject_at(&mut self, fault: Fault, index: usize) {
        let (mut process, now) = (self.processes.remove(index), self.cluster.now);
        let until = now.after((3 * TTL).mul_f64(self.rng.random()));
        self.cluster.log(format_args!("{fault:?}: worker {}, {until:?}", process.id));
        match fault {
            Fault::Join if self.processes.len() + 1 >= WORKERS_MAX => {}
            Fault::Join => self.join(),
            Fault::Leave => process.leave(self, Ok(())),
            Fault::Refusal => {
                process.stalls.watch = now.after(Duration::MAX);
                process.leave(self, Err(ErrorCode::PERMISSION_DENIED.into()));
            }
            Fault::Crash => return,
            Fault::Pause => process.stalls = Stalls { network: until, watch: until, driver: until },
            Fault::Outage => process.stalls.network = until,
            Fault::SlowDriver => process.stalls.driver = until,
            Fault::LateEvents => process.stalls.watch = until,
            Fault::LostEvents => (process.stalls.watch, process.position) = (until, None),
            Fault::WorkEnds => process.end_some_work(now),
            Fault::WorkFails => process.step_back(self),
            Fault::Force => self.force(|rng, _| rng.random_bool(0.2)),
            Fault::ForcePermits => self.force(|_, key| key.ends_with("size")),
            Fault::NewCount => self.count = COUNTS[self.rng.random_range(..COUNTS.len())],
            Fault::Rollout => {
                process.leave(self, Ok(()));
                (0..self.processes.len()).for_each(|index| self.inject_at(Fault::Leave, index));
            }
        }
        self.processes.insert(index, process);
    }

    fn force(&mut self, is_chosen: impl Fn(&mut StdRng, &str) -> bool) {
        for info in self.cluster.keys() {
            for holder in info.holders.iter().filter(|_| is_chosen(&mut self.rng, &info.key)) {
                let (key, token) = (info.key.clone().into_bytes(), holder.token);
                let (who, why) = (b"operator".to_vec(), b"test".to_vec());
                self.cluster.apply(&Command::ForceRelease { key, token, who, why, now: false });
            }
        }
    }

    /// Runs until no key has changed for a long time, and checks that the partitions are shared
    /// evenly. Returns how often work has started since the last call.
    pub(super) fn settle(&mut self) -> usize {
        let limit = self.cluster.now.after(HEALING_MAX);
        let mut quiet = Duration::ZERO;
        while quiet < QUIET || !self.is_balanced() {
            assert!(self.cluster.now < limit, "the group does not heal");
            let changes = self.cluster.history.len();
            self.tick();
            quiet =
                if changes == self.cluster.history.len() { quiet + TICK } else { Duration::ZERO };
        }
        std::mem::take(&mut self.witness.starts)
    }

    fn is_balanced(&self) -> bool {
        let Some(first) = self.processes.iter().find(|it| it.working().count() > 0) else {
            return false;
        };
        let peers = self.processes.iter().filter(|it| it.count == first.count);
        let shares: Vec<usize> = peers.map(|it| it.working().count()).collect();
        let least = first.count as usize / shares.len();
        shares.iter().sum::<usize>() == first.count as usize
            && shares.iter().all(|share| (least..=least + 1).contains(share))
            && self.processes.iter().all(|it| !it.is_leaving)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with LEASEHOLD_GROUP_SEEDS={}..{}", self.seed, self.seed + 1);
        }
    }
}
