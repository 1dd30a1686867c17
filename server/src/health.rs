//! How the cluster is doing: its links, its disks, and the pauses of its nodes.
//!
//! A `Monitor` on each core measures in rounds of about a quarter of a second. The one on core 0 also
//! probes the links to all peers (`link`), and exchanges reports with them. From these `reports`
//! follow the problems that operators see (`diagnosis`), and the commit times by which a leader
//! decides to move (`raft::Placement`). They also give the times by which each shard sizes its windows
//! (`commit_time`). The nodes also compare their settings (`agreement`).
//!
//! Unfinished work counts with its age. No guarantee depends on this module.

mod agreement;
mod commit_time;
mod diagnosis;
mod kind;
mod link;
mod monitor;
mod problem_log;
mod recent_failures;
mod reports;
mod safe_ttl;
mod series;

pub use diagnosis::answer_client;
pub use kind::remedy;
pub use monitor::{Monitor, Profile, answer_peer};
