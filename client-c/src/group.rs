//! `Group`: a worker's membership in a partition group. Each partition becomes a `Lock`.

use std::ffi::{c_char, c_int};
use std::sync::{Arc, Mutex, PoisonError};

use leasehold::error::ErrorCode;
use leasehold::group::Worker;
use tokio::sync::Notify;

use crate::border::{self, ErrorReport, LockOptions, Out};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::events::{Event, EventKind, Text};
use crate::handle::{self, Handle};
use crate::hold::{Owned, Pending};
use crate::lock::{Interest, Lock};
use crate::options::{self, Limit};
use crate::queue::{Place, Source};

/// See the module.
pub(crate) struct Group {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) place: Place,
    name: Text,
    leaves: Notify,
    /// Its only event, until that is reported.
    left: Mutex<Option<Event>>,
}

impl Group {
    pub(crate) fn leave(&self) {
        self.leaves.notify_one();
    }

    /// Reports that the worker has left.
    pub(crate) fn end(self: &Arc<Self>, result: Result<(), Failure>) {
        let (code, text) = result.err().map_or((0, String::new()), |it| (it.code.0, it.text));
        let (key, value) = (self.name.clone(), Text::new(text.as_bytes()));
        let left = Event { code, key, value, ..Event::new(EventKind::Left) };
        *self.left.lock().unwrap_or_else(PoisonError::into_inner) = Some(left);
        self.client.events.push(Source::Group(Arc::clone(self)));
    }

    pub(crate) fn take_events(&self) -> Vec<Event> {
        let left = self.left.lock().unwrap_or_else(PoisonError::into_inner).take();
        // This report is its end.
        Vec::from_iter(left.filter(|_| handle::remove(Handle::<Self>::of(self.id)).is_ok()))
    }

    /// Makes a lock of each partition, until the worker must leave.
    async fn serve(&self, worker: &mut Worker) -> Result<(), Failure> {
        let interest = Interest {
            user: self.user,
            release_requests: false,
            roll_calls: false,
            is_awaited: false,
        };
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

/// The arguments that describe a worker.
#[derive(Clone, Copy)]
struct Settings {
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
}

/// Without a limit, the worker joins in the background.
fn join(
    client: Handle<Client>,
    Settings { name, partitions, ttl_ms, grace_ms, options }: Settings,
    limit: Option<Limit>,
    group: *mut Handle<Group>,
) -> Result<(), Failure> {
    let (joined, name) = (Out::new(group, "group")?, border::utf8(name, "name")?);
    let options = border::options(options)?;
    let ttl = options::time(ttl_ms, "ttl_ms", ErrorCode::TTL_OUT_OF_RANGE)?;
    let grace = options::time(grace_ms, "grace_ms", ErrorCode::DELAY_OUT_OF_RANGE)?;
    let client = Client::usable(client)?;
    let mut api = client.api.group(name, partitions).ttl(ttl).lock_delay(options.lock_delay()?);
    if !grace.is_zero() {
        api = api.grace(grace);
    }
    if let Some(timeout) = options.progress_timeout()? {
        api = api.progress_timeout(timeout);
    }
    if options::flag(options.independent, "options", "independent")? {
        api = api.independent();
    }
    let api = if limit.is_some() { api } else { api.patient() };
    let worker = client.ask(limit.unwrap_or(Limit(None)), api.join())?;
    let group = client.adopt(|id| Group {
        id,
        client: Arc::clone(&client),
        user: options.user.expose_provenance(),
        place: Place::default(),
        name: Text::new(name.as_bytes()),
        leaves: Notify::new(),
        left: Mutex::default(),
    })?;
    joined.write(Handle::of(group.id));
    client.worker.runtime().spawn(follow(group, worker));
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_join(
    client: Handle<Client>,
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
    timeout_ms: i64,
    group: *mut Handle<Group>,
    error: *mut ErrorReport,
) -> c_int {
    let settings = Settings { name, partitions, ttl_ms, grace_ms, options };
    border::call(error, || {
        join(client, settings, Some(Limit::from_ms(timeout_ms, "timeout_ms")?), group)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_join(
    client: Handle<Client>,
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
    group: *mut Handle<Group>,
    error: *mut ErrorReport,
) -> c_int {
    let settings = Settings { name, partitions, ttl_ms, grace_ms, options };
    border::call(error, || join(client, settings, None, group))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_leave(group: Handle<Group>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        let group = handle::find(group)?;
        group.leave();
        group.client.check()
    })
}
