//! The wire protocol: frames, connections, pinned bytes, its documentation and hostile input.

// Tests of other crates use these two as well.
#[path = "../common/mod.rs"]
mod common;
#[path = "../hostile_support/mod.rs"]
mod hostile_support;

mod conn;
mod docs;
mod frames;
mod golden;
mod hostile;
mod hostile_peers;
mod news;
mod operator;
