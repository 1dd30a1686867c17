//! `group run` and `group show`: partitions that are shared among workers.

use std::ffi::OsString;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use leasehold::group::{GroupStatus, Owner, Partition, Worker};
use serde_json::{Value, json};
use tokio::task::{JoinSet, LocalSet};

use super::exit::{CANNOT_RUN, CliError, LOST, NOT_FOUND};
use super::lock::{Commands, Interruption, note};
use super::options::{Options, time, ttl};
use super::output::Table;
use super::signals::{self, Signals};
use super::{beside, hint, say};

/// What `group run --help` says besides its options.
const HELP: &str = "Each command receives these environment variables:
  LEASEHOLD_PARTITION    the number of its partition, starting at 0
  LEASEHOLD_PARTITIONS   the value of --partitions
  LEASEHOLD_GROUP        the name of the group
  LEASEHOLD_KEY          the key of the partition's lock
  LEASEHOLD_TOKEN        fencing token, for everything that the command writes

A command gets TERM when its partition moves, and KILL after the grace period.
A command that exits on its own is restarted after a second, or later with --backoff.
If all its commands have failed three times in a row, the worker makes room for a standby.
On TERM or INT, or if a command exits with 126 or 127, the worker hands its partitions over and exits.

On each machine:
  leasehold group run orders --partitions 16 -- ./consume.sh";

/// The runners enforce `--grace`. The library gets its longest grace, so that it releases no partition
/// before the command has ended, and only the lease limits a command's deadline.
const LIBRARY_GRACE: Duration = Duration::from_mins(10);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Join a group, and run a command for each partition that this worker gets
    Run(RunArgs),
    /// Show which worker has which partitions
    Show {
        /// Name of the group
        name: String,
    },
}

#[derive(clap::Args, Debug)]
#[command(after_help = HELP)]
struct RunArgs {
    /// Name of the group
    name: String,
    /// Number of partitions, 1 to 1024; the same for all workers, unless they have --independent
    #[arg(long, value_name = "N")]
    partitions: u32,
    /// A partition's work does not depend on their number, so --partitions may rise in a rolling deployment
    #[arg(long)]
    independent: bool,
    /// How long a dead worker's partitions stay without an owner, 1s to 10m; from 250ms with fast failover
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = ttl)]
    ttl: Duration,
    /// Grace period between TERM and KILL when a partition moves, 250ms to 10m; by default the TTL
    #[arg(long, value_name = "TIME", value_parser = grace)]
    grace: Option<Duration>,
    /// Send TERM only to the command, which then stops its children itself
    #[arg(long)]
    signal_command_only: bool,
    /// If a partition is lost or its command fails, grant it to no other worker for this long, at most 60s
    #[arg(long, value_name = "TIME", value_parser = time)]
    lock_delay: Option<Duration>,
    /// After a command fails, double the pause before each restart, from 1s up to 30s
    #[arg(long)]
    backoff: bool,
    /// Command and its arguments, passed on unchanged
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

fn grace(text: &str) -> Result<Duration, String> {
    time(text)?;
    ttl(text).map_err(|_| format!("{text:?} is out of range: a grace is 250ms to 600s (10m)"))
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    match args.action {
        // Commands are started on this thread, so that the client's threads are free to renew.
        Action::Run(args) => LocalSet::new().run_until(work(options, args)).await?,
        Action::Show { name } => {
            let status = options.connect().await?.group_status(&name).await?;
            if options.json { say(&object(&status).to_string()) } else { show(&name, &status) }?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn work(options: &Options, args: RunArgs) -> Result<(), CliError> {
    let (mut signals, mut children) = (Signals::new()?, signals::of_children()?);
    let grace = args.grace.unwrap_or(args.ttl);
    let join = async {
        let group = options.connect().await?.group(&*args.name, args.partitions);
        let group = group
            .patient()
            .ttl(args.ttl)
            .grace(LIBRARY_GRACE)
            .lock_delay(args.lock_delay.unwrap_or_default());
        let group = if args.independent { group.independent() } else { group };
        let group = if args.backoff { group } else { group.without_backoff() };
        Ok::<_, CliError>(group.join().await?)
    };
    let worker = tokio::select! {
        worker = join => worker?,
        _ = signals.next() => return Ok(()),
    };
    let environment =
        vec![("LEASEHOLD_GROUP", args.name), ("LEASEHOLD_PARTITIONS", args.partitions.to_string())];
    let commands = Rc::new(Commands::new(
        args.command,
        environment,
        args.ttl,
        grace,
        args.signal_command_only,
    )?);
    let reaping = async {
        while children.recv().await.is_some() {
            commands.reap();
        }
    };
    beside(serve(worker, &commands, signals, options.json), reaping).await
}

/// Starts commands until a signal or an error, and then hands all partitions over.
async fn serve(
    mut worker: Worker,
    commands: &Rc<Commands>,
    mut signals: Signals,
    json: bool,
) -> Result<(), CliError> {
    let mut running = JoinSet::new();
    let first = loop {
        tokio::select! {
            _ = signals.next() => break Ok(()),
            next = worker.next() => match next {
                Some(Ok(partition)) => {
                    running.spawn_local(run_one(Rc::clone(commands), partition, json));
                }
                end => break end.transpose().map(drop).map_err(CliError::from),
            },
            Some(Ok(done)) = running.join_next() => if done.is_err() { break done },
        }
    };
    let left = worker.leave().await;
    running.join_all().await;
    first.and(left.map_err(CliError::from))
}

/// Fails if another start of the command would be of no use.
async fn run_one(commands: Rc<Commands>, partition: Partition, json: bool) -> Result<(), CliError> {
    let (exit, interruption) = commands.run(&partition, json).await?;
    let (number, is_stopping) = (partition.number(), partition.is_stopping());
    if exit != 0 && !is_stopping {
        partition.record_failure();
    }
    let has_never_started = exit == LOST && is_stopping;
    let has_failed = exit != 0 && !has_never_started;
    if interruption.is_some() {
        partition.abandon();
    } else if has_failed {
        partition.fail();
    }
    let (exit, text) = match (exit, interruption) {
        (CANNOT_RUN | NOT_FOUND, _) if !is_stopping => {
            let text = format!("partition {number}: the command cannot be run");
            return Err(CliError::Command { code: exit, text });
        }
        (_, Some(Interruption::Loss)) => {
            (LOST, "the partition was lost, so the command was ended".to_owned())
        }
        (_, Some(Interruption::Grace)) => {
            let text = "the grace ran out, so the remaining processes got KILL";
            (if is_stopping { LOST } else { exit }, text.to_owned())
        }
        _ if is_stopping => return Ok(()),
        _ => (exit, format!("the command has ended with code {exit}, and starts again")),
    };
    let object = json!({ "event": "ended", "partition": number, "exit": exit, "message": text });
    note(json, &object, &format!("partition {number}: {text}"));
    Ok(())
}

pub(super) fn object(status: &GroupStatus) -> Value {
    let worker = |owner: &Owner| {
        let Owner { label, lease, is_member, partitions, failing, .. } = owner;
        json!({
            "label": label,
            "lease": lease.0,
            "member": is_member,
            "partitions": partitions,
            "failing": failing,
        })
    };
    json!({
        "partitions": status.partitions,
        "workers": status.owners.iter().map(worker).collect::<Value>(),
        "unowned": status.unowned,
        "standbys": status.standbys,
        "growing_to": status.growing_to,
    })
}

fn show(name: &str, status: &GroupStatus) -> Result<(), CliError> {
    if status.owners.is_empty() {
        hint(&format!("the group {name} has no worker"));
        return Ok(());
    }
    let mut table = Table::new(&["WORKER", "COUNT", "PARTITIONS"]);
    let mut row = |worker: String, partitions: &[u32]| {
        table.row([worker, partitions.len().to_string(), ranges(partitions)]);
    };
    for Owner { label, is_member, partitions, .. } in &status.owners {
        row(if *is_member { label.clone() } else { format!("{label} (no member)") }, partitions);
    }
    if !status.unowned.is_empty() {
        row("(nobody)".to_owned(), &status.unowned);
    }
    table.print()?;
    for Owner { label, failing, .. } in status.owners.iter().filter(|it| !it.failing.is_empty()) {
        say(&format!("failing on {label}: {}", ranges(failing)))?;
    }
    if let Some(count) = status.growing_to {
        say(&format!("grows to {count} partitions once all workers state that"))?;
    }
    match status.standbys {
        0 => Ok(()),
        standbys => say(&format!("standing by: {standbys}")),
    }
}

/// Writes ascending numbers as in `0-3,7`.
fn ranges(numbers: &[u32]) -> String {
    let runs = numbers.chunk_by(|number, next| number + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs_of_partitions_are_joined() {
        assert_eq!(super::ranges(&[0, 1, 2, 4, 7, 8]), "0-2,4,7-8");
        assert_eq!(super::ranges(&[]), "");
    }
}
