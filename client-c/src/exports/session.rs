//! Sessions and pools.

use std::ffi::{c_int, c_void};
use std::time::Duration;

use leasehold::error::ErrorCode;

use super::call;
use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::structs::ErrorReport;
use crate::objects::{Call, Client, Session};

fn open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
    is_pool: bool,
) -> c_int {
    border::call(error, || {
        let opened = Out::new(session, "session")?;
        let client = Client::usable(client)?;
        let ttl = u64::try_from(ttl_ms).map_err(|_| {
            let text = format!(
                "ttl_ms is {ttl_ms}; it must be 1,000 to 600,000, or from 250 with fast failover"
            );
            Failure::new(ErrorCode::TTL_OUT_OF_RANGE, text)
        })?;
        opened.write(Session::open(&client, Duration::from_millis(ttl), is_pool)?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_session_open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
) -> c_int {
    open(client, ttl_ms, session, error, false)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_pool_open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
) -> c_int {
    open(client, ttl_ms, session, error, true)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_session_close(
    session: Handle<Session>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    call::confirm(timeout_ms, error, || {
        let session = handle::remove(session)?;
        session.client.check()?;
        Ok(session.close())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_session_close(
    session: Handle<Session>,
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
) -> c_int {
    call::begin_ending(session, (user, call), error, |session| session.close())
}
