//! The busy program of `bench neighbours`.
//!
//! It prints how many operations it has finished: once when its load has begun, and then for each line of
//! its input.

use std::error::Error;
use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::watch::{WatchFrom, WatchTarget};
use leasehold::{Client, Config};

/// The size of the values of `Role::Values`.
pub const VALUE_LEN: usize = 4096;
/// The number of keys that `Role::Lists` lists.
pub const LISTED_KEYS: usize = 1_000;
/// The number of tasks whose changes `Role::Watchers` watches.
pub const WATCHED_TASKS: usize = 64;
/// The prefix of all its keys.
pub const PREFIX: &str = "busy/";
const TTL: Duration = Duration::from_secs(15);
const TASKS_PER_SESSION: usize = 1_000;
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

static DONE: AtomicU64 = AtomicU64::new(0);

/// What a neighbour has many of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Tasks on one client, each of which locks and releases a key of its own.
    Tasks,
    /// The same with a value of `VALUE_LEN` bytes.
    Values,
    /// The same with a client for each task.
    Connections,
    /// Tasks that read a key.
    Reads,
    /// Tasks that list `LISTED_KEYS` keys.
    Lists,
    /// Clients that watch the locks of `WATCHED_TASKS` tasks.
    Watchers,
}

const ROLES: [(&str, Role); 6] = [
    ("tasks", Role::Tasks),
    ("values", Role::Values),
    ("connections", Role::Connections),
    ("reads", Role::Reads),
    ("lists", Role::Lists),
    ("watchers", Role::Watchers),
];

/// A load, written as in `tasks:2000`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// What it has many of.
    pub role: Role,
    /// How many.
    pub count: usize,
}

impl FromStr for Neighbour {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (name, count) = text.split_once(':')?;
            let (_, role) = ROLES.into_iter().find(|(known, _)| *known == name)?;
            Some(Self { role, count: count.parse().ok()? })
        };
        let names = ROLES.map(|(name, _)| name).join(", ");
        parse().ok_or_else(|| format!("write ROLE:NUMBER, with one of the roles {names}"))
    }
}

impl fmt::Display for Neighbour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, _) = ROLES.iter().find(|(_, role)| *role == self.role).expect("all are listed");
        write!(f, "{name}:{}", self.count)
    }
}

/// Runs the load on the cluster that the environment names, until the input ends.
pub fn run(neighbour: Neighbour) -> io::Result<()> {
    run_until_input_ends(start(neighbour))
}

/// Like `run`, for any load that `start` begins with `repeat`.
pub fn run_until_input_ends(
    start: impl Future<Output = Result<(), Box<dyn Error>>>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(start).map_err(|error| io::Error::other(error.to_string()))?;
    std::thread::spawn(|| {
        let report = || println!("{}", DONE.load(Ordering::Relaxed));
        report();
        io::stdin().lines().map_while(Result::ok).for_each(|_| report());
        // Dropping all tasks would take seconds.
        std::process::exit(0)
    });
    runtime.block_on(std::future::pending())
}

/// Runs `step` again and again in a task of its own. Each success counts as this many operations.
pub fn repeat<F, E>(operations: u64, step: impl Fn() -> F + Send + 'static)
where
    F: Future<Output = Result<(), E>> + Send,
{
    tokio::spawn(async move {
        loop {
            let next = step();
            if next.await.is_ok() {
                DONE.fetch_add(operations, Ordering::Relaxed);
            } else {
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    });
}

/// The clients last as long as the process.
async fn connect() -> Result<&'static Client, Box<dyn Error>> {
    Ok(Box::leak(Box::new(Client::with_config(Config::from_env()?).await?)))
}

async fn start(Neighbour { role, count }: Neighbour) -> Result<(), Box<dyn Error>> {
    let client = connect().await?;
    match role {
        Role::Tasks => cycle(client, 0..count, 0)?,
        Role::Values => cycle(client, 0..count, VALUE_LEN)?,
        Role::Connections => {
            for task in 0..count {
                cycle(connect().await?, task..task + 1, 0)?;
            }
        }
        Role::Reads => {
            for _ in 0..count {
                repeat(1, move || async move { client.get(PREFIX).await.map(drop) });
            }
        }
        Role::Lists => {
            let session = Box::leak(Box::new(client.session(TTL)?));
            for number in 0..LISTED_KEYS {
                std::mem::forget(session.lock(format!("{PREFIX}{number}")).await?);
            }
            for _ in 0..count {
                repeat(1, move || async move { client.list(PREFIX).await.map(drop) });
            }
        }
        Role::Watchers => {
            for _ in 0..count {
                let mut watch =
                    connect().await?.watch(WatchTarget::prefix(PREFIX), WatchFrom::Now)?;
                tokio::spawn(async move { while watch.next().await.is_some() {} });
            }
            cycle(client, 0..WATCHED_TASKS, 0)?;
        }
    }
    Ok(())
}

fn cycle(
    client: &Client,
    tasks: std::ops::Range<usize>,
    value_len: usize,
) -> Result<(), leasehold::Error> {
    for first in tasks.clone().step_by(TASKS_PER_SESSION) {
        let session = client.session(TTL)?;
        for task in first..tasks.end.min(first + TASKS_PER_SESSION) {
            let session = session.clone();
            repeat(2, move || {
                let request = session.lock(format!("{PREFIX}{task}")).value(vec![7; value_len]);
                async { request.await?.release().await }
            });
        }
    }
    Ok(())
}
