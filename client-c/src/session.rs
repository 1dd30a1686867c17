//! `Session`: what locks are held under.

use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;

use crate::border::{self, ErrorReport, Out};
use crate::call::{self, Call};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::{self, Handle};
use crate::request::{self, Request};

/// See the module.
pub(crate) struct Session {
    pub(crate) client: Arc<Client>,
    pub(crate) api: leasehold::Session,
    is_pool: bool,
}

impl Session {
    /// Returns the session, for requests of several keys.
    pub(crate) fn single(&self) -> Result<&leasehold::Session, Failure> {
        if self.is_pool {
            let text = "a pool takes only requests for one key: use a session";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        Ok(&self.api)
    }

    fn close(&self) -> Request {
        Request::on_thread(&self.client, self.api.clone().close_from_thread())
    }
}

fn open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
    is_pool: bool,
) -> c_int {
    border::call(error, || {
        let opened = Out::new(session, "session")?;
        let client = handle::find(client)?;
        client.check()?;
        let ttl = u64::try_from(ttl_ms).map_err(|_| {
            let text = format!(
                "ttl_ms is {ttl_ms}; it must be 1,000 to 600,000, or from 250 with fast failover"
            );
            Failure::new(ErrorCode::TTL_OUT_OF_RANGE, text)
        })?;
        let ttl = Duration::from_millis(ttl);
        let api = if is_pool { client.api.pool(ttl) } else { client.api.session(ttl) };
        let api = api.map_err(|error| error::from_api(&error))?;
        let mut id = 0;
        client.adopt(|own| {
            id = own;
            Session { client: Arc::clone(&client), api, is_pool }
        })?;
        opened.write(Handle::of(id));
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
    request::confirm(timeout_ms, error, || {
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
