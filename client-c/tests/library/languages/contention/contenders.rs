//! The threads of one program, which share a client and compete for locks.
//!
//! All times come from this process's clock. A grant is recorded after its reply, and validity and
//! releases count from before their requests, so a delay can never look like a violation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use leasehold_check::history::{Claim, OpKind, Outcome, Record, Recorder};
use leasehold_harness::clock::now_ns;
use leasehold_harness::contention::key_name;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::languages::driver::{Call, Driver, ENDED, Language};
use crate::languages::servers::Servers;

/// The number in the history of the first language's client. Those of bare clients are lower.
pub(super) const FIRST_NUMBER: u32 = 100;
pub(super) const KEYS: u32 = Language::LIBRARIES.len() as u32;
pub(super) const TTL: Duration = Duration::from_secs(2);
const THREADS: u32 = 3;

/// A running program.
pub(super) struct Contenders {
    client: Arc<Client>,
    threads: Vec<JoinHandle<Option<()>>>,
}

impl Contenders {
    /// Returns `None` if the language's toolchain is missing.
    pub(super) fn start(
        language: Language,
        servers: &Servers,
        recorder: &Recorder,
    ) -> Option<Self> {
        let connection = Driver::start(language)?.connect(&servers.addresses(language), TTL, "");
        connection.gives(&["ok"]);
        let (number, recorder) = (FIRST_NUMBER + language as u32, recorder.clone());
        let client = Arc::new(Client { connection, number, recorder, grants: AtomicU64::new(0) });
        let spawn = |_| {
            let client = Arc::clone(&client);
            thread::spawn(move || client.compete())
        };
        let threads = (0..THREADS).map(spawn).collect();
        Some(Self { client, threads })
    }

    pub(super) fn driver(&self) -> &Driver {
        &self.client.connection.driver
    }

    pub(super) fn language(&self) -> Language {
        self.driver().language
    }

    /// Returns the number of grants so far, and asserts that every thread still competes.
    pub(super) fn grants(&self) -> u64 {
        let has_failed = self.threads.iter().any(JoinHandle::is_finished);
        assert!(!has_failed, "{:?} has failed", self.language());
        self.client.grants.load(Ordering::Relaxed)
    }

    /// Takes one of the contended keys, which is a different one in each language.
    pub(super) fn hold_own_key(&self) -> Hold {
        let key = key_name(self.language() as u32);
        let hold = self.client.acquire(key, None).expect("the program runs");
        self.client.claim(&hold);
        hold
    }

    pub(super) fn finish(&self, hold: &Hold) {
        self.client.claim(hold);
        self.client.release(hold);
    }

    pub(super) fn kill(&mut self) {
        self.driver().kill();
        for thread in self.threads.drain(..) {
            thread.join().expect("the library gave only expected replies");
        }
    }
}

pub(super) struct Hold {
    lock: Call,
    key: String,
    token: u64,
}

/// Makes calls and records them.
struct Client {
    connection: Call,
    number: u32,
    recorder: Recorder,
    grants: AtomicU64,
}

impl Client {
    /// Runs until the program ends.
    fn compete(&self) -> Option<()> {
        let mut rng = SmallRng::seed_from_u64(now_ns());
        loop {
            let key = key_name(rng.random_range(0..KEYS));
            let moment = Duration::from_millis(rng.random_range(0..10));
            let cancel_after = rng.random_ratio(1, 20).then_some(moment);
            let hold = match self.acquire(key, cancel_after) {
                None if cancel_after.is_some() => continue,
                hold => hold?,
            };
            self.claim(&hold);
            // A few holds last long enough to be renewed.
            sleep(if rng.random_ratio(1, 200) { TTL / 2 } else { moment });
            self.claim(&hold);
            self.release(&hold);
        }
    }

    /// Returns `None` if the program has ended, or if the cancellation came before the grant.
    fn acquire(&self, key: String, cancel_after: Option<Duration>) -> Option<Hold> {
        let (kind, sent_ns) = (OpKind::Acquire { wait_ms: u32::MAX }, now_ns());
        let lock = self.connection.lock(&key, "");
        if let Some(delay) = cancel_after {
            sleep(delay);
            lock.ask("cancel").reply();
        }
        if lock.reply() == ENDED || cancel_after.is_some() && lock.reply() == "cancelled" {
            self.recorder.call(self.number, &key, kind, sent_ns, Outcome::Unknown);
            return None;
        }
        let token = lock.number();
        let granted = Outcome::Granted { token, own_lease: None, revision: None };
        self.recorder.call(self.number, &key, kind, sent_ns, granted);
        self.grants.fetch_add(1, Ordering::Relaxed);
        Some(Hold { lock, key, token })
    }

    /// Records until when the library calls the lock valid.
    fn claim(&self, hold: &Hold) {
        let (at_ns, check) = (now_ns(), hold.lock.ask("check"));
        if !["lost", ENDED].contains(&check.reply()) {
            let (client, key, token) = (self.number, hold.key.clone(), hold.token);
            let until_ns = at_ns + check.number();
            self.recorder.push(Record::Claim(Claim { client, key, token, at_ns, until_ns }));
        }
    }

    /// Records an unknown outcome, because a library may finish a release in the background.
    fn release(&self, hold: &Hold) {
        let kind = OpKind::Release { token: hold.token };
        self.recorder.call(self.number, &hold.key, kind, now_ns(), Outcome::Unknown);
        hold.lock.ask("release").reply();
    }
}
