//! What a light user feels beside one busy program: its latency and, on Leasehold with fast failover, the
//! locks of healthy holders and the takeovers of standbys.
//!
//! Real programs have machines of their own. Here the nodes share the first processor. The two programs
//! share the last, where the busy one runs only while the light one is idle.

pub mod busy;
#[cfg(feature = "peers")]
mod etcd;

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use clap::value_parser;
use leasehold::{Client, Config, Error, Guard, HoldState};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::Process;
use leasehold_harness::{runtime, stall};
use serde::Serialize;
use tokio::task::JoinSet;

use self::busy::Neighbour;
use crate::apart::apart_from;
use crate::compare::{Running, System};
use crate::growth::deaths::{HEALTHY_HOLDERS, SHORT_TTL, TAKEOVER_EVERY, takeover_delay};
use crate::growth::rounds::{Rounds, Series};
use crate::load::library::Owner;
use crate::load::tasks::Locker;
use crate::load::trace;
use crate::page::{Table, number, thousands};
use crate::stats::Summary;

const USUAL: &str = "tasks:0,tasks:256,tasks:10000,tasks:50000,values:2000,connections:300,\
                     reads:2000,lists:64,watchers:200";
/// The light user takes and releases a lock every 10 ms.
const OPS_PER_S: f64 = 200.0;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The systems.
    #[command(flatten)]
    pub rounds: Rounds,
    /// The neighbours, as ROLE:NUMBER. The roles are tasks, values, connections, reads, lists and watchers.
    #[arg(long, value_delimiter = ',', default_value = USUAL)]
    neighbours: Vec<Neighbour>,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

/// One run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Beside {
    /// The neighbour.
    pub neighbour: String,
    /// Its operations per second.
    pub ops_per_s: f64,
    /// The light user's acquires, from the start of the neighbour's load.
    pub acquire: Summary,
    /// Its failed requests.
    pub errors: u64,
    /// Elections during the run.
    pub elections: u64,
    /// The longest time from the end of a primary's TTL to its standby's grant. Only for Leasehold.
    pub takeover_delay: Option<Duration>,
    /// Locks that healthy holders have lost.
    pub lost: u64,
    /// The longest time for which this machine stood still.
    pub stall: Duration,
}

/// Returns a series for each neighbour and system.
pub fn run(options: &Options) -> io::Result<Vec<Series<Beside>>> {
    let mut all = Vec::new();
    for &neighbour in &options.neighbours {
        all.extend(options.rounds.run(SHORT_TTL, |system, running| {
            apart_from(running.nodes()?.pids, || measure(options, neighbour, system, running))
        })?);
    }
    Ok(all)
}

/// Is the busy program: on Leasehold, or on the etcd at this address.
pub fn be_busy(neighbour: Neighbour, etcd: Option<SocketAddr>) -> io::Result<()> {
    match etcd {
        None => busy::run(neighbour),
        #[cfg(feature = "peers")]
        Some(addr) => busy::run_until_input_ends(etcd::start(addr, neighbour)),
        #[cfg(not(feature = "peers"))]
        Some(_) => Err(io::ErrorKind::Unsupported.into()),
    }
}

fn measure(
    options: &Options,
    neighbour: Neighbour,
    #[cfg_attr(not(feature = "peers"), expect(unused_variables, reason = "it tells only of etcd"))]
    system: System,
    running: &dyn Running,
) -> io::Result<Beside> {
    let time = Duration::from_secs(options.seconds);
    let runtime = runtime::with_workers(1);
    let _inside = runtime.enter();
    let mut command = Command::new("chrt");
    command.args(["--idle", "0"]);
    command.arg(std::env::current_exe()?).arg("neighbour").arg(neighbour.to_string());

    #[cfg(feature = "peers")]
    if system == System::Etcd {
        let leader = running.nodes()?.leader;
        let user = runtime.block_on(crate::growth::etcd::connect(leader));
        let user = user.map_err(io::Error::other)?;
        command.args(["--etcd", &leader.to_string()]);
        let busy = Busy::start(command, running)?;
        return observe(running, user, busy, neighbour, time);
    }

    let config = running.configure(&mut command)?;
    let (client, holds) = runtime.block_on(hold_locks(config)).map_err(io::Error::other)?;
    let user = Owner::new(client.clone(), PATIENCE).map_err(io::Error::other)?;
    let busy = Busy::start(command, running)?;
    let takeovers = runtime.spawn(longest_takeover_delay(client, Deadline::after(time)));
    let mut beside = observe(running, user, busy, neighbour, time)?;
    beside.takeover_delay = Some(runtime.block_on(takeovers)?.map_err(io::Error::other)?);
    let is_lost = |guard: &&Guard| matches!(guard.state(), HoldState::Lost(_));
    beside.lost = holds.iter().filter(is_lost).count() as u64;
    Ok(beside)
}

/// Returns the light user's client, and the locks of the healthy holders, each of which has its own.
async fn hold_locks(config: Config) -> Result<(Client, Vec<Guard>), Error> {
    let mut holds = Vec::new();
    for number in 0..HEALTHY_HOLDERS {
        let client = Client::with_config(config.clone()).await?;
        holds.push(client.session(SHORT_TTL)?.lock(format!("held/{number}")).await?);
    }
    Ok((Client::with_config(config).await?, holds))
}

/// Lets primaries fall silent, as long as their TTL ends before `end`.
async fn longest_takeover_delay(client: Client, end: Deadline) -> Result<Duration, Error> {
    let mut takeovers = JoinSet::new();
    while end.left() > SHORT_TTL {
        let key = format!("primary/{}", takeovers.len());
        takeovers.spawn(takeover_delay(client.clone(), key, SHORT_TTL));
        tokio::time::sleep(TAKEOVER_EVERY).await;
    }
    let mut delays = takeovers.join_all().await.into_iter();
    delays.try_fold(Duration::ZERO, |longest, delay| Ok(longest.max(delay?)))
}

/// Runs the light user on the current runtime.
fn observe(
    running: &dyn Running,
    user: impl Locker,
    mut busy: Busy,
    neighbour: Neighbour,
    time: Duration,
) -> io::Result<Beside> {
    let began_ns = now_ns();
    let during_ns = began_ns..began_ns + time.as_nanos() as u64;
    let light_user = tokio::spawn(trace::run(vec![user], OPS_PER_S, during_ns.clone()));
    let (trace, stall) =
        stall::longest_stall(|| tokio::runtime::Handle::current().block_on(light_user));
    let trace = trace?;
    let ops_per_s = busy.finished()? as f64 / ((now_ns() - began_ns) as f64 / 1e9);
    let elections_before = busy.elections_before;
    drop(busy);
    Ok(Beside {
        neighbour: neighbour.to_string(),
        ops_per_s,
        acquire: trace.summary(during_ns),
        errors: trace.errors.values().sum(),
        elections: running.nodes()?.elections.saturating_sub(elections_before),
        stall,
        ..Beside::default()
    })
}

/// The process of the busy program. Dropping it kills the process.
struct Busy {
    process: Process,
    output: BufReader<ChildStdout>,
    /// The operations that it had finished when its load was complete.
    finished_before: u64,
    elections_before: u64,
}

impl Busy {
    /// Returns when the whole load runs.
    fn start(mut command: Command, running: &dyn Running) -> io::Result<Self> {
        let elections_before = running.nodes()?.elections;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        let mut busy = Self { process, output, finished_before: 0, elections_before };
        busy.finished_before = busy.read_count()?;
        Ok(busy)
    }

    /// Returns the operations since `start`.
    fn finished(&mut self) -> io::Result<u64> {
        writeln!(self.process.child().stdin.as_mut().expect("it is piped"))?;
        Ok(self.read_count()? - self.finished_before)
    }

    fn read_count(&mut self) -> io::Result<u64> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        line.trim().parse().map_err(|_| io::Error::other("the neighbour has failed"))
    }
}

/// Returns a row for each series. Counts are sums, and the takeover and the stall are the worst of all rounds.
pub fn table(all: &[Series<Beside>]) -> Table {
    let mut table = Table::new([
        "neighbour",
        "",
        "its operations/s",
        "p50, ms",
        "p99, ms",
        "latest takeover, ms",
        "elections",
        "lost locks",
        "host's longest stall, ms",
    ]);
    let ms = |time: Option<Duration>| time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3);
    for series in all {
        let is_etcd = series.system == System::Etcd;
        let cells = [
            series.system.name().to_owned(),
            thousands(series.spread(|run| run.ops_per_s).median as u64),
            number(series.spread(|run| run.acquire.p50_us / 1e3).median),
            number(series.spread(|run| run.acquire.p99_us / 1e3).median),
            number(series.spread(|run| ms(run.takeover_delay)).max),
            thousands(series.total(|run| run.elections)),
            if is_etcd { "–".to_owned() } else { thousands(series.total(|run| run.lost)) },
            number(series.spread(|run| ms(Some(run.stall))).max),
        ];
        table.row(&series.outcomes[0].neighbour, cells);
    }
    table
}
