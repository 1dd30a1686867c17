//! Watches and observers.

use std::ffi::{c_char, c_int, c_void};

use leasehold::error::ErrorCode;
use leasehold::watch::{Cursor, WatchFrom, WatchTarget};
use leasehold_protocol::limits::CURSOR_LEN_MAX;

use crate::ffi::border::{self, Out};
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle};
use crate::ffi::structs::ErrorReport;
use crate::objects::{Client, Watch};

#[unsafe(no_mangle)]
extern "C" fn leasehold_observe(
    client: Handle<Client>,
    key: *const c_char,
    user: *mut c_void,
    watch: *mut Handle<Watch>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let begun = Out::new(watch, "watch")?;
        let key = border::text(key, "key")?;
        begun.write(Watch::of_leader(&Client::usable(client)?, key, user.expose_provenance())?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_watch_prefix(
    client: Handle<Client>,
    prefix: *const c_char,
    cursor: *const c_void,
    cursor_len: usize,
    user: *mut c_void,
    watch: *mut Handle<Watch>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let begun = Out::new(watch, "watch")?;
        let target = WatchTarget::prefix(border::text(prefix, "prefix")?);
        begun.write(watch_keys(client, target, (cursor, cursor_len), user)?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_watch_key(
    client: Handle<Client>,
    key: *const c_char,
    cursor: *const c_void,
    cursor_len: usize,
    user: *mut c_void,
    watch: *mut Handle<Watch>,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let begun = Out::new(watch, "watch")?;
        let target = WatchTarget::key(border::text(key, "key")?);
        begun.write(watch_keys(client, target, (cursor, cursor_len), user)?);
        Ok(())
    })
}

fn watch_keys(
    client: Handle<Client>,
    target: WatchTarget,
    (cursor, cursor_len): (*const c_void, usize),
    user: *mut c_void,
) -> Result<Handle<Watch>, Failure> {
    let size = (CURSOR_LEN_MAX, ErrorCode::CURSOR_MALFORMED);
    let from = match border::bytes(cursor, cursor_len, "cursor", size)? {
        [] => WatchFrom::State,
        cursor => {
            WatchFrom::Cursor(Cursor::from_bytes(cursor).map_err(|error| error::from_api(&error))?)
        }
    };
    Watch::of_keys(&Client::usable(client)?, target, from, user.expose_provenance())
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_watch_end(watch: Handle<Watch>, error: *mut ErrorReport) -> c_int {
    border::call(error, || handle::remove(watch)?.end())
}
