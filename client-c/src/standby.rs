//! The calls of a waiting request that wants to know whether it could take over, or asks to.

use std::ffi::{c_char, c_int, c_void};

use leasehold::lock::StandbyChange;

use crate::answer::Answer;
use crate::border::{self, ErrorReport};
use crate::call::{self, Call};
use crate::error::{self, Failure};
use crate::events::EventKind;
use crate::handle::{self, Handle};
use crate::lock::Lock;
use crate::options::{self, Limit};
use crate::request::Request;

/// The events about a request's place that the program has not taken yet.
#[derive(Default)]
pub(crate) struct PlaceNews {
    pub(crate) is_followed: bool,
    pub(crate) events: Vec<(EventKind, u16)>,
}

impl PlaceNews {
    /// Only the latest state and the latest loss matter, so a program that never dispatches keeps two.
    pub(crate) fn add(&mut self, change: StandbyChange) {
        let event = match change {
            StandbyChange::Ready => (EventKind::StandbyReady, 0),
            StandbyChange::AtRisk(cause) => (EventKind::StandbyAtRisk, error::of_risk(cause).0),
            _ => (EventKind::StandbyLost, 0),
        };
        self.events.retain(|earlier| earlier.0 == EventKind::StandbyLost && *earlier != event);
        self.events.push(event);
    }
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_follow_standby(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        let lock = handle::find(lock)?;
        lock.client.check()?;
        if let Some(mut standby) = lock.standby().filter(|_| lock.begin_following()) {
            lock.client.worker.runtime().clone().spawn(async move {
                while let Some(change) = standby.next().await {
                    lock.report_standby(change);
                }
            });
        }
        Ok(())
    })
}

fn request_takeover(
    lock: Handle<Lock>,
    reason: *const c_char,
    within_ms: i64,
) -> Result<Request, Failure> {
    let reason = border::utf8(reason, "reason")?;
    let within = options::time(within_ms, "within_ms", error::BAD_ARGUMENT)?;
    let lock = handle::find(lock)?;
    lock.client.check()?;
    Ok(match lock.standby() {
        Some(standby) => Request::on_thread(&lock.client, standby.request_takeover(reason, within)),
        None => Request::answered(&lock.client, Ok(Answer::default())),
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_request_takeover(
    lock: Handle<Lock>,
    reason: *const c_char,
    within_ms: i64,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        request_takeover(lock, reason, within_ms)?.wait(limit).map(drop)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_request_takeover(
    lock: Handle<Lock>,
    reason: *const c_char,
    within_ms: i64,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || request_takeover(lock, reason, within_ms))
}
