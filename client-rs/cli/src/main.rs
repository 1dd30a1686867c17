//! The command line of Leasehold: one verb a file, all of them over the library's public API. See
//! `leasehold --help`.
#![deny(unsafe_code)]

mod backup;
mod bench;
mod confirm;
mod connect;
mod credentials;
mod elect;
mod end_quarantine;
mod end_sessions;
mod exit;
mod force_release;
mod get;
mod group;
mod guard;
mod health;
mod help;
mod history;
mod holder;
mod json;
mod links;
mod listing;
mod lock;
mod ls;
mod member;
mod next_step;
mod observe;
mod options;
mod output;
mod ping;
mod pipe;
mod policy;
mod reopen;
mod request_release;
mod sessions;
mod set_limit;
#[allow(unsafe_code, reason = "the actions of signals have no safe interface")]
mod signals;
mod status;
mod times;
mod top;
mod transfer_leader;
#[allow(unsafe_code, reason = "two calls of the C library that have no safe form")]
mod tree;
mod tty;
mod ui;
mod waiting;
mod watch;
mod whoami;
mod why;

use std::io::{IsTerminal, stderr};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use leasehold::Client;
use tokio::runtime::Builder;

use self::exit::{CliError, HELP};
use self::options::Options;
use self::output::{announce, hint, say};
use self::times::brief;

/// How long a verb waits at its end for the cluster to confirm that nothing is left behind.
const FAREWELL: Duration = Duration::from_secs(2);
/// After this time without an answer, people wonder.
const SLOW: Duration = Duration::from_millis(1500);

/// Distributed locks and elections from the shell
#[derive(Parser, Debug)]
#[command(name = "leasehold", version = leasehold_version::LONG)]
#[command(after_help = HELP, arg_required_else_help = true)]
struct Args {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    verb: Verb,
}

/// `help::GROUPS` has the order in which they are listed.
#[derive(Subcommand, Debug)]
enum Verb {
    /// Run a command under a lock
    Lock(lock::Args),
    /// Campaign in an election, and run a command while elected
    Elect(elect::Args),
    /// Run a program, and free its locks at once if it crashes
    Guard(guard::Args),
    /// Share partitions among workers, or show their assignment
    Group(group::Args),
    /// Show who holds a key and who waits for it
    Get(get::Args),
    /// List the keys that have holders or waiters
    Ls(ls::Args),
    /// Follow changes to one key, to the keys with a prefix, or to all keys
    Watch(watch::Args),
    /// Show who leads an election, now and at each change
    Observe(observe::Args),
    /// Explain who holds a key, until when, and how its last hold ended
    Why(why::Args),
    /// Show who held a key, when, and how each hold ended
    History(history::Args),
    /// Tell from the nodes' logs who held a key at a moment
    Holder(holder::Args),
    /// Ask the holder of a key to release it
    RequestRelease(request_release::Args),
    /// Show the health of the cluster and its nodes
    Status(status::Args),
    /// Show the busiest keys or clients, with live updates on a terminal
    Top(top::Args),
    /// Serve a read-only web page with the nodes, the keys and their timelines
    Ui(ui::Args),
    /// List the sessions of clients
    Sessions(sessions::Args),
    /// End another client's hold
    ForceRelease(force_release::Args),
    /// End all sessions of an identity
    EndSessions(end_sessions::Args),
    /// Change the capacity of a semaphore
    SetLimit(set_limit::Args),
    /// Show, add, remove and replace nodes
    Member(member::Args),
    /// Show and change the permissions and revocations of all nodes
    Policy(policy::Args),
    /// List the certificates and access tokens in use
    Credentials,
    /// Create, verify and fetch backups
    Backup(backup::Args),
    /// Open a new installation, which then grants locks at once
    EndQuarantine(end_quarantine::Args),
    /// Open a cluster that has lost its data, which then waits out the old leases
    Reopen(reopen::Args),
    /// Move the leadership of a shard to another node
    TransferLeader(transfer_leader::Args),
    /// Spread the shard leaders evenly over the nodes
    SpreadLeaders,
    /// Check that a node answers
    Ping(ping::Args),
    /// Measure how long an acquire takes
    Bench(bench::Args),
    /// Show this client's identity and permissions
    Whoami,
    /// Serve a session over standard input and output, one JSON object per line
    Pipe(pipe::Args),
    /// Print the completion script of a shell
    Completions(help::CompletionsArgs),
    /// Write the manual pages to a directory
    Man(help::ManArgs),
}

/// Parses the arguments, runs the verb, and turns its end into an exit code.
fn main() -> ExitCode {
    leasehold_log::install();
    let mut arguments = std::env::args_os().skip(1);
    // The processes of `lock` that no user starts are no verbs.
    let inner = match arguments.next().as_deref().and_then(|name| name.to_str()) {
        Some(lock::KEEPER) => Some(single(lock::keep(arguments))),
        Some(lock::RUNNER) => Some(single(lock::run_partition(arguments))),
        Some(lock::EXEC) => Some(lock::exec(arguments)),
        _ => None,
    };
    let (ended, json) = inner.map_or_else(run, |ended| (ended, false));
    let code = ended.unwrap_or_else(|error| {
        report(&error, json);
        ExitCode::from(error.exit_code())
    });
    leasehold_log::flush();
    signals::die_if_interrupted(code);
    code
}

/// Returns also whether errors are to be written as JSON.
fn run() -> (Result<ExitCode, CliError>, bool) {
    let args = help::parse();
    let options = args.options;
    let ended = match args.verb {
        Verb::Lock(args) => single(lock::run(&options, args)),
        Verb::Elect(args) => single(elect::run(&options, args)),
        Verb::Guard(args) => single(guard::run(&options, args)),
        Verb::Group(args) => shared(group::run(&options, args)),
        Verb::Get(args) => asking(&options, get::run(&options, args)),
        Verb::Ls(args) => asking(&options, ls::run(&options, args)),
        Verb::Watch(args) => shared(watch::run(&options, args)),
        Verb::Observe(args) => shared(observe::run(&options, args)),
        Verb::Why(args) => asking(&options, why::run(&options, args)),
        Verb::History(args) => asking(&options, history::run(&options, args)),
        Verb::Holder(args) => holder::run(&options, &args),
        Verb::RequestRelease(args) => asking(&options, request_release::run(&options, args)),
        Verb::Status(args) => asking(&options, status::run(&options, &args)),
        Verb::Top(args) => shared(top::run(&options, args)),
        Verb::Ui(args) => shared(ui::run(&options, args)),
        Verb::Sessions(args) => asking(&options, sessions::run(&options, args)),
        Verb::ForceRelease(args) => shared(force_release::run(&options, args)),
        Verb::EndSessions(args) => shared(end_sessions::run(&options, args)),
        Verb::SetLimit(args) => asking(&options, set_limit::run(&options, args)),
        Verb::Member(args) => shared(member::run(&options, args)),
        Verb::Policy(args) => shared(policy::run(&options, args)),
        Verb::Credentials => asking(&options, credentials::run(&options)),
        Verb::Backup(args) => shared(backup::run(&options, args)),
        Verb::EndQuarantine(args) => shared(end_quarantine::run(&options, args)),
        Verb::Reopen(args) => shared(reopen::run(&options, &args)),
        Verb::TransferLeader(args) => asking(&options, transfer_leader::run(&options, args)),
        Verb::SpreadLeaders => asking(&options, member::spread_leaders(&options)),
        Verb::Ping(args) => shared(ping::run(&options, args)),
        Verb::Bench(args) => single(bench::run(&options, args)),
        Verb::Whoami => shared(whoami::run(&options)),
        Verb::Pipe(args) => shared(pipe::run(&options, args)),
        Verb::Completions(args) => help::print_completions(&args),
        Verb::Man(args) => help::write_manual(&args),
    };
    (ended, options.json)
}

/// Runs on this very thread: the command of `lock` dies with the *thread* that started it.
fn single(verb: impl Future<Output = Result<ExitCode, CliError>>) -> Result<ExitCode, CliError> {
    run_on(&mut Builder::new_current_thread(), verb)
}

/// Runs with a thread for the verb and one for what goes on beside it.
fn shared(verb: impl Future<Output = Result<ExitCode, CliError>>) -> Result<ExitCode, CliError> {
    run_on(Builder::new_multi_thread().worker_threads(2), verb)
}

/// As `shared`, for verbs that only ask the cluster: says on a terminal if the answer takes long.
fn asking(
    options: &Options,
    verb: impl Future<Output = Result<ExitCode, CliError>>,
) -> Result<ExitCode, CliError> {
    let notice = async {
        tokio::time::sleep(SLOW).await;
        if stderr().is_terminal() {
            let longest = brief(options.timeout());
            hint(&format!(
                "leasehold: still waiting for the cluster, at most {longest} (--timeout)"
            ));
        }
    };
    shared(beside(verb, notice))
}

fn run_on(
    builder: &mut Builder,
    verb: impl Future<Output = Result<ExitCode, CliError>>,
) -> Result<ExitCode, CliError> {
    let runtime = builder.enable_all().build().map_err(CliError::Io)?;
    // Boxed, so that `block_on` is compiled once and not for each verb.
    let code = runtime.block_on(futures_util::FutureExt::boxed_local(verb));
    // A normal shutdown would wait for a pending read of standard input.
    runtime.shutdown_background();
    code
}

/// Releases everything that a client holds and ends its waits. What is not confirmed in time ends
/// with its TTL.
async fn farewell(client: Client) {
    let _ = tokio::time::timeout(FAREWELL, client.close()).await;
}

/// With `--json` an error is one object on standard output, else a line on standard error and
/// mostly another that says what to do next.
fn report(error: &CliError, json: bool) {
    if json {
        announce(&error.to_json().to_string());
        return;
    }
    hint(&format!("leasehold: {error}"));
    if let Some(step) = error.next_step() {
        hint(step);
    }
}

/// Does some work, and other work beside it as long as that takes.
async fn beside<T>(work: impl Future<Output = T>, other: impl Future<Output = ()>) -> T {
    let (mut work, mut other) = (std::pin::pin!(work), std::pin::pin!(other));
    tokio::select! {
        biased;
        done = &mut work => done,
        () = &mut other => work.await,
    }
}
