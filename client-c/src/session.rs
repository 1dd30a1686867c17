//! `Session`: what locks are held under.

use std::ffi::c_int;
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;

use crate::border::{self, ErrorReport, Out};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::{self, Handle, Object};
use crate::options::Limit;
use crate::pool::Pool;

/// See the module.
pub(crate) struct Session {
    pub(crate) client: Arc<Client>,
    pub(crate) kind: Kind,
}

pub(crate) enum Kind {
    Single(leasehold::Session),
    Pool(Arc<Pool>),
}

impl Session {
    /// Returns the session, for requests of several keys.
    pub(crate) fn single(&self) -> Result<&leasehold::Session, Failure> {
        let Kind::Single(session) = &self.kind else {
            let text = "a pool takes only requests for one key: use a session";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        };
        Ok(session)
    }
}

/// Has a client's pools close their idle sessions, so that a quota has room for a group's session.
pub(crate) fn make_room(client: &Client) {
    for object in handle::all_of(client) {
        if let Object::Session(session) = object
            && let Kind::Pool(pool) = &session.kind
        {
            pool.make_room();
        }
    }
}

/// `kind` gets a new session and its TTL.
fn open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
    kind: fn(&Client, leasehold::Session, Duration) -> Kind,
) -> c_int {
    border::call(error, || {
        let opened = Out::new(session, "session")?;
        let client = handle::find(client)?;
        client.check()?;
        let ttl = u64::try_from(ttl_ms).map_err(|_| {
            let text = format!("ttl_ms is {ttl_ms}; it must be 1,000 to 600,000");
            Failure::new(ErrorCode::TTL_OUT_OF_RANGE, text)
        })?;
        let ttl = Duration::from_millis(ttl);
        let api = client.api.session(ttl).map_err(|error| error::from_api(&error))?;
        let kind = kind(&client, api, ttl);
        let mut id = 0;
        client.adopt(|own| {
            id = own;
            Session { client: Arc::clone(&client), kind }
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
    open(client, ttl_ms, session, error, |_, session, _| Kind::Single(session))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_pool_open(
    client: Handle<Client>,
    ttl_ms: i64,
    session: *mut Handle<Session>,
    error: *mut ErrorReport,
) -> c_int {
    open(client, ttl_ms, session, error, |client, first, ttl| {
        Kind::Pool(Pool::new(client, first, ttl))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_session_close(
    session: Handle<Session>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        let session = handle::remove(session)?;
        session.client.check()?;
        match &session.kind {
            Kind::Single(api) => session.client.wait(limit, api.clone().close()),
            Kind::Pool(pool) => session.client.wait(limit, pool.close()),
        }
    })
}
