//! Which connection of a node a request takes.

use super::world::{World, ms};
use crate::core::transport::Class;
use crate::core::transport::conn::Lane;

/// Returns the requests on the control and the bulk connection, if only the former was there when they came.
fn spread_of(waits: usize) -> (usize, usize) {
    let mut world = World::new(1, 0);
    world.keep_alive(ms(15_000));
    world.run(ms(100));
    (0..waits).for_each(|_| world.wait(Class::Blocking));
    world.run(ms(100));
    (world.open_on(Lane::Control), world.open_on(Lane::Bulk))
}

#[test]
fn a_few_acquires_borrow_the_control_connection_and_a_burst_leaves_it_free() {
    assert_eq!(spread_of(20), (20, 0));
    assert_eq!(spread_of(200), (64, 136));
}

#[test]
fn a_release_does_not_queue_behind_a_burst() {
    let mut world = World::new(1, 0);
    (0..200).for_each(|_| world.wait(Class::Blocking));
    world.run(ms(100));
    world.wait(Class::Control);
    world.run(ms(100));
    assert_eq!((world.open_on(Lane::Control), world.open_on(Lane::Bulk)), (1, 200));
}
