//! Load from `leasehold lock`: one command after the other, each holding a lock for a moment.
//!
//! The command line shows that a lock is held only by running the command. So the command answers a
//! question: its answer proves that the lock was held at that time.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use leasehold_check::history::{Claim, Lost, OpKind, Outcome, Record, Recorder};
use leasehold_harness::clock::now_ns;
use leasehold_harness::contention::key_name;
use leasehold_harness::process::{Process, binary};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// Prints the token, answers one question, and ends at the next one.
const SCRIPT: &str = "echo $LEASEHOLD_TOKEN; read question; echo held; read question";
/// Longest time that a command takes to end.
const LIMIT: Duration = Duration::from_secs(30);
/// Pause between two commands, so that starting processes does not load the machine.
const PAUSE: Duration = Duration::from_millis(200);
/// The documented exit code for a lost lock.
const LOST: i32 = 121;

/// A thread that runs one `leasehold lock` after the other.
pub(crate) struct Commands {
    shared: Arc<Shared>,
    thread: JoinHandle<io::Result<Counts>>,
}

/// Results of the commands.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// Locks that were granted.
    pub(crate) grants: u64,
    /// Locks that were lost.
    pub(crate) lost: u64,
}

#[derive(Default)]
struct Shared {
    endpoints: Mutex<String>,
    stop: AtomicBool,
}

impl Commands {
    /// `client` is the client's number in the history.
    pub(crate) fn start(
        client: u32,
        endpoints: String,
        keys: u32,
        recorder: &Recorder,
        seed: u64,
    ) -> Self {
        let shared = Arc::new(Shared { endpoints: Mutex::new(endpoints), ..Shared::default() });
        let shell = Shell {
            client,
            keys,
            recorder: recorder.clone(),
            shared: Arc::clone(&shared),
            counts: Counts::default(),
            rng: SmallRng::seed_from_u64(seed),
        };
        Self { shared, thread: std::thread::spawn(move || shell.run()) }
    }

    /// Sets the nodes that the next commands use.
    pub(crate) fn set_endpoints(&self, endpoints: String) {
        *self.shared.endpoints.lock().unwrap_or_else(PoisonError::into_inner) = endpoints;
    }

    /// Waits for the last command to end.
    pub(crate) fn end(self) -> io::Result<Counts> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it does not panic")
    }
}

struct Shell {
    client: u32,
    keys: u32,
    recorder: Recorder,
    shared: Arc<Shared>,
    counts: Counts,
    rng: SmallRng,
}

impl Shell {
    fn run(mut self) -> io::Result<Counts> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let key = key_name(self.rng.random_range(0..self.keys));
            self.lock(&key)?;
            std::thread::sleep(PAUSE);
        }
        Ok(self.counts)
    }

    fn lock(&mut self, key: &str) -> io::Result<()> {
        let mut command = Command::new(binary("leasehold")?);
        let endpoints =
            self.shared.endpoints.lock().unwrap_or_else(PoisonError::into_inner).clone();
        command.env("LEASEHOLD_ENDPOINTS", endpoints);
        command.args(["lock", key, "--ttl", "5s", "--wait", "10s", "--", "sh", "-c", SCRIPT]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let invoke_ns = now_ns();
        let mut process = Process::spawn(command)?;
        let child = process.child();
        let mut input = child.stdin.take().expect("it was piped");
        let mut answers = BufReader::new(child.stdout.take().expect("it was piped")).lines();
        let acquire = OpKind::Acquire { wait_ms: 10_000 };
        let Some(Ok(token)) = answers.next().map(|line| line.map(|text| text.parse::<u64>()))
        else {
            self.record(key, acquire, invoke_ns, Outcome::Unknown);
            return process.wait(LIMIT).map(drop);
        };
        let token = token.map_err(io::Error::other)?;
        self.counts.grants += 1;
        let granted = Outcome::Granted { token, own_lease: None, revision: None };
        self.record(key, acquire, invoke_ns, granted);

        let at_ns = now_ns();
        // If the command has already been ended, this fails; the exit code then says why.
        let _ = input.write_all(b"\n");
        if answers.next().is_some() {
            let (client, key, until_ns) = (self.client, key.to_owned(), at_ns);
            self.recorder.push(Record::Claim(Claim { client, key, token, at_ns, until_ns }));
        }
        let release_ns = now_ns();
        let _ = input.write_all(b"\n");
        if process.wait(LIMIT)?.code() == Some(LOST) {
            self.note_loss(key, token);
        } else {
            // Exit code 0 shows that the command ended, not that the cluster applied the release.
            self.record(key, OpKind::Release { token }, release_ns, Outcome::Unknown);
        }
        Ok(())
    }

    fn note_loss(&mut self, key: &str, token: u64) {
        self.counts.lost += 1;
        self.recorder.push(Record::Lost(Lost {
            client: self.client,
            shard: 0,
            lease: None,
            key: Some(key.to_owned()),
            token: Some(token),
            at_ns: now_ns(),
            cause: "expired".to_owned(),
        }));
    }

    fn record(&self, key: &str, kind: OpKind, invoke_ns: u64, outcome: Outcome) {
        self.recorder.call(self.client, key, kind, invoke_ns, outcome);
    }
}
