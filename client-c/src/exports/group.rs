//! Partition groups.

use std::ffi::{c_char, c_int};

use leasehold::error::ErrorCode;

use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::options;
use crate::ffi::structs::{ErrorReport, LockOptions};
use crate::ffi::time::TimeLimit;
use crate::objects::{Client, Group};

/// The arguments that describe a worker.
#[derive(Clone, Copy)]
struct Settings {
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
}

/// Without a limit, the worker joins in the background.
fn join(
    client: Handle<Client>,
    Settings { name, partitions, ttl_ms, grace_ms, options }: Settings,
    limit: Option<TimeLimit>,
    group: *mut Handle<Group>,
) -> Result<(), Failure> {
    let (joined, name) = (Out::new(group, "group")?, border::utf8(name, "name")?);
    let options = border::options(options)?;
    let ttl = options::time(ttl_ms, "ttl_ms", ErrorCode::TTL_OUT_OF_RANGE)?;
    let grace = options::time(grace_ms, "grace_ms", ErrorCode::DELAY_OUT_OF_RANGE)?;
    let client = Client::usable(client)?;
    let mut api = client.api.group(name, partitions).ttl(ttl).lock_delay(options.lock_delay()?);
    if !grace.is_zero() {
        api = api.grace(grace);
    }
    if let Some(timeout) = options.progress_timeout()? {
        api = api.progress_timeout(timeout);
    }
    if options::flag(options.independent, "options", "independent")? {
        api = api.independent();
    }
    joined.write(Group::join(&client, name, api, options.user.expose_provenance(), limit)?);
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_join(
    client: Handle<Client>,
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
    timeout_ms: i64,
    group: *mut Handle<Group>,
    error: *mut ErrorReport,
) -> c_int {
    let settings = Settings { name, partitions, ttl_ms, grace_ms, options };
    border::call(error, || {
        join(client, settings, Some(TimeLimit::from_ms(timeout_ms, "timeout_ms")?), group)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_begin_join(
    client: Handle<Client>,
    name: *const c_char,
    partitions: u32,
    ttl_ms: i64,
    grace_ms: i64,
    options: *const LockOptions,
    group: *mut Handle<Group>,
    error: *mut ErrorReport,
) -> c_int {
    let settings = Settings { name, partitions, ttl_ms, grace_ms, options };
    border::call(error, || join(client, settings, None, group))
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_leave(group: Handle<Group>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        let group = handle::find(group)?;
        group.leave();
        group.client.check()
    })
}
