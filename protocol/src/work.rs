//! What a release says about the work under its hold. It decides nothing, and only reaches the history and the record.
//!
//! It travels as the last of `Caller::acks`, as a number that no command has. Every release ignores an
//! acknowledgement above the floor, so the bytes of the log and the state are the same on nodes that do not read it.

use crate::command::Caller;
use crate::ids::Number;

/// How the work under a hold has ended, if not with a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// With an error, a cancellation or the loss of its lock.
    Failed,
    /// The program has dropped its guard, which it does after a success and after an error alike.
    Dropped,
}

impl Unfinished {
    const FAILED: Number = Number(u64::MAX);
    const DROPPED: Number = Number(u64::MAX - 1);

    /// Reads the last acknowledgement of a release.
    #[inline]
    pub const fn of(ack: Number) -> Option<Self> {
        match ack {
            Self::FAILED => Some(Self::Failed),
            Self::DROPPED => Some(Self::Dropped),
            _ => None,
        }
    }

    /// Adds it to a release, which must have room for one more acknowledgement.
    #[inline]
    pub fn add_to(self, caller: &mut Caller) {
        caller.acks.push(match self {
            Self::Failed => Self::FAILED,
            Self::Dropped => Self::DROPPED,
        });
    }
}
