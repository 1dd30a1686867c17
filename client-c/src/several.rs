//! The calls for locks of several keys.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold_protocol::limits::{LEASE_CLAIMS_MAX, WANTS_MAX};

use crate::acquire::granted;
use crate::answer::Answer;
use crate::border::{self, ErrorReport, LockOptions, Out, Texts, Want};
use crate::call::{self, Call};
use crate::error::Failure;
use crate::handle::{self, Handle};
use crate::hold::{Owned, Pending, check_refusal};
use crate::lock::{Interest, Lock};
use crate::options::{Limit, Wanted};
use crate::request::Request;
use crate::session::Session;

/// See `leasehold_begin_all`.
fn begin_all(
    session: Handle<Session>,
    (wants, count): (*const Want, usize),
    wait_ms: i64,
    options: *const LockOptions,
    is_awaited: bool,
) -> Result<Arc<Lock>, Failure> {
    let wants = border::items(wants, count, "wants", (WANTS_MAX, ErrorCode::TOO_MANY_ITEMS))?;
    let (wait, options) = (Limit::from_ms(wait_ms, "wait_ms")?, border::options(options)?);
    let session = handle::find(session)?;
    session.client.check()?;
    let (mut request, mut first) = (session.single()?.lock_all::<&str>([]), None);
    for want in wants {
        let key = border::text(want.key, "want.key")?;
        first.get_or_insert(key);
        request = match Wanted::read(want.shared, want.permits, want.limit, "want")? {
            Wanted::Exclusive => request.and_exclusive(key),
            Wanted::Shared => request.and_shared(key),
            Wanted::Permits(permits, limit) => request.and_permits(key, permits, limit),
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
    let interest = Interest::of(&options, is_awaited)?;
    let mut request = request.value(options.value()?).lock_delay(options.lock_delay()?).begin();
    check_refusal(request.refusal())?;
    request.leave_roll_calls();
    let positions = request.queue_positions(Duration::ZERO);
    let pending = Pending::sent(positions, async { request.await.map(Owned::Several) });
    Lock::new(&session.client, first.unwrap_or_default(), interest, pending)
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
        acquired.write(granted(&lock, Limit(None))?);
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
    let wait = Limit::from_ms(wait_ms, "wait_ms")?;
    let (session, interest) = (handle::find(session)?, Interest::of(options, true)?);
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
    let places: BTreeMap<Vec<u8>, usize> = keys.iter().map(|key| key.to_vec()).zip(0..).collect();
    Ok(Request::on_thread(&session.client, async move {
        let mut guards = request.await?;
        guards.sort_by_key(|guard| places.get(guard.key().as_bytes()));
        Ok(Answer { guards: Some((guards, interest)), ..Answer::default() })
    }))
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
        let acquired = Out::new(locks, "locks")?;
        let request = acquire_each(session, (keys, count), wait_ms, &border::options(options)?)?;
        acquired.write_all(&request.lay_out(Limit(None))?.locks);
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
