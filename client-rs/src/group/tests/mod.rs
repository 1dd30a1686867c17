//! A seeded simulation of groups: real `Member`s and the real state machine, on virtual time.
//! See `docs/contributing/SIMULATOR.md`.

mod cluster;
mod process;
mod witness;
mod world;

use std::ops::Range;
use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Token};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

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
