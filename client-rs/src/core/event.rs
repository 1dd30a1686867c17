//! What the core tells its driver about the user's requests.

use std::sync::Arc;

use leasehold_protocol::reply::Reply;

use super::cell::{HoldCell, LossCause};
use super::ids::{CallId, OpId, SessionId, WatchId};
use super::key::Key;
use crate::error::Failure;

/// What the driver must report to the user.
#[derive(Debug)]
pub(crate) enum Event {
    /// An acquire ended.
    Acquired { op: OpId, result: Result<Held, Failure> },
    /// A switch-over asks whether the program of a waiting acquire runs: see `answer_roll_call`.
    RollCall { op: OpId },
    /// A reported hold has changed. If it has several keys, this names the first.
    Hold {
        #[cfg_attr(
            not(any(test, feature = "sans-io")),
            expect(dead_code, reason = "a guard looks at its cell instead")
        )]
        op: OpId,
        key: Key,
        cell: Arc<HoldCell>,
        change: HoldChange,
    },
    /// A release for which a caller waits has ended.
    Released { op: OpId, result: Result<(), Failure> },
    /// A requested renewal has ended.
    Renewed { call: CallId, result: Result<(), Failure> },
    /// A change of a hold has ended. The hold's cell has the present state.
    Changed { call: CallId, result: Result<(), Failure> },
    /// A call ended.
    Answered { call: CallId, result: Result<Reply, Failure> },
    /// A watch has something to take.
    Watched { watch: WatchId },
    /// The closing of a session is complete.
    Closed { session: SessionId, result: Result<(), Failure> },
}

/// A grant that is current.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) cell: Arc<HoldCell>,
}

/// How a hold changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldChange {
    /// Renewals are overdue, or its end is decided.
    AtRisk,
    /// Renewed again.
    Safe,
    /// Lost.
    Lost(LossCause),
}
