//! Requests for several keys.

use std::ffi::c_int;
use std::sync::Arc;

use leasehold::error::ErrorCode;
use leasehold_protocol::limits::{LEASE_CLAIMS_MAX, WANTS_MAX};

use super::call;
use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::options::HoldMode;
use crate::ffi::structs::{ErrorReport, LockOptions, Texts, Want};
use crate::ffi::time::TimeLimit;
use crate::objects::{Call, Lock, Request, Session};

/// See `leasehold_begin_all`.
fn begin_all(
    session: Handle<Session>,
    (wants, count): (*const Want, usize),
    wait_ms: i64,
    options: *const LockOptions,
    is_awaited: bool,
) -> Result<Arc<Lock>, Failure> {
    let wants = border::items(wants, count, "wants", (WANTS_MAX, ErrorCode::TOO_MANY_ITEMS))?;
    let (wait, options) = (TimeLimit::from_ms(wait_ms, "wait_ms")?, border::options(options)?);
    let session = handle::find(session)?;
    session.client.check()?;
    let (mut request, mut first) = (session.single()?.lock_all::<&str>([]), None);
    for want in wants {
        let key = border::text(want.key, "want.key")?;
        first.get_or_insert(key);
        request = match HoldMode::read(want.shared, want.permits, want.limit, "want")? {
            HoldMode::Exclusive => request.and_exclusive(key),
            HoldMode::Shared => request.and_shared(key),
            HoldMode::Permits(permits, limit) => request.and_permits(key, permits, limit),
        };
    }
    if options.check_for_several()? {
        request = request.patient();
    }
    if let Some(wait) = wait.0 {
        request = request.wait(wait);
    }
    if let Some(timeout) = options.progress_timeout()? {
        request = request.progress_timeout(timeout);
    }
    let interest = options.interest(is_awaited)?;
    let request = request.value(options.value()?).lock_delay(options.lock_delay()?);
    session.follow(first.unwrap_or_default(), request.begin(), interest)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_acquire_all(
    session: Handle<Session>,
    wants: *const Want,
    count: usize,
    wait_ms: i64,
    options: *const LockOptions,
    lock: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let acquired = Out::new(lock, "lock")?;
        let lock = begin_all(session, (wants, count), wait_ms, options, true)?;
        acquired.write(lock.await_grant()?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_all(
    session: Handle<Session>,
    wants: *const Want,
    count: usize,
    wait_ms: i64,
    options: *const LockOptions,
    lock: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let begun = Out::new(lock, "lock")?;
        begun.write(Handle::of(begin_all(session, (wants, count), wait_ms, options, false)?.id));
        Ok(())
    })
}

fn acquire_each(
    session: Handle<Session>,
    (keys, count): (Texts, usize),
    wait_ms: i64,
    options: &LockOptions,
) -> Result<Request, Failure> {
    let keys = border::items(keys, count, "keys", (LEASE_CLAIMS_MAX, ErrorCode::TOO_MANY_ITEMS))?;
    let keys: Vec<&[u8]> =
        keys.iter().map(|key| border::text(*key, "a key")).collect::<Result<_, _>>()?;
    let wait = TimeLimit::from_ms(wait_ms, "wait_ms")?;
    let (session, interest) = (handle::find(session)?, options.interest(true)?);
    session.client.check()?;
    if options.progress_timeout()?.is_some() {
        let text = "leasehold_acquire_each has no progress timeout: use leasehold_acquire_all";
        return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
    }
    let mut request = session.single()?.lock_each(keys.iter().copied());
    if options.check_for_several()? {
        request = request.patient();
    }
    if let Some(wait) = wait.0 {
        request = request.wait(wait);
    }
    let request = request.value(options.value()?).lock_delay(options.lock_delay()?);
    Ok(session.acquire_each(&keys, request, interest))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_acquire_each(
    session: Handle<Session>,
    keys: Texts,
    count: usize,
    wait_ms: i64,
    options: *const LockOptions,
    locks: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let acquired = Out::new(locks.cast(), "locks")?;
        let request = acquire_each(session, (keys, count), wait_ms, &border::options(options)?)?;
        acquired.write_all(request.lay_out(TimeLimit(None))?.locks());
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_acquire_each(
    session: Handle<Session>,
    keys: Texts,
    count: usize,
    wait_ms: i64,
    options: *const LockOptions,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    let options = border::options(options);
    let user = options.as_ref().map_or(std::ptr::null_mut(), |options| options.user);
    call::begin(user, call, error, || acquire_each(session, (keys, count), wait_ms, &options?))
}
