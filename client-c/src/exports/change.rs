//! The calls that change a lock while it is held, or who holds it.

use std::ffi::{c_char, c_int, c_void};

use leasehold::Token;
use leasehold::error::ErrorCode;
use leasehold::lock::Handover;
use leasehold_protocol::limits::VALUE_LEN_MAX;

use super::call;
use crate::ffi::border::{self, Out};
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle};
use crate::ffi::options;
use crate::ffi::structs::ErrorReport;
use crate::ffi::time::TimeLimit;
use crate::objects::{Call, Client, Lock, Request};

/// `LEASEHOLD_HANDOVER_SIZE`
const HANDOVER_SIZE: usize = 1280;

fn set_value(lock: Handle<Lock>, value: *const c_void, len: usize) -> Result<Request, Failure> {
    let value =
        border::bytes(value, len, "value", (VALUE_LEN_MAX, ErrorCode::VALUE_TOO_LARGE))?.to_vec();
    handle::find(lock)?.change(|guard| Box::pin(guard.set_value(value)))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_set_value(
    lock: Handle<Lock>,
    value: *const c_void,
    value_len: usize,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || set_value(lock, value, value_len))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_set_value(
    lock: Handle<Lock>,
    value: *const c_void,
    value_len: usize,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || set_value(lock, value, value_len))
}

fn upgrade(lock: Handle<Lock>) -> Result<Request, Failure> {
    handle::find(lock)?.change(|guard| Box::pin(guard.upgrade()))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_upgrade(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || upgrade(lock))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_upgrade(
    lock: Handle<Lock>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || upgrade(lock))
}

fn downgrade(lock: Handle<Lock>) -> Result<Request, Failure> {
    handle::find(lock)?.change(|guard| Box::pin(guard.downgrade()))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_downgrade(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || downgrade(lock))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_downgrade(
    lock: Handle<Lock>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || downgrade(lock))
}

fn renew(lock: Handle<Lock>) -> Result<Request, Failure> {
    handle::find(lock)?.change(|guard| Box::pin(guard.renew()))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_renew(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || renew(lock))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_renew(
    lock: Handle<Lock>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || renew(lock))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_hand_over(
    lock: Handle<Lock>,
    text: *mut c_char,
    size: usize,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let written = Out::new(text.cast::<u8>(), "text")?;
        if size < HANDOVER_SIZE {
            let text = format!("size is {size}; it must be at least {HANDOVER_SIZE}");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
        let text = handle::find(lock)?.hand_over()?.to_text() + "\0";
        assert!(text.len() <= HANDOVER_SIZE, "the longest key fits");
        written.write_all(text.as_bytes());
        Ok(())
    })
}

fn take_over(
    client: Handle<Client>,
    text: *const c_char,
    user: *mut c_void,
    limit: TimeLimit,
) -> Result<Request, Failure> {
    let handover = border::utf8(text, "text")?.parse::<Handover>();
    let handover = handover.map_err(|error| error::from_api(&error))?;
    Ok(Client::usable(client)?.take_over(handover, user.expose_provenance(), limit))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_take_over(
    client: Handle<Client>,
    text: *const c_char,
    user: *mut c_void,
    timeout_ms: i64,
    lock: *mut Handle<Lock>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let taken = Out::new(lock.cast(), "lock")?;
        let request = take_over(client, text, user, TimeLimit::from_ms(timeout_ms, "timeout_ms")?)?;
        taken.write_all(request.lay_out(TimeLimit(None))?.locks());
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_take_over(
    client: Handle<Client>,
    text: *const c_char,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || take_over(client, text, user, TimeLimit(None)))
}

fn request_release(
    client: Handle<Client>,
    (key, token): (*const c_char, u64),
    successor: Option<*const c_char>,
    reason: *const c_char,
    within_ms: i64,
) -> Result<Request, Failure> {
    let (key, token) = (border::text(key, "key")?.to_vec(), Token(token));
    let to = successor.map(|text| border::utf8(text, "successor")).transpose()?.map(str::to_owned);
    let reason = border::utf8(reason, "reason")?.to_owned();
    let within = options::time(within_ms, "within_ms", error::BAD_ARGUMENT)?;
    Ok(Client::usable(client)?.request_release((key, token), to, reason, within))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_request_release(
    client: Handle<Client>,
    key: *const c_char,
    token: u64,
    reason: *const c_char,
    within_ms: i64,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || {
        request_release(client, (key, token), None, reason, within_ms)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_request_release(
    client: Handle<Client>,
    key: *const c_char,
    token: u64,
    reason: *const c_char,
    within_ms: i64,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || {
        request_release(client, (key, token), None, reason, within_ms)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_request_release_to(
    client: Handle<Client>,
    key: *const c_char,
    token: u64,
    successor: *const c_char,
    reason: *const c_char,
    within_ms: i64,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || {
        request_release(client, (key, token), Some(successor), reason, within_ms)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_request_release_to(
    client: Handle<Client>,
    key: *const c_char,
    token: u64,
    successor: *const c_char,
    reason: *const c_char,
    within_ms: i64,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || {
        request_release(client, (key, token), Some(successor), reason, within_ms)
    })
}
