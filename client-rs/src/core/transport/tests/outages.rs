//! The client loses all nodes for a part of its TTL.

use std::time::Duration;

use leasehold_protocol::lease::validity;

use super::world::{Fault, World, ms};
use crate::core::transport::Class;

/// Returns a world whose next keepalive is about to be sent, which is the worst time for an outage.
fn before_a_keepalive(nodes: u64, seed: u64, ttl: Duration) -> World {
    let mut world = World::new(nodes, seed);
    world.keep_alive(ttl);
    world.run(ms(5_000) + ttl / 10);
    let due = world.served[&Class::Keepalive].sent_at.after(ttl / 3);
    world.run(due.since(world.now));
    world.dials.clear();
    world
}

fn is_renewed_in_time(world: &mut World, ttl: Duration) -> bool {
    let last = world.served[&Class::Keepalive].sent_at;
    let left = last.after(validity(ttl)).since(world.now);
    world.run_until(left, |world| world.served[&Class::Keepalive].sent_at > last)
}

#[test]
fn a_lease_outlasts_55_percent_of_its_ttl_even_if_one_node_stays_away() {
    for fault in [Fault::Silent, Fault::Frozen, Fault::Crashed, Fault::CutOff] {
        for ttl in [1_000, 2_000, 5_000, 15_000].map(ms) {
            for seed in 0..90 {
                let nodes = [1, 3, 5][seed as usize % 3];
                let mut world = before_a_keepalive(nodes, seed, ttl);
                world.faults.extend((1..=nodes).map(|node| (node, fault)));
                world.run(ttl * 55 / 100);
                world.faults.retain(|node, _| nodes > 1 && *node == 1 + seed / 3 % nodes);
                assert!(is_renewed_in_time(&mut world, ttl), "{fault:?}, {ttl:?}, seed {seed}");
            }
        }
    }
}

#[test]
fn the_hurry_is_bounded_and_ends_with_the_lease() {
    let mut world = before_a_keepalive(3, 1, ms(2_000));
    world.faults.extend((1..=3).map(|node| (node, Fault::Crashed)));
    world.run(ms(2_000));
    assert!(world.dials.len() < 35, "{}", world.dials.len());
    world.run(ms(5_000));
    world.dials.clear();
    world.run(ms(30_000));
    assert!(world.dials.len() <= 3 * 20, "{}", world.dials.len());
}

#[test]
fn nodes_that_can_be_reached_get_no_second_connection() {
    for fault in [Fault::Frozen, Fault::CutOff] {
        let mut world = before_a_keepalive(3, 1, ms(2_000));
        world.faults.extend((1..=3).map(|node| (node, fault)));
        world.run(ms(1_200));
        assert_eq!(world.dials.len(), 1, "{fault:?}: only the third node is new");
    }
}
