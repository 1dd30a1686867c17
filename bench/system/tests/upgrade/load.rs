//! Clients of both versions that compete for the same keys, and the verdict on their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use leasehold_check::Needs;
use leasehold_check::history::{Claim, FaultKind, Op, OpKind, Outcome, Record, Recorder};
use leasehold_harness::bare::until;
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::contention::{Contention, Plan, key_name};
use leasehold_harness::judge::{judge, keep};
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;
use leasehold_harness::pipe::Pipe;

const KEYS: u32 = 3;
const HOLD_MS: u64 = 20;

pub(crate) struct Load {
    /// Clients that are compiled into this test, and so are of the new version.
    contention: Contention,
    workers: Vec<Worker>,
}

impl Load {
    pub(crate) fn start(rig: &mut Rig) -> Self {
        let endpoints = rig.cluster.endpoints();
        let plan = Plan {
            clients: 2,
            keys: KEYS,
            ttl_ms: 10_000,
            hold_ms_max: HOLD_MS,
            ..Plan::default()
        };
        let mut contention = Contention::start(&endpoints, &rig.recorder, &plan);
        let library = Plan { clients: 1, first_client: 50, ..plan };
        contention.add_library_clients(&endpoints, &rig.recorder, &library);
        let workers =
            (100..).zip([Version::Old, Version::Old, Version::New]).map(|(client, version)| {
                Worker::start(client, rig.pipe(version), rig.recorder.clone())
            });
        Self { contention, workers: workers.collect() }
    }

    /// Asserts that every kind of client still gets locks.
    pub(crate) fn assert_progress(&self) {
        let before: Vec<u64> = self.workers.iter().map(Worker::cycles).collect();
        assert!(self.contention.progress(10, PATIENCE), "no grants");
        for (worker, before) in self.workers.iter().zip(before) {
            until("a pipe gets locks", || {
                assert!(!worker.thread.is_finished(), "a request of a pipe has failed");
                worker.cycles() > before + 2
            });
        }
        assert_eq!(self.contention.lost(), 0, "lost sessions");
    }

    /// Waits for as many grants as the checkers need, which a short run may not have had yet.
    pub(crate) fn await_enough(&self) {
        while self.contention.grants() < 300 {
            self.assert_progress();
        }
    }

    /// Ends the load, asserts that no request has failed, and returns the checkers' reports.
    pub(crate) fn judge(self, rig: &Rig, faults: Vec<(FaultKind, u64)>) -> String {
        for worker in self.workers {
            worker.stop.store(true, Ordering::Relaxed);
            worker.thread.join().expect("no request of a pipe fails");
        }
        let history = rig.recorder.history();
        let failed: Vec<&Op> = history.ops().filter(|op| has_failed(op)).collect();
        assert!(failed.is_empty(), "failed requests: {failed:#?}\n{}", keep(&rig.recorder));

        self.contention.finish(&rig.cluster, &rig.recorder, Duration::ZERO);
        let needs = Needs {
            handovers: 300,
            tokens: 300,
            queued_grants: 20,
            acked: 300,
            ordered: 100,
            nodes: 3,
            faults,
            ..Needs::default()
        };
        judge(&rig.recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"))
    }
}

/// To find a key taken is no failure for an acquire that does not wait. Nor is it for a repeated
/// close to find the lease gone: a close has no number, and its first copy may have been applied.
fn has_failed(op: &Op) -> bool {
    match (&op.outcome, op.kind) {
        (Outcome::Refused { code, .. }, OpKind::Acquire { wait_ms: 0 }) => code != "held",
        (Outcome::Refused { code, .. }, OpKind::Close) if op.attempts > 1 => code != "lease_dead",
        (Outcome::Ended { .. }, OpKind::Acquire { wait_ms }) => wait_ms == u32::MAX,
        (outcome, _) => !outcome.is_ok(),
    }
}

/// A thread that acquires and releases keys through a pipe. It panics if a request fails.
struct Worker {
    thread: JoinHandle<()>,
    cycles: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl Worker {
    fn start(client: u32, mut pipe: Pipe, recorder: Recorder) -> Self {
        let (cycles, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (counted, stopped) = (Arc::clone(&cycles), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            for key in (0..KEYS).map(key_name).cycle() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                cycle(client, &mut pipe, &recorder, &key);
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { thread, cycles, stop }
    }

    fn cycles(&self) -> u64 {
        self.cycles.load(Ordering::Relaxed)
    }
}

fn cycle(client: u32, pipe: &mut Pipe, recorder: &Recorder, key: &str) {
    let invoke_ns = now_ns();
    let grant = pipe.done(json!({ "op": "acquire", "key": key }));
    let token = grant["token"].as_u64().expect("a token");
    let granted = Outcome::Granted { token, own_lease: None, revision: None };
    recorder.call(client, key, OpKind::Acquire { wait_ms: u32::MAX }, invoke_ns, granted);
    std::thread::sleep(Duration::from_millis(HOLD_MS / 2));

    // The clock is read first, so that the claim never overstates the validity.
    let at_ns = now_ns();
    let hold = pipe.done(json!({ "op": "remaining", "key": key }));
    assert_ne!(hold["state"], "lost", "{key}: {hold}");
    let until_ns = at_ns + hold["remaining_ms"].as_u64().expect("a time") * 1_000_000;
    recorder.push(Record::Claim(Claim { client, key: key.to_owned(), token, at_ns, until_ns }));

    let invoke_ns = now_ns();
    pipe.done(json!({ "op": "release", "key": key }));
    let released = Outcome::Released { token, revision: None };
    recorder.call(client, key, OpKind::Release { token }, invoke_ns, released);
}
