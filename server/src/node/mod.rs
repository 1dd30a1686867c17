//! The composition root: what a node is made of, in which order it starts and stops.
//!
//! Start: check that the data directory belongs to this node and is free; open the sockets; start
//! the cores. Core 0 then founds or joins the cluster, and every core opens its WAL, its Raft
//! groups and its shards. Only then does the node serve clients. Stop (`stop`): hand
//! over leadership, send clients to the other nodes, seal the logs, exit. A storage failure on any
//! core ends the process at once with its own exit code.

mod backup;
mod clients;
mod core;
mod host;
mod limits;
mod linux;
pub(crate) mod memory;
mod notify;
mod open_files;
mod process;
mod publish;
mod reloader;
pub(crate) mod settings;
mod setup;
mod shards;
mod start;
mod stop;
mod wiring;

pub use self::core::{Running, run_core};
pub use self::host::{Accepted, Directory, Disks, Host, Stream};
pub use self::linux::Production;
pub use self::memory::Shares;
pub(crate) use self::memory::{available as available_memory, has_cpu_quota};
pub(crate) use self::open_files::client_connections_max;
pub use self::process::run;
pub use self::setup::{Limits, Setup};
pub use self::shards::{ShardSink, start_shards};
pub use self::wiring::{Part, Ports, Wiring};

/// The runtime of a host.
type Rt<H> = <<H as Host>::Env as crate::env::Env>::Rt;
