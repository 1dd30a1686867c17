//! The throughput of one client whose tasks each lock and release a key of their own, again and again.
//!
//! Usage, with `LEASEHOLD_ENDPOINTS` set: `backlog TASKS [SECONDS [TASKS_PER_SESSION]]`
//!
//! The client also holds a lock with a TTL of one second. The program uses only the public API, so it
//! builds with earlier releases of the library too.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use leasehold::{Client, Config, Session};
use tokio::time::{Instant, sleep};

const TTL: Duration = Duration::from_secs(15);

static DONE: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);

async fn cycle(session: Session, key: String) {
    loop {
        let step = async {
            let guard = session.lock(&key[..]).await?;
            DONE.fetch_add(1, Relaxed);
            guard.release().await
        };
        match step.await {
            Ok(()) => DONE.fetch_add(1, Relaxed),
            Err(_) => FAILED.fetch_add(1, Relaxed),
        };
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let argument = |index, default: usize| {
        std::env::args().nth(index).map_or(Ok(default), |text| text.parse())
    };
    let tasks = argument(1, 256)?;
    let time = Duration::from_secs(argument(2, 10)? as u64);
    let per_session = argument(3, 1000)?.max(1);

    let client = Client::with_config(Config::from_env()?).await?;
    let prefix = format!("backlog/{}", std::process::id());
    let short = client.session(Duration::from_secs(1))?;
    let guard = short.lock(format!("{prefix}/kept")).await?;

    let began = Instant::now();
    for first in (0..tasks).step_by(per_session) {
        let session = client.session(TTL)?;
        for task in first..tasks.min(first + per_session) {
            tokio::spawn(cycle(session.clone(), format!("{prefix}/{task}")));
            // Spawning them all at once would block the runtime for longer than the short TTL.
            if task % 50_000 == 49_999 {
                tokio::spawn(async {}).await?;
            }
        }
    }
    sleep(time).await;
    let rate = DONE.load(Relaxed) as f64 / began.elapsed().as_secs_f64();
    let lock = if guard.remaining().is_zero() { "lost" } else { "kept" };
    println!("{tasks} tasks: {rate:.0} operations/s, {} failed, lock {lock}", FAILED.load(Relaxed));
    // Dropping all tasks would take seconds, and their locks expire anyway.
    std::process::exit(0)
}
