//! The end of a client. Its thread stays for as long as a lock that outlasts the close does.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::call::Call;
use super::client::Client;
use super::group::Group;
use super::hold::Owned;
use super::kinds::Object;
use super::lock::Lock;
use super::watch::Watch;
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Entity as _};
use crate::ffi::time::TimeLimit;

/// How long the thread goes on to give back what was not confirmed in time.
const LINGER: Duration = Duration::from_secs(1);

pub(crate) fn close(client: &Arc<Client>, limit: TimeLimit) -> Result<(), Failure> {
    // A release on another thread must not find this set before it is complete.
    let mut outlasting = client.outlasting.ids();
    client.closed.store(true, Ordering::SeqCst);
    client.keep_alive.end();
    client.events.clear();
    let mut objects =
        handle::remove_all_of(client.id, |object| !is_granted(object) && may_go(object));
    // Released all at once by the client, not one by one.
    let mut holds: Vec<_> = objects.iter().filter_map(end).collect();
    let closing = (!client.is_broken()).then(|| client.api.clone().close_from_thread());
    let ended = handle::remove_all_of(client.id, |object| {
        ttl_if_outlasting(object).is_none() && may_go(object)
    });
    holds.extend(ended.iter().filter_map(end));
    objects.extend(ended);
    let mut longest_ttl = Duration::ZERO;
    for object in handle::all_of(client.id) {
        if let Some((lock, ttl)) = as_lock(&object).zip(ttl_if_outlasting(&object)) {
            lock.stop_following();
            outlasting.insert(lock.id);
            longest_ttl = longest_ttl.max(ttl);
        }
    }
    let is_last_call = outlasting.is_empty();
    drop(outlasting);
    let Some(closing) = closing else {
        // What the panic left behind is not to be trusted, not even for being dropped.
        mem::forget((objects, holds));
        return client.check();
    };
    let confirmed = client.await_close(limit, closing);
    drop((objects, holds));
    if is_last_call {
        stop_thread(client, confirmed.is_ok() && !limit.is_zero());
    } else {
        client.worker.runtime().spawn(stay(Arc::clone(client), longest_ttl));
    }
    confirmed
}

fn stop_thread(client: &Client, is_all_sent: bool) {
    client.worker.stop(if is_all_sent { Duration::ZERO } else { LINGER });
    if is_all_sent {
        client.worker.join();
    }
}

/// Ends the client once the locks that outlast its close are released, or have expired.
async fn stay(client: Arc<Client>, ttl: Duration) {
    let _ = tokio::time::timeout(ttl, client.outlasting.are_released.notified()).await;
    let rest = handle::remove_all_of(client.id, may_go);
    drop(rest.iter().filter_map(end).collect::<Vec<_>>());
    stop_thread(&client, false);
}

/// Only the program ends a call, so that it learns the outcome.
fn may_go(object: &Arc<dyn Object>) -> bool {
    let Ok(call) = Arc::clone(object).into_any().downcast::<Call>() else { return true };
    call.cut_off();
    false
}

fn as_lock(object: &Arc<dyn Object>) -> Option<&Lock> {
    object.as_any().downcast_ref()
}

fn is_granted(object: &Arc<dyn Object>) -> bool {
    as_lock(object).is_some_and(|lock| lock.hold().is_some())
}

fn ttl_if_outlasting(object: &Arc<dyn Object>) -> Option<Duration> {
    let monitor = &as_lock(object)?.hold()?.monitor;
    monitor.has_outlasted_close().then(|| monitor.ttl())
}

/// Ends an object of a closed client, and wakes the threads that wait for it. Returns what it held.
fn end(object: &Arc<dyn Object>) -> Option<Owned> {
    if let Some(watch) = object.as_any().downcast_ref::<Watch>() {
        watch.stop();
    } else if let Some(group) = object.as_any().downcast_ref::<Group>() {
        group.leave();
    }
    as_lock(object)?.end_with_client()
}
