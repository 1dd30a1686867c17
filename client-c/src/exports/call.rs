//! The two forms of each request: one waits for it, and the other makes it a `Call`.

use std::ffi::{c_int, c_void};
use std::sync::Arc;

use crate::ffi::border::{self, Out};
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle, Kind};
use crate::ffi::layout::Layout;
use crate::ffi::structs::{AnswerReport, ErrorReport};
use crate::ffi::time::TimeLimit;
use crate::objects::{Call, Client, Request};

/// Runs an exported function that waits for a request's confirmation.
pub(super) fn confirm(
    timeout_ms: i64,
    error: *mut ErrorReport,
    request: impl FnOnce() -> Result<Request, Failure>,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        request()?.confirm(limit)
    })
}

/// Runs an exported function that begins a request.
pub(super) fn begin(
    user: *mut c_void,
    call: *mut Handle<Call>,
    error: *mut ErrorReport,
    request: impl FnOnce() -> Result<Request, Failure>,
) -> c_int {
    border::call(error, || {
        Out::new(call, "call")?.write(Call::begin(user.expose_provenance(), request()?)?);
        Ok(())
    })
}

/// Like `begin`, for a request that ends an object.
pub(super) fn begin_ending<T: Kind + AsRef<Arc<Client>>>(
    object: Handle<T>,
    (user, call): (*mut c_void, *mut Handle<Call>),
    error: *mut ErrorReport,
    request: impl FnOnce(Arc<T>) -> Request,
) -> c_int {
    border::call(error, || {
        Out::new(call, "call")?.write(Call::begin_ending(
            user.expose_provenance(),
            object,
            request,
        )?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_await_call(
    call: Handle<Call>,
    timeout_ms: i64,
    answer: *mut *const AnswerReport,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        let lend = Out::optional(answer).map(|out| |layout: &Layout| out.write(layout.report()));
        handle::find(call)?.take(limit, lend)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_call_end(call: Handle<Call>, error: *mut ErrorReport) -> c_int {
    border::call(error, || {
        handle::remove(call)?.end();
        Ok(())
    })
}
