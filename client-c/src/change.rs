//! The calls that change a lock while it is held, or who holds it.

use std::ffi::{c_char, c_int, c_void};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::Handover;
use leasehold::{Error, Guard, Token};
use leasehold_protocol::limits::VALUE_LEN_MAX;

use crate::acquire::granted;
use crate::border::{self, ErrorReport, Out};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::{self, Handle};
use crate::hold::{BoxFuture, Owned, Pending};
use crate::lock::{Interest, Lock};
use crate::options::{self, Limit};

/// `LEASEHOLD_HANDOVER_SIZE`
const HANDOVER_SIZE: usize = 1280;

/// Sends a change of a lock of one key, and waits for its confirmation.
fn change<T: 'static>(
    lock: Handle<Lock>,
    timeout_ms: i64,
    send: impl FnOnce(&Guard) -> BoxFuture<Result<T, Error>>,
) -> Result<(), Failure> {
    let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
    let lock = handle::find(lock)?;
    let sent = lock.with_owned(|owned| owned.one().map(send))?;
    lock.client.wait(limit, async { sent.await.map(drop) })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_set_value(
    lock: Handle<Lock>,
    value: *const c_void,
    value_len: usize,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let size = (VALUE_LEN_MAX, ErrorCode::VALUE_TOO_LARGE);
        let value = border::bytes(value, value_len, "value", size)?.to_vec();
        change(lock, timeout_ms, |guard| Box::pin(guard.set_value(value)))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_upgrade(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || change(lock, timeout_ms, |guard| Box::pin(guard.upgrade())))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_downgrade(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || change(lock, timeout_ms, |guard| Box::pin(guard.downgrade())))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_renew(
    lock: Handle<Lock>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || change(lock, timeout_ms, |guard| Box::pin(guard.renew())))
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
        let taken = Out::new(lock, "lock")?;
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        let handover = border::utf8(text, "text")?.parse::<Handover>();
        let handover = handover.map_err(|error| error::from_api(&error))?;
        let client = Client::usable(client)?;
        let (api, key) = (client.api.clone(), handover.key().to_owned());
        // If the limit passes, the hold stays with the text: it is not released.
        let guard = client.ask(Limit(None), async move {
            let taking =
                tokio::time::timeout(limit.0.unwrap_or(Duration::MAX), api.take_over(&handover));
            taking.await.unwrap_or_else(|_| Err(ErrorCode::DEADLINE.into()))
        })?;
        let user = user.expose_provenance();
        let interest = Interest { user, release_requests: false, is_awaited: true };
        let lock =
            Lock::new(&client, key.as_bytes(), interest, Pending::granted(Owned::One(guard)))?;
        taken.write(granted(&lock, Limit(None))?);
        Ok(())
    })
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
    border::call(error, || {
        let key = border::text(key, "key")?.to_vec();
        let reason = border::utf8(reason, "reason")?.to_owned();
        let within = options::time(within_ms, "within_ms", error::BAD_ARGUMENT)?;
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        let client = Client::usable(client)?;
        let api = client.api.clone();
        client.wait(
            limit,
            async move { api.request_release(key, Token(token), &reason, within).await },
        )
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
    border::call(error, || {
        let (key, to) = (border::text(key, "key")?.to_vec(), border::utf8(successor, "successor")?);
        let (to, reason) = (to.to_owned(), border::utf8(reason, "reason")?.to_owned());
        let within = options::time(within_ms, "within_ms", error::BAD_ARGUMENT)?;
        let (limit, client) = (Limit::from_ms(timeout_ms, "timeout_ms")?, Client::usable(client)?);
        let api = client.api.clone();
        client.wait(limit, async move {
            api.request_release_to(key, Token(token), &to, &reason, within).await
        })
    })
}
