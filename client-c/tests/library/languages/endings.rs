//! Cancelled waits, closed clients and lost locks leave nothing behind.

use std::thread::{self, sleep};
use std::time::Duration;

use leasehold::Token;
use leasehold_harness::runtime::on_this_thread;
use rustix::process::Signal;

use super::driver::Language;
use super::scene::{LONG_TTL, SHORT_TTL, Scene, User, one_node};

/// Some libraries say that a lock has ended because its client was closed. Others call that a loss.
const ENDED_BY_CLOSE: &[&str] = &["lost", "closed"];

#[test]
#[ignore = "external"]
fn a_cancelled_wait_leaves_the_queue() {
    let scene = Scene::new(one_node());
    for user in scene.users(LONG_TTL, "") {
        user.wait.ask("cancel").gives(&["ok"]);
        user.wait.gives(&["cancelled"]);
        scene.rival.await_waiters(&user.wanted_key, 0);
        scene.rival.release(&user.wanted_key);
        assert_eq!(scene.rival.holder(&user.wanted_key), None);
        assert_eq!(user.client.lock(&user.wanted_key, "").number(), user.observer.number());
        user.assert_holds(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn a_shared_cancellation_leaves_no_key_taken() {
    let scene = Scene::new(one_node());
    for driver in &scene.drivers {
        let client = scene.connect(driver, LONG_TTL, "");
        let keys: Vec<_> = (0..100).map(|index| format!("{:?}/{index}", driver.language)).collect();
        let (rivals_keys, own_keys) = keys.split_at(keys.len() / 2);
        let holders: Vec<_> = own_keys.iter().map(|key| client.lock(key, "")).collect();
        for holder in &holders {
            holder.number();
        }
        for key in rivals_keys {
            scene.rival.lock(key);
        }
        let waiters: Vec<_> = (0..4).flat_map(|_| &keys).map(|key| client.lock(key, "")).collect();
        // A library may treat a request with more care while it expects an answer.
        sleep(Duration::from_secs(1));

        // The program finds these grants and requests all at once, so that they cross.
        let paused = driver.pause();
        for key in rivals_keys {
            scene.rival.release(key);
        }
        let cancels = waiters.iter().map(|waiter| waiter.ask("cancel"));
        let ends: Vec<_> = holders.iter().map(|it| it.ask("release")).chain(cancels).collect();
        drop(paused);
        for end in &ends {
            end.gives(&["ok"]);
        }
        for granted in waiters.iter().filter(|waiter| waiter.reply() != "cancelled") {
            granted.number();
            granted.ask("release").gives(&["ok"]);
        }
        for key in &keys {
            scene.rival.await_free(key);
        }
    }
}

fn close_all(users: &[User]) {
    let closes: Vec<_> = users.iter().map(|user| user.client.ask("close")).collect();
    for (user, close) in users.iter().zip(closes) {
        close.gives(&["ok"]);
        user.work.gives(ENDED_BY_CLOSE);
        user.lock.ask("check").gives(ENDED_BY_CLOSE);
        if user.client.driver.language == Language::Rust {
            // It only closes its sessions, and stays usable.
            user.wait.gives(&["lost"]);
        } else {
            user.wait.gives(&["closed"]);
            user.observer.gives(&["closed"]);
            user.client.lock("jobs/late", "").gives(&["closed"]);
            user.client.ask("close").gives(&["ok"]);
        }
    }
}

#[test]
#[ignore = "external"]
fn close_ends_the_calls_in_flight_and_leaves_nothing_behind() {
    let scene = Scene::new(one_node());
    let users = scene.users(LONG_TTL, "");
    close_all(&users);
    for user in &users {
        // A lock that is in use passes on only now.
        user.lock.ask("release").gives(ENDED_BY_CLOSE);
        scene.rival.await_free(&user.held_key);
        scene.rival.await_waiters(&user.wanted_key, 0);
    }
}

#[test]
#[ignore = "external"]
fn close_ends_the_calls_in_flight_during_an_outage() {
    let mut scene = Scene::new(one_node());
    let users = scene.users(LONG_TTL, "");
    scene.servers.signal_nodes(Signal::STOP);
    close_all(&users);
}

#[test]
#[ignore = "external"]
fn after_a_forced_release_the_former_holder_simply_waits() {
    let scene = Scene::new(one_node());
    let admin = leasehold::blocking::Client::with_config(scene.servers.cluster.client_config());
    let (admin, runtime) = (admin.expect("connected"), on_this_thread());
    thread::scope(|scope| {
        for driver in &scene.drivers {
            for way in driver.language.ways().iter().filter(|way| **way != "blocking") {
                let client = scene.connect(driver, SHORT_TTL, &format!("way={way}"));
                let key = format!("{:?}/{way}", driver.language);
                let lock = client.lock(&key, "");
                let token = Token(lock.number());
                let work = lock.ask("work");
                let forcing = admin.as_async().admin().force_release(&*key, token, "a test");
                runtime.block_on(forcing.into_future()).expect("forced");
                // The cluster frees the key a moment after the loss, so each waits on its own.
                scope.spawn(move || {
                    work.gives(&["lost"]);
                    assert!(client.lock(&key, "wait=60000").number() > token.0);
                });
            }
        }
    });
}
