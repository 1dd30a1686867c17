//! Shared by the tests of several crates: an example of every message, plain requests, hostile
//! mutations, and a counting allocator.

pub mod allocations;
pub mod hostile;
pub mod plain;
pub mod samples;
