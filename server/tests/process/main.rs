//! The server on the real runtime: its binary, its executors, and Raft over TCP.

mod binary;
mod imports;
mod raft;
mod runtime;
mod suites;
