//! Short tests of real clusters, which need neither root nor other programs. Part of `make test`.

mod access;
mod bad_input;
mod blocking;
mod cores;
mod demo;
mod documents;
mod input;
mod io;
mod modes;
mod names;
mod probe;
mod restart;
mod snapshot;
