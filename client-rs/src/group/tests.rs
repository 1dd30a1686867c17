//! The balancing, on a model of the cluster in which requests and events are delayed at random.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use leasehold_protocol::ids::{LeaseId, Token};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::plan::{Me, claims, moves, must_yield};
use super::view::View;

struct Worker {
    /// The states that its watch has yet to show.
    unseen: VecDeque<Rc<View>>,
    view: Rc<View>,
    wanted: BTreeSet<u32>,
    /// Claims (true) and releases on their way to the cluster.
    sent: VecDeque<(u32, bool)>,
    is_leaving: bool,
}

struct World {
    rng: StdRng,
    cluster: View,
    workers: BTreeMap<LeaseId, Worker>,
    last_lease: u64,
    grants: usize,
}

impl World {
    fn new(seed: u64, partitions: u32) -> Self {
        let (rng, cluster) = (StdRng::seed_from_u64(seed), View::new(partitions));
        Self { rng, cluster, workers: BTreeMap::new(), last_lease: 0, grants: 0 }
    }

    fn publish(&mut self) {
        let view = Rc::new(self.cluster.clone());
        self.workers.values_mut().for_each(|worker| worker.unseen.push_back(Rc::clone(&view)));
    }

    fn join(&mut self) {
        self.last_lease += 1;
        let (lease, view) = (LeaseId(self.last_lease), Rc::new(self.cluster.clone()));
        let (unseen, wanted, sent) = Default::default();
        self.workers.insert(lease, Worker { unseen, view, wanted, sent, is_leaving: false });
        self.cluster.workers.insert(Token(lease.0), lease);
        self.publish();
    }

    /// Returns how many partitions the worker had.
    fn remove(&mut self, crashes: bool) -> usize {
        let index = self.rng.random_range(..self.cluster.workers.len());
        let lease = *self.cluster.workers.values().nth(index).expect("in range");
        let share = self.share(lease);
        self.cluster.workers.remove(&Token(lease.0));
        if crashes {
            self.workers.remove(&lease);
            (0..self.cluster.lines.len() as u32)
                .for_each(|number| self.execute(lease, number, false));
        } else {
            self.workers.get_mut(&lease).expect("a member").is_leaving = true;
        }
        self.publish();
        share
    }

    fn execute(&mut self, lease: LeaseId, number: u32, is_claim: bool) {
        let line = &mut self.cluster.lines[number as usize];
        if is_claim {
            assert!(!line.has(lease), "a lease has one place in a queue");
            line.waiters.push(lease);
        } else {
            line.waiters.retain(|waiter| *waiter != lease);
            line.holder.take_if(|holder| *holder == lease);
        }
        if line.holder.is_none() && !line.waiters.is_empty() {
            line.holder = Some(line.waiters.remove(0));
            self.grants += 1;
        }
    }

    /// Lets one worker see some changes and act, and delivers some of its requests.
    fn step(&mut self) {
        let index = self.rng.random_range(..self.workers.len());
        let (&lease, worker) = self.workers.iter_mut().nth(index).expect("in range");
        let seen = self.rng.random_range(..=worker.unseen.len());
        if let Some(view) = worker.unseen.drain(..seen).next_back() {
            worker.view = view;
            let is_shown = worker.view.workers.contains_key(&Token(lease.0));
            let (me, view) =
                (Me { lease, is_member: is_shown && !worker.is_leaving }, &worker.view);
            let yielded = worker.wanted.extract_if(.., |number| must_yield(view, me, *number));
            worker.sent.extend(yielded.map(|number| (number, false)));
            for number in claims(view, me, worker.wanted.iter().copied()) {
                worker.wanted.insert(number);
                worker.sent.push_back((number, true));
            }
        }
        let delivered = self.rng.random_range(..=worker.sent.len());
        for (number, is_claim) in worker.sent.drain(..delivered).collect::<Vec<_>>() {
            self.execute(lease, number, is_claim);
            self.publish();
        }
    }

    /// Runs until nothing happens any more, checks the result, and returns the number of grants.
    fn settle(&mut self) -> usize {
        let is_idle = |worker: &Worker| worker.unseen.is_empty() && worker.sent.is_empty();
        for steps in 0.. {
            if self.workers.values().all(is_idle) {
                break;
            }
            assert!(steps < 1_000 * self.workers.len(), "it does not settle");
            self.step();
        }
        self.workers.retain(|_, worker| !worker.is_leaving);
        let shares: Vec<usize> = self.workers.keys().map(|lease| self.share(*lease)).collect();
        assert_eq!(shares.iter().sum::<usize>(), self.cluster.lines.len(), "each has a member");
        assert!(
            shares.iter().max() <= shares.iter().min().map(|least| least + 1).as_ref(),
            "{shares:?}"
        );
        assert!(self.cluster.lines.iter().all(|line| line.waiters.is_empty()));
        for (lease, worker) in &self.workers {
            assert_eq!(worker.wanted.len(), self.share(*lease), "it knows what it has");
        }
        std::mem::take(&mut self.grants)
    }

    fn share(&self, lease: LeaseId) -> usize {
        self.cluster.lines.iter().filter(|line| line.holder == Some(lease)).count()
    }
}

#[test]
fn a_join_or_leave_moves_only_what_it_must() {
    for seed in 0..100 {
        let partitions = 1 + seed as usize % 50;
        let mut world = World::new(seed, partitions as u32);
        for _ in 0..20 {
            let members = world.workers.len();
            let least = if members < 2 || world.rng.random_bool(0.6) {
                world.join();
                partitions / (members + 1)
            } else {
                let crashes = world.rng.random();
                world.remove(crashes)
            };
            assert_eq!(world.settle(), least, "seed {seed}");
        }
    }
}

#[test]
fn the_group_settles_after_any_changes() {
    for seed in 0..200 {
        let mut world = World::new(seed, 1 + seed as u32 % 40);
        for _ in 0..30 {
            if world.cluster.workers.len() < 2 || world.rng.random_bool(0.6) {
                world.join();
            } else {
                let crashes = world.rng.random();
                world.remove(crashes);
            }
            (0..world.rng.random_range(0..20)).for_each(|_| world.step());
        }
        println!("seed {seed}");
        world.settle();
    }
}

#[test]
fn carrying_out_a_move_leaves_the_other_moves_as_they_were() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut view = View::new(rng.random_range(1..60));
        let workers = rng.random_range(1..12);
        view.workers.extend((0..workers).map(|lease| (Token(rng.random()), LeaseId(lease))));
        // Some holders are no members.
        view.lines.iter_mut().for_each(|line| line.holder = Some(LeaseId(rng.random_range(0..14))));
        let mut planned = moves(&view);
        while !planned.is_empty() {
            let (number, heir) = planned.remove(rng.random_range(..planned.len()));
            view.lines[number as usize].waiters.push(heir);
            assert_eq!(moves(&view), planned, "seed {seed}");
        }
    }
}
