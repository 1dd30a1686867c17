//! The calls that ask the cluster who holds a key, who waits, and what a grant includes.

use std::ffi::{c_char, c_int, c_void};
use std::ops::ControlFlow;

use leasehold::Token;
use leasehold::error::ErrorCode;
use leasehold::keys::ListKeys;
use leasehold_protocol::limits::PERMITS_MAX;

use crate::answer::Answer;
use crate::border::{self, ErrorReport, GrantReport, KeyHandler, Out};
use crate::call::{self, Call};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::{self, Handle};
use crate::hold::{BoxFuture, Owned};
use crate::key_reports::KeyReports;
use crate::lock::Lock;
use crate::options::{self, Limit};
use crate::request::Request;

fn get(client: Handle<Client>, key: *const c_char, stale: u32) -> Result<Request, Failure> {
    let (key, client) = (border::text(key, "key")?, Client::usable(client)?);
    let (get, api) = (client.api.get(key), client.api.clone());
    let get = if options::flag(stale, "leasehold_get", "stale")? { get.stale() } else { get };
    Ok(Request::new(&client, async move {
        let read = get.await?;
        let details = if read.stale { Vec::new() } else { api.waiter_details(&read.info).await? };
        let mut keys = KeyReports::default();
        keys.add(&read, &details);
        Ok(Answer { keys, ..Answer::default() })
    }))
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
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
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

/// How much of a listing is in memory at a time, if a handler takes its keys.
const PAGE_BYTES_MAX: usize = 8 << 20;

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

async fn list(listing: ListKeys) -> Result<Answer, leasehold::Error> {
    let mut keys = KeyReports::default();
    let add = |read| {
        keys.add(&read, &[]);
        ControlFlow::Continue(())
    };
    let more = listing.for_each(add).await?;
    Ok(Answer { keys, more, ..Answer::default() })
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
        let (limit, client) = (Limit::from_ms(timeout_ms, "timeout_ms")?, Client::usable(client)?);
        let (mut rest, mut keys_left) = listing(&client, (prefix, after), keys_max, stale)?;
        loop {
            let page =
                Request::new(&client, list(rest.clone().max_bytes(PAGE_BYTES_MAX))).wait(limit)?;
            keys_left -= page.keys.keys.len();
            let goes_on = page.more && keys_left > 0;
            let last = if goes_on { page.keys.last_key().map(<[u8]>::to_vec) } else { None };
            for key in page.lay_out(&client)?.keys() {
                handler(key, context);
            }
            let Some(last) = last else { return Ok(()) };
            rest = rest.after(last).limit(keys_left);
        }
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
        Ok(Request::new(&client, list(listing(&client, (prefix, after), keys_max, stale)?.0)))
    })
}

fn position(lock: Handle<Lock>) -> Result<Request, Failure> {
    let lock = handle::find(lock)?;
    lock.client.check()?;
    let read = lock.position();
    Ok(Request::new(&lock.client, async {
        let position = if let Some(read) = read { read.await? } else { None };
        let text = "the request is not in a queue of the cluster";
        let position =
            position.ok_or_else(|| leasehold::Error::new(ErrorCode::NOT_QUEUED, text))?;
        Ok(Answer { position: (position.ahead, position.waiters_total), ..Answer::default() })
    }))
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
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        let position = position(lock)?.wait(limit)?.position;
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
    call::begin(user, call, error, || position(lock))
}

/// Token, floor and slots of one key.
type Granted = (Token, Token, Vec<u32>);

fn read_grant(
    owned: &Owned,
    index: usize,
) -> Result<BoxFuture<Result<Granted, leasehold::Error>>, Failure> {
    let monitor = owned.hold().monitor;
    let (token, floor) = (monitor.token(), monitor.floor());
    Ok(match owned {
        Owned::Several(guard) if index < guard.holds().len() => {
            let (token, floors, slots) = (guard.holds()[index].1, guard.floors(), guard.slots());
            Box::pin(
                async move { Ok((token, floors.await?[index], slots.await?.swap_remove(index))) },
            )
        }
        Owned::One(guard) if index == 0 => {
            let slots = guard.slots();
            Box::pin(async move { Ok((token, floor, slots.await?)) })
        }
        Owned::Partition(_) if index == 0 => {
            Box::pin(async move { Ok((token, floor, Vec::new())) })
        }
        _ => {
            let text = format!("index is {index}; the lock has no such key");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
    })
}

fn grant_of(lock: Handle<Lock>, index: usize) -> Result<Request, Failure> {
    let lock = handle::find(lock)?;
    let read = lock.with_owned(|owned| read_grant(owned, index))?;
    Ok(Request::new(&lock.client, async {
        let (Token(token), Token(floor), taken) = read.await?;
        let mut slots = [0; PERMITS_MAX as usize];
        slots.iter_mut().zip(&taken).for_each(|(slot, taken)| *slot = *taken as u16);
        let grant = Some(Box::new(GrantReport { token, floor, slots_len: taken.len(), slots }));
        Ok(Answer { grant, ..Answer::default() })
    }))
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
        let (grant, limit) = (Out::new(grant, "grant")?, Limit::from_ms(timeout_ms, "timeout_ms")?);
        grant.write(*grant_of(lock, index)?.wait(limit)?.grant.expect("that is what was asked"));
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
    call::begin(user, call, error, || grant_of(lock, index))
}
