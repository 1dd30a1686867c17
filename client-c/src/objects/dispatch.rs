//! Hands the events of a client's objects to the program.
//!
//! A lock tells what has changed since it was last asked, and a watch pauses until what it has was taken. So a
//! program that asks late costs no memory.

use super::client::Client;
use super::lock::Lock;
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind};
use crate::ffi::fork;
use crate::ffi::handle::{self, Handle};
use crate::ffi::time::{Time, TimeLimit};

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
    let until = Time::after(limit);
    loop {
        let waiting = wait_for_events(&client, until);
        if waiting == 0 {
            // A broken client still reports its losses; then there is nothing left to report.
            return client.check();
        }
        // A source may have no event after all, as when it was queued only for a roll call.
        if report_events(&client, waiting, &report)? || until.left().is_zero() {
            return Ok(());
        }
    }
}

/// Returns whether the first `waiting` sources had any event. Those that get events meanwhile wait for the next call.
fn report_events(
    client: &Client,
    waiting: usize,
    report: impl Fn(&Event, u64, usize),
) -> Result<bool, Failure> {
    let mut has_reported = false;
    let process = fork::depth();
    for _ in 0..waiting {
        let Some(source) = client.events.pop() else { break };
        let (id, user) = source.id_and_user();
        for event in source.take_events() {
            if source.is_over() {
                break;
            }
            report(&event, id, user);
            has_reported = true;
            if fork::depth() != process {
                return Err(Failure::of(error::FORKED)); // The rest is the parent's.
            }
            if event.kind == EventKind::Failed {
                // This report was the request's end, unless somebody ended it meanwhile.
                let _ = handle::remove(Handle::<Lock>::of(id));
            }
        }
    }
    Ok(has_reported)
}

/// Waits until something has events, also without the client's thread, and returns how many do.
fn wait_for_events(client: &Client, until: Time) -> usize {
    loop {
        if client.expiry.is_due() {
            client.check_expiry();
        }
        match client.events.wait(until, || client.expiry.due()) {
            Some(waiting) => return waiting,
            None if until.left().is_zero() => return 0,
            None => {}
        }
    }
}
