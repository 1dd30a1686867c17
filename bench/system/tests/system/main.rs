//! Real clusters under load and faults, and beside other systems. Part of `make test-all`.

mod contention;
mod fencing;
mod follow;
mod gone;
mod harness;
mod identity;
mod limits;
mod members;
mod memory;
mod monitoring;
mod progress;
mod quota;
mod recipes_leader;
mod recipes_lock;
mod recipes_machine;
mod recipes_session;
mod recipes_time;
mod shutdown;
mod sick;
mod slow;
mod states;
mod strangers;
mod tenants;
mod tls;
mod watch;
mod worker;
