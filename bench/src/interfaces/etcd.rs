//! The jobs through etcd's Rust client, each in its fastest way.

use etcd_client::{EventType, GetOptions, PutOptions, Txn, TxnOp};
use leasehold_workload::Locker as _;

use super::driver::{Fault, Tasks};
use super::job::{Feature, Job};
use super::library::{MIN_HOLD, TTL};
use crate::systems::etcd::Owner;

/// The most operations that etcd takes in one transaction.
const TRANSACTION_LEN: usize = 128;

/// Creates keys under the owner's lease.
pub(super) async fn fill(owner: &Owner, keys: &[String]) -> Result<(), Fault> {
    for keys in keys.chunks(TRANSACTION_LEN) {
        let put = |key: &String| TxnOp::put(key.as_str(), "", Some(with_lease(owner)));
        let puts: Vec<_> = keys.iter().map(put).collect();
        owner.client.kv_client().txn(Txn::new().and_then(puts)).await?;
    }
    Ok(())
}

fn with_lease(owner: &Owner) -> PutOptions {
    PutOptions::new().with_lease(owner.lease)
}

impl Tasks for Owner {
    const LACKS: &[Feature] = &[Feature::Group];

    async fn task(mut self, job: Job, key: String) -> Result<usize, Fault> {
        let (mut kv, key) =
            (self.client.kv_client().max_decoding_message_size(usize::MAX), key.as_str());
        let mut watch = None;
        match job.feature {
            // Its queue has one place for each lease.
            Feature::Queue => {
                self = self.with_lease(4 * TTL).await?;
                self.has_queue = true;
            }
            Feature::Value => drop(self.acquire(key, &[]).await?),
            Feature::Watch => {
                drop(watch.insert(self.client.watch(key, None).await?).message().await?)
            }
            _ => {}
        }
        let mut items = 0;
        for step in 0..job.steps {
            match job.feature {
                Feature::Get => items += kv.get(key, None).await?.kvs().len(),
                Feature::List => {
                    items += kv.get(key, Some(GetOptions::new().with_prefix())).await?.kvs().len();
                }
                Feature::Value => {
                    drop(kv.put(key, vec![b'v'; job.size], Some(with_lease(&self))).await?)
                }
                // The key stays until its lease runs out.
                Feature::MinHold => {
                    let owner = self.with_lease(MIN_HOLD).await?;
                    owner.acquire(&format!("{key}/{step}"), &[]).await?;
                }
                Feature::Session => {
                    let owner = self.with_lease(TTL).await?;
                    owner.acquire(key, &[]).await?;
                    self.client.lease_revoke(owner.lease).await?;
                }
                _ => {
                    let hold = self.acquire(key, &[]).await?;
                    while let Some(watch) = &mut watch {
                        let news = watch.message().await?.ok_or("the watch has ended")?;
                        if news.events().iter().any(|it| it.event_type() == EventType::Put) {
                            break;
                        }
                    }
                    self.release(hold).await?;
                }
            }
        }
        if job.feature == Feature::Value {
            self.release(key.into()).await?;
        }
        Ok(if matches!(job.feature, Feature::Get | Feature::List) { items } else { job.steps })
    }
}
