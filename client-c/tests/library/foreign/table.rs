//! One table of behaviours for Python, Java and Go. Each test is a row, and the three languages go
//! through its fault together. Each client holds one lock, and waits for and observes another.
//!
//! | Fault | The held lock | The wait |
//! |---|---|---|
//! | The shard leader is killed | stays held | is granted |
//! | The shard leader freezes | stays held | is granted |
//! | The gateway freezes with the shard leader | stays held | is granted |
//! | All nodes freeze | is lost for good | is granted afterwards |
//! | The holder is paused | is lost at the first check | is granted afterwards |
//! | The wait is cancelled | stays held | leaves the queue |
//! | The wait outlasts the TTL | stays held | keeps its place, and gets a valid lock |
//! | The identity is refused | is lost | fails with the reason |
//! | The client is closed | is released | fails, and leaves the queue |
//! | The client is closed in an outage | ends | fails |

mod scene;

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{PATIENCE, Spec, token_hash};
use rustix::process::Signal;

use self::scene::{Scene, User};

/// The TTL in tests that wait for a lease to run out.
const SHORT_TTL: Duration = Duration::from_secs(5);
/// A TTL that leaves time for a failover on a starved machine.
const FAILOVER_TTL: Duration = Duration::from_secs(10);
/// With this TTL, an expiry cannot hide that a library has left something behind.
const LONG_TTL: Duration = Duration::from_mins(10);

/// Go says that a lock has ended because its client was closed. Python and Java call that a loss.
const ENDED_BY_CLOSE: &[&str] = &["lost", "closed"];

fn one_node() -> Spec {
    Spec { nodes: 1, ..Spec::default() }
}

/// Waits until only a renewal after the fault can have kept the locks.
fn assert_unharmed(scene: &Scene, users: &[User]) {
    sleep(FAILOVER_TTL);
    for user in users {
        user.take_over(&scene.rival);
        user.assert_holds(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_killed_leader() {
    let Some(mut scene) = Scene::new(Spec::default()) else { return };
    let users = scene.users(FAILOVER_TTL);
    scene.servers.cluster.kill(scene.servers.leader()).unwrap();
    assert_unharmed(&scene, &users);
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_frozen_leader() {
    let Some(mut scene) = Scene::new(Spec::default()) else { return };
    let users = scene.users(FAILOVER_TTL);
    scene.servers.cluster.signal(scene.servers.leader(), Signal::STOP).unwrap();
    assert_unharmed(&scene, &users);
}

#[test]
#[ignore = "external"]
fn locks_and_waits_survive_a_frozen_gateway_and_leader() {
    let Some(mut scene) = Scene::new(Spec::default()) else { return };
    // Go has to begin at the gateway that will freeze.
    scene.servers.signal_gateway(1, Signal::KILL);
    let users = scene.users(FAILOVER_TTL);
    scene.servers.revive_gateway(1);
    scene.servers.cluster.signal(scene.servers.leader(), Signal::STOP).unwrap();
    scene.servers.signal_gateway(0, Signal::STOP);
    assert_unharmed(&scene, &users);
}

#[test]
#[ignore = "external"]
fn an_outage_stops_the_work_but_not_the_wait() {
    let Some(mut scene) = Scene::new(one_node()) else { return };
    let users = scene.users(SHORT_TTL);
    scene.servers.signal_nodes(Signal::STOP);
    for user in &users {
        user.work.gives(&["lost"]);
    }
    scene.servers.signal_nodes(Signal::CONT);
    scene.servers.cluster.wait_ready(PATIENCE).unwrap();
    for user in &users {
        assert!(user.request(&user.held_key).number() > user.token);
        user.call("check", &user.lock).gives(&["lost"]);
        user.take_over(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_paused_holder_sees_the_loss_at_its_first_check() {
    let Some(mut scene) = Scene::new(one_node()) else { return };
    let users = scene.users(SHORT_TTL);
    scene.signal_programs(Signal::STOP);
    // The checks are ready to run before the libraries' own threads wake up.
    let succeed = |user: &User| (scene.rival.lock(&user.held_key), user.call("check", &user.lock));
    let successions: Vec<_> = users.iter().map(succeed).collect();
    scene.signal_programs(Signal::CONT);
    for (user, (successor, check)) in users.iter().zip(successions) {
        check.gives(&["lost"]);
        user.work.gives(&["lost"]);
        user.call("release", &user.lock).gives(&["lost"]);
        assert!(successor > user.token);
        assert_eq!(scene.rival.holder(&user.held_key), Some(successor));
        user.take_over(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_cancelled_wait_leaves_the_queue() {
    let Some(scene) = Scene::new(one_node()) else { return };
    for user in scene.users(LONG_TTL) {
        user.call("cancel", &user.wait).gives(&["ok"]);
        user.wait.gives(&["cancelled"]);
        scene.rival.await_waiters(&user.wanted_key, 0);
        scene.rival.release(&user.wanted_key);
        assert_eq!(scene.rival.holder(&user.wanted_key), None);
        assert_eq!(user.request(&user.wanted_key).number(), user.observer.number());
        user.assert_holds(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_wait_longer_than_the_ttl_keeps_its_place_and_gets_a_valid_lock() {
    let Some(scene) = Scene::new(one_node()) else { return };
    let users = scene.users(SHORT_TTL);
    sleep(SHORT_TTL / 2);
    let queue_behind = |user: &User| {
        let other = scene.connect(&user.driver, LONG_TTL, "");
        other.gives(&["ok"]);
        user.driver.send(&format!("lock {other} {}", user.wanted_key))
    };
    let later: Vec<_> = users.iter().map(queue_behind).collect();
    sleep(SHORT_TTL * 3 / 4);
    for (user, later) in users.iter().zip(later) {
        scene.rival.await_waiters(&user.wanted_key, 2);
        scene.rival.release(&user.wanted_key);
        let token = user.wait.number();
        let remaining = Duration::from_nanos(user.call("check", &user.wait).number());
        assert!(!remaining.is_zero() && remaining < SHORT_TTL, "{remaining:?}");
        later.assert_pending();
        user.call("release", &user.wait).gives(&["ok"]);
        assert!(later.number() > token);
        user.assert_holds(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_refused_identity_is_not_mistaken_for_an_outage() {
    const KNOWN: &str = "the-access-token-of-the-jobs-tenant";
    let mut spec = one_node().secure().unwrap();
    let (keys, without_tenant) = (spec.keys.clone().unwrap(), spec.permissions.clone().unwrap());
    let tenant = format!("[jobs]\nlock = ['jobs/*']\ntoken-sha256 = '{}'", token_hash(KNOWN));
    spec.permissions = Some(format!("{without_tenant}\n{tenant}"));
    let [known, unknown] = [KNOWN, "an-access-token-that-nobody-has-issued"].map(|token| {
        fs::write(keys.path(token), token).unwrap();
        format!("{} {}", keys.path(token).display(), keys.path("ca.pem").display())
    });
    let Some(mut scene) = Scene::new(spec) else { return };
    for driver in &scene.drivers {
        scene.connect(driver, SHORT_TTL, &unknown).gives(&["identity_refused"]);
    }
    let users = scene.users_with(SHORT_TTL, &known);
    for user in &users {
        user.request("payroll/monthly").gives(&["permission_denied"]);
    }
    scene.servers.cluster.write_permissions(&without_tenant).unwrap();
    scene.servers.signal_nodes(Signal::HUP);
    for user in &users {
        user.work.gives(&["lost"]);
        user.wait.gives(&["identity_refused"]);
    }
}

fn close_all(users: &[User]) {
    let closes: Vec<_> = users.iter().map(|user| user.call("close", &user.client)).collect();
    for (user, close) in users.iter().zip(closes) {
        close.gives(&["ok"]);
        user.wait.gives(&["closed"]);
        user.observer.gives(&["closed"]);
        user.work.gives(ENDED_BY_CLOSE);
        user.call("check", &user.lock).gives(ENDED_BY_CLOSE);
        user.request("jobs/late").gives(&["closed"]);
        user.call("close", &user.client).gives(&["ok"]);
    }
}

#[test]
#[ignore = "external"]
fn close_ends_the_calls_in_flight_and_leaves_nothing_behind() {
    let Some(scene) = Scene::new(one_node()) else { return };
    let users = scene.users(LONG_TTL);
    close_all(&users);
    for User { held_key, wanted_key, .. } in &users {
        until(&format!("{held_key} is free"), || scene.rival.holder(held_key).is_none());
        scene.rival.await_waiters(wanted_key, 0);
    }
}

#[test]
#[ignore = "external"]
fn close_ends_the_calls_in_flight_during_an_outage() {
    let Some(mut scene) = Scene::new(one_node()) else { return };
    let users = scene.users(LONG_TTL);
    scene.servers.signal_nodes(Signal::STOP);
    close_all(&users);
}
