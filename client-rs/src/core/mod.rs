//! The client without sockets, clock or threads: sessions and their leases, acquires, retries,
//! routing, and the arithmetic of validity.
//!
//! It is driven from outside. The driver calls one of the entries with the present time (a user's
//! request, `conn_up`, `conn_down`, `feed`, `tick`), then empties `poll_output` and `poll_event`,
//! and calls `tick` again at `next_deadline`.
//!
//! ```text
//! flow                   connects the parts, and has the entries
//! sharing                which session an acquire uses, and when its turn comes
//! lease                  opens, renews and ends leases
//! op    watch    call    one acquire with its hold; watches; reads and operators' requests
//! context                the time, the timers, the user's events, and the owners of requests
//! transport              takes requests to the nodes. An *exchange* is one request with all its attempts
//! ```
//!
//! Each part changes only its own state and the context. It may read the parts below it, and calls nothing above it.
//! Where others must act, it returns what they must do. `tests/layers.rs` checks that.
//!
//! Invariants:
//! - A retry of a numbered command carries the same number and the same body (G5).
//! - Each hold is lost at most once.
//! - Everything kept here is bounded: exchanges by ops and calls, those by `OPS_MAX` and
//!   `CALLS_MAX`, sessions by `SESSIONS_MAX`; past them a request is answered `busy` at once.
//!
//! An acquire, its lease and its session affect each other at almost every step. If each called the others,
//! every function would have to expect that its own object has changed or gone during a call. Three other
//! structures were rejected:
//!
//! - One file for all of `flow`. It would have 2,000 lines.
//! - Parts that cannot read each other. A local queue needs the phase of each acquire in it, and a copy of that
//!   could be out of date.
//! - A queue of actions between the parts. The order of requests matters, and a function shows it better than a
//!   queue does.

mod acquisition;
mod call;
mod cell;
mod context;
mod event;
mod flow;
mod id_table;
mod ids;
mod key;
mod latency;
mod lease;
mod limit;
mod member;
mod op;
mod options;
mod owner;
mod rng;
mod sharing;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
pub(crate) mod watch;

pub use self::acquisition::Acquisition;
pub(crate) use self::call::CallRequest;
pub(crate) use self::cell::{HoldCell, Work};
pub use self::cell::{HoldState, LossCause, RiskCause};
pub(crate) use self::event::{Event, Held, HoldChange};
pub(crate) use self::flow::{Core, WaitStatus};
pub(crate) use self::id_table::IdTable;
pub(crate) use self::ids::{CallId, OpId, SessionId, WatchId};
pub(crate) use self::key::Key;
pub use self::latency::Latency;
pub(crate) use self::lease::LeaseReport;
pub use self::lease::LeaseState;
pub(crate) use self::op::{Intent, LAST_ANSWER, Passed};
pub(crate) use self::options::{AcquireRequest, Further, Options, Patience, Wait, check_limit};
pub(crate) use self::sharing::PoolKind;
pub(crate) use self::transport::{ConnId, Greeting, Output, StreamState, TARGETS_MAX, Timing};
