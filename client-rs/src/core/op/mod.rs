//! Acquires. An *op* is one acquire together with the hold that it leads to. `phase` has the diagram.
//!
//! A transition is a method of `Op`. It takes an input, moves the op on, and looks after the op's own timer, requests
//! and events. It returns what must be done beyond that, and `flow` does it. An op sees no lease, no session and no
//! other op: what it must know of them is part of its input.

mod acquire;
mod cancel;
mod change;
mod handover;
mod hold;
mod limits;
mod phase;
mod release;
mod requeue;
mod restart;
mod roll_call;
mod state;
#[cfg(test)]
mod tests;
mod waiting;

pub(super) use self::acquire::{Answered, Circumstances, Concluded, Granted};
pub(super) use self::cancel::{CancelAnswered, Undo};
pub(super) use self::change::ChangeAnswered;
pub(crate) use self::handover::Passed;
pub(super) use self::hold::Loss;
pub(crate) use self::limits::LAST_ANSWER;
pub(super) use self::limits::{Due, LeaseStatus, WaitEnded};
pub(crate) use self::phase::Intent;
pub(super) use self::phase::{Change, IfGranted};
pub(super) use self::release::STOPPING_SHARE;
pub(super) use self::requeue::Obstruction;
pub(super) use self::restart::{Restart, Setback};
pub(super) use self::roll_call::is_roll_call;
pub(super) use self::state::{OWN_GRANT, Op, Ops};
pub(super) use self::waiting::Ticket;
