//! The state in which every behaviour begins.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Spec;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::Process;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::foreign::driver::{Call, Driver, Language, Programs};
use crate::foreign::servers::Servers;

/// The servers, a program in each language, and a rival that competes with the programs.
pub(super) struct Scene {
    pub(super) drivers: Vec<Driver>,
    processes: Vec<Process>,
    pub(super) rival: Rival,
    pub(super) servers: Servers,
    _programs: Arc<Programs>,
}

impl Scene {
    /// Returns `None` if a toolchain is missing.
    pub(super) fn new(spec: Spec) -> Option<Self> {
        let programs = Programs::build()?;
        let languages = [Language::Python, Language::Java, Language::Go];
        let (processes, drivers) = languages.into_iter().map(|it| programs.start(it)).unzip();
        let servers = Servers::start(spec);
        let nodes: Vec<u64> = servers.cluster.ids().collect();
        let rival = Rival(Pipe::with_options(&servers.cluster, &nodes, &["--ttl", "10m"]).into());
        Some(Self { drivers, processes, rival, servers, _programs: programs })
    }

    pub(super) fn connect(&self, driver: &Driver, ttl: Duration, credentials: &str) -> Call {
        let addresses = self.servers.addresses(driver.language);
        driver.send(&format!("connect {addresses} {} {credentials}", ttl.as_millis()))
    }

    /// Returns a user in each language.
    pub(super) fn users(&self, ttl: Duration) -> Vec<User> {
        self.users_with(ttl, "")
    }

    pub(super) fn users_with(&self, ttl: Duration, credentials: &str) -> Vec<User> {
        let user =
            |it: &Driver| User::new(it.clone(), self.connect(it, ttl, credentials), &self.rival);
        self.drivers.iter().map(user).collect()
    }

    pub(super) fn signal_programs(&mut self, signal: Signal) {
        for process in &mut self.processes {
            process.signal(signal).expect("it runs");
        }
    }
}

/// A client that works under one lock, while it waits for and observes a key that the rival holds.
pub(super) struct User {
    pub(super) driver: Driver,
    pub(super) client: Call,
    pub(super) held_key: String,
    pub(super) lock: Call,
    pub(super) token: u64,
    pub(super) work: Call,
    pub(super) wanted_key: String,
    pub(super) wait: Call,
    pub(super) observer: Call,
}

impl User {
    fn new(driver: Driver, client: Call, rival: &Rival) -> Self {
        client.gives(&["ok"]);
        let [held_key, wanted_key] =
            ["held", "wanted"].map(|name| format!("jobs/{:?}/{name}", driver.language));
        let lock = driver.send(&format!("lock {client} {held_key}"));
        let token = lock.number();
        let work = driver.send(&format!("work {lock}"));
        let rival_token = rival.lock(&wanted_key);
        let observer = driver.send(&format!("observe {client} {wanted_key} {rival_token}"));
        let wait = driver.send(&format!("lock {client} {wanted_key}"));
        rival.await_waiters(&wanted_key, 1);
        Self { driver, client, held_key, lock, token, work, wanted_key, wait, observer }
    }

    /// Sends a request that takes only a client or a lock.
    pub(super) fn call(&self, verb: &str, object: &Call) -> Call {
        self.driver.send(&format!("{verb} {object}"))
    }

    pub(super) fn request(&self, key: &str) -> Call {
        self.driver.send(&format!("lock {} {key}", self.client))
    }

    /// Asserts that both the library and the cluster consider the first lock held.
    #[track_caller]
    pub(super) fn assert_holds(&self, rival: &Rival) {
        assert!(self.call("check", &self.lock).number() > 0, "{}", self.held_key);
        self.work.assert_pending();
        assert_eq!(rival.holder(&self.held_key), Some(self.token), "{}", self.held_key);
    }

    /// Makes the rival release the wanted key, which must then pass to this user.
    #[track_caller]
    pub(super) fn take_over(&self, rival: &Rival) {
        self.wait.assert_pending();
        rival.await_waiters(&self.wanted_key, 1);
        rival.release(&self.wanted_key);
        let token = self.wait.number();
        assert!(self.call("check", &self.wait).number() > 0, "{}", self.wanted_key);
        assert_eq!(rival.holder(&self.wanted_key), Some(token), "{}", self.wanted_key);
        // The key may first have passed to a request whose lease was about to expire.
        assert!(self.observer.number() <= token, "{}", self.wanted_key);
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

    /// Returns the holder's fencing token.
    pub(super) fn holder(&self, key: &str) -> Option<u64> {
        self.call("get", key)["holders"][0]["token"].as_u64()
    }

    pub(super) fn await_waiters(&self, key: &str, count: u32) {
        let what = format!("{key} has {count} waiters");
        until(&what, || self.call("get", key)["waiters_total"] == count);
    }
}
