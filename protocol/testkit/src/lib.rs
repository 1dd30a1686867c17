//! Shared by the tests of several crates: an example of every message, and hostile mutations.

pub mod hostile;
pub mod samples;
