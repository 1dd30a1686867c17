//! `Group`: a worker's membership in a partition group. Each partition becomes a `Lock`.

use std::sync::{Arc, Mutex, PoisonError};

use leasehold::group::Worker;
use tokio::sync::Notify;

use super::client::Client;
use super::hold::{Owned, Pending};
use super::kinds::{Object, Source, kind};
use super::lock::Lock;
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind, Text};
use crate::ffi::handle::{self, Handle};
use crate::ffi::options::Interest;
use crate::ffi::queue::Ticket;
use crate::ffi::time::TimeLimit;

pub(crate) struct Group {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) ticket: Ticket,
    name: Text,
    leaves: Notify,
    /// Its only event, until that is reported.
    left: Mutex<Option<Event>>,
}

kind!(Group, 0x9, "group");

impl Object for Group {
    fn owner(&self) -> u64 {
        self.client.id
    }

    fn break_off(self: Arc<Self>) {
        self.end(Err(Failure::of(error::LIBRARY_FAULT)));
    }
}

impl Source for Group {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    fn id_and_user(&self) -> (u64, usize) {
        (self.id, self.user)
    }

    fn take_events(&self) -> Vec<Event> {
        let left = self.left.lock().unwrap_or_else(PoisonError::into_inner).take();
        // This report is its end.
        Vec::from_iter(left.filter(|_| handle::remove(Handle::<Self>::of(self.id)).is_ok()))
    }
}

impl Group {
    /// Without a limit, the worker joins in the background.
    pub(crate) fn join(
        client: &Arc<Client>,
        name: &str,
        group: leasehold::group::Group,
        user: usize,
        limit: Option<TimeLimit>,
    ) -> Result<Handle<Self>, Failure> {
        let group = if limit.is_some() { group } else { group.patient() };
        let worker = client.ask(limit.unwrap_or(TimeLimit(None)), group.join())?;
        let group = client.adopt(|id| Self {
            id,
            client: Arc::clone(client),
            user,
            ticket: Ticket::default(),
            name: Text::new(name.as_bytes()),
            leaves: Notify::new(),
            left: Mutex::default(),
        })?;
        let handle = Handle::of(group.id);
        client.worker.runtime().spawn(follow(group, worker));
        Ok(handle)
    }

    pub(crate) fn leave(&self) {
        self.leaves.notify_one();
    }

    /// Reports that the worker has left.
    pub(crate) fn end(self: &Arc<Self>, result: Result<(), Failure>) {
        let (code, text) = result.err().map_or((0, String::new()), |it| (it.code.0, it.text));
        let (key, value) = (self.name.clone(), Text::new(text.as_bytes()));
        let left = Event { code, key, value, ..Event::new(EventKind::Left) };
        *self.left.lock().unwrap_or_else(PoisonError::into_inner) = Some(left);
        self.client.events.push(Arc::<Self>::clone(self));
    }

    /// Makes a lock of each partition, until the worker must leave.
    async fn serve(&self, worker: &mut Worker) -> Result<(), Failure> {
        let interest = Interest::plain(self.user, false);
        loop {
            let next = tokio::select! {
                biased;
                () = self.leaves.notified() => None,
                next = worker.next() => next,
            };
            let Some(next) = next else { return Ok(()) };
            let partition = next.map_err(|error| error::from_api(&error))?;
            let key = partition.key().to_owned();
            Lock::new(
                &self.client,
                key.as_bytes(),
                interest,
                Pending::granted(Owned::Partition(partition)),
            )?;
        }
    }
}

async fn follow(group: Arc<Group>, mut worker: Worker) {
    let served = group.serve(&mut worker).await;
    let left = worker.leave().await.map_err(|error| error::from_api(&error));
    group.end(served.and(left));
}
