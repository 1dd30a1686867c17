//! The library over real sockets: against a scripted server, and against real clusters.

mod api;
mod blocked;
mod byte_order;
mod cluster;
mod detached;
mod ending;
mod executors;
mod failures;
mod group;
mod hot_loop;
mod interrupted;
mod layers;
mod listing;
mod min_hold;
mod package;
mod rotation;
mod run;
mod standby;
mod stuck;
mod testing;
mod wanted;
mod whole_session;

use leasehold_harness::runtime::eventually;
