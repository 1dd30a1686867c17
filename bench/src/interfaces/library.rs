//! The jobs through the Rust library.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold::watch::{EventKind, Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Session};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::driver::{Fault, Tasks};
use super::job::{Feature, Job};

pub(super) const TTL: Duration = Duration::from_secs(15);
pub(super) const MIN_HOLD: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Library {
    client: Client,
    session: Session,
    /// For each group, how many of its partitions are with workers that have just their share.
    settled: Arc<watch::Sender<BTreeMap<String, usize>>>,
}

impl Library {
    pub(super) fn new(client: Client) -> Result<Self, Fault> {
        Ok(Self { session: client.pool(TTL)?, client, settled: Arc::default() })
    }

    /// Works until the group has settled. The worker leaves in the background.
    async fn work(&self, job: &Job) -> Result<(), Fault> {
        let mut worker = self.client.group(job.key.clone(), job.size as u32).join().await?;
        let shares = job.size / job.tasks..=job.size.div_ceil(job.tasks);
        let (mut partitions, mut counted) = (JoinSet::new(), 0);
        let mut settled = self.settled.subscribe();
        loop {
            tokio::select! {
                Some(partition) = worker.next() => {
                    let partition = partition?;
                    partitions.spawn(async move { partition.stopping().await });
                }
                Some(_) = partitions.join_next() => {}
                _ = settled.wait_for(|all| all.get(&job.key) == Some(&job.size)) => return Ok(()),
            }
            let own = Some(partitions.len()).filter(|own| shares.contains(own)).unwrap_or(0);
            self.settled.send_if_modified(|all| {
                let sum = all.entry(job.key.clone()).or_default();
                if *sum < job.size {
                    *sum = *sum + own - std::mem::replace(&mut counted, own);
                }
                *sum == job.size
            });
        }
    }
}

impl Tasks for Library {
    const LACKS: &[Feature] = &[];

    async fn task(self, job: Job, key: String) -> Result<usize, Fault> {
        let (Self { client, session, .. }, key) = (&self, key.as_str());
        let guard =
            if job.feature == Feature::Value { Some(session.lock(key).await?) } else { None };
        let mut watch = None;
        if job.feature == Feature::Watch {
            watch.insert(client.watch(WatchTarget::key(key), WatchFrom::State)?).next().await;
        }
        let mut items = 0;
        for step in 0..job.steps {
            match (job.feature, &guard, &mut watch) {
                (Feature::Get, ..) => items += client.get(key).await?.info.holders.len(),
                (Feature::List, ..) => {
                    items += client.list(key).limit(usize::MAX).await?.keys.len()
                }
                (Feature::Group, ..) => self.work(&job).await?,
                (Feature::MinHold, ..) => {
                    session
                        .lock(format!("{key}/{step}"))
                        .min_hold(MIN_HOLD)
                        .await?
                        .release()
                        .await?;
                }
                (Feature::Session, ..) => {
                    let own = client.session(TTL)?;
                    let _guard = own.lock(key).await?;
                    own.close().await?;
                }
                (_, Some(guard), _) => guard.set_value(vec![b'v'; job.size]).await?,
                (.., watch) => {
                    let guard = session.lock(key).await?;
                    if let Some(watch) = watch {
                        until_granted(watch).await?;
                    }
                    guard.release().await?;
                }
            }
        }
        if let Some(guard) = guard {
            guard.release().await?;
        }
        Ok(if matches!(job.feature, Feature::Get | Feature::List) { items } else { job.steps })
    }
}

async fn until_granted(watch: &mut Watch) -> Result<(), Fault> {
    loop {
        if let WatchItem::Change { events, .. } =
            watch.next().await.ok_or("the watch has ended")??
            && events.iter().any(|event| matches!(event.kind, EventKind::Granted { .. }))
        {
            return Ok(());
        }
    }
}
