//! Watches of one shard on one node: which keys are watched, the recent events, and what is sent to
//! which watch.
//!
//! Fed by `apply` alone, so every node serves watches from its own state, and all nodes report the
//! same events under the same revisions. Never reads a clock, never waits, never looks at Raft:
//! `shard::watch` drives it.
//!
//! Invariants (G6):
//! - A watch gets its events in ascending order of revision, each once. No reported position lies
//!   between two events of the same revision.
//! - A watch gets every matching event after its position, or ends, or gets a state instead.
//! - A client that asks again on an idle connection always advances: a step that is too large for a
//!   connection is replaced by a state that includes the step.
//! - A reported position (`WatchEvents::revision`) covers only events that were sent with it or
//!   before it.
//! - The cost of an event depends on the number of watches that match it, not on the number of
//!   other watches.
//! - Everything is bounded: watches, history, frozen views, and what waits to be sent.

mod endings;
mod history;
mod hub;
mod index;
mod past;
mod sizes;
mod stored;
mod times;
mod views;

pub(crate) use endings::Ending;
pub use hub::{Hub, Start, WatchName};
pub use index::Target;
pub use past::Past;
pub(crate) use past::Recalled;
pub use sizes::Sizes;
