//! An open loop: acquires become due at a fixed rate, however long earlier ones take.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use leasehold::{Client, Error, Session};
use leasehold_clock::wait::pace;
use tokio::sync::mpsc;

use super::Args;
use super::report::Report;
use crate::beside;
use crate::exit::CliError;

/// Enough keys to reach every shard.
const KEYS_PER_SHARD: u32 = 16;
/// Pings add little load. A prime number keeps them out of step with the acquires.
const PING_EVERY: Duration = Duration::from_millis(47);
/// Acquires that have not begun this long after the end are not sent.
const GRACE: Duration = Duration::from_secs(1);

pub(super) struct Load {
    client: Client,
    session: Session,
    keys: Vec<String>,
    locks_max: usize,
    acquires_per_s: f64,
    duration: Duration,
    timeout: Duration,
    report: RefCell<Report>,
}

impl Load {
    pub(super) fn new(
        client: &Client,
        prefix: &str,
        args: &Args,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        // The default lets an acquire and its release take 100 ms before they delay the next one.
        let locks_max = args.locks_max.unwrap_or_else(|| args.rate.div_ceil(20));
        // No other run, and none of the user's programs, has these keys.
        let run =
            getrandom::u32().map_err(|it| CliError::Io(std::io::Error::other(it.to_string())))?;
        let numbers = 0..(2 * locks_max).max(KEYS_PER_SHARD * client.shards());
        Ok(Self {
            client: client.clone(),
            session: client.session(args.ttl)?,
            keys: numbers.map(|number| format!("{prefix}{run:08x}/{number}")).collect(),
            locks_max: locks_max as usize,
            acquires_per_s: f64::from(args.rate) / 2.0,
            duration: args.duration,
            timeout,
            report: RefCell::new(Report::new()),
        })
    }

    pub(super) fn progress(&self) -> String {
        self.report.borrow().progress()
    }

    pub(super) fn report(self) -> Report {
        self.report.into_inner()
    }

    /// Fails if the keys cannot be locked at all. Later errors are counted.
    pub(super) async fn run(&self) -> Result<(), CliError> {
        let shard_of = |key: &String| self.client.shard_of(key.as_bytes());
        let shards: BTreeMap<_, _> = self.keys.iter().map(|key| (shard_of(key), key)).collect();
        // This finds the leaders and opens the leases, which a program does only once.
        for key in shards.values() {
            self.session.lock(key.as_str()).wait(self.timeout).await?.release().await?;
        }
        let pings = async {
            for shard in shards.keys().cycle() {
                if let Ok(took) = self.client.ping_leader_of(Some(*shard)).await {
                    self.report.borrow_mut().pinged(took);
                }
                tokio::time::sleep(PING_EVERY).await;
            }
        };
        beside(self.measure(), pings).await
    }

    async fn measure(&self) -> Result<(), CliError> {
        let (sender, mut schedule) = mpsc::channel(self.locks_max);
        let (began, per_s, duration) = (Instant::now(), self.acquires_per_s, self.duration);
        let pacer = move || {
            let due = |due_ns| sender.blocking_send(began + Duration::from_nanos(due_ns)).is_ok();
            pace(0..duration.as_nanos() as u64, per_s, || began.elapsed().as_nanos() as u64, due);
        };
        std::thread::Builder::new().spawn(pacer).map_err(CliError::Io)?;
        let times = stream::poll_fn(|context| schedule.poll_recv(context));
        let cycles = times.zip(stream::iter(self.keys.iter().cycle()));
        let run = async |(due, key): (Instant, &String)| {
            if began.elapsed() > duration + GRACE {
                self.report.borrow_mut().failed("not_sent");
            } else if let Err(error) = self.cycle(key, due).await {
                self.report.borrow_mut().failed(error.code().name());
            }
        };
        cycles.for_each_concurrent(self.locks_max, run).await;
        Ok(())
    }

    async fn cycle(&self, key: &str, due: Instant) -> Result<(), Error> {
        let guard = self.session.lock(key).wait(self.timeout).await?;
        self.report.borrow_mut().acquired(due.elapsed(), guard.acquisition().took);
        guard.release().await
    }
}
