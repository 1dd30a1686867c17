//! What the living feel while many sessions die: a light user's latency and, on Leasehold with fast failover,
//! the locks of healthy holders and the takeovers of standbys.

use std::io;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use clap::value_parser;
use leasehold::{Client, Error};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::{runtime, stall};
use serde::Serialize;

use super::holders::{Crowd, Holders, TTL};
use super::rounds::{Rounds, Series};
use crate::compare::{Running, System};
use crate::load::library::Owner;
use crate::load::tasks::Locker;
use crate::load::trace;
use crate::page::{Table, number, thousands};
use crate::stats::Summary;

/// The TTL of the healthy holders.
pub(crate) const SHORT_TTL: Duration = Duration::from_millis(250);
pub(crate) const HEALTHY_HOLDERS: usize = 10;
/// The light user takes and releases a lock every 2 ms.
const OPS_PER_S: f64 = 1_000.0;
/// Interval between two primaries that fall silent.
pub(crate) const TAKEOVER_EVERY: Duration = Duration::from_millis(100);

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The systems.
    #[command(flatten)]
    pub rounds: Rounds,
    /// Numbers of sessions that die, with a lock each and a TTL of 10 s.
    #[arg(long, value_delimiter = ',', default_value = "50000,500000")]
    sessions: Vec<usize>,
    /// For how long to measure after their death, in seconds.
    #[arg(long, default_value_t = 35, value_parser = value_parser!(u64).range(11..))]
    seconds: u64,
}

/// One run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Deaths {
    /// Number of sessions that died.
    pub sessions: usize,
    /// The light user's acquires, from the death until all locks were free or the run ended.
    pub acquire: Summary,
    /// Its failed requests.
    pub errors: u64,
    /// Time from the death until all locks were free, if they were.
    pub freed_after: Option<Duration>,
    /// Elections since the death.
    pub elections: u64,
    /// The longest time from the end of a primary's TTL to its standby's grant. Only for Leasehold.
    pub takeover_delay: Option<Duration>,
    /// Locks that healthy holders have lost.
    pub lost: u64,
    /// Further ones, in a run in which this machine stood still for a third of their TTL or longer.
    pub lost_in_stalls: u64,
    /// The longest time for which this machine stood still.
    pub stall: Duration,
}

/// Returns a series for each number of sessions and system.
pub fn run(options: &Options) -> io::Result<Vec<Series<Deaths>>> {
    let (time, mut all) = (Duration::from_secs(options.seconds), Vec::new());
    for &sessions in &options.sessions {
        all.extend(options.rounds.run(SHORT_TTL, |system, running| match system {
            #[cfg(feature = "peers")]
            System::Etcd => on_etcd(running, sessions, time),
            System::Library | System::Baseline | System::Epoll | System::Polling => {
                on_leasehold(running, sessions, time)
            }
            _ => Err(io::Error::other(format!("{} cannot take part", system.name()))),
        })?);
    }
    Ok(all)
}

#[cfg(feature = "peers")]
fn on_etcd(running: &dyn Running, sessions: usize, time: Duration) -> io::Result<Deaths> {
    let (runtime, leader) = (runtime::with_workers(1), running.nodes()?.leader);
    let user = runtime.block_on(super::etcd::connect(leader)).map_err(io::Error::other)?;
    runtime.block_on(super::etcd::abandon_locks(leader, sessions)).map_err(io::Error::other)?;
    let _inside = runtime.enter();
    observe(running, user, sessions, time)
}

fn on_leasehold(running: &dyn Running, sessions: usize, time: Duration) -> io::Result<Deaths> {
    let (runtime, addr) = (runtime::with_workers(1), running.nodes()?.leader);
    let doomed = Holders::start(addr, sessions)?;
    let clients = HEALTHY_HOLDERS;
    let healthy =
        Holders::of(Crowd { addr, is_etcd: false, sessions: clients, clients, ttl: SHORT_TTL })?;
    let client = runtime.block_on(Client::connect(&addr.to_string())).map_err(io::Error::other)?;
    let user = Owner::new(client, PATIENCE).map_err(io::Error::other)?;
    let takeovers = runtime.spawn(longest_takeover_delay(addr, Deadline::after(TTL / 3 + time)));
    // So that some primaries with the long TTL end among the first of the dead.
    let ((), early_stall) = stall::longest_stall(|| sleep(TTL / 3));
    drop(doomed);

    let _inside = runtime.enter();
    let mut deaths = observe(running, user, sessions, time)?;
    deaths.stall = deaths.stall.max(early_stall);
    deaths.takeover_delay = Some(runtime.block_on(takeovers)?.map_err(io::Error::other)?);
    let lost = healthy.finish()? as u64;
    if deaths.stall >= SHORT_TTL / 3 {
        deaths.lost_in_stalls = lost;
    } else {
        deaths.lost = lost;
    }
    Ok(deaths)
}

/// Runs the light user on the current runtime, from the moment of the death.
fn observe(
    running: &dyn Running,
    user: impl Locker,
    sessions: usize,
    time: Duration,
) -> io::Result<Deaths> {
    let (elections, died_ns) = (running.nodes()?.elections, now_ns());
    let end_ns = died_ns + time.as_nanos() as u64;
    let light_user = tokio::spawn(trace::run(vec![user], OPS_PER_S, died_ns..end_ns));
    let (freed_ns, stall) = stall::longest_stall(|| {
        let mut freed_ns = None;
        while !light_user.is_finished() {
            sleep(Duration::from_secs(1));
            if freed_ns.is_none() && running.expired()? >= sessions as u64 {
                freed_ns = Some(now_ns());
            }
        }
        io::Result::Ok(freed_ns)
    });
    let freed_ns = freed_ns?;
    let trace = tokio::runtime::Handle::current().block_on(light_user)?;
    Ok(Deaths {
        sessions,
        acquire: trace.summary(died_ns..freed_ns.unwrap_or(end_ns)),
        errors: trace.errors.values().sum(),
        freed_after: freed_ns.map(|freed_ns| Duration::from_nanos(freed_ns - died_ns)),
        elections: running.nodes()?.elections.saturating_sub(elections),
        stall,
        ..Deaths::default()
    })
}

/// Lets primaries fall silent until `end`, with the short TTL and with that of the dying sessions in turn.
async fn longest_takeover_delay(addr: SocketAddr, end: Deadline) -> Result<Duration, Error> {
    let client = Client::connect(&addr.to_string()).await?;
    let mut takeovers = tokio::task::JoinSet::new();
    while !end.passed() {
        let is_turn_of_long = takeovers.len() % 2 == 0;
        let long_ends_in_time = end.left() > TTL;
        let ttl = if is_turn_of_long && long_ends_in_time { TTL } else { SHORT_TTL };
        let key = format!("primary/{}", takeovers.len());
        takeovers.spawn(takeover_delay(client.clone(), key, ttl));
        tokio::time::sleep(TAKEOVER_EVERY).await;
    }
    let mut delays = takeovers.join_all().await.into_iter();
    delays.try_fold(Duration::ZERO, |longest, delay| Ok(longest.max(delay?)))
}

pub(crate) async fn takeover_delay(
    client: Client,
    key: String,
    ttl: Duration,
) -> Result<Duration, Error> {
    let (primary, standby) = (client.session(TTL)?, client.session(TTL)?);
    // Nothing renews a detached lock. On a stalled cluster, it may run out before its grant arrives.
    // The stall has then lasted for the whole TTL, and would have delayed a takeover by as much.
    let _silent = match primary.lock(key.as_str()).detach(ttl).await {
        Err(_) if ttl == SHORT_TTL => return Ok(ttl),
        detached => detached?,
    };
    let granted_ns = now_ns();
    let _guard = standby.lock(key.as_str()).await?;
    Ok(Duration::from_nanos(now_ns() - granted_ns).saturating_sub(ttl))
}

/// Returns a table with a row for each series. Counts are sums, and worst times are those of all rounds.
pub fn table(all: &[Series<Deaths>]) -> Table {
    let mut table = Table::new([
        "",
        "sessions",
        "p50, ms",
        "p99, ms",
        "worst, ms",
        "host's longest stall, ms",
        "all free after, s",
        "elections",
        "latest takeover, ms",
        "lost locks",
        "lost in stalls",
    ]);
    let seconds = |time: Option<Duration>| time.map_or(f64::NAN, |time| time.as_secs_f64());
    for series in all {
        let of_holders =
            |count| if series.system == System::Etcd { "–".to_owned() } else { thousands(count) };
        let cells = [
            thousands(series.outcomes[0].sessions as u64),
            number(series.spread(|run| run.acquire.p50_us / 1e3).median),
            number(series.spread(|run| run.acquire.p99_us / 1e3).median),
            number(series.spread(|run| run.acquire.max_us / 1e3).max),
            number(series.spread(|run| run.stall.as_secs_f64() * 1e3).max),
            number(series.spread(|run| seconds(run.freed_after)).median),
            thousands(series.total(|run| run.elections)),
            number(series.spread(|run| seconds(run.takeover_delay) * 1e3).max),
            of_holders(series.total(|run| run.lost)),
            of_holders(series.total(|run| run.lost_in_stalls)),
        ];
        table.row(series.system.name(), cells);
    }
    table
}
