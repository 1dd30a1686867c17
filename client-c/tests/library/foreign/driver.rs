//! Calls a library in another language, through one of the programs in `tests/drivers`.
//!
//! A program reads one request per line, and runs all requests concurrently. A request begins with
//! an id, which its reply repeats. The id also names the client or lock that the request creates.
//!
//! | Request | Reply |
//! |---|---|
//! | `connect ADDRESSES TTL_MS [ACCESS_TOKEN_FILE CA_FILE]` | `ok` |
//! | `lock CLIENT KEY` | the fencing token |
//! | `observe CLIENT KEY TOKEN` | the first higher fencing token that an observer sees |
//! | `check LOCK` | the remaining validity in nanoseconds |
//! | `work LOCK` | the failure, when the library tells the work to stop |
//! | `release LOCK`, `cancel LOCK`, `close CLIENT` | `ok` |
//!
//! A failure is `lost`, `closed`, `cancelled`, `identity_refused`, `permission_denied`, or the text
//! of any other error.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use leasehold_harness::languages::{go, java};
use leasehold_harness::process::Process;

use crate::support::{command, is_installed, package_dir};

/// A request without a reply after this time hangs.
pub(super) const REPLY_LIMIT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    Java,
    Go,
}

/// The compiled programs. Tests that run at the same time share them.
pub(super) struct Programs {
    java: java::Program,
    go: go::Program,
}

impl Programs {
    /// Returns `None`, and reports the test as skipped, if a toolchain is missing.
    pub(super) fn build() -> Option<Arc<Self>> {
        static SHARED: Mutex<Weak<Programs>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().expect("the programs compile");
        if let Some(programs) = shared.upgrade() {
            return Some(programs);
        }
        if !(is_installed("python3") && java::installed() && go::installed()) {
            return None;
        }
        let sources = package_dir().join("tests/drivers");
        let java = java::build(&[sources.join("Driver.java")]);
        let programs = Arc::new(Self { java, go: go::build(&[sources.join("driver.go")]) });
        *shared = Arc::downgrade(&programs);
        Some(programs)
    }

    pub(super) fn start(&self, language: Language) -> (Process, Driver) {
        let mut command = self.command(language);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let driver = Driver::attach(language, &mut process);
        (process, driver)
    }

    fn command(&self, language: Language) -> Command {
        match language {
            Language::Python => {
                let mut python = command("python3".as_ref());
                python.arg("-B").arg(package_dir().join("tests/drivers/driver.py"));
                python.env("PYTHONPATH", package_dir().join("python"));
                python
            }
            Language::Java => self.java.command("Driver"),
            Language::Go => self.go.command(),
        }
    }
}

struct Requests {
    /// `None` once the program has ended.
    input: Option<ChildStdin>,
    last_id: u64,
    unanswered: BTreeMap<u64, Sender<String>>,
}

/// Sends requests to a running program, from any thread.
#[derive(Clone)]
pub(super) struct Driver {
    pub(super) language: Language,
    requests: Arc<Mutex<Requests>>,
}

impl Driver {
    fn attach(language: Language, process: &mut Process) -> Self {
        let input = process.child().stdin.take();
        let output = BufReader::new(process.child().stdout.take().expect("piped"));
        let requests = Requests { input, last_id: 0, unanswered: BTreeMap::new() };
        let requests = Arc::new(Mutex::new(requests));
        let driver = Self { language, requests: Arc::clone(&requests) };
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let delivered = line.split_once(' ').and_then(|(id, reply)| {
                    let caller = requests.lock().ok()?.unanswered.remove(&id.parse().ok()?)?;
                    caller.send(reply.to_owned()).ok()
                });
                if delivered.is_none() {
                    eprintln!("{language:?}: {line}");
                }
            }
            let mut requests = requests.lock().expect("not poisoned");
            requests.input = None;
            requests.unanswered.clear();
        });
        driver
    }

    /// Sends a request without waiting for its reply.
    pub(super) fn send(&self, request: &str) -> Call {
        let mut requests = self.requests.lock().expect("not poisoned");
        requests.last_id += 1;
        let (id, (sender, reply)) = (requests.last_id, channel());
        if let Some(input) = &mut requests.input
            && input.write_all(format!("{id} {request}\n").as_bytes()).is_ok()
        {
            requests.unanswered.insert(id, sender);
        }
        Call { id, what: format!("{:?}: {request}", self.language), reply }
    }
}

/// A request that was sent. It is displayed as its id, and its reply can be read once.
#[must_use]
pub(super) struct Call {
    id: u64,
    what: String,
    reply: Receiver<String>,
}

impl Call {
    /// Waits for the reply. Returns `None` if the program ends first.
    #[track_caller]
    pub(super) fn reply(&self) -> Option<String> {
        let reply = self.reply.recv_timeout(REPLY_LIMIT);
        assert_ne!(reply, Err(RecvTimeoutError::Timeout), "{}", self.what);
        reply.ok()
    }

    /// Waits for the reply, which must be one of these.
    #[track_caller]
    pub(super) fn gives(&self, expected: &[&str]) {
        let reply = self.reply().unwrap_or_else(|| "the program ended".to_owned());
        assert!(expected.contains(&&*reply), "{}: {reply:?} instead of {expected:?}", self.what);
    }

    /// Waits for the reply, which must be a number.
    #[track_caller]
    pub(super) fn number(&self) -> u64 {
        let reply = self.reply();
        let Some(Ok(number)) = reply.as_deref().map(str::parse) else {
            panic!("{}: {reply:?} instead of a number", self.what);
        };
        number
    }

    #[track_caller]
    pub(super) fn assert_pending(&self) {
        assert_eq!(self.reply.try_recv().ok(), None, "{} has ended", self.what);
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}
