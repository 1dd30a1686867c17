//! Calls a library through one of the programs in `tests/drivers`.
//!
//! A program reads one request per line, and runs all requests concurrently. A request is
//! `ID VERB TARGET NAME=VALUE...`, and its reply repeats the id. The id also names the client, hold
//! or worker that the request creates. Times are in milliseconds.
//!
//! | Request | Reply |
//! |---|---|
//! | `connect ADDRESSES ttl [way] [ca access-token-file]` | `ok` |
//! | `lock CLIENT key [wait] [patient=0] [shared=1] [progress]` | the fencing token |
//! | `get CLIENT key` | the holder's fencing token, or 0 |
//! | `observe CLIENT key after` | the first fencing token above `after` that an observer sees |
//! | `join CLIENT key partitions [progress] [independent=1]` | `ok`, when the worker has left the group |
//! | `next WORKER` | the fencing token and the number of the next partition that it gets |
//! | `check HOLD` | the remaining validity in nanoseconds |
//! | `work HOLD` | `lost`, or `stopping` for a partition, when the library stops the work |
//! | `progress HOLD`, `release HOLD`, `close CLIENT` | `ok` |
//! | `cancel ID`, for a `lock` that still waits or for a `join` | `ok` |
//!
//! A failure is `lost`, `closed`, `cancelled`, `taken`, `away`, `identity_refused`,
//! `permission_denied`, or the text of any other error. Go says `deadline` at the end of `wait`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use leasehold_harness::languages::{go, java};
use leasehold_harness::process::{Process, binary, tool};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Build, build, command, is_installed, package_dir};

/// A request without a reply after this time hangs.
pub(super) const REPLY_LIMIT: Duration = Duration::from_secs(90);
/// Takes the place of the replies that a program has not given when it ends.
pub(super) const ENDED: &str = "the program ended";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Language {
    Rust,
    C,
    Python,
    Java,
    Go,
    /// The command line.
    Shell,
}

impl Language {
    pub(super) const LIBRARIES: &[Self] =
        &[Self::Rust, Self::C, Self::Python, Self::Java, Self::Go];

    /// Returns the calls with which a client can ask for locks, of which `lock` is the default.
    /// `lead` campaigns in an election. The holds of `blocking` take no further requests.
    pub(super) const fn ways(self) -> &'static [&'static str] {
        match self {
            Self::Rust => &["lock", "lead", "blocking"],
            Self::C | Self::Python => &["lock", "blocking"],
            Self::Java | Self::Go => &["lock"],
            Self::Shell => &["lock", "lead", "pipe"],
        }
    }
}

/// The programs whose toolchains are installed. Tests that run at the same time share them.
struct Programs {
    c: PathBuf,
    has_python: bool,
    java: Option<java::Program>,
    go: Option<go::Program>,
}

impl Programs {
    fn build() -> Arc<Self> {
        static SHARED: Mutex<Weak<Programs>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().expect("the programs compile");
        let programs = shared.upgrade().unwrap_or_else(|| {
            Arc::new(Self {
                c: build(&source("driver.c"), Build::CShared),
                has_python: is_installed("python3"),
                java: java::installed().then(|| java::build(&[source("Driver.java")])),
                go: go::installed().then(|| go::build(&[source("driver.go")])),
            })
        });
        *shared = Arc::downgrade(&programs);
        programs
    }

    fn command(&self, language: Language) -> Option<Command> {
        match language {
            Language::Rust => Some(Command::new(tool("examples/driver").expect("it is built"))),
            Language::C => Some(command(&self.c)),
            Language::Python => self.has_python.then(|| {
                let mut python = command("python3".as_ref());
                python.arg("-B").arg(source("driver.py"));
                python.env("PYTHONPATH", package_dir().join("python"));
                python
            }),
            Language::Java => self.java.as_ref().map(|it| it.command("Driver")),
            Language::Go => self.go.as_ref().map(go::Program::command),
            Language::Shell => {
                let mut bash = Command::new("bash");
                bash.arg(source("driver.sh")).arg(binary("leasehold").expect("it is built"));
                Some(bash)
            }
        }
    }
}

fn source(name: &str) -> PathBuf {
    package_dir().join("tests/drivers").join(name)
}

struct Requests {
    /// `None` once the program has ended.
    input: Option<ChildStdin>,
    last_id: u64,
    unanswered: BTreeMap<u64, Sender<String>>,
}

/// A running program, which takes requests from any thread.
pub(super) struct Driver {
    pub(super) language: Language,
    requests: Arc<Mutex<Requests>>,
    process: Mutex<Process>,
    _programs: Arc<Programs>,
}

impl Driver {
    /// Returns `None`, and reports a skip, if the language's toolchain is missing.
    pub(super) fn start(language: Language) -> Option<Arc<Self>> {
        let programs = Programs::build();
        let mut command = programs.command(language)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let input = process.child().stdin.take();
        let output = BufReader::new(process.child().stdout.take().expect("piped"));
        let requests = Requests { input, last_id: 0, unanswered: BTreeMap::new() };
        let requests = Arc::new(Mutex::new(requests));
        let shared = Arc::clone(&requests);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let caller = line.split_once(' ').and_then(|(id, reply)| {
                    Some((shared.lock().ok()?.unanswered.remove(&id.parse().ok()?)?, reply))
                });
                match caller {
                    Some((caller, reply)) => drop(caller.send(reply.to_owned())),
                    None => eprintln!("{language:?}: {line}"),
                }
            }
            let mut requests = shared.lock().expect("not poisoned");
            requests.input = None;
            requests.unanswered.clear();
        });
        Some(Arc::new(Self { language, requests, process: process.into(), _programs: programs }))
    }

    pub(super) fn connect(self: &Arc<Self>, addresses: &str, ttl: Duration, options: &str) -> Call {
        self.send(format!("connect {addresses} ttl={} {options}", ttl.as_millis()))
    }

    fn send(self: &Arc<Self>, request: String) -> Call {
        let mut requests = self.requests.lock().expect("not poisoned");
        requests.last_id += 1;
        let (id, (sender, receiver)) = (requests.last_id, channel());
        if let Some(input) = &mut requests.input
            && input.write_all(format!("{id} {request}\n").as_bytes()).is_ok()
        {
            requests.unanswered.insert(id, sender);
        }
        let (driver, reply) = (Arc::clone(self), OnceLock::new());
        Call { driver, id, request, receiver: receiver.into(), reply }
    }

    pub(super) fn kill(&self) {
        self.process.lock().expect("not poisoned").kill().expect("it ends");
    }

    /// Stops the program and its descendants, as if their machine stood still.
    pub(super) fn pause(&self) -> Paused {
        let mut paused = Paused(Vec::new());
        paused.add(self.process.lock().expect("not poisoned").pid().cast_signed());
        paused
    }
}

/// Stopped processes, parents first. Dropping this resumes them.
#[must_use]
pub(super) struct Paused(Vec<Pid>);

impl Paused {
    fn add(&mut self, id: i32) {
        let pid = Pid::from_raw(id).expect("not 0");
        kill_process(pid, Signal::STOP).expect("it runs");
        self.0.push(pid);
        for thread in fs::read_dir(format!("/proc/{id}/task")).expect("it runs").flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            children.split_whitespace().for_each(|it| self.add(it.parse().expect("a number")));
        }
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        // Children first: their ids stay theirs while their parents are stopped.
        for pid in self.0.iter().rev() {
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

/// A request that was sent, and the client, hold or worker that it creates.
#[must_use]
pub(super) struct Call {
    pub(super) driver: Arc<Driver>,
    id: u64,
    request: String,
    receiver: Mutex<Receiver<String>>,
    reply: OnceLock<String>,
}

impl Call {
    /// Sends a request that has this one as its target, and does not wait for the reply.
    pub(super) fn ask(&self, verb: &str) -> Self {
        self.ask_about(verb, "", "")
    }

    pub(super) fn ask_about(&self, verb: &str, key: &str, options: &str) -> Self {
        self.driver.send(format!("{verb} {} key={key} {options}", self.id))
    }

    pub(super) fn lock(&self, key: &str, options: &str) -> Self {
        self.ask_about("lock", key, options)
    }

    pub(super) fn reply_within(&self, limit: Duration) -> Option<&str> {
        if let Some(reply) = self.reply.get() {
            return Some(reply);
        }
        let reply = match self.receiver.lock().expect("not poisoned").recv_timeout(limit) {
            Ok(reply) => reply,
            Err(RecvTimeoutError::Disconnected) => ENDED.to_owned(),
            Err(RecvTimeoutError::Timeout) => return None,
        };
        Some(self.reply.get_or_init(|| reply))
    }

    pub(super) fn is_pending(&self) -> bool {
        self.reply_within(Duration::ZERO).is_none()
    }

    #[track_caller]
    pub(super) fn assert_pending(&self) {
        assert!(self.is_pending(), "{self}");
    }

    #[track_caller]
    pub(super) fn reply(&self) -> &str {
        let Some(reply) = self.reply_within(REPLY_LIMIT) else { panic!("{self}") };
        reply
    }

    /// Waits for the reply, which must be one of these.
    #[track_caller]
    pub(super) fn gives(&self, expected: &[&str]) {
        assert!(expected.contains(&self.reply()), "{self} instead of {expected:?}");
    }

    /// Waits for the reply, which must begin with a number.
    #[track_caller]
    pub(super) fn number(&self) -> u64 {
        let Some(Ok(number)) = self.reply().split(' ').next().map(str::parse) else {
            panic!("{self} instead of a number");
        };
        number
    }
}

impl std::fmt::Display for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reply = self.reply.get().map_or("no reply", String::as_str);
        write!(f, "{:?}: `{}` gives {reply}", self.driver.language, self.request)
    }
}
