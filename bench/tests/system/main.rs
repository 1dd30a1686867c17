//! Real clusters under load and faults, and beside other systems. Part of `make test-all`.

#[path = "../support/bare.rs"]
mod bare;
#[path = "../../../protocol/tests/common/mod.rs"]
mod common;
#[path = "../support/fake.rs"]
mod fake;
#[path = "../support/mounts.rs"]
mod mounts;
#[path = "../support/pipe.rs"]
mod pipes;
#[path = "../support/states.rs"]
mod state_table;

mod contention;
mod fencing;
mod follow;
mod harness;
mod identity;
mod members;
mod memory;
mod monitoring;
mod recipes_leader;
mod recipes_lock;
mod recipes_machine;
mod recipes_session;
mod recipes_time;
mod shutdown;
mod slow;
mod states;
mod strangers;
mod tenants;
mod tls;
mod watch;
mod worker;
