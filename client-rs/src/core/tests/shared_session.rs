//! Tasks that share a session and keep byte order: nobody starves (G4), and waiting costs no work.

mod world;

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use self::world::{CLIENTS, Task, World};
use super::rig::ms;
use crate::core::Wait;
use crate::core::id_table::STEPS;
use crate::core::rng::Rng;

/// The client whose session is under test.
const SHARED: usize = 0;
const OTHER: usize = 1;
const FOR_EVER: Duration = ms(1_000_000);

fn is_served_within(world: &mut World, script: &str, limit: Duration) -> bool {
    let task = world.spawn(Task::once(SHARED, script, ms(0)));
    world.run_until(limit, |world| world.tasks[task].rounds > 0)
}

#[test]
fn a_request_gets_through_a_long_queue_while_others_keep_stepping_aside() {
    let mut world = World::new();
    for client in 1..=4 {
        world.spawn(Task::endless(client, "a1", ms(500)));
        world.spawn(Task::endless(client, "a2", ms(30)));
    }
    world.spawn(Task::once(SHARED, "leader", FOR_EVER));
    for script in ["a2+z2", "z2", "z1"] {
        world.spawn(Task::endless(SHARED, script, ms(10)));
    }
    world.run_for(ms(200));
    assert!(is_served_within(&mut world, "a1+z1", ms(2_500)), "the queue takes 2 s");
}

/// No patience would be enough here: each time that the request queues in its session, it deadlocks.
#[test]
fn a_request_gets_through_a_queue_that_moves_only_while_it_is_out_of_the_way() {
    let mut world = World::new();
    for client in 1..CLIENTS {
        world.spawn(Task::endless(client, "a b", ms(100)));
    }
    world.spawn(Task::endless(SHARED, "b c", ms(10)));
    world.run_for(ms(200));
    assert!(is_served_within(&mut world, "a+c", ms(2_000)));
    assert_eq!(world.cancels, 1);
    world.finish();
}

#[test]
fn a_request_keeps_its_place_unless_the_client_holds_a_key_in_between() {
    let mut world = World::new();
    world.spawn(Task::once(OTHER, "b", FOR_EVER));
    world.spawn(Task::once(SHARED, "a z", FOR_EVER));
    world.run_for(ms(100));
    world.spawn(Task::once(SHARED, "b+y", ms(0)));
    assert!(!is_served_within(&mut world, "x+y", ms(1_000)));
    assert_eq!(world.cancels, 0);
    // This task waits for the queued request only through the one before.
    assert!(is_served_within(&mut world, "m x", ms(500)));
    assert_eq!(world.cancels, 1);
}

#[test]
fn without_room_for_a_side_session_requests_still_make_way_and_do_not_fail() {
    for refusal in [ErrorCode::QUOTA_REACHED, ErrorCode::LEASES_FULL, ErrorCode::TTL_OUT_OF_RANGE] {
        let mut world = World::new();
        world.spawn(Task::once(OTHER, "a1 a2", ms(3_000)));
        world.spawn(Task::once(SHARED, "warm-up", ms(0)));
        world.run_for(ms(100));
        world.refusal_of_sessions = Some(refusal);
        for script in ["a1+c", "a1+c", "a2+c"] {
            world.spawn(Task::once(SHARED, script, ms(0)));
        }
        assert!(is_served_within(&mut world, "b c", ms(1_000)), "{refusal:?}");
        world.finish();
        assert!(world.tasks.iter().all(|task| task.rounds == 1));
    }
}

#[test]
fn requests_without_a_common_key_share_one_side_session() {
    let mut world = World::new();
    world.spawn(Task::once(SHARED, "m", ms(1_000)));
    for number in 0..20 {
        world.spawn(Task::once(OTHER, &format!("a{number}"), ms(1_000)));
    }
    world.run_for(ms(100));
    for number in 0..20 {
        world.spawn(request(&format!("a{number}+z{number}")));
        world.spawn(request(&format!("z{number}")));
    }
    world.finish();
    assert_eq!(world.cancels, 20);
    assert_eq!(world.sessions_max, 2);
}

#[test]
fn reentrant_requests_that_already_wait_enter_the_hold_of_a_side_session() {
    let mut world = World::new();
    world.spawn(Task::once(OTHER, "a", ms(1_000)));
    world.run_for(ms(100));
    world.spawn(Task::once(SHARED, "a+c", FOR_EVER));
    assert!(is_served_within(&mut world, "b c", ms(500)));
    // The first waits in the cluster, and the second in its session.
    let waiters = [(); 2].map(|()| {
        let mut task = request("a");
        task.options.reentrant = true;
        world.spawn(task)
    });
    let have_entered = |world: &World| waiters.iter().all(|task| world.tasks[*task].rounds > 0);
    assert!(world.run_until(ms(1_500), have_entered));
}

/// Each request is served only in a side session, and those that were served come back at once.
#[test]
fn more_requests_than_side_sessions_all_get_their_turn() {
    let mut world = World::new();
    for client in 1..CLIENTS {
        world.spawn(Task::endless(client, "a b", ms(100)));
    }
    world.spawn(Task::endless(SHARED, "b c", ms(10)));
    for _ in 0..9 {
        world.spawn(Task::endless(SHARED, "a+c", ms(10)));
    }
    let all_have_finished = |world: &World| world.tasks.iter().all(|task| task.rounds >= 2);
    assert!(world.run_until(ms(60_000), all_have_finished));
    world.finish();
    assert_eq!(world.sessions_max, 5);
}

#[test]
fn endless_waits_in_all_usual_side_sessions_starve_nobody_and_cost_nothing() {
    let mut world = World::new();
    world.spawn(Task::once(SHARED, "leader", FOR_EVER));
    world.spawn(Task::once(OTHER, "a0+a1+a2+a3+a4+a5", FOR_EVER));
    for client in 2..6 {
        world.spawn(Task::endless(client, "busy", ms(1_000)));
    }
    world.run_for(ms(100));
    for number in 0..6 {
        world.spawn(request(&format!("a{number}+z")));
    }
    world.spawn(Task::endless(SHARED, "z", ms(10)));
    world.run_for(ms(3_000));
    assert_eq!(world.sessions_max, 5, "short waits get no further session");
    assert!(is_served_within(&mut world, "busy+z", ms(15_000)));
    world.cancels = 0;
    assert!(is_served_within(&mut world, "z", ms(100)));
    world.run_for(ms(5_000));
    assert_eq!(world.cancels, 0);
}

#[test]
fn a_free_key_does_not_get_slower_while_many_requests_lack_a_side_session() {
    let mut world = World::new();
    world.spawn(Task::once(SHARED, "leader", FOR_EVER));
    for number in 0..40 {
        world.spawn(Task::once(OTHER, &format!("a{number}"), FOR_EVER));
        world.run_for(ms(20));
        world.spawn(request(&format!("a{number}+z")));
    }
    for _ in 0..10 {
        assert!(is_served_within(&mut world, "z", ms(3_000)), "each request stays for 50 ms");
    }
    world.run_for(ms(30_000));
    assert_eq!(world.sessions_max, 1 + 8, "the tenant's other processes need sessions too");
}

#[test]
fn endless_waits_for_many_different_keys_fall_silent_together() {
    let mut world = World::new();
    world.spawn(Task::once(SHARED, "leader", FOR_EVER));
    for number in 0..60 {
        world.spawn(Task::once(OTHER, &format!("a{number}"), FOR_EVER));
    }
    world.run_for(ms(100));
    for number in 0..60 {
        world.spawn(request(&format!("a{number}+z{}", number / 6)));
    }
    world.run_for(ms(8_000));
    world.cancels = 0;
    world.run_for(ms(1_000));
    assert_eq!(world.cancels, 0);
}

/// Returns a script for some of six keys, in byte order.
fn random_script(rng: &mut Rng) -> String {
    let mut key = rng.below(6);
    let mut script = key.to_string();
    loop {
        key += 1 + rng.below(3);
        if key >= 6 {
            return script;
        }
        script.push(if rng.below(2) == 0 { '+' } else { ' ' });
        script.push_str(&key.to_string());
    }
}

#[test]
#[ignore = "compute"]
fn every_task_keeps_finishing_beside_endless_random_traffic() {
    let mut cancels = 0;
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut world = World::new();
        for _ in 0..4 + rng.below(9) {
            let client = rng.below(2 + seed % 3) as usize;
            world.spawn(Task::endless(client, &random_script(&mut rng), ms(rng.below(80))));
        }
        let all_have_finished = |world: &World| world.tasks.iter().all(|task| task.rounds >= 3);
        assert!(world.run_until(ms(60_000), all_have_finished), "seed {seed}");
        world.finish();
        cancels += world.cancels;
    }
    assert!(cancels > 200, "only {cancels} requests have stepped aside");
}

/// Returns the request with this number, given the key that another client holds against it.
type Shape = fn(usize, &str) -> Task;

fn request(script: &str) -> Task {
    Task::once(SHARED, script, ms(0))
}

/// Counts the work for requests that arrive, wait for two seconds, and are served.
fn steps(shape: Shape, requests: usize) -> usize {
    // Five requests for each key keep the session within its limit of places in the cluster.
    let blocked_key = |number: usize| format!("k{:04}", number / 5);
    let mut world = World::new();
    for number in (0..requests).step_by(5) {
        world.spawn(Task::once(OTHER, &blocked_key(number), ms(2_000)));
    }
    world.spawn(Task::once(SHARED, "m", ms(2_000)));
    world.run_for(ms(100));
    STEPS.set(0);
    for number in 0..requests {
        world.spawn(shape(number, &blocked_key(number)));
    }
    world.finish();
    STEPS.get()
}

#[test]
#[ignore = "compute"]
fn ten_times_the_waiting_requests_take_about_ten_times_the_steps() {
    let shapes: [(&str, Shape); 9] = [
        ("one key", |_, _| request("k0000")),
        ("one pair", |_, _| request("k0000+z")),
        ("many pairs", |_, key| request(&format!("{key}+{key}/2"))),
        ("the same first key", |number, _| request(&format!("k0000+z{number}"))),
        ("the same last key", |_, key| request(&format!("{key}+z"))),
        ("a chain", |number, _| request(&format!("k{number:04}+k{:04}+z", number + 1))),
        ("pairs that step aside", |number, key| match number % 5 {
            0 | 1 => request(&format!("{key}+z{key}")),
            _ => request(&format!("z{key}")),
        }),
        ("pairs that time out", |_, _| {
            let mut task = request("k0000+z");
            task.wait = Wait::For(ms(1_000));
            task
        }),
        ("reentrant requests that time out", |_, _| {
            let mut task = request("k0000");
            task.wait = Wait::For(ms(1_000));
            task.options.reentrant = true;
            task
        }),
    ];
    let growths = shapes.map(|(name, shape)| {
        let [few, many] = [500, 5_000].map(|requests| steps(shape, requests));
        println!("{name}: {few} steps for 500 requests, {many} for 5,000");
        many as f64 / few as f64
    });
    assert!(growths.iter().all(|growth| (7.0..12.0).contains(growth)), "{growths:?}");
}
