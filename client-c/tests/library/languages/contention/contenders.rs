//! The threads of one program, which share a client and compete for locks.
//!
//! All times come from this process's clock. A grant is recorded after its reply, and validity and
//! releases count from before their requests, so a delay can never look like a violation.
//! Fenced writes carry the library's token, but this process sends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use leasehold_check::history::{Claim, OpKind, Outcome, Record, Recorder};
use leasehold_harness::bare::until_within;
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::contention::key_name;
use leasehold_harness::store::{self, Answer, Store};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::porcupine::Journal;
use crate::languages::driver::{Call, Driver, ENDED, Language, REPLY_LIMIT};

/// The number in the history of the first language's client. Those of bare clients are lower.
pub(super) const FIRST_NUMBER: u32 = 100;
pub(super) const KEYS: u32 = Language::LIBRARIES.len() as u32;
pub(super) const TTL: Duration = Duration::from_secs(2);
const THREADS: u32 = 3;

/// What all contenders write to.
pub(super) struct Records {
    /// For our own checkers.
    pub(super) recorder: Recorder,
    /// For Porcupine.
    pub(super) journal: Journal,
    /// The resource that the locks protect.
    store: Store,
}

impl Records {
    pub(super) fn new() -> Self {
        let recorder = Recorder::new();
        let store = Store::start(recorder.clone()).expect("a free port");
        Self { recorder, journal: Journal::new(), store }
    }
}

/// A running program.
pub(super) struct Contenders {
    client: Arc<Client>,
    threads: Vec<JoinHandle<Option<()>>>,
}

impl Contenders {
    /// Returns `None` if the language's toolchain is missing.
    pub(super) fn start(
        language: Language,
        addresses: &str,
        records: &Arc<Records>,
    ) -> Option<Self> {
        let connection = Driver::start(language)?.connect(addresses, TTL, "");
        connection.gives(&["ok"]);
        let (number, records) = (FIRST_NUMBER + language as u32, Arc::clone(records));
        let client = Arc::new(Client { connection, number, records, grants: AtomicU64::new(0) });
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

    /// Writes under a former hold, once a successor has written.
    pub(super) fn write_late(&self, hold: &Hold) {
        let store = &self.client.records.store;
        let is_stale = || store.newest(&hold.key).is_some_and(|it| it.token > hold.token);
        until_within(REPLY_LIMIT, "a successor writes", is_stale);
        self.client.write(hold);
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
    records: Arc<Records>,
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
            if rng.random_ratio(1, 4) {
                self.read(&hold.key);
            }
            // A few holds last long enough to be renewed.
            sleep(if rng.random_ratio(1, 200) { TTL / 2 } else { moment });
            if rng.random_ratio(1, 4) {
                self.write(&hold);
            }
            self.claim(&hold);
            self.release(&hold);
            if rng.random_ratio(1, 4) {
                self.read(&hold.key);
            }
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
            self.records.recorder.call(self.number, &key, kind, sent_ns, Outcome::Unknown);
            return None;
        }
        if lock.reply() == "lost" {
            // The lock was granted, and lost before the caller saw it.
            self.records.recorder.call(self.number, &key, kind, sent_ns, Outcome::Unknown);
            return self.acquire(key, cancel_after);
        }
        let token = lock.number();
        let granted = Outcome::Granted { token, own_lease: None, revision: None };
        self.records.recorder.call(self.number, &key, kind, sent_ns, granted);
        self.note("grant", &key, token, sent_ns, Some(now_ns()));
        self.grants.fetch_add(1, Ordering::Relaxed);
        Some(Hold { lock, key, token })
    }

    /// Records until when the library calls the lock valid.
    fn claim(&self, hold: &Hold) {
        let (at_ns, check) = (now_ns(), hold.lock.ask("check"));
        if !["lost", ENDED].contains(&check.reply()) {
            let (client, key, token) = (self.number, hold.key.clone(), hold.token);
            let until_ns = at_ns + check.number();
            self.note("promise", &key, token, at_ns, Some(until_ns));
            let claim = Claim { client, key, token, at_ns, until_ns };
            self.records.recorder.push(Record::Claim(claim));
        }
    }

    fn release(&self, hold: &Hold) {
        let (kind, sent_ns) = (OpKind::Release { token: hold.token }, now_ns());
        self.records.recorder.call(self.number, &hold.key, kind, sent_ns, Outcome::Unknown);
        // After 5 s, Java and Python report success and finish the release in the background.
        let patience = Deadline::after(Duration::from_secs(4));
        let is_confirmed = hold.lock.ask("release").reply() == "ok" && !patience.passed();
        self.note("release", &hold.key, hold.token, sent_ns, is_confirmed.then(now_ns));
    }

    /// A read that fails says nothing.
    fn read(&self, key: &str) {
        let sent_ns = now_ns();
        if let Ok(token) = self.connection.ask_about("get", key, "").reply().parse() {
            self.note("read", key, token, sent_ns, Some(now_ns()));
        }
    }

    fn write(&self, hold: &Hold) {
        let sent_ns = now_ns();
        let answer = store::put(self.records.store.addr(), &hold.key, hold.token, "data");
        let kind = if matches!(answer, Ok(Answer::Refused { .. })) { "refusal" } else { "write" };
        self.note(kind, &hold.key, hold.token, sent_ns, answer.is_ok().then(now_ns));
    }

    /// Records a call for Porcupine. It has no end if its outcome is unknown.
    fn note(&self, kind: &str, key: &str, token: u64, start_ns: u64, end_ns: Option<u64>) {
        let language = self.connection.driver.language;
        self.records.journal.record(&json!({
            "kind": kind, "language": format!("{language:?}"), "key": key, "token": token,
            "start": start_ns, "end": end_ns,
        }));
    }
}
