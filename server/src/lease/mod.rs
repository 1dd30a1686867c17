//! Lease deadlines of the shards that this node leads (G3, docs/contributing/PROOFS.md#leases).
//!
//! Decides when a lease may end, but never ends one itself: the shard proposes the end, and `apply`
//! decides. Deadlines exist only in the leader's memory. A new leader starts from the remaining
//! times that former leaders recorded for silent leases, and gives all other leases their full TTL.

mod named;
mod table;
mod wheel;

pub use named::{Deadline, NamedDeadlines, Subject};
pub use table::{Block, Due, Extended, LeaseTable};
pub use wheel::{CoreWheel, ShardTimers, Timer, TimerKind};
