//! The calls that ask the cluster who holds a key, who waits, and what a grant includes.

use std::ffi::{c_char, c_int, c_void};
use std::ptr;

use leasehold::Token;
use leasehold::error::ErrorCode;
use leasehold::keys::{KeyState, WaiterDetails};
use leasehold::lock::Mode;
use leasehold_protocol::limits::PERMITS_MAX;

use crate::border::{self, ClaimReport, ErrorReport, GrantReport, KeyHandler, KeyReport, Out};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::events::Text;
use crate::handle::{self, Handle};
use crate::hold::{BoxFuture, Owned};
use crate::lock::Lock;
use crate::options::{self, Limit};

/// Texts that the structs of one call of the handler point to.
#[derive(Default)]
struct Pinned(Vec<Text>);

impl Pinned {
    fn add(&mut self, bytes: &[u8]) -> (*const c_char, usize) {
        self.0.push(Text::new(bytes));
        self.0[self.0.len() - 1].parts()
    }

    fn claim(&mut self, label: &str, value: &[u8], mode: Mode) -> ClaimReport {
        let ((label, label_len), (value, value_len)) =
            (self.add(label.as_bytes()), self.add(value));
        ClaimReport {
            token: 0,
            label,
            label_len,
            value,
            value_len,
            since_unix_ms: 0,
            remaining_ms: -1,
            shared: (mode == Mode::SHARED).into(),
            permits: mode.permit_count().unwrap_or(0),
            reserved: [0; 2],
        }
    }
}

fn report(
    read: &KeyState,
    details: &[Option<WaiterDetails>],
    handler: extern "C" fn(*const KeyReport, *mut c_void),
    context: *mut c_void,
) {
    let (info, mut texts) = (&read.info, Pinned::default());
    let holders = info.holders.iter().map(|holder| ClaimReport {
        token: holder.token.0,
        since_unix_ms: holder.since_ms as i64,
        remaining_ms: holder.remaining_ms.map_or(-1, i64::from),
        ..texts.claim(&holder.label, &holder.value, holder.mode)
    });
    let holders: Vec<_> = holders.collect();
    let waiters = info.waiters.iter().enumerate().map(|(index, waiter)| {
        let value = details.get(index).and_then(Option::as_ref).map_or(&[][..], |it| &it.value);
        texts.claim(&waiter.label, value, waiter.mode)
    });
    let waiters: Vec<_> = waiters.collect();
    let first = |all: &[ClaimReport]| all.first().map_or(ptr::null(), |_| all.as_ptr());
    let (key, key_len) = texts.add(info.key.as_bytes());
    let report = KeyReport {
        key,
        key_len,
        holders: first(&holders),
        holders_len: holders.len(),
        waiters: first(&waiters),
        waiters_len: waiters.len(),
        holders_total: info.holders_total,
        waiters_total: info.waiters_total,
        limit: info.limit,
        delays: info.delays_total,
        age_ms: if read.stale { read.age.map_or(-1, |age| age.as_millis() as i64) } else { 0 },
        last_token: info.last_end.as_ref().map_or(0, |end| end.token.0),
        last_code: info.last_end.as_ref().map_or(0, |end| error::of_end(&end.reason).into()),
        shard: read.shard.0,
    };
    handler(&raw const report, context);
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
        let (key, handler) =
            (border::text(key, "key")?, handler.ok_or_else(|| border::null("handler"))?);
        let (limit, client) = (Limit::from_ms(timeout_ms, "timeout_ms")?, Client::usable(client)?);
        let get = client.api.get(key);
        let get = if options::flag(stale, "leasehold_get", "stale")? { get.stale() } else { get };
        let api = client.api.clone();
        let both = async move {
            let read = get.await?;
            let details =
                if read.stale { Vec::new() } else { api.waiter_details(&read.info).await? };
            Ok((read, details))
        };
        let (read, details) = client.ask(limit, both)?;
        report(&read, &details, handler, context);
        Ok(())
    })
}

/// How much of a listing is in memory at a time.
const PAGE_BYTES_MAX: usize = 8 << 20;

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
        let prefix = border::text(prefix, "prefix")?;
        let after = if after.is_null() { &[] } else { border::text(after, "after")? };
        let handler = handler.ok_or_else(|| border::null("handler"))?;
        let (limit, client) = (Limit::from_ms(timeout_ms, "timeout_ms")?, Client::usable(client)?);
        let mut keys_left = if keys_max == 0 { usize::MAX } else { keys_max };
        let is_stale = options::flag(stale, "leasehold_list", "stale")?;
        let mut after = after.to_vec();
        loop {
            let list =
                client.api.list(prefix).after(after).limit(keys_left).max_bytes(PAGE_BYTES_MAX);
            let list = if is_stale { list.stale() } else { list };
            let mut page = client.ask(limit, list.into_future())?;
            for read in &page.keys {
                report(read, &[], handler, context);
            }
            keys_left -= page.keys.len();
            match page.keys.pop() {
                Some(last) if page.more && keys_left > 0 => after = last.info.key.into_bytes(),
                _ => return Ok(()),
            }
        }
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
        let (limit, lock) = (Limit::from_ms(timeout_ms, "timeout_ms")?, handle::find(lock)?);
        lock.client.check()?;
        let position = lock.position().map(|read| lock.client.ask(limit, read)).transpose()?;
        let position = position.flatten().ok_or_else(|| {
            Failure::new(ErrorCode::NOT_QUEUED, "the request is not in a queue of the cluster")
        })?;
        ahead.write(position.ahead);
        waiters.write(position.waiters_total);
        Ok(())
    })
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

#[unsafe(no_mangle)]
extern "C" fn leasehold_grant_of(
    lock: Handle<Lock>,
    index: usize,
    timeout_ms: i64,
    grant: *mut GrantReport,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let grant = Out::new(grant, "grant")?;
        let (limit, lock) = (Limit::from_ms(timeout_ms, "timeout_ms")?, handle::find(lock)?);
        let read = lock.with_owned(|owned| read_grant(owned, index))?;
        let (Token(token), Token(floor), taken) = lock.client.ask(limit, read)?;
        let mut slots = [0; PERMITS_MAX as usize];
        slots.iter_mut().zip(&taken).for_each(|(slot, taken)| *slot = *taken as u16);
        grant.write(GrantReport { token, floor, slots_len: taken.len(), slots });
        Ok(())
    })
}
