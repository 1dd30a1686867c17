//! The library over real sockets: against a scripted server, and against real clusters.

mod api;
mod cluster;
mod detached;
mod group;
mod interrupted;
mod min_hold;
mod package;
mod rotation;
mod run;
mod testing;
mod wanted;

use leasehold_harness::runtime::eventually;
