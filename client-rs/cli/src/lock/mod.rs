//! `lock KEY -- CMD ARGS…`: runs a command under a lock, and ends the command before the lock stops
//! being valid.
//!
//! Three processes share the work, so that a single one that hangs cannot keep the command running
//! after the end of validity:
//!
//! - the **supervisor** (this process) starts the command in its own process group, forwards
//!   signals, and ends the group in time. It knows when the validity ends and checks that against
//!   its own clock, without depending on a message.
//! - the **keeper** is a child process that runs the client. It acquires and renews the lock, and
//!   reports each new end of validity to the supervisor over a pipe. When the lock is lost, it
//!   kills the command's group too, in case the supervisor hangs. If the supervisor dies (its end
//!   of the pipe closes), it kills the group, waits until the group has exited, and releases the
//!   lock.
//! - the **command** starts as this program (`exec`), which asks the kernel to kill it when the
//!   supervisor dies, and then replaces itself by the command.
//!
//! The group gets TERM `--grace` before the validity ends, and KILL at its end. When the command
//! has exited, the remaining processes of its group are ended too, before the lock is released.
//!
//! Not covered are processes that the command moved to another session or group, commands that
//! change their credentials (the kernel then clears the death signal), and a machine that is
//! suspended as a whole, where nothing can act until it resumes.

mod exec;
mod hold;
mod keeper;
mod report;
mod supervisor;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) use self::exec::exec;
pub(super) use self::keeper::{keep, next_release_request};
use super::exit::CliError;
use super::options::{Options, label, time, ttl};
use super::request_events::RequestEvents;
use super::waiting::{Place, Waiting};

/// First argument of the keeper's process.
pub(super) const KEEPER: &str = "__keeper";
/// First argument of the process that becomes the command.
pub(super) const EXEC: &str = "__exec";

/// What `lock --help` says besides its options.
const HELP: &str = "The command finds in its environment:
  LEASEHOLD_KEY     the key
  LEASEHOLD_TOKEN   fencing token, for everything that the lock protects
  LEASEHOLD_FLOOR   lowest token that is still valid beside this one
  LEASEHOLD_SLOTS   with --permits, the slots that were taken

With --also, LEASEHOLD_TOKENS and LEASEHOLD_FLOORS have a number per key.

A job that runs on one machine only:
  leasehold lock jobs/nightly --try -- ./nightly.sh

One deployment at a time:
  leasehold lock deploy --wait 10m -- ./deploy.sh

At most three builds at a time:
  leasehold lock builds --permits 1 --of 3 -- make";

/// Shortest useful value of `--grace`.
const GRACE_MIN: Duration = Duration::from_millis(50);

#[derive(clap::Args, Debug)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The key
    key: String,
    #[command(flatten)]
    term: Term,
    /// Value attached to the hold, visible to every reader of the key
    #[arg(long)]
    value: Option<String>,
    /// Also lock this key, in the same step as KEY; may be given several times. The keys must be in
    /// the same shard, as keys with the same {tag} are
    #[arg(long, value_name = "KEY", conflicts_with = "permits")]
    also: Vec<String>,
    /// Lock the keys one at a time instead, from any shards; the first ones are held while waiting
    /// for the next
    #[arg(long, requires = "also", conflicts_with = "shared")]
    each: bool,
    /// Share the lock, or all of several, with other shared holders; excludes exclusive holders
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Number of permits of a semaphore to acquire; needs --of
    #[arg(long, value_name = "N", requires = "of")]
    permits: Option<u32>,
    /// Total number of permits of the semaphore, 1 to 1024; all its users must state the same
    #[arg(long, value_name = "M", requires = "permits")]
    of: Option<u32>,
    /// Deprecated: write a line to standard error for each position in the queue
    #[arg(long, hide = true)]
    show_place: bool,
    /// Command and its arguments, passed on unchanged
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// How long to wait for a hold, how long it lasts and how it ends.
#[derive(clap::Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(super) struct Term {
    /// Time to live without a renewal, 1s to 10m
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = ttl)]
    ttl: Duration,
    /// Maximum time to wait for the lock, also if the cluster does not answer, or `forever`. By
    /// default, wait until the lock is free, but fail if no node answers at the start
    #[arg(long, value_name = "TIME", value_parser = limit, conflicts_with = "try_once")]
    wait: Option<Duration>,
    /// Do not wait
    #[arg(long = "try")]
    try_once: bool,
    /// Do not show who holds the lock while waiting; it is shown on a terminal, and with --json
    #[arg(long, short)]
    quiet: bool,
    /// If the hold is lost, grant the key to no other client for this long, at most 60s
    #[arg(long, value_name = "TIME", value_parser = time)]
    lock_delay: Option<Duration>,
    /// When another client requests the release (`leasehold request-release`), send TERM to the
    /// command; without a command, release
    #[arg(long)]
    release_on_request: bool,
    /// Deprecated: --release-on-request, with the JSON event `yield`
    #[arg(long, hide = true)]
    yields: bool,
    /// Time between TERM for the command and the end of validity; by default a fifth of the TTL
    #[arg(long, value_name = "TIME", value_parser = time)]
    grace: Option<Duration>,
}

/// Reads the value of `--wait`.
fn limit(text: &str) -> Result<Duration, String> {
    let is_forever = text.trim().eq_ignore_ascii_case("forever");
    if is_forever { Ok(Duration::from_millis(u64::MAX)) } else { time(text) }
}

impl Term {
    pub(super) const fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn wait(&self) -> Option<Duration> {
        if self.try_once { Some(Duration::ZERO) } else { self.wait }
    }

    pub(super) const fn quiet(&self) -> bool {
        self.quiet
    }

    pub(super) const fn release_on_request(&self) -> Option<RequestEvents> {
        RequestEvents::asked_for(self.release_on_request, self.yields)
    }

    pub(super) fn lock_delay(&self) -> Duration {
        self.lock_delay.unwrap_or_default()
    }
}

/// A command to run under a hold.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) key: String,
    /// Further keys.
    pub(super) also: Vec<String>,
    /// Whether to acquire the keys one after the other instead of in one step.
    pub(super) each: bool,
    pub(super) value: Option<String>,
    pub(super) shared: bool,
    /// Number of permits, and the semaphore's limit.
    pub(super) permits: Option<(u32, u32)>,
    /// Whether to write a line for each position in the queue, also without a terminal.
    pub(super) show_place: bool,
    pub(super) term: Term,
    pub(super) command: Vec<OsString>,
}

/// Instructions for the keeper, sent as the first line of its input.
#[derive(Serialize, Deserialize, Debug)]
struct Order {
    options: Options,
    label: String,
    key: String,
    also: Vec<String>,
    each: bool,
    value: Option<String>,
    ttl_ms: u64,
    /// `None` waits without limit, 0 does not wait.
    wait_ms: Option<u64>,
    mode: OrderMode,
    lock_delay_ms: u64,
    /// Whether and how to report requests to release the lock.
    release_on_request: Option<RequestEvents>,
    /// Whether to report the position in the queue.
    show_place: bool,
}

/// How the keys are held.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
enum OrderMode {
    Exclusive,
    Shared,
    Permits { permits: u32, limit: u32 },
}

impl Order {
    /// Returns all keys in the order in which they were given.
    fn keys(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.key).chain(&self.also)
    }

    const fn takes_permits(&self) -> bool {
        matches!(self.mode, OrderMode::Permits { .. })
    }

    fn wait(&self) -> Option<Duration> {
        self.wait_ms.map(Duration::from_millis)
    }

    const fn lock_delay(&self) -> Duration {
        Duration::from_millis(self.lock_delay_ms)
    }
}

/// Messages from the keeper to the supervisor, one per line.
#[derive(Serialize, Deserialize, Debug, PartialEq, Eq)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Word {
    /// No node answers; the keeper goes on trying.
    NoAnswer { why: String },
    /// Position of the waiting acquire.
    Place { place: Place },
    /// The lock was granted.
    Held { grant: Grant, until_ns: u64 },
    /// New end of validity, as a time of `CLOCK_BOOTTIME`.
    Until { until_ns: u64 },
    /// Renewals are overdue, or the end of the hold is already decided.
    AtRisk { cause: String, remaining_ms: u64 },
    /// The lock was lost.
    Lost { cause: String },
    /// The lock was not acquired: the error as JSON, and the exit code.
    Failed { error: Value, exit: u8 },
    /// Another client requests the release of the lock.
    ReleaseRequested { who: String, why: String, within_ms: u64 },
    /// The lock was released.
    Released,
}

/// What was granted: numbers for the command's environment.
#[derive(Serialize, Deserialize, Debug, PartialEq, Eq)]
struct Grant {
    /// Of each key, in the order of the request.
    tokens: Vec<u64>,
    /// Likewise: the lowest tokens that a resource must still accept.
    floors: Vec<u64>,
    /// The slots of a semaphore's permits.
    slots: Vec<u32>,
}

/// Messages from the supervisor to the keeper after the `Order`.
#[derive(Serialize, Deserialize, Debug, PartialEq, Eq)]
#[serde(tag = "say", rename_all = "snake_case")]
enum Reply {
    /// The command's process group.
    Group { group: i32 },
    /// The group has exited: release the lock.
    Release,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let Args { key, also, each, term, value, shared, permits, of, show_place, command } = args;
    let permits = permits.zip(of);
    let job = Job { key, also, each, value, shared, permits, show_place, term, command };
    run_job(options, job).await
}

/// Runs a command under a hold.
pub(super) async fn run_job(options: &Options, job: Job) -> Result<ExitCode, CliError> {
    let (ttl, wait) = (job.term.ttl, job.term.wait());
    let grace = job.term.grace.unwrap_or(ttl / 5);
    if grace < GRACE_MIN || grace > ttl / 2 {
        return Err(CliError::Usage(format!(
            "--grace is {} ms: it must be at least {} ms and at most half of the TTL, {} ms",
            grace.as_millis(),
            GRACE_MIN.as_millis(),
            (ttl / 2).as_millis()
        )));
    }
    // Checked here, so that the caller sees an error before any process is started.
    options.config()?;
    let keys = std::iter::once(&job.key).chain(&job.also);
    let keys = keys.map(String::as_str).collect::<Vec<_>>().join(", ");
    let waiting = Waiting::new(&keys, options.json, job.term.quiet).with_log(job.show_place);
    let order = Order {
        // A lock needs no operator's rights.
        options: Options { secret_file: None, ..options.clone() },
        label: label(),
        key: job.key,
        also: job.also,
        each: job.each,
        value: job.value,
        ttl_ms: ttl.as_millis() as u64,
        wait_ms: wait.map(|wait| wait.as_millis() as u64),
        mode: match job.permits {
            Some((permits, limit)) => OrderMode::Permits { permits, limit },
            None if job.shared => OrderMode::Shared,
            None => OrderMode::Exclusive,
        },
        lock_delay_ms: job.term.lock_delay().as_millis() as u64,
        release_on_request: job.term.release_on_request(),
        show_place: waiting.is_shown(),
    };
    supervisor::run(&order, &job.command, grace, waiting).await
}
