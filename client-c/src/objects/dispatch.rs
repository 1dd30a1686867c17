//! Hands the events of a client's objects to the program.
//!
//! A lock tells what has changed since it was last asked, and a watch pauses until what it has was taken. So a
//! program that asks late costs no memory.

use std::sync::Arc;

use super::call::Call;
use super::client::Client;
use super::expiry;
use super::group::Group;
use super::lock::Lock;
use super::watch::Watch;
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind};
use crate::ffi::fork;
use crate::ffi::handle::{self, Handle};
use crate::ffi::queue::{Queued, Ticket};
use crate::ffi::time::{Time, TimeLimit};

/// What has events.
#[derive(Clone)]
pub(crate) enum Source {
    Lock(Arc<Lock>),
    Watch(Arc<Watch>),
    Group(Arc<Group>),
    Call(Arc<Call>),
}

impl Source {
    fn take(&self) -> Vec<Event> {
        match self {
            Self::Lock(lock) => lock.take_events(),
            Self::Watch(watch) => watch.take_events(),
            Self::Group(group) => group.take_events(),
            Self::Call(call) => call.take_events(),
        }
    }

    fn id_and_user(&self) -> (u64, usize) {
        match self {
            Self::Lock(lock) => (lock.id, lock.user),
            Self::Watch(watch) => (watch.id, watch.user),
            Self::Group(group) => (group.id, group.user),
            Self::Call(call) => (call.id, call.user),
        }
    }

    /// The program has released it, so it wants no more of its events.
    fn is_over(&self) -> bool {
        match self {
            Self::Lock(lock) => lock.is_over(),
            Self::Watch(watch) => watch.is_over(),
            Self::Group(_) | Self::Call(_) => false,
        }
    }
}

impl Queued for Source {
    fn ticket(&self) -> &Ticket {
        match self {
            Self::Lock(lock) => &lock.ticket,
            Self::Watch(watch) => &watch.ticket,
            Self::Group(group) => &group.ticket,
            Self::Call(call) => &call.ticket,
        }
    }
}

/// See `leasehold_dispatch`. `report` gets each event, the id of its source, and that one's `user`.
pub(crate) fn dispatch(
    client: Handle<Client>,
    limit: TimeLimit,
    report: impl Fn(&Event, u64, usize),
) -> Result<(), Failure> {
    let is_quiet = |client: &Client| {
        client.events.is_quiet() && !client.expiry.is_due() && client.check().is_ok()
    };
    if limit.is_zero() && handle::peek(client, is_quiet) == Some(true) {
        return Ok(());
    }
    let client = handle::find(client)?;
    let _turn = client.events.take_turn()?;
    // Those that get events while the handler runs wait for the next call.
    let waiting = wait_for_events(&client, limit);
    let process = fork::depth();
    for _ in 0..waiting {
        let Some(source) = client.events.pop() else { break };
        let (id, user) = source.id_and_user();
        for event in source.take() {
            if source.is_over() {
                break;
            }
            report(&event, id, user);
            if fork::depth() != process {
                return Err(Failure::of(error::FORKED)); // The rest is the parent's.
            }
            if event.kind == EventKind::Failed {
                // This report was the request's end, unless somebody ended it meanwhile.
                let _ = handle::remove(Handle::<Lock>::of(id));
            }
        }
    }
    // A broken client still reports its losses; then there is nothing left to report.
    if waiting == 0 { client.check() } else { Ok(()) }
}

/// Waits until something has events, also without the client's thread, and returns how many do.
fn wait_for_events(client: &Client, limit: TimeLimit) -> usize {
    let until = Time::after(limit);
    loop {
        if client.expiry.is_due() {
            expiry::check(client);
        }
        match client.events.wait(until, || client.expiry.due()) {
            Some(waiting) => return waiting,
            None if until.left().is_zero() => return 0,
            None => {}
        }
    }
}
