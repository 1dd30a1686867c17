//! Requests for the lock of one key.

use std::ffi::{c_char, c_int};
use std::sync::Arc;

use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::options;
use crate::ffi::structs::{ErrorReport, LockOptions};
use crate::ffi::time::TimeLimit;
use crate::objects::{Lock, Session};

/// See `leasehold_begin`.
fn begin(
    session: Handle<Session>,
    key: *const c_char,
    wait_ms: i64,
    options: *const LockOptions,
    is_awaited: bool,
) -> Result<Arc<Lock>, Failure> {
    let key = border::text(key, "key")?;
    let wait = TimeLimit::from_ms(wait_ms, "wait_ms")?;
    let options = border::options(options)?;
    let session = handle::find(session)?;
    session.client.check()?;
    let interest = options.interest(is_awaited)?;
    session.follow(
        key,
        options::apply(session.api.lock(key), &options, wait)?.begin().into(),
        interest,
    )
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_acquire(
    session: Handle<Session>,
    key: *const c_char,
    wait_ms: i64,
    options: *const LockOptions,
    lock: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let acquired = Out::new(lock, "lock")?;
        acquired.write(begin(session, key, wait_ms, options, true)?.await_grant()?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin(
    session: Handle<Session>,
    key: *const c_char,
    wait_ms: i64,
    options: *const LockOptions,
    lock: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let begun = Out::new(lock, "lock")?;
        begun.write(Handle::of(begin(session, key, wait_ms, options, false)?.id));
        Ok(())
    })
}
