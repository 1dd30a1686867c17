//! `Core`: the one owner of all parts.

use std::collections::VecDeque;

use crate::core::context::Context;
use crate::core::ids::OpId;
use crate::core::lease::{Lease, Leases};
use crate::core::op::{LeaseStatus, Op, Ops};
use crate::core::sharing::{Lender, Sharing};
use crate::core::transport::{Timing, Transport};
use crate::core::watch::Watches;
use crate::credentials::Credentials;
use crate::error::Failure;

/// A client without sockets, clock or threads.
#[derive(Debug)]
pub(crate) struct Core {
    pub(in crate::core) cx: Context,
    pub(in crate::core) ops: Ops,
    pub(in crate::core) leases: Leases,
    pub(in crate::core) sharing: Sharing,
    pub(super) watches: Watches,
    /// Acquires whose limit has ended while they waited for room. Some may have left since.
    pub(super) overtime: VecDeque<OpId>,
    /// See `take_unconfirmed`.
    pub(super) unconfirmed: Option<Failure>,
    /// See `break_down`.
    pub(super) is_broken: bool,
}

impl Core {
    pub(crate) fn new(
        timing: Timing,
        credentials: Credentials,
        endpoints: Vec<String>,
        seed: u64,
    ) -> Self {
        Self {
            cx: Context::new(timing, Transport::new(timing, credentials, endpoints, seed)),
            ops: Ops::new(),
            leases: Leases::new(),
            sharing: Sharing::new(),
            watches: Watches::default(),
            overtime: VecDeque::new(),
            unconfirmed: None,
            is_broken: false,
        }
    }

    pub(super) const fn lender(&mut self) -> Lender<'_> {
        self.sharing.lender(&mut self.cx, &self.ops, &self.leases)
    }

    /// Tells the sharing of sessions that an op was sent or reported, or is being given back.
    #[inline]
    pub(super) fn note_change(&mut self, id: OpId) {
        self.sharing.changed(&mut self.cx, &self.ops, &self.leases, id);
    }

    pub(super) fn lease_status(&self, op: &Op) -> LeaseStatus {
        self.leases.get(op.lease()).map_or_default(Lease::status)
    }

    /// Checks that nothing remains, except answers that nobody waits for.
    #[cfg(test)]
    pub(in crate::core) fn assert_empty(&self) {
        assert!(self.ops.is_empty(), "{:?}", self.ops);
        assert!(self.leases.is_empty(), "{:?}", self.leases);
        assert!(self.sharing.is_empty(), "{:?}", self.sharing);
        assert!(self.watches.is_empty(), "{:?}", self.watches);
        assert!(self.cx.calls.is_empty(), "{:?}", self.cx.calls);
        let exchanges = self.cx.transport.exchanges();
        assert!(exchanges.is_empty(), "{exchanges:?}");
    }
}
