//! The jobs through the gateway, with generated code alone.

use leasehold_grpc::locks_client::LocksClient;
use leasehold_grpc::watch_request::Target;
use leasehold_grpc::{
    AcquireRequest, GetRequest, ListRequest, ProclaimRequest, ReleaseLaterRequest, ReleaseRequest,
    WatchRequest, event,
};
use tonic::transport::Channel;

use super::driver::{Fault, Tasks};
use super::job::{Feature, Job};
use super::library::MIN_HOLD;

type Locks = LocksClient<Channel>;

impl Tasks for Locks {
    const LACKS: &[Feature] = &[Feature::Session, Feature::Group];

    async fn task(mut self, job: Job, key: String) -> Result<usize, Fault> {
        let acquire = AcquireRequest { key: key.clone(), ..AcquireRequest::default() };
        let (mut held, mut watch) = (None, None);
        if job.feature == Feature::Value {
            let request =
                leasehold_grpc::CampaignRequest { name: key.clone(), ..Default::default() };
            held = Some(self.campaign(request).await?.into_inner().handle);
        } else if job.feature == Feature::Watch {
            let target = Some(Target::Key(key.clone()));
            let request = WatchRequest { target, with_state: true, ..WatchRequest::default() };
            watch.insert(self.watch(request).await?.into_inner()).message().await?;
        }
        let mut items = 0;
        for step in 0..job.steps {
            match (job.feature, &held) {
                (Feature::Get, _) => {
                    items +=
                        self.get(GetRequest { key: key.clone() }).await?.get_ref().holders.len();
                }
                (Feature::List, _) => items += list(&mut self, &key).await?,
                (Feature::MinHold, _) => {
                    let (key, ttl) = (format!("{key}/{step}"), Some(MIN_HOLD.try_into()?));
                    let request = AcquireRequest { key, ttl, min_hold: true, ..acquire.clone() };
                    let handle = self.acquire(request).await?.into_inner().handle;
                    self.release_later(ReleaseLaterRequest {
                        handle,
                        delay: ttl,
                        ..Default::default()
                    })
                    .await?;
                }
                (_, Some(handle)) => {
                    let (handle, value) = (handle.clone(), vec![b'v'; job.size]);
                    self.proclaim(ProclaimRequest { handle, value }).await?;
                }
                _ => {
                    let handle = self.acquire(acquire.clone()).await?.into_inner().handle;
                    while let Some(watch) = &mut watch {
                        let news = watch.message().await?.ok_or("the watch has ended")?;
                        if news.events.iter().any(|it| it.kind() == event::Kind::Granted) {
                            break;
                        }
                    }
                    self.release(ReleaseRequest { handle, ..Default::default() }).await?;
                }
            }
        }
        if let Some(handle) = held {
            self.release(ReleaseRequest { handle, ..Default::default() }).await?;
        }
        Ok(if matches!(job.feature, Feature::Get | Feature::List) { items } else { job.steps })
    }
}

async fn list(locks: &mut Locks, prefix: &str) -> Result<usize, Fault> {
    let (mut count, mut after) = (0, String::new());
    loop {
        let request = ListRequest { prefix: prefix.to_owned(), after, limit: u32::MAX };
        let mut page = locks.list(request).await?.into_inner();
        count += page.keys.len();
        match page.keys.pop() {
            Some(last) if page.more => after = last.key,
            _ => return Ok(count),
        }
    }
}
