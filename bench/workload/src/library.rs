//! The steps through Leasehold's Rust library.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::election::{Observation, Observed};
use leasehold::watch::{EventKind, WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Config, Guard, HoldState, Session, Token};

use crate::record::now_ns;
use crate::{Crowd, Fault, Kept, Locker, Step, Task};

/// The library's default.
const TTL: Duration = Duration::from_secs(15);
/// One in so many tasks of `Step::LockOrClose` closes.
const CLOSE_EVERY: usize = 25;
const CLOSED_TTL: Duration = Duration::from_secs(5);
const CLOSED_SESSIONS: usize = 100;
const CLOSED_LOCKS_PER_SESSION: usize = 500;
/// Longer than a run.
const CLOSED_LOCK_DELAY: Duration = Duration::from_secs(20);

/// A client and one of its sessions.
#[derive(Clone, Debug)]
pub struct Library {
    client: Client,
    session: Session,
}

impl Locker for Library {
    type Access = Config;
    type Hold = Guard;

    async fn connect(config: Config, label: String) -> Result<Self, Fault> {
        let client = Client::with_config(config.label(label)).await?;
        Ok(Self { session: client.session(TTL)?, client })
    }

    async fn acquire(&self, key: &str, value: &[u8]) -> Result<Guard, Fault> {
        Ok(self.session.lock(key).value(value).await?)
    }

    async fn release(&self, guard: Guard) -> Result<(), Fault> {
        Ok(guard.release().await?)
    }

    fn rival(&self) -> impl Future<Output = Result<Self, Fault>> + Send {
        let session = self.client.session(TTL).map_err(Fault::from);
        std::future::ready(session.map(|session| Self { session, client: self.client.clone() }))
    }

    async fn keep(&self, key: String, crowd: Crowd) -> Result<Kept, Fault> {
        let builder = self.client.session_builder().ttl(crowd.ttl);
        let session = if crowd.has_labels { builder.label(&key) } else { builder }.open()?;
        let request = session.lock(key);
        let guard = if crowd.step == Step::Lead { request.patient() } else { request }.await?;
        Ok(Box::new(move || is_lost(&guard)))
    }

    fn renewals(&self) -> u64 {
        self.client.metrics().renewals
    }

    async fn work(&self, task: &mut Task) -> Result<(), Fault> {
        match task.plan.crowd.step {
            Step::LockOrClose => self.lock_or_close(task).await,
            Step::Get | Step::List => self.read(task).await,
            Step::Renew => self.renew(task).await,
            Step::Change(groups) => self.change(task, groups).await,
            Step::Watch(groups) => self.watch(task, groups).await,
            Step::Observe(keys) => self.observe(task, keys).await,
            Step::TakeOver(ttls) => self.take_over(task, ttls[task.number % 2]).await,
            Step::Close => self.close(task).await,
            Step::Lock(..) | Step::Queue(_) | Step::Lead => Err(task.unsupported()),
        }
    }
}

fn is_lost(guard: &Guard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}

impl Library {
    async fn lock_or_close(&self, task: &mut Task) -> Result<(), Fault> {
        loop {
            task.turn().await;
            if task.number.is_multiple_of(CLOSE_EVERY) {
                let session = self.client.session(TTL)?;
                let _guard = session.lock(task.key(0)).await?;
                task.time_from(now_ns());
                session.close().await?;
                task.answered();
            } else {
                let guard = self.session.lock(task.key(0)).await?;
                task.answered();
                guard.release().await?;
            }
        }
    }

    async fn read(&self, task: &mut Task) -> Result<(), Fault> {
        let prefix = task.group(0);
        loop {
            task.turn().await;
            if task.plan.crowd.step == Step::Get {
                self.client.get(prefix.as_str()).await?;
            } else {
                self.client.list(prefix.as_str()).await?;
            }
            task.answered();
        }
    }

    async fn renew(&self, task: &mut Task) -> Result<(), Fault> {
        let guard = Arc::new(self.client.session(task.plan.crowd.ttl)?.lock(task.key(0)).await?);
        let kept = Arc::clone(&guard);
        task.record.state().kept.push(Box::new(move || is_lost(&kept)));
        loop {
            task.turn().await;
            // The loss is counted, and a new lock would hide it.
            if guard.renew().await.is_err() {
                return Ok(());
            }
            task.answered();
        }
    }

    async fn change(&self, task: &mut Task, groups: usize) -> Result<(), Fault> {
        let guard = self
            .session
            .lock(format!("{}{}", task.group(task.number % groups), task.number))
            .await?;
        loop {
            let due_ns = task.turn().await;
            guard.set_value(due_ns.to_le_bytes()).await?;
            task.answered();
        }
    }

    async fn watch(&self, task: &mut Task, groups: usize) -> Result<(), Fault> {
        let target = WatchTarget::prefix(task.group(task.number % groups));
        let mut watch = self.client.watch(target, WatchFrom::Now)?;
        watch.next().await;
        task.turn().await;
        loop {
            let item = watch.next().await.ok_or("the watch has ended")??;
            let WatchItem::Change { events, .. } = item else { continue };
            for event in events {
                if let EventKind::ValueChanged { value, .. } = &event.kind {
                    task.time_from(u64::from_le_bytes(value.as_slice().try_into()?));
                    task.answered();
                }
            }
        }
    }

    async fn observe(&self, task: &mut Task, keys: usize) -> Result<(), Fault> {
        let mut observation =
            self.client.election(task.plan.kept_key(task.number % keys)).observe()?;
        let present = leader_after(&mut observation, Token(0)).await?;
        task.turn().await;
        leader_after(&mut observation, present).await?;
        task.answered();
        Ok(())
    }

    async fn take_over(&self, task: &mut Task, ttl: Duration) -> Result<(), Fault> {
        let ttl_ns = ttl.as_nanos() as u64;
        loop {
            let (due_ns, key) = (task.turn().await, task.key(task.turns));
            let (primary, standby) = (self.client.session(TTL)?, self.client.session(TTL)?);
            // Nothing renews a detached lock.
            match primary.lock(key.as_str()).detach(ttl).await {
                // It ran out before its grant arrived. That stall would have delayed a takeover by as much.
                Err(_) if now_ns() >= due_ns + ttl_ns => {}
                detached => {
                    let _silent = detached?;
                    task.time_from(now_ns() + ttl_ns);
                    drop(standby.lock(key).await?);
                }
            }
            task.answered();
        }
    }

    /// Keeps the guards, because dropping them would release their locks one by one.
    async fn close(&self, task: &mut Task) -> Result<(), Fault> {
        let mut guards = Vec::new();
        for number in 0..CLOSED_SESSIONS {
            let session = self.client.session(CLOSED_TTL)?;
            let lock = |lock| {
                let request = session.lock(task.key(format_args!("{number}/{lock}")));
                request.lock_delay(CLOSED_LOCK_DELAY).begin()
            };
            for request in (0..CLOSED_LOCKS_PER_SESSION).map(lock).collect::<Vec<_>>() {
                guards.push(request.await?);
            }
        }
        task.turn().await;
        let mut results = vec![self.client.clone().close().await];
        task.answered();
        let session = self.client.session(TTL)?;
        for number in 0..CLOSED_SESSIONS {
            let request = session.lock(task.key(format!("{number}/0"))).no_wait();
            results.push(request.await.map(drop));
        }
        results
            .into_iter()
            .filter_map(Result::err)
            .for_each(|error| task.record.fail(error.to_string()));
        pending().await
    }
}

async fn leader_after(observation: &mut Observation, former: Token) -> Result<Token, Fault> {
    loop {
        if let Observed::Leader(leader) =
            observation.next().await.ok_or("the observation has ended")??
            && leader.token > former
        {
            return Ok(leader.token);
        }
    }
}
