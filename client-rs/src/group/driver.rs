//! The task behind a `Worker`: keeps it a member, follows the group, and starts and stops its claims.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, ShardId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Group;
use super::keys::Keys;
use super::partition::{Partition, Tenure};
use super::plan::{self, Me};
use super::view::View;
use crate::client::{random_secret, runtime_ended};
use crate::error::{Error, ErrorKind};
use crate::lock::{LockAllRequest, MultiGuard};
use crate::session::Session;
use crate::watch::{Watch, WatchFrom, WatchItem, WatchTarget};

/// Time between a change and the next plan, which covers all changes until then.
const PLAN_AFTER: Duration = Duration::from_millis(10);
/// Pause before a request that failed is made again, and before work that ended unasked starts again.
const REST: Duration = Duration::from_secs(1);
/// How long a worker that leaves goes on with partitions that nobody has claimed.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);

/// A partition that this worker has claimed, or may not claim yet.
enum Slot {
    /// Dropping the sender gives it up.
    Wanted(#[expect(dead_code, reason = "it is only dropped")] oneshot::Sender<()>),
    /// Its work is being stopped, or it rests.
    Ending,
}

/// How the task of a slot has ended.
enum Ended {
    Tenure(Result<bool, Error>),
    Rest,
}

enum Membership {
    Held(MultiGuard),
    /// It stands by, or joins again.
    Waiting(BoxFuture<'static, Result<MultiGuard, Error>>),
    Left,
}

impl Membership {
    /// Waits for the next change. Dropping the future loses nothing.
    async fn advance(&mut self, request: &LockAllRequest) -> Result<(), Error> {
        *self = match self {
            Self::Held(guard) => {
                guard.lost().await;
                Self::waiting(request)
            }
            Self::Waiting(waiting) => Self::Held(waiting.await?),
            Self::Left => std::future::pending().await,
        };
        Ok(())
    }

    fn waiting(request: &LockAllRequest) -> Self {
        let request = request.clone().patient();
        Self::Waiting(Box::pin(async move {
            loop {
                match request.clone().await {
                    Err(error) if is_outage(&error) => sleep(REST).await,
                    result => return result,
                }
            }
        }))
    }
}

/// See the module.
pub(super) struct Driver {
    group: Group,
    keys: Keys,
    shard: ShardId,
    session: Session,
    /// Makes this worker a member.
    request: LockAllRequest,
    membership: Membership,
    watch: Watch,
    view: View,
    /// False between the pages of a state.
    is_view_whole: bool,
    me: Me,
    slots: BTreeMap<u32, Slot>,
    tasks: JoinSet<(u32, Ended)>,
    out: mpsc::Sender<Partition>,
}

impl Driver {
    pub(super) async fn join(group: Group, out: mpsc::Sender<Partition>) -> Result<Self, Error> {
        let (client, keys) = (&group.client, Keys::of(&group.name)?);
        let session = client.session(group.ttl)?;
        let id = u128::from_le_bytes(random_secret()?.0) as u64;
        let request = session.lock_all([keys.worker(id)]);
        let request = request.and_permits(keys.size(), 1, group.partitions);
        let membership = match request.clone().no_wait().await {
            Ok(guard) => Membership::Held(guard),
            Err(error) if error.kind() == ErrorKind::Held => Membership::waiting(&request),
            Err(error) => return Err(explain(&group, error)),
        };
        let watch = client.watch(WatchTarget::prefix(keys.prefix.clone()), WatchFrom::State)?;
        Ok(Self {
            shard: client.shard_of(keys.size().as_bytes()),
            view: View::new(group.partitions),
            is_view_whole: false,
            me: Me { lease: LeaseId(0), is_member: false },
            slots: BTreeMap::new(),
            tasks: JoinSet::new(),
            group,
            keys,
            session,
            request,
            membership,
            watch,
            out,
        })
    }

    /// Runs until `leave` resolves or the cluster refuses something, and then hands everything over.
    pub(super) async fn run(mut self, leave: oneshot::Receiver<()>) -> Result<(), Error> {
        let result = tokio::select! {
            biased;
            _ = leave => Ok(()),
            error = self.serve() => Err(explain(&self.group, error)),
        };
        self.leave().await;
        let closed = self.session.close().await;
        result.and(closed)
    }

    async fn serve(&mut self) -> Error {
        let mut plan_at = None;
        loop {
            let changed = tokio::select! {
                item = self.watch.next() => self.follow(item),
                advanced = self.membership.advance(&self.request) => advanced,
                Some(Ok((number, ended))) = self.tasks.join_next() => self.end(number, ended),
                () = sleep_until(plan_at.unwrap_or_else(Instant::now)), if plan_at.is_some() => {
                    plan_at = None;
                    self.claim();
                    continue;
                }
            };
            if let Err(error) = changed {
                return error;
            }
            self.give_way();
            plan_at.get_or_insert_with(|| Instant::now() + PLAN_AFTER);
        }
    }

    async fn leave(&mut self) {
        self.membership = Membership::Left;
        let mut patience = pin!(sleep(SUCCESSOR_WAIT));
        loop {
            self.give_way();
            if !self.slots.values().any(|slot| matches!(slot, Slot::Wanted(_))) {
                break;
            }
            tokio::select! {
                item = self.watch.next() => if self.follow(item).is_err() { break },
                () = &mut patience => break,
            }
        }
        self.slots.clear();
        while self.tasks.join_next().await.is_some() {}
    }

    /// Applies an item of the watch, and all that have arrived with it.
    fn follow(&mut self, item: Option<Result<WatchItem, Error>>) -> Result<(), Error> {
        let mut next = Some(item.ok_or_else(runtime_ended)??);
        while let Some(item) = next {
            match item {
                WatchItem::State { shard, keys, first, last, .. } if shard == self.shard => {
                    if first {
                        self.view = View::new(self.group.partitions);
                    }
                    for info in &keys {
                        self.view.load(&self.keys, info);
                    }
                    self.is_view_whole = last;
                }
                WatchItem::Change { events, .. } => {
                    for event in &events {
                        self.view.apply(&self.keys, &event.kind);
                    }
                }
                _ => {}
            }
            next = self.watch.next_at_hand();
        }
        Ok(())
    }

    /// Stops the claims that others have taken over.
    fn give_way(&mut self) {
        if !self.is_view_whole {
            return;
        }
        let lease = match &self.membership {
            Membership::Held(guard) => self.view.workers.get(&guard.monitor().token()).copied(),
            _ => None,
        };
        self.me = Me { lease: lease.unwrap_or(self.me.lease), is_member: lease.is_some() };
        for (number, slot) in &mut self.slots {
            if plan::must_yield(&self.view, self.me, *number) {
                *slot = Slot::Ending;
            }
        }
    }

    fn claim(&mut self) {
        if !self.is_view_whole {
            return;
        }
        let wanted = self.slots.iter().filter(|(_, slot)| matches!(slot, Slot::Wanted(_)));
        for number in plan::claims(&self.view, self.me, wanted.map(|(number, _)| *number)) {
            if self.slots.contains_key(&number) {
                continue;
            }
            let request = self.session.lock(self.keys.partition(number));
            let request = request.lock_delay(self.group.lock_delay);
            let grace = self.group.grace.unwrap_or(self.group.ttl);
            let (wanted, stop) = oneshot::channel();
            let tenure = Tenure { number, request, grace, out: self.out.clone(), stop };
            self.tasks.spawn(async move { (number, Ended::Tenure(tenure.run().await)) });
            self.slots.insert(number, Slot::Wanted(wanted));
        }
    }

    fn end(&mut self, number: u32, ended: Ended) -> Result<(), Error> {
        self.slots.remove(&number);
        let must_rest = match ended {
            Ended::Rest => false,
            Ended::Tenure(Ok(is_unasked)) => is_unasked,
            // The membership is lost too, and nothing is claimed before it is back.
            Ended::Tenure(Err(error)) if error.kind() == ErrorKind::Lost => false,
            Ended::Tenure(Err(error)) if is_outage(&error) => true,
            Ended::Tenure(Err(error)) => return Err(error),
        };
        if must_rest {
            self.slots.insert(number, Slot::Ending);
            self.tasks.spawn(async move {
                sleep(REST).await;
                (number, Ended::Rest)
            });
        }
        Ok(())
    }
}

const fn is_outage(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown)
}

/// Rewords the refusal of the group's semaphore.
fn explain(group: &Group, error: Error) -> Error {
    let (ErrorCode::LIMIT_MISMATCH, Some(theirs)) = (error.code(), error.limit()) else {
        return error;
    };
    let (name, ours) = (&group.name, group.partitions);
    error.with_message(format!(
        "the group {name} has {theirs} partitions, but this worker states {ours}"
    ))
}
