//! The exported functions. Each checks its arguments, and leaves the work to an object. They have no comments,
//! because the header has those. Their names begin with `leasehold_`, as no other symbol in a program should.

mod acquire;
mod call;
mod change;
mod client;
mod group;
mod lock;
mod metrics;
mod read;
mod session;
mod several;
mod watch;

use std::ffi::{CStr, c_char, c_int};

use crate::ffi::{error, panic};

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
