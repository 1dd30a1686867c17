//! `Watch`: what others hold, as events.
//!
//! A task on the client's thread takes one item at a time and waits until the program has taken its
//! events. Meanwhile the Rust client queues a limited number, and then lets the cluster remember
//! them.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold::election::{Observation, Observed};
use leasehold::watch::{
    EventKind as Change, Watch as Items, WatchEvent, WatchFrom, WatchItem, WatchTarget,
};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::client::Client;
use super::kinds::{Object, Source, kind};
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind, Text};
use crate::ffi::handle::{self, Handle};
use crate::ffi::queue::Ticket;

pub(crate) struct Watch {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) ticket: Ticket,
    /// Events of the last item, not reported yet.
    events: Mutex<Vec<Event>>,
    taken: Notify,
    task: Mutex<Option<AbortHandle>>,
    over: AtomicBool,
}

kind!(Watch, 0xa, "watch");

impl Object for Watch {
    fn owner(&self) -> u64 {
        self.client.id
    }

    fn break_off(self: Arc<Self>) {
        self.events().push(failed(&Failure::of(error::LIBRARY_FAULT)));
        self.client.events.push(Arc::<Self>::clone(&self));
    }
}

impl Source for Watch {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    fn id_and_user(&self) -> (u64, usize) {
        (self.id, self.user)
    }

    fn take_events(&self) -> Vec<Event> {
        let events = mem::take(&mut *self.events());
        self.taken.notify_one();
        if events.last().is_some_and(|event| event.kind == EventKind::WatchFailed) {
            // This report is its end. Another thread may have ended it just now.
            let _ = handle::remove(Handle::<Self>::of(self.id));
        }
        events
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }
}

impl Watch {
    pub(crate) fn of_leader(
        client: &Arc<Client>,
        key: &[u8],
        user: usize,
    ) -> Result<Handle<Self>, Failure> {
        let observation =
            client.api.election(key).observe().map_err(|error| error::from_api(&error))?;
        let key = Text::new(key);
        start(client, user, |watch| follow_leader(watch, key, observation))
    }

    pub(crate) fn of_keys(
        client: &Arc<Client>,
        target: WatchTarget,
        from: WatchFrom,
        user: usize,
    ) -> Result<Handle<Self>, Failure> {
        let items = client.api.watch(target, from).map_err(|error| error::from_api(&error))?;
        start(client, user, |watch| follow_keys(watch, items))
    }

    /// See `leasehold_watch_end`. The handle is invalid already.
    pub(crate) fn end(self: &Arc<Self>) -> Result<(), Failure> {
        self.stop();
        self.client.events.remove(&self.ticket);
        self.client.check()
    }

    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends it; the program wants no more events.
    pub(crate) fn stop(&self) {
        self.over.store(true, Ordering::SeqCst);
        if let Some(task) = self.task.lock().unwrap_or_else(PoisonError::into_inner).take() {
            task.abort();
        }
    }

    /// Reports events and waits until the program has taken them.
    async fn report(self: &Arc<Self>, events: Vec<Event>) {
        if !events.is_empty() {
            self.events().extend(events);
            self.client.events.push(Arc::<Self>::clone(self));
            self.taken.notified().await;
        }
    }
}

fn failed(failure: &Failure) -> Event {
    Event { code: failure.code.0, ..Event::new(EventKind::WatchFailed) }
}

async fn follow_leader(watch: Arc<Watch>, key: Text, mut observation: Observation) {
    while let Some(observed) = observation.next().await {
        let event = match observed {
            Ok(Observed::Leader(leader)) => Event {
                token: leader.token.0,
                value: Text::new(&leader.value),
                label: Text::new(leader.label.as_bytes()),
                ..Event::new(EventKind::Leader)
            },
            Ok(Observed::Vacant) => Event::new(EventKind::NoLeader),
            Ok(_) => Event::new(EventKind::LeaderUnknown),
            Err(error) => return watch.report(vec![failed(&error::from_api(&error))]).await,
        };
        watch.report(vec![Event { key: key.clone(), ..event }]).await;
    }
}

async fn follow_keys(watch: Arc<Watch>, mut items: Items) {
    while let Some(item) = items.next().await {
        let mut events = match item {
            Ok(item) => events_of(item),
            Err(error) => return watch.report(vec![failed(&error::from_api(&error))]).await,
        };
        if let (Some(last), Some(cursor)) = (events.last_mut(), items.cursor()) {
            last.cursor = Text::new(&cursor.to_bytes());
        }
        watch.report(events).await;
    }
}

fn events_of(item: WatchItem) -> Vec<Event> {
    match item {
        WatchItem::Change { shard, events, .. } => {
            let events = events.into_iter().filter_map(change);
            events.map(|event| Event { shard: shard.0, ..event }).collect()
        }
        WatchItem::State { shard, keys, first, last, .. } => {
            let held = keys.iter().flat_map(|info| {
                info.holders.iter().map(|holder| Event {
                    token: holder.token.0,
                    key: Text::new(info.key.as_bytes()),
                    value: Text::new(&holder.value),
                    label: Text::new(holder.label.as_bytes()),
                    ..Event::new(EventKind::Held)
                })
            });
            let reset = first.then(|| Event::new(EventKind::Reset));
            let complete = last.then(|| Event::new(EventKind::Complete));
            let events = reset.into_iter().chain(held).chain(complete);
            events.map(|event| Event { shard: shard.0, ..event }).collect()
        }
        WatchItem::NoQuorum => vec![Event::new(EventKind::Stale)],
        WatchItem::Quorum => vec![Event::new(EventKind::Fresh)],
        _ => Vec::new(),
    }
}

/// The event of a hold; changes of queues and limits have none.
fn change(change: WatchEvent) -> Option<Event> {
    let label = Text::new(change.label.as_bytes());
    let (kind, key, token, value, code) = match change.kind {
        Change::Granted { key, token, .. } => (EventKind::Held, key, token, change.value, 0),
        Change::ValueChanged { key, token, value, .. } => (EventKind::Held, key, token, value, 0),
        Change::Ended { key, token, reason, .. } => {
            (EventKind::Ended, key, token, Vec::new(), error::of_end(&reason))
        }
        _ => return None,
    };
    let (key, value) = (Text::new(&key), Text::new(&value));
    Some(Event { code, token: token.0, key, value, label, ..Event::new(kind) })
}

/// Makes the handle and starts the task that `follow` returns.
fn start<F: Future<Output = ()> + Send + 'static>(
    client: &Arc<Client>,
    user: usize,
    follow: impl FnOnce(Arc<Watch>) -> F,
) -> Result<Handle<Watch>, Failure> {
    let watch = client.adopt(|id| Watch {
        id,
        client: Arc::clone(client),
        user,
        ticket: Ticket::default(),
        events: Mutex::default(),
        taken: Notify::new(),
        task: Mutex::default(),
        over: AtomicBool::new(false),
    })?;
    let mut task = watch.task.lock().unwrap_or_else(PoisonError::into_inner);
    *task = Some(client.worker.runtime().spawn(follow(Arc::clone(&watch))).abort_handle());
    drop(task);
    if watch.is_over() {
        watch.stop(); // The client was closed before there was a task to abort.
    }
    Ok(Handle::of(watch.id))
}
