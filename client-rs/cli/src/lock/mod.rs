//! `lock KEY -- CMD ARGS…`: runs a command under a lock, and ends the command before the lock stops
//! being valid.
//!
//! ```text
//! supervisor          the process that the user started, in the caller's process group
//! └─ keeper           in a session of its own, beyond the signals of terminals and shells
//!    ├─ command       with all that it starts
//!    └─ witness       in the caller's process group
//! ```
//!
//! - The **keeper** runs the client, and acquires and renews the lock. It adopts every orphan of
//!   the command (`tree`), ends the tree in time (`watch`), and releases the lock when the tree has
//!   ended. If the supervisor dies, it kills the tree at once.
//! - The **supervisor** shows what happens, reports signals to the keeper, and exits with the
//!   command's code. It knows when the validity ends without depending on a message (`link`). If
//!   the keeper dies or hangs, it kills the tree itself.
//! - The **command** begins as this program, before the lock is requested, and replaces itself when
//!   the lock is granted (`exec`). So no file of ours is needed after the start. On a terminal it
//!   stays in the caller's process group, and job control works as if we were not there. Without
//!   one it has a group of its own.
//! - The **witness** tells whether a signal has reached the command already (`witness`).
//!
//! So no single process that hangs or dies can keep the command running after the end of validity.
//! docs/use/shell.md#what-supervision-cannot-stop lists what is out of reach. The commands of a group are
//! supervised in the same way (`partition`).
//!
//! A background process that a script starts before `exec leasehold lock` is left alone, but children that it
//! orphans later are killed if the keeper dies.
//!
//! Only one process group can read a terminal. If the command had its own there, a pager behind it would get no
//! keys, and Ctrl-C would never reach a calling script. The price is that `kill 0` in the command also reaches
//! the caller, as under `flock`. There is no flag for this, because every user of a terminal would have to run
//! into the fault first. Supervision relies on a subreaper, and not on groups.

mod alarm;
mod clock;
mod exec;
mod hold;
mod keeper;
#[allow(unsafe_code, reason = "an inherited descriptor is known only by its number")]
mod link;
mod partition;
mod report;
mod runner;
mod supervisor;
mod watch;
mod witness;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) use self::exec::{cannot_run, exec};
pub(super) use self::keeper::{keep, next_release_request};
pub(super) use self::link::pass_on;
pub(super) use self::partition::Commands;
pub(super) use self::report::note;
pub(super) use self::runner::run_partition;
pub(super) use self::watch::{SETTLE, WITNESS_PATIENCE, code, remove};
pub(super) use self::witness::Witness;
use super::exit::{CliError, LOST, NOT_ACQUIRED};
use super::options::{Options, TTL_MAX, min_hold, time, ttl};
use super::waiting::{Place, Waiting};

/// First argument of the keeper's process.
pub(super) const KEEPER: &str = "__keeper";
/// First argument of the process that becomes the command.
pub(super) const EXEC: &str = "__exec";
/// First argument of the process that runs the command of a partition.
pub(super) const RUNNER: &str = "__runner";

/// What `lock --help` says besides its options.
const HELP: &str = "The command receives these environment variables:
  LEASEHOLD_KEY     the key
  LEASEHOLD_TOKEN   fencing token, for everything that the lock protects
  LEASEHOLD_FLOOR   token floor: the lowest fencing token that is still valid
  LEASEHOLD_SLOTS   with --permits, the slots that were taken

With --also, LEASEHOLD_TOKENS and LEASEHOLD_FLOORS have a number per key.
LEASEHOLD_TOKEN and LEASEHOLD_FLOOR are unset where no number is right for all
keys: both with --each, and the floor with --shared.

Run a job on only one of several machines, even if their clocks differ by minutes:
  leasehold lock jobs/nightly --try --min-hold 5m -- ./nightly.sh

One deployment at a time:
  leasehold lock deploy --wait 10m -- ./deploy.sh

At most three builds at a time:
  leasehold lock builds --permits 1 --of 3 -- make";

/// Shortest useful value of `--grace`.
const GRACE_MIN: Duration = Duration::from_millis(50);
const GRACE_MAX: Duration = Duration::from_hours(24);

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
    /// Also lock this key, atomically with the others; may be repeated. All keys must be in one
    /// shard, so give them the same {tag}
    #[arg(long, value_name = "KEY", conflicts_with = "permits")]
    also: Vec<String>,
    /// Lock the keys one at a time, holding the earlier keys while waiting for the next. The keys
    /// may be in different shards
    #[arg(long, requires = "also", conflicts_with = "shared")]
    each: bool,
    /// Lock every key in shared mode, which keeps out only exclusive holders
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Number of semaphore permits to acquire; requires --of
    #[arg(long, value_name = "N", requires = "of")]
    permits: Option<u32>,
    /// Capacity of the semaphore, 1 to 1024; all its clients must give the same number
    #[arg(long, value_name = "M", requires = "permits")]
    of: Option<u32>,
    /// Minimum hold, 1s to 24h: the key stays locked this long after the grant, even if the command
    /// exits sooner. It is also the lock's TTL if the cluster allows one this long; otherwise --ttl is
    #[arg(long, value_name = "TIME", value_parser = min_hold, conflicts_with = "also")]
    min_hold: Option<Duration>,
    /// Exit with this code if another client holds the lock, or the wait for it times out. With 0 and
    /// --quiet, print nothing then. With --min-hold, a hold that is older than that still gives 120
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = NOT_ACQUIRED)]
    conflict_exit_code: u8,
    /// Neither wait for nor stop the daemons that the command leaves behind when it exits, such as a service
    /// that it has started. They run without the lock
    #[arg(long)]
    leave_daemons: bool,
    /// Command and its arguments, passed on unchanged
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// How long to wait for a hold, how long it lasts and how it ends.
#[derive(clap::Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(super) struct Term {
    /// How long the lock lasts without a renewal, 1s to 10m; from 250ms with fast failover
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = ttl)]
    ttl: Duration,
    /// How long to wait for the lock, even through an outage: a time or `forever`. By
    /// default, wait until the lock is free, but fail if no node answers at the start
    #[arg(long, value_name = "TIME", value_parser = limit, conflicts_with = "try_once")]
    wait: Option<Duration>,
    /// Do not wait
    #[arg(long = "try")]
    try_once: bool,
    /// Name of this holder or waiter in listings; by default USER@HOST:PID
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Do not report the holder while waiting (reported by default on a terminal and with --json)
    #[arg(long, short)]
    quiet: bool,
    /// If the hold is lost or the command fails, grant the key to no other client for this long, at most 60s
    #[arg(long, value_name = "TIME", value_parser = time)]
    lock_delay: Option<Duration>,
    /// Obey `leasehold request-release`: send TERM to the command, or release the lock if there is
    /// no command
    #[arg(long)]
    release_on_request: bool,
    /// Time between TERM and KILL for the command's processes; by default a fifth of the TTL. If it is above
    /// half of the TTL, they get only that fifth when the lease is running out
    #[arg(long, value_name = "TIME", value_parser = time)]
    grace: Option<Duration>,
    /// Send stop signals only to the command, which then stops its children itself. What is left when it
    /// has ended gets TERM
    #[arg(long)]
    signal_command_only: bool,
}

/// Reads the value of `--wait`.
fn limit(text: &str) -> Result<Duration, String> {
    let is_forever = text.trim().eq_ignore_ascii_case("forever");
    if is_forever { Ok(Duration::from_millis(u64::MAX)) } else { time(text) }
}

impl Term {
    pub(super) fn label(&self, options: &Options) -> String {
        self.label.clone().unwrap_or_else(|| options.label())
    }

    pub(super) const fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn wait(&self) -> Option<Duration> {
        if self.try_once { Some(Duration::ZERO) } else { self.wait }
    }

    pub(super) const fn quiet(&self) -> bool {
        self.quiet
    }

    pub(super) const fn release_on_request(&self) -> bool {
        self.release_on_request
    }

    pub(super) fn lock_delay(&self) -> Duration {
        self.lock_delay.unwrap_or_default()
    }
}

/// What becomes of the processes that a command leaves behind when it exits with 0.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leftovers {
    /// A job includes what it has started.
    Awaited,
    /// The same, except for daemons, which also survive any other exit that nobody has asked for.
    AwaitedWithoutDaemons,
    /// A service ends with its command.
    Stopped,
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
    pub(super) min_hold: Option<Duration>,
    pub(super) conflict_exit_code: u8,
    pub(super) term: Term,
    pub(super) leftovers: Leftovers,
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
    min_hold: Option<Duration>,
    /// `None` waits without limit, 0 does not wait.
    wait_ms: Option<u64>,
    mode: OrderMode,
    lock_delay_ms: u64,
    /// Whether to report requests to release the lock.
    release_on_request: bool,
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
    /// The cluster grants nothing yet.
    Quarantine { why: String },
    /// Position of the waiting acquire.
    Place { place: Place },
    /// The lock is valid for less than its minimum hold, so TERM comes only this long before its end.
    Lead { lead: Duration },
    /// The lock was granted. From a runner: the command was started.
    Held,
    /// Renewals are overdue, or the end of the hold is already decided.
    AtRisk { cause: String, remaining_ms: u64 },
    /// The lock was lost.
    Lost { cause: String },
    /// The lock was not acquired: the error as JSON, and the exit code.
    Failed { error: Value, exit: u8, next_step: Option<String> },
    /// Comes before `Failed` if the key is not just taken by this run of the job on another machine.
    NotDoneElsewhere,
    /// Another client requests the release of the lock.
    ReleaseRequested { who: String, why: String, within_ms: u64 },
    /// The tree is being ended, because the lock ends.
    Ending { ending: Ending },
    /// The command has exited, but these processes that it has started still keep the lock.
    Lingering { pids: Vec<i32>, has_daemons: bool },
    /// A service's command has exited with 0 by itself, and these daemons of it are being stopped.
    Detached { pids: Vec<i32> },
    /// The work has ended while the lock was valid. What it has left behind is being ended.
    Exited { exit: u8 },
    /// The command was stopped by TSTP.
    Stopped,
    /// The command was continued, because nobody else would have done so.
    Continued,
    /// The caller's process group got INT.
    GroupInterrupted,
    /// The tree has ended, except for the processes that are out of reach.
    Ended { exit: u8, out_of_reach: Vec<i32>, interruption: Option<Interruption> },
}

impl Word {
    /// The lock was as good as lost before the command could start.
    const NOT_STARTED: Self =
        Self::Ended { exit: LOST, out_of_reach: Vec::new(), interruption: None };
}

/// Why work ended neither by itself nor by an orderly stop. Its lock then counts as lost, also without a lock-delay.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The lock was lost or about to end, or the supervisor died.
    Loss,
    /// A signal ended the command, and it was no stop signal that `leasehold` passed on.
    Signal(i32),
    /// Processes were killed because they outlasted their grace.
    Grace,
}

impl Interruption {
    /// Returns the cause that `why` shows.
    fn cause(self) -> String {
        match self {
            Self::Loss => format!("exit code {LOST}"),
            Self::Signal(number) => format!("signal {number}"),
            Self::Grace => "KILL after its grace".to_owned(),
        }
    }
}

/// How far the tree was ended for the sake of the lock.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    No,
    /// TERM was sent because the lock is about to end.
    Asked,
    /// KILL was sent because the validity is over.
    Forced,
}

/// What the keeper runs, sent as the second line of its input.
#[derive(Serialize, Deserialize, Debug)]
struct Launch {
    command: Vec<OsString>,
    /// Time between TERM and KILL while the lock is valid.
    grace: Duration,
    /// Time between TERM and the end of validity.
    lead: Duration,
    leftovers: Leftovers,
    signals_command_only: bool,
}

/// What was granted: numbers for the command's environment.
#[derive(Debug)]
struct Grant {
    /// Of each key, in the order of the request.
    tokens: Vec<u64>,
    /// Likewise: the lowest tokens that a resource must still accept.
    floors: Vec<u64>,
    /// The slots of a semaphore's permits.
    slots: Vec<u32>,
}

/// Messages from the supervisor to the keeper after the `Launch`.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(tag = "say", rename_all = "snake_case")]
enum Reply {
    /// Start the command.
    Start,
    /// The supervisor got a signal, from a terminal's keyboard or otherwise.
    Signal { number: i32, was_typed: bool },
    /// The answer to `Stopped`: the supervisor is running, so no shell knows of a stopped job.
    Continue,
    /// The supervisor has sent TERM to the tree, because the keeper was late.
    SentTerm,
    /// Do not start the command: leave the queue, or release the lock.
    Release,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let Args { key, also, each, term, value, shared, min_hold, command, .. } = args;
    let (permits, conflict_exit_code) = (args.permits.zip(args.of), args.conflict_exit_code);
    let leftovers =
        if args.leave_daemons { Leftovers::AwaitedWithoutDaemons } else { Leftovers::Awaited };
    let job = Job {
        leftovers,
        key,
        also,
        each,
        value,
        shared,
        permits,
        min_hold,
        conflict_exit_code,
        term,
        command,
    };
    run_job(options, job).await
}

/// Runs a command under a hold.
pub(super) async fn run_job(options: &Options, job: Job) -> Result<ExitCode, CliError> {
    let could_be_ttl = |time: &Duration| *time <= TTL_MAX;
    let (ttl, wait) = (job.min_hold.filter(could_be_ttl).unwrap_or(job.term.ttl), job.term.wait());
    let grace = job.term.grace.unwrap_or(ttl / 5);
    if !(GRACE_MIN..=GRACE_MAX).contains(&grace) {
        return Err(CliError::Usage(format!(
            "--grace is {} ms: it must be at least {} ms and at most a day",
            grace.as_millis(),
            GRACE_MIN.as_millis()
        )));
    }
    // Checked here, so that the caller sees an error before any process is started.
    options.config()?;
    let keys = std::iter::once(&job.key).chain(&job.also);
    let keys = keys.map(String::as_str).collect::<Vec<_>>().join(", ");
    let waiting = Waiting::new(&keys, options.json, job.term.quiet);
    let order = Order {
        // A lock needs no operator's rights.
        options: Options { secret_file: None, ..options.clone() },
        label: job.term.label(options),
        key: job.key,
        also: job.also,
        each: job.each,
        value: job.value,
        // The session only waits if the hold has a lease of its own.
        ttl_ms: job.term.ttl.as_millis() as u64,
        min_hold: job.min_hold,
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
    let (command, leftovers, signals_command_only) =
        (job.command, job.leftovers, job.term.signal_command_only);
    let launch = Launch { command, grace, lead: grace, leftovers, signals_command_only };
    supervisor::run(&order, &launch, waiting, job.conflict_exit_code).await
}
