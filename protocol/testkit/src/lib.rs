//! Shared by the tests of several crates: an example of every message, plain requests, and hostile
//! mutations.

pub mod hostile;
pub mod plain;
pub mod samples;
