//! A seeded simulation of groups: real `Member`s and the real state machine, on virtual time.
//! It models sessions, watches and work. `docs/contributing/TESTING.md#partition-groups` says how to run it.
//!
//! Amid joins, leaves, crashes, outages, lost events, forced releases and changes of the partition count, these
//! rules must hold:
//!
//! - No item (`hash % count`) has two owners, also across counts. Lost work counts as an owner until its
//!   lock-delay is over.
//! - Work starts only under a lease that pins the count.
//! - No worker ends unasked, except with `limit_mismatch`.
//! - When the faults stop, every partition gets an owner, shares differ by at most one, and nothing moves any more.
//! - A single join, leave or crash moves no more partitions than it must.

mod cluster;
mod process;
mod witness;
mod world;

use std::ops::Range;
use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Token};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::process::Process;
use self::world::{FAULTS, Fault, World};
use super::plan::moves;
use super::view::View;

const TICK: Duration = Duration::from_millis(10);
const TTL: Duration = Duration::from_secs(1);

/// Returns these seeds, unless `LEASEHOLD_GROUP_SEEDS` names others.
fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("LEASEHOLD_GROUP_SEEDS") else { return default };
    let (first, end) = text.split_once("..").expect("FIRST..END");
    first.parse().expect("a number")..end.parse().expect("a number")
}

fn run_with_faults(seed: u64) -> World {
    let mut world = World::new(seed);
    let mut faults = vec![Fault::Join, Fault::Join];
    faults.extend(FAULTS.into_iter().filter(|_| world.rng.random_bool(0.6)));
    world.speed = world.rng.random_range(0.05..1.0);
    for _ in 0..40 {
        let fault = faults[world.rng.random_range(..faults.len())];
        world.inject(fault);
        let longest = if world.rng.random() { 10 } else { 100 };
        (0..world.rng.random_range(0..longest)).for_each(|_| world.tick());
    }
    world.settle();
    world
}

#[test]
fn no_item_has_two_owners_and_the_group_heals() {
    seeds(0..30).for_each(|seed| drop(run_with_faults(seed)));
}

#[test]
#[ignore = "compute"]
fn slow_no_item_has_two_owners_in_further_seeds() {
    seeds(30..600).for_each(|seed| drop(run_with_faults(seed)));
}

#[test]
fn a_seed_decides_the_run() {
    let digest = |seed| run_with_faults(seed).cluster.state.digest();
    assert_eq!(digest(1), digest(1));
    assert_ne!(digest(1), digest(2));
}

#[test]
fn a_join_or_leave_moves_only_what_it_must() {
    for seed in seeds(0..12) {
        let mut world = World::new(seed);
        for _ in 0..12 {
            let workers = world.processes.len();
            let least = if workers < 2 || world.rng.random_bool(0.6) {
                world.join();
                world.count as usize / (workers + 1)
            } else {
                let index = world.rng.random_range(..workers);
                let share = world.processes[index].working().count();
                let fault = if world.rng.random() { Fault::Crash } else { Fault::Leave };
                world.inject_at(fault, index);
                share
            };
            assert_eq!(world.settle(), least, "seed {seed}");
        }
    }
}

/// Returns a world whose workers state 12 partitions, and whose next ones state 16.
fn before_growth(seed: u64, workers: usize) -> World {
    let mut world = World::new(seed);
    world.are_items_hashed = false;
    (world.count, world.is_independent) = (12, seed.is_multiple_of(2));
    (0..workers).for_each(|_| world.join());
    world.settle();
    (world.count, world.is_independent) = (16, true);
    world
}

fn working(world: &World) -> usize {
    world.processes.iter().flat_map(Process::working).count()
}

#[test]
fn a_group_grows_when_its_last_old_worker_has_gone_and_moves_nothing_for_that() {
    for seed in seeds(0..12) {
        let workers = [1, 3, 4, 14][seed as usize % 4];
        let mut world = before_growth(seed, workers);
        (0..workers).for_each(|_| world.join());
        for _ in 1..workers {
            world.inject_at(Fault::Leave, 0);
            (0..700).for_each(|_| world.tick());
            assert_eq!(working(&world), 12, "seed {seed}");
        }
        (0..700).for_each(|_| world.tick());
        let share = world.processes[0].working().count();
        world.witness.starts = 0;
        let fault = if seed % 3 == 0 { Fault::Crash } else { Fault::Leave };
        world.inject_at(fault, 0);
        assert_eq!((world.settle(), working(&world)), (share + 4, 16), "seed {seed}");

        // A rollback does not make the number fall.
        world.count = 12;
        world.join();
        world.count = 16;
        assert_eq!((world.settle(), working(&world), world.processes.len()), (0, 16, workers));
    }
}

#[test]
fn an_old_worker_that_comes_last_holds_the_growth_back() {
    // With twelve new workers, it only stands by.
    for (seed, workers) in [(0, 2), (1, 12)] {
        let mut world = before_growth(seed, 1);
        (0..workers).for_each(|_| world.join());
        (0..700).for_each(|_| world.tick());
        world.processes.push(Process::new(99, 12, false));
        (0..700).for_each(|_| world.tick());
        world.inject_at(Fault::Leave, 0);
        (0..700).for_each(|_| world.tick());
        assert_eq!(working(&world), 12);
        world.inject_at(Fault::Leave, workers);
        world.settle();
        assert_eq!(working(&world), 16);
    }
}

#[test]
fn a_group_grows_through_faults() {
    for seed in seeds(0..20) {
        let mut world = before_growth(seed, 3);
        for _ in 0..20 {
            let fault = FAULTS[world.rng.random_range(..FAULTS.len())];
            world.inject(if matches!(fault, Fault::NewCount) { Fault::Join } else { fault });
            (0..world.rng.random_range(0..60)).for_each(|_| world.tick());
        }
        for index in 0..world.processes.len() {
            if world.processes[index].count == 12 {
                world.inject_at(Fault::Leave, index);
            }
        }
        world.settle();
        assert_eq!(working(&world), 16, "seed {seed}");
    }
}

#[test]
fn a_restarted_worker_gets_its_partitions_back() {
    for seed in seeds(0..12) {
        let mut world = World::new(seed);
        let workers = [2, 3, 5][seed as usize % 3];
        world.count = [30, 32][seed as usize % 2];
        let share = |process: &Process| process.working().collect::<Vec<_>>();
        (0..workers).for_each(|_| world.join());
        world.settle();
        for _ in 0..workers {
            let index = world.rng.random_range(..workers);
            let before = share(&world.processes[index]);
            let fault = if world.rng.random() { Fault::Crash } else { Fault::Leave };
            world.inject_at(fault, index);
            world.settle();
            world.join();
            world.settle();
            let after = share(world.processes.last().unwrap());
            assert_eq!(after.len(), world.count as usize / workers, "seed {seed}");
            assert!(after.iter().all(|number| before.contains(number)), "seed {seed}");
        }
    }
}

#[test]
fn a_worker_in_a_crash_loop_costs_at_most_one_share() {
    for seed in seeds(0..12) {
        let mut world = World::new(seed);
        let (healthy, share) = if seed % 2 == 0 { (3, 6) } else { (11, 2) };
        world.count = 24;
        world.lock_delay = Duration::ZERO;
        (0..=healthy).for_each(|_| world.join());
        world.settle();
        let life_ticks = [7, 20, 60][seed as usize % 3];
        for _ in 0..30 {
            world.inject_at(Fault::Crash, healthy);
            world.tick();
            world.join();
            for _ in 0..life_ticks {
                world.tick();
                let working = world.processes[..healthy].iter().flat_map(Process::working).count();
                assert!(working >= 24 - share, "seed {seed}: the healthy work on {working}");
            }
        }
        world.settle();
    }
}

#[test]
fn a_newcomer_works_if_only_a_dead_worker_remains_beside_it() {
    for seed in seeds(0..6) {
        let mut world = World::new(seed);
        world.count = 6;
        world.speed = 1.0;
        (0..2).for_each(|_| world.join());
        world.settle();
        // Its session lives on, as if its TTL were long.
        world.processes[1].stalls.driver = world.cluster.now.after(60 * TTL);
        world.join();
        (0..20).for_each(|_| world.tick());
        assert_eq!(world.processes[2].working().count(), 0, "INVALID: it did not have to wait");
        world.inject_at(Fault::Leave, 0);
        (0..600).for_each(|_| world.tick());
        assert_eq!(world.processes.last().unwrap().working().count(), 3, "seed {seed}");
    }
}

#[test]
fn a_healthy_worker_claims_its_share_long_before_the_next_renewal() {
    for seed in seeds(0..12) {
        let mut world = World::new(seed);
        world.count = 24;
        world.speed = 1.0;
        (0..3).for_each(|_| world.join());
        world.settle();
        world.join();
        (0..12).for_each(|_| world.tick());
        let waiters: usize = world.cluster.keys().iter().map(|key| key.waiters.len()).sum();
        let holders = world.cluster.keys().into_iter().flat_map(|key| key.holders);
        let newcomer = holders.clone().map(|holder| holder.lease).max();
        // It also holds its own key and a permit.
        let granted = holders.filter(|holder| Some(holder.lease) == newcomer).count() - 2;
        assert_eq!(waiters + granted, 6, "seed {seed}");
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
        for line in &mut view.lines {
            line.holder = Some(LeaseId(rng.random_range(0..14)));
            line.token = Token(rng.random_range(1..1_000));
        }
        let counted: Vec<_> = view.workers.values().copied().collect();
        let mut planned = moves(&view, &counted);
        while !planned.is_empty() {
            let (number, heir) = planned.remove(rng.random_range(..planned.len()));
            let line = &mut view.lines[number as usize];
            if rng.random() {
                line.waiters.push(heir);
            } else {
                (line.holder, line.token) = (Some(heir), Token(2_000 - planned.len() as u64));
            }
            assert_eq!(moves(&view, &counted), planned, "seed {seed}");
        }
    }
}
