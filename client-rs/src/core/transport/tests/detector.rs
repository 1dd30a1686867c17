//! How fast a client leaves a silent node must not depend on earlier outages.

use std::time::Duration;

use super::world::{Fault, World, ms};
use crate::core::rng::Rng;
use crate::core::transport::Class;

const SEEDS: u64 = 100;
/// The detector's memory.
const CALM: Duration = ms(10_000);
/// For the jitter of a search's turns.
const SLACK: Duration = ms(15);

/// Lets any number of nodes fail in any way, for milliseconds or many seconds, and slows the network.
fn suffer(world: &mut World, nodes: u64, rng: &mut Rng) {
    for _ in 0..=rng.below(6) {
        world.faults.clear();
        for _ in 0..rng.below(3 * nodes) {
            let fault = [Fault::Silent, Fault::Crashed, Fault::CutOff][rng.below(3) as usize];
            world.faults.insert(1 + rng.below(nodes), fault);
        }
        world.round_trip = ms(if rng.below(4) == 0 { 200 } else { 1 });
        world.run(ms(20 << rng.below(11)));
    }
    world.faults.clear();
    world.round_trip = ms(1);
}

/// Silences a minority with the client's node in it. Returns the time from the first lost request until
/// another node has the request.
fn time_to_leave(class: Class, nodes: u64, seed: u64, has_history: bool) -> Duration {
    let mut rng = Rng::new(seed);
    let mut world = World::new(nodes, rng.next());
    if class != Class::Stream {
        world.keep_alive(ms(6_000));
    }
    if class != Class::Keepalive {
        world.wait(class);
    }
    world.run(ms(3_000));
    if has_history {
        suffer(&mut world, nodes, &mut rng);
    }
    world.run(CALM + ms(rng.below(1_000)));

    let before = world.served[&class];
    world.faults.insert(before.node.expect("it has answered").0, Fault::Silent);
    while (world.faults.len() as u64) < nodes / 2 {
        world.faults.insert(1 + rng.below(nodes), Fault::Silent);
    }
    world.drops.clear();
    let has_left = world.run_until(ms(3_000), |world| world.served[&class].node != before.node);
    assert!(has_left, "{nodes} nodes, seed {seed}");
    // Another connection may have shown the fault first.
    world.drops.get(&before.conn).map_or(Duration::ZERO, |dropped| world.now.since(*dropped))
}

fn check(class: Class) {
    for nodes in [3, 5] {
        let slowest = |has_history| {
            (0..SEEDS)
                .map(|seed| (time_to_leave(class, nodes, seed, has_history), seed))
                .max()
                .expect("some seeds")
        };
        let (new, new_seed) = slowest(false);
        assert!(ms(50) <= new && new < ms(150), "{nodes} nodes, seed {new_seed}: {new:?}");
        let (veteran, seed) = slowest(true);
        assert!(
            veteran <= new + SLACK,
            "{nodes} nodes, seed {seed}: {veteran:?} instead of {new:?}"
        );
    }
}

#[test]
fn a_holder_leaves_as_fast_after_any_history() {
    check(Class::Keepalive);
}

#[test]
fn a_waiter_leaves_as_fast_after_any_history() {
    check(Class::Blocking);
}

#[test]
fn an_observer_leaves_as_fast_after_any_history() {
    check(Class::Stream);
}
