//! A lock once it is requested: how it is awaited, read and given back.

use std::ffi::{c_char, c_int, c_void};

use super::call;
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle};
use crate::ffi::structs::ErrorReport;
use crate::ffi::time::TimeLimit;
use crate::ffi::{border, options, panic};
use crate::objects::{Call, Lock, Request};

#[unsafe(no_mangle)]
extern "C" fn leasehold_await(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        handle::find(lock)?.wait(limit)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_release(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        handle::remove(lock)?.release(limit)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_release(
    lock: Handle<Lock>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    let mut released = None;
    let code =
        call::begin_ending(lock, (user, call), error, |lock| released.insert(lock).begin_release());
    // A close may have crossed this call.
    let _ =
        panic::caught(|| released.map(|lock| lock.client.note_release(lock.id, TimeLimit::NOW)));
    code
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_abandon(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || handle::remove(lock)?.abandon())
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_note_failure(lock: Handle<Lock>, is_certain: bool) {
    Lock::read(lock, |_, hold| {
        if is_certain { hold.monitor.note_failure() } else { hold.monitor.note_drop() }
    });
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_restart(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || Lock::restart(lock))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_remaining_ns(lock: Handle<Lock>) -> i64 {
    Lock::read(lock, |lock, hold| {
        let remaining = hold.remaining().as_nanos() as i64;
        if lock.client.is_broken() { 0 } else { remaining }
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_progress(lock: Handle<Lock>) {
    Lock::read(lock, |_, hold| hold.monitor.progress());
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_token(lock: Handle<Lock>) -> u64 {
    Lock::read(lock, |_, hold| {
        hold.monitor.note_user();
        hold.monitor.token().0
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_floor(lock: Handle<Lock>) -> u64 {
    Lock::read(lock, |_, hold| hold.monitor.floor().0)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_outlast_close(lock: Handle<Lock>) {
    Lock::read(lock, |_, hold| hold.monitor.outlast_close());
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_wanted(lock: Handle<Lock>) -> bool {
    panic::caught(|| Lock::is_wanted(lock)).unwrap_or(true)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_await_wanted(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        handle::find(lock)?.await_wanted(limit)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_follow_standby(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || handle::find(lock)?.follow_standby())
}

fn request_takeover(
    lock: Handle<Lock>,
    reason: *const c_char,
    within_ms: i64,
) -> Result<Request, Failure> {
    let reason = border::utf8(reason, "reason")?;
    let within = options::time(within_ms, "within_ms", error::BAD_ARGUMENT)?;
    handle::find(lock)?.request_takeover(reason, within)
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
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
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
