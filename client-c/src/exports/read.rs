//! The calls that ask the cluster who holds a key, who waits, and what a grant includes.

use std::ffi::{c_char, c_int, c_void};

use leasehold::keys::ListKeys;

use super::call;
use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::options;
use crate::ffi::structs::{ErrorReport, GrantReport, KeyHandler};
use crate::ffi::time::TimeLimit;
use crate::objects::{Call, Client, Lock, Request};

fn get(client: Handle<Client>, key: *const c_char, stale: u32) -> Result<Request, Failure> {
    let (key, client) = (border::text(key, "key")?, Client::usable(client)?);
    Ok(client.get(key, options::flag(stale, "leasehold_get", "stale")?))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_get(
    client: Handle<Client>,
    key: *const c_char,
    stale: u32,
    timeout_ms: i64,
    handler: KeyHandler,
    context: *mut c_void,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let handler = handler.ok_or_else(|| border::null("handler"))?;
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        handler(get(client, key, stale)?.lay_out(limit)?.keys().as_ptr(), context);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_get(
    client: Handle<Client>,
    key: *const c_char,
    stale: u32,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || get(client, key, stale))
}

/// Returns the listing, and the most keys that it may have.
fn listing(
    client: &Client,
    (prefix, after): (*const c_char, *const c_char),
    keys_max: usize,
    stale: u32,
) -> Result<(ListKeys, usize), Failure> {
    let after = if after.is_null() { &[] } else { border::text(after, "after")? };
    let keys_max = if keys_max == 0 { usize::MAX } else { keys_max };
    let list = client.api.list(border::text(prefix, "prefix")?).after(after).limit(keys_max);
    Ok((
        if options::flag(stale, "leasehold_list", "stale")? { list.stale() } else { list },
        keys_max,
    ))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_list(
    client: Handle<Client>,
    prefix: *const c_char,
    after: *const c_char,
    keys_max: usize,
    stale: u32,
    timeout_ms: i64,
    handler: KeyHandler,
    context: *mut c_void,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let handler = handler.ok_or_else(|| border::null("handler"))?;
        let (limit, client) =
            (TimeLimit::from_ms(timeout_ms, "timeout_ms")?, Client::usable(client)?);
        client.list_to(listing(&client, (prefix, after), keys_max, stale)?, limit, |key| {
            handler(key, context);
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_list(
    client: Handle<Client>,
    prefix: *const c_char,
    after: *const c_char,
    keys_max: usize,
    stale: u32,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || {
        let client = Client::usable(client)?;
        Ok(client.list(listing(&client, (prefix, after), keys_max, stale)?.0))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_position(
    lock: Handle<Lock>,
    timeout_ms: i64,
    ahead: *mut u32,
    waiters: *mut u32,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let (ahead, waiters) = (Out::new(ahead, "ahead")?, Out::new(waiters, "waiters")?);
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        let position = handle::find(lock)?.read_position()?.wait(limit)?.facts.position;
        ahead.write(position.0);
        waiters.write(position.1);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_position(
    lock: Handle<Lock>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || handle::find(lock)?.read_position())
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_grant_of(
    lock: Handle<Lock>,
    index: usize,
    timeout_ms: i64,
    grant: *mut GrantReport,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let (grant, limit) =
            (Out::new(grant, "grant")?, TimeLimit::from_ms(timeout_ms, "timeout_ms")?);
        let facts = handle::find(lock)?.read_grant(index)?.wait(limit)?.facts;
        grant.write(*facts.grant.expect("that is what was asked"));
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_grant_of(
    lock: Handle<Lock>,
    index: usize,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin(user, call, error, || handle::find(lock)?.read_grant(index))
}
