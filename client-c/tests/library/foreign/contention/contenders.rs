//! The threads of one Java or Go program, which share a client and compete for locks.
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
use leasehold_harness::process::Process;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use crate::foreign::driver::{Call, Driver, Language, Programs};

pub(super) const KEYS: u32 = 4;
pub(super) const TTL: Duration = Duration::from_secs(2);
const THREADS: u32 = 3;

/// A running program.
pub(super) struct Contenders {
    process: Process,
    client: Arc<Client>,
    threads: Vec<JoinHandle<Option<()>>>,
    /// The lock that the program holds while it is frozen.
    frozen: Option<Hold>,
    programs: Arc<Programs>,
    addresses: String,
}

impl Contenders {
    /// Starts a program whose client has this number in the history.
    pub(super) fn start(
        programs: &Arc<Programs>,
        language: Language,
        addresses: String,
        number: u32,
        recorder: &Recorder,
    ) -> Self {
        let (process, driver) = programs.start(language);
        let connect = driver.send(&format!("connect {addresses} {}", TTL.as_millis()));
        connect.gives(&["ok"]);
        let (id, recorder) = (connect.to_string(), recorder.clone());
        let client = Arc::new(Client { driver, id, number, recorder, grants: AtomicU64::new(0) });
        let spawn = |_| {
            let client = Arc::clone(&client);
            thread::spawn(move || client.compete())
        };
        let threads = (0..THREADS).map(spawn).collect();
        Self { process, client, threads, frozen: None, programs: Arc::clone(programs), addresses }
    }

    pub(super) fn language(&self) -> Language {
        self.client.driver.language
    }

    /// Returns the number of grants so far, and asserts that every thread still competes.
    pub(super) fn grants(&mut self) -> u64 {
        let has_failed = self.threads.iter().any(JoinHandle::is_finished);
        assert!(!has_failed, "{:?} has failed: {:?}", self.language(), self.process.try_wait());
        self.client.grants.load(Ordering::Relaxed)
    }

    pub(super) fn freeze_while_holding(&mut self) {
        let key = key_name(self.language() as u32);
        let hold = self.client.acquire(key, None).expect("the program runs");
        self.client.claim(&hold);
        self.process.signal(Signal::STOP).expect("it runs");
        self.frozen = Some(hold);
    }

    pub(super) fn resume(&mut self) {
        let hold = self.frozen.take().expect("it is frozen");
        self.process.signal(Signal::CONT).expect("it runs");
        self.client.claim(&hold);
        self.client.release(&hold);
    }

    pub(super) fn kill(&mut self) {
        self.process.kill().expect("it runs");
        for thread in self.threads.drain(..) {
            thread.join().expect("the library gave only expected replies");
        }
    }

    pub(super) fn restart(&mut self) {
        self.kill();
        let (language, addresses) = (self.language(), self.addresses.clone());
        let Client { number, recorder, .. } = &*self.client;
        *self = Self::start(&self.programs, language, addresses, *number, recorder);
    }
}

struct Hold {
    lock: Call,
    key: String,
    token: u64,
}

/// Makes calls and records them. The methods return `None` once the program has ended.
struct Client {
    driver: Driver,
    id: String,
    number: u32,
    recorder: Recorder,
    grants: AtomicU64,
}

impl Client {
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
            self.claim(&hold)?;
            // A few holds last long enough to be renewed.
            sleep(if rng.random_ratio(1, 200) { TTL / 2 } else { moment });
            self.claim(&hold)?;
            self.release(&hold)?;
        }
    }

    /// Also returns `None` if the cancellation came before the grant.
    fn acquire(&self, key: String, cancel_after: Option<Duration>) -> Option<Hold> {
        let (kind, sent_ns) = (OpKind::Acquire { wait_ms: u32::MAX }, now_ns());
        let lock = self.driver.send(&format!("lock {} {key}", self.id));
        if let Some(delay) = cancel_after {
            sleep(delay);
            self.driver.send(&format!("cancel {lock}")).reply();
        }
        let Some(reply) = lock.reply().filter(|it| cancel_after.is_none() || it != "cancelled")
        else {
            self.recorder.call(self.number, &key, kind, sent_ns, Outcome::Unknown);
            return None;
        };
        let token = self.parse(&reply);
        let granted = Outcome::Granted { token, own_lease: None, revision: None };
        self.recorder.call(self.number, &key, kind, sent_ns, granted);
        self.grants.fetch_add(1, Ordering::Relaxed);
        Some(Hold { lock, key, token })
    }

    /// Records until when the library calls the lock valid.
    fn claim(&self, hold: &Hold) -> Option<()> {
        let at_ns = now_ns();
        let reply = self.driver.send(&format!("check {}", hold.lock)).reply()?;
        if reply != "lost" {
            let (client, key, token) = (self.number, hold.key.clone(), hold.token);
            let until_ns = at_ns + self.parse(&reply);
            self.recorder.push(Record::Claim(Claim { client, key, token, at_ns, until_ns }));
        }
        Some(())
    }

    /// Records an unknown outcome, because a library may finish a release in the background.
    fn release(&self, hold: &Hold) -> Option<()> {
        let kind = OpKind::Release { token: hold.token };
        self.recorder.call(self.number, &hold.key, kind, now_ns(), Outcome::Unknown);
        self.driver.send(&format!("release {}", hold.lock)).reply().map(drop)
    }

    fn parse(&self, reply: &str) -> u64 {
        reply.parse().unwrap_or_else(|_| panic!("{:?}: {reply}", self.driver.language))
    }
}
