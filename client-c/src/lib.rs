//! `libleasehold`: the C client, on top of the Rust one. `include/leasehold.h` is its manual and
//! the only description of what each function does; here stands how.
//!
//! - Each client has one thread (`leasehold::blocking::Worker`), which runs all tasks. Code of the
//!   calling program runs only inside `leasehold_dispatch`, on the program's own thread.
//! - Handles are numbers. One table (`handle`) says what they stand for; whoever takes an object
//!   out of it ends the object, so two threads never end the same one.
//! - The exported functions stand in the files of their objects, without comments. Their names
//!   begin with `leasehold_`, as no other symbol in a program should.
//! - `unsafe` code is found only where pointers come in or results go out (`border`), and where the
//!   system needs it: the signal mask and the fork handlers.

mod acquire;
mod answer;
mod border;
mod call;
mod change;
mod client;
mod close;
mod error;
mod events;
mod expiry;
mod fork;
mod group;
mod handle;
mod hold;
mod keep_alive;
mod key_reports;
mod lock;
mod metrics;
mod options;
mod panic;
mod queue;
mod read;
mod request;
mod roll_call;
mod session;
mod several;
mod slot;
mod standby;
mod task;
mod wanted;
mod watch;

use std::ffi::{CStr, c_char, c_int};

const VERSION: &CStr =
    match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
        Ok(version) => version,
        Err(_) => panic!("a version has no NUL"),
    };

#[unsafe(no_mangle)]
extern "C" fn leasehold_version() -> *const c_char {
    VERSION.as_ptr()
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_strerror(code: c_int) -> *const c_char {
    panic::caught(|| error::describe(code)).unwrap_or(c"unknown_code").as_ptr()
}
