//! `libleasehold`: the C client, on top of the Rust one. `include/leasehold.h` is its manual and
//! the only description of what each function does; here stands how.
//!
//! - Each client has one thread (`leasehold::blocking::Worker`), which runs all tasks. Code of the
//!   calling program runs only inside `leasehold_dispatch`, on the program's own thread.
//! - Handles are numbers. One table (`ffi::handle`) says what they stand for; whoever takes an object
//!   out of it ends the object, so two threads never end the same one.
//!
//! There are three layers, and each uses only those below it. `tests/library/layers.rs` checks that.
//!
//! | Layer | Has | Never has |
//! |---|---|---|
//! | `exports` | the functions of the header | state |
//! | `objects` | clients, sessions, locks, calls, watches and groups | a raw pointer |
//! | `ffi` | structs, pointers, panics, forks, the table of handles, the queue of events | a kind of object |

#[forbid(unsafe_code)]
mod objects;

mod exports;
mod ffi;
