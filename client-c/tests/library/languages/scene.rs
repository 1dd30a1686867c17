//! The state in which the rows begin.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Spec;
use leasehold_harness::pipe::Pipe;
use serde_json::{Value, json};

use super::driver::{Call, Driver, Language, Paused};
use super::servers::Servers;

/// The TTL in tests that wait for a lease to run out.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(5);
/// With this TTL, an expiry cannot hide that a library has left something behind.
pub(super) const LONG_TTL: Duration = Duration::from_mins(10);

pub(super) fn one_node() -> Spec {
    Spec { nodes: 1, ..Spec::default() }
}

/// The servers, a program in each language, and a rival that competes with the programs.
pub(super) struct Scene {
    pub(super) drivers: Vec<Arc<Driver>>,
    pub(super) rival: Rival,
    pub(super) servers: Servers,
}

impl Scene {
    pub(super) fn new(spec: Spec) -> Self {
        let drivers = Language::LIBRARIES.iter().copied().filter_map(Driver::start).collect();
        let servers = Servers::start(spec);
        let nodes: Vec<u64> = servers.cluster.ids().collect();
        let rival = Rival(Pipe::with_options(&servers.cluster, &nodes, &["--ttl", "10m"]).into());
        Self { drivers, rival, servers }
    }

    pub(super) fn connect(&self, driver: &Arc<Driver>, ttl: Duration, options: &str) -> Call {
        let client = driver.connect(&self.servers.addresses(driver.language), ttl, options);
        client.gives(&["ok"]);
        client
    }

    /// Returns a user in each language.
    pub(super) fn users(&self, ttl: Duration, options: &str) -> Vec<User> {
        let user = |driver| User::new(self.connect(driver, ttl, options), &self.rival);
        self.drivers.iter().map(user).collect()
    }

    pub(super) fn pause_programs(&self) -> Vec<Paused> {
        self.drivers.iter().map(|driver| driver.pause()).collect()
    }
}

/// A client that works under one lock, while it waits for and observes a key that the rival holds.
pub(super) struct User {
    pub(super) client: Call,
    pub(super) held_key: String,
    pub(super) lock: Call,
    pub(super) work: Call,
    pub(super) wanted_key: String,
    pub(super) wait: Call,
    pub(super) observer: Call,
}

impl User {
    fn new(client: Call, rival: &Rival) -> Self {
        let [held_key, wanted_key] =
            ["held", "wanted"].map(|name| format!("jobs/{:?}/{name}", client.driver.language));
        let lock = client.lock(&held_key, "");
        lock.number();
        let work = lock.ask("work");
        let after = format!("after={}", rival.lock(&wanted_key));
        let observer = client.ask_about("observe", &wanted_key, &after);
        let wait = client.lock(&wanted_key, "");
        rival.await_waiters(&wanted_key, 1);
        Self { client, held_key, lock, work, wanted_key, wait, observer }
    }

    /// Asserts that both the library and the cluster consider the first lock held.
    #[track_caller]
    pub(super) fn assert_holds(&self, rival: &Rival) {
        assert!(self.lock.ask("check").number() > 0, "{}", self.lock);
        self.work.assert_pending();
        assert_eq!(rival.holder(&self.held_key), Some(self.lock.number()), "{}", self.lock);
    }

    /// Makes the rival release the wanted key, which must then pass to this user.
    #[track_caller]
    pub(super) fn take_over(&self, rival: &Rival) {
        self.wait.assert_pending();
        rival.await_waiters(&self.wanted_key, 1);
        rival.release(&self.wanted_key);
        let token = self.wait.number();
        assert!(self.wait.ask("check").number() > 0, "{}", self.wait);
        assert_eq!(rival.holder(&self.wanted_key), Some(token), "{}", self.wait);
        // The key may first have passed to a request whose lease was about to expire.
        assert!(self.observer.number() <= token, "{}", self.observer);
    }
}

/// A native client whose lease outlasts every fault.
pub(super) struct Rival(RefCell<Pipe>);

impl Rival {
    fn call(&self, op: &str, key: &str) -> Value {
        self.0.borrow_mut().done(json!({ "op": op, "key": key }))
    }

    pub(super) fn lock(&self, key: &str) -> u64 {
        self.call("acquire", key)["token"].as_u64().expect("a fencing token")
    }

    pub(super) fn release(&self, key: &str) {
        self.call("release", key);
    }

    /// Returns whether the rival gets the key as a shared lock without waiting.
    pub(super) fn try_share(&self, key: &str) -> bool {
        let request = json!({ "op": "acquire", "key": key, "mode": "shared", "wait_ms": 0 });
        self.0.borrow_mut().ask(request)["error"] != "held"
    }

    /// Returns the holder's fencing token.
    pub(super) fn holder(&self, key: &str) -> Option<u64> {
        self.call("get", key)["holders"][0]["token"].as_u64()
    }

    pub(super) fn waiters(&self, key: &str) -> u64 {
        self.call("get", key)["waiters_total"].as_u64().expect("a number")
    }

    pub(super) fn await_waiters(&self, key: &str, count: u64) {
        until(&format!("{key} has {count} waiters"), || self.waiters(key) == count);
    }

    /// Waits until nobody holds the key or waits for it.
    pub(super) fn await_free(&self, key: &str) {
        until(&format!("{key} is free"), || self.waiters(key) == 0 && self.holder(key).is_none());
    }
}
