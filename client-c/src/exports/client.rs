//! Clients and their events.

use std::ffi::{c_char, c_int, c_void};
use std::time::Duration;

use leasehold::Config;

use crate::ffi::border::{self, Out};
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle};
use crate::ffi::structs::{ErrorReport, Handler, Texts};
use crate::ffi::time::TimeLimit;
use crate::ffi::{options, panic};
use crate::objects::{self, Client};

/// More than there are settings.
const SETTINGS_MAX: usize = 64;
const KEEP_ALIVE_MS_MIN: u32 = 100;

fn open(
    (settings, count): (Texts, usize),
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
    configure: impl FnOnce(&[&str]) -> Result<Config, Failure>,
) -> c_int {
    border::call(error, || {
        let opened = Out::new(client, "client")?;
        let settings =
            border::items(settings, count, "settings", (SETTINGS_MAX, error::BAD_ARGUMENT))?;
        let settings = settings.iter().map(|setting| border::utf8(*setting, "a setting"));
        let settings: Vec<&str> = settings.collect::<Result<_, _>>()?;
        opened.write(Client::open(
            configure(&settings)?,
            TimeLimit::from_ms(timeout_ms, "timeout_ms")?,
        )?);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_open(
    address: *const c_char,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    leasehold_open_with(address, std::ptr::null(), 0, timeout_ms, client, error)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_open_with(
    address: *const c_char,
    settings: Texts,
    count: usize,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    open((settings, count), timeout_ms, client, error, |settings| {
        Config::new(options::address(address)?)
            .and_then(|it| it.with_options(settings.iter().copied()))
            .map_err(|error| error::from_api(&error))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_open_env(
    address: *const c_char,
    settings: Texts,
    count: usize,
    timeout_ms: i64,
    client: *mut Handle<Client>,
    error: *mut ErrorReport,
) -> c_int {
    open((settings, count), timeout_ms, client, error, |settings| {
        let address = (!address.is_null()).then(|| options::address(address)).transpose()?;
        Config::from_env_with(address, settings).map_err(|error| error::from_api(&error))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_fd(client: Handle<Client>) -> c_int {
    let fd = panic::caught(|| handle::find(client).ok()?.fd());
    fd.ok().flatten().unwrap_or(-1)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_shares_cpu(client: Handle<Client>) -> bool {
    panic::caught(|| handle::find(client).is_ok_and(|it| it.api.shares_cpu())).unwrap_or(false)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_place_thread(client: Handle<Client>) {
    let _ = panic::caught(|| handle::find(client).map(|client| client.api.place_thread()));
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_close(
    client: Handle<Client>,
    timeout_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        objects::close(&handle::remove(client)?, limit)
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_dispatch(
    client: Handle<Client>,
    timeout_ms: i64,
    handler: Handler,
    context: *mut c_void,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = TimeLimit::from_ms(timeout_ms, "timeout_ms")?;
        let handler = handler.ok_or_else(|| border::null("handler"))?;
        objects::dispatch(client, limit, |event, source, user| {
            handler(&event.report(source, user), context);
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_keep_alive(
    client: Handle<Client>,
    for_ms: i64,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let Some(ms) = u32::try_from(for_ms).ok().filter(|ms| *ms >= KEEP_ALIVE_MS_MIN) else {
            let text =
                format!("for_ms is {for_ms}; it must be {KEEP_ALIVE_MS_MIN} to {}", u32::MAX);
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        };
        Client::usable(client).map(|client| client.keep_alive_for(Duration::from_millis(ms.into())))
    })
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_test_fault(client: Handle<Client>, error: *mut ErrorReport) -> c_int {
    border::call(error, || Client::usable(client).map(|client| client.provoke_fault()))
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;
    use std::ptr::{null, null_mut};

    use super::*;
    use crate::ffi::structs::EventReport;

    extern "C" fn ignore(_: *const EventReport, _: *mut c_void) {}

    #[test]
    fn a_poll_that_finds_no_events_takes_no_lock() {
        let server = leasehold_fake::TestServer::start();
        let (address, mut handle) = (CString::new(server.endpoint()).unwrap(), Handle::of(0));
        let open = leasehold_open_with;
        assert_eq!(open(address.as_ptr(), null(), 0, -1, &raw mut handle, null_mut()), 0);
        let client = handle::find(handle).unwrap();
        let _queue = client.events.block();
        let (sender, code) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            sender.send(leasehold_dispatch(handle, 0, Some(ignore), null_mut(), null_mut()))
        });
        assert_eq!(code.recv_timeout(Duration::from_secs(30)), Ok(0));
    }
}
