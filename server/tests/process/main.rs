//! The server on the real runtime: its binary and its executors; and the order of its imports.

mod binary;
mod imports;
mod runtime;
mod suites;
