//! The library over real sockets: against a scripted server, and against real clusters.

// The tests of the command line use it as well.
#[path = "../support/mod.rs"]
mod support;

mod api;
mod cluster;
mod consumer;
mod package;
mod run;
