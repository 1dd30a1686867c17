//! Starts the tasks of each `Role`.

#![expect(clippy::disallowed_methods, reason = "it computes for a real time")]

use std::time::{Duration, Instant};

use leasehold::{Client, Config, Error, Guard, Session};
use leasehold_workload::{Plan, Role};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::record;

/// The library's default.
const USUAL_TTL: Duration = Duration::from_secs(15);
/// The TTL of most kept locks. It is short enough for a loss to show before the run ends.
const KEPT_TTL: Duration = Duration::from_secs(2);
const DOOMED_TTL: Duration = Duration::from_secs(1);
const DOOMED_SESSIONS: usize = 10_000;
const CLOSER_TTL: Duration = Duration::from_secs(5);
const CLOSER_SESSIONS: usize = 100;
const CLOSER_LOCKS_PER_SESSION: usize = 500;
/// Longer than a run.
const CLOSER_LOCK_DELAY: Duration = Duration::from_secs(20);
const LARGE_VALUE: &[u8] = &[7; 4_096];
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);
const LIGHT_INTERVAL: Duration = Duration::from_millis(4);
/// One in so many of the light user's locks has a session of its own, whose close is the timed call.
const CLOSE_EVERY: u64 = 25;
const CONTENDED_KEYS: usize = 8;
const COMPUTING_TASKS: usize = 200;
const COMPUTING_STEP: Duration = Duration::from_micros(100);
const NEWCOMER_INTERVAL: Duration = Duration::from_millis(5);
/// A newcomer's pause after each lock. It also tries to connect for so long, and then pauses.
const NEWCOMER_PAUSE: Duration = Duration::from_secs(1);
/// The number of clients that connect at the same time.
const CONNECTING_MAX: usize = 50;

/// One of the program's clients. It lasts as long as the process.
#[derive(Clone, Copy)]
struct User {
    role: Role,
    number: usize,
    client: &'static Client,
}

/// Returns when the whole load runs.
pub(crate) async fn start(Plan { role, shortest_ttl }: Plan) -> Result<(), Error> {
    if matches!(role, Role::Newcomers | Role::Flood | Role::Settlers) {
        tokio::spawn(let_newcomers_arrive(role));
        return Ok(());
    }
    let users = connect_all(role).await?;
    if role == Role::Doomed {
        return users[0].open_doomed_sessions().await;
    }
    if role == Role::Closer {
        // In one task, because a close frees only the locks of its own.
        let (closer, (ready, has_locks)) = (users[0], oneshot::channel());
        tokio::spawn(async move {
            let taken = closer.take_locks_to_close().await;
            let _ = ready.send(taken.as_ref().map(drop).map_err(Error::clone));
            closer.close_when_measured(taken?).await
        });
        return has_locks.await.expect("the task tells");
    }
    let is_short = matches!(role, Role::Light | Role::Holders | Role::FewHolders);
    let kept_ttl = if is_short { shortest_ttl } else { KEPT_TTL };
    let mut keeping = JoinSet::new();
    for user in &users {
        let request = user.client.session(kept_ttl)?.lock(user.key("kept"));
        keeping.spawn(async { request.await.map(record::keep) });
    }
    keeping.join_all().await.into_iter().collect::<Result<(), _>>()?;
    for user in users {
        user.start_work()?;
    }
    if role == Role::Busy {
        (0..COMPUTING_TASKS).for_each(|_| drop(tokio::spawn(compute())));
    }
    Ok(())
}

async fn connect_all(role: Role) -> Result<Vec<User>, Error> {
    let numbers: Vec<_> = (0..role.clients()).collect();
    let mut users = Vec::new();
    for wave in numbers.chunks(CONNECTING_MAX) {
        let connecting: JoinSet<_> =
            wave.iter().map(|number| User::connect(role, *number)).collect();
        for user in connecting.join_all().await {
            users.push(user?);
        }
    }
    Ok(users)
}

impl User {
    async fn connect(role: Role, number: usize) -> Result<Self, Error> {
        let program = if role == Role::Closer { Role::Processes } else { role };
        // As the default label of a process: PROGRAM@HOST:PROCESS-ID.
        let config = Config::from_env()?.label(format!("{program:?}@{role:?}-host:{number}"));
        let client = Box::leak(Box::new(Client::with_config(config).await?));
        Ok(Self { role, number, client })
    }

    /// Returns a key that no other client uses.
    fn key(self, name: impl std::fmt::Display) -> String {
        format!("{:?}/{}/{name}", self.role, self.number)
    }

    fn start_work(self) -> Result<(), Error> {
        let session = self.client.session(USUAL_TTL)?;
        let own_keys = |tasks: usize| (0..tasks).map(|task| self.key(task)).collect();
        let keys = match self.role {
            Role::Tasks | Role::Values => own_keys(1_000),
            Role::Processes => own_keys(20),
            Role::Busy => own_keys(1),
            Role::Contended => vec![format!("contended/{}", self.number % CONTENDED_KEYS)],
            Role::Light
            | Role::Holders
            | Role::FewHolders
            | Role::Doomed
            | Role::Closer
            | Role::Newcomers
            | Role::Flood
            | Role::Settlers => Vec::new(),
        };
        let value = if self.role == Role::Values { LARGE_VALUE } else { &[] };
        for key in keys {
            tokio::spawn(lock_in_a_loop(session.clone(), key, value));
        }
        if self.role == Role::Light {
            tokio::spawn(self.lock_at_intervals(session));
        }
        Ok(())
    }

    async fn lock_at_intervals(self, session: Session) {
        let mut ticks = interval(LIGHT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for number in 1..=u64::MAX {
            ticks.tick().await;
            let session = session.clone();
            let key = self.key(number);
            tokio::spawn(async move {
                count(&if number.is_multiple_of(CLOSE_EVERY) {
                    self.time_a_close(key).await
                } else {
                    time_an_acquire(session, key).await
                });
            });
        }
    }

    async fn lock_now_and_then(self) -> Result<(), Error> {
        let session = self.client.session(USUAL_TTL)?;
        loop {
            count(&lock_once(&session, &self.key(0), &[]).await);
            sleep(NEWCOMER_PAUSE).await;
        }
    }

    async fn settle(self) -> Result<(), Error> {
        let session = self.client.session(USUAL_TTL)?;
        let _guard = session.lock(self.key(0)).patient().await?;
        std::future::pending().await
    }

    async fn time_a_close(self, key: String) -> Result<(), Error> {
        let session = self.client.session(USUAL_TTL)?;
        let _guard = session.lock(key).await?;
        record::timed(session.close()).await
    }

    async fn take_locks_to_close(self) -> Result<Vec<Guard>, Error> {
        let mut guards = Vec::new();
        for number in 0..CLOSER_SESSIONS {
            let session = self.client.session(CLOSER_TTL)?;
            let lock = |lock| {
                let request = session.lock(self.key(format_args!("{number}/{lock}")));
                request.lock_delay(CLOSER_LOCK_DELAY).begin()
            };
            for request in (0..CLOSER_LOCKS_PER_SESSION).map(lock).collect::<Vec<_>>() {
                guards.push(request.await?);
            }
        }
        Ok(guards)
    }

    /// Takes the guards, because dropping them earlier would release their locks one by one.
    async fn close_when_measured(self, _guards: Vec<Guard>) -> Result<(), Error> {
        while !record::has_begun() {
            sleep(LIGHT_INTERVAL).await;
        }
        count(&record::timed(self.client.clone().close()).await);
        let session = self.client.session(USUAL_TTL)?;
        for number in 0..CLOSER_SESSIONS {
            let request = session.lock(self.key(format_args!("{number}/0"))).no_wait();
            tokio::spawn(async { count(&request.await.map(drop)) });
        }
        std::future::pending().await
    }

    async fn open_doomed_sessions(self) -> Result<(), Error> {
        let mut locking = JoinSet::new();
        for number in 0..DOOMED_SESSIONS {
            let key = self.key(number);
            let session = self.client.session_builder().ttl(DOOMED_TTL).label(&key).open()?;
            locking.spawn(async move { session.lock(key).await.map(record::keep) });
        }
        locking.join_all().await.into_iter().collect()
    }
}

fn count(result: &Result<(), Error>) {
    if result.is_ok() { record::count_served() } else { record::count_error() }
}

async fn time_an_acquire(session: Session, key: String) -> Result<(), Error> {
    record::timed(session.lock(key)).await?.release().await
}

async fn lock_once(session: &Session, key: &str, value: &[u8]) -> Result<(), Error> {
    session.lock(key).value(value).await?.release().await
}

async fn lock_in_a_loop(session: Session, key: String, value: &[u8]) {
    loop {
        let result = lock_once(&session, &key, value).await;
        count(&result);
        if result.is_err() {
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

async fn compute() {
    loop {
        let began = Instant::now();
        while began.elapsed() < COMPUTING_STEP {
            std::hint::spin_loop();
        }
        tokio::task::yield_now().await;
    }
}

async fn let_newcomers_arrive(role: Role) {
    let mut ticks = interval(NEWCOMER_INTERVAL);
    for number in 0..role.clients() {
        ticks.tick().await;
        tokio::spawn(async move {
            loop {
                match timeout(NEWCOMER_PAUSE, User::connect(role, number)).await {
                    Ok(Ok(user)) if role == Role::Settlers => count(&user.settle().await),
                    Ok(Ok(user)) => count(&user.lock_now_and_then().await),
                    Ok(Err(_)) | Err(_) => record::count_error(),
                }
                sleep(NEWCOMER_PAUSE).await;
            }
        });
    }
}
