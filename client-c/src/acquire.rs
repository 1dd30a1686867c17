//! The calls for locks: how they are asked for, read and given back.

use std::ffi::{c_char, c_int, c_void};
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;

use crate::border::{self, ErrorReport, LockOptions, Out};
use crate::call::{self, Call};
use crate::error::Failure;
use crate::handle::{self, Handle};
use crate::hold::{Hold, Owned, Pending, check_refusal};
use crate::lock::{Interest, Lock};
use crate::options::{self, Limit};
use crate::session::Session;
use crate::{close, panic};

/// See `leasehold_begin`.
fn begin(
    session: Handle<Session>,
    key: *const c_char,
    wait_ms: i64,
    options: *const LockOptions,
    is_awaited: bool,
) -> Result<Arc<Lock>, Failure> {
    let key = border::text(key, "key")?;
    let wait = Limit::from_ms(wait_ms, "wait_ms")?;
    let options = border::options(options)?;
    let session = handle::find(session)?;
    let client = &session.client;
    client.check()?;
    let interest = Interest::of(&options, is_awaited)?;
    let mut request = options::apply(session.api.lock(key), &options, wait)?.begin();
    check_refusal(request.refusal())?;
    request.leave_roll_calls();
    let positions = request.queue_positions(Duration::ZERO);
    let pending = Pending::sent(positions, async { request.await.map(Owned::One) });
    Lock::new(client, key, interest, pending)
}

/// Waits for a request whose handle the program does not know yet. After a failure nothing is left.
pub(crate) fn granted(lock: &Arc<Lock>, limit: Limit) -> Result<Handle<Lock>, Failure> {
    // It may have been granted and lost again.
    lock.wait(limit).inspect_err(|_| discard(lock))?;
    Ok(Handle::of(lock.id))
}

/// Releases a lock without waiting, unless that was done before.
pub(crate) fn discard(lock: &Lock) {
    let _ = handle::remove(Handle::of(lock.id)).map(|lock: Arc<Lock>| lock.release(Limit::NOW));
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
        acquired.write(granted(&begin(session, key, wait_ms, options, true)?, Limit(None))?);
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

#[unsafe(no_mangle)]
extern "C" fn leasehold_await(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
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
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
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
    let _ = panic::caught(|| released.map(|lock| close::note_release(&lock, Limit::NOW)));
    code
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_abandon(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || handle::remove(lock)?.release_by(Owned::abandon))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_note_failure(lock: Handle<Lock>, is_certain: bool) {
    read(
        lock,
        |_, hold| {
            if is_certain { hold.monitor.note_failure() } else { hold.monitor.note_drop() }
        },
    );
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_restart(lock: Handle<Lock>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        if handle::find(lock)?.hold().is_none_or(|hold| hold.partition.is_none()) {
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, "the lock is not a partition"));
        }
        handle::remove(lock)?.release_by(Owned::restart)
    })
}

/// Reads a granted lock without waiting for anything; 0 if there is none. A program that looks at its request is alive.
pub(crate) fn read<T: Default>(lock: Handle<Lock>, read: impl FnOnce(&Lock, &Hold) -> T) -> T {
    let look = |lock: &Lock| {
        let Some(hold) = lock.hold() else {
            lock.answer_roll_call();
            return None;
        };
        Some(read(lock, hold))
    };
    let value = panic::caught(|| handle::peek(lock, look));
    value.ok().flatten().flatten().unwrap_or_default()
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_remaining_ns(lock: Handle<Lock>) -> i64 {
    read(lock, |lock, hold| {
        let remaining = hold.remaining().as_nanos() as i64;
        if lock.client.is_broken() { 0 } else { remaining }
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_progress(lock: Handle<Lock>) {
    read(lock, |_, hold| hold.monitor.progress());
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_token(lock: Handle<Lock>) -> u64 {
    read(lock, |_, hold| {
        hold.monitor.note_user();
        hold.monitor.token().0
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_floor(lock: Handle<Lock>) -> u64 {
    read(lock, |_, hold| hold.monitor.floor().0)
}
