//! Puts the numbered commands of ops together: the op has the body, and its lease says who sends it.

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::ids::Number;
use leasehold_protocol::limits::ACKS_MAX;
use leasehold_protocol::request::Request;

use super::state::Lease;
use super::table::Leases;
use crate::core::context::Context;
use crate::core::op::Op;
use crate::core::owner::as_request;

impl Lease {
    #[inline]
    fn caller(&mut self, number: Number) -> Option<Caller> {
        let lease = self.id?;
        let (floor, acks) = self.numbers.stamp();
        Some(Caller { lease, secret: self.secret, number, floor, acks })
    }
}

/// Each returns `None` if the request is not needed any more.
impl Leases {
    #[inline]
    fn numbered(
        &mut self,
        op: &Op,
        number: Number,
        timeout_ms: u32,
        command: impl FnOnce(Caller) -> Option<Command>,
    ) -> Option<Request> {
        let caller = self.get_mut(op.lease())?.caller(number)?;
        Some(as_request(op.shard(), timeout_ms, command(caller)?))
    }

    pub(crate) fn acquire_request(
        &mut self,
        cx: &mut Context,
        op: &Op,
        timeout_ms: u32,
    ) -> Option<Request> {
        self.numbered(op, op.number()?, timeout_ms, |caller| Some(op.acquire_command(cx, caller)))
    }

    pub(crate) fn cancel_request(&mut self, op: &Op, timeout_ms: u32) -> Option<Request> {
        self.numbered(op, op.cancel_number()?, timeout_ms, |caller| op.cancel_command(caller))
    }

    pub(crate) fn change_request(&mut self, op: &Op, timeout_ms: u32) -> Option<Request> {
        self.numbered(op, op.change_number()?, timeout_ms, |caller| op.change_command(caller))
    }

    pub(crate) fn release_request(
        &mut self,
        cx: &mut Context,
        op: &Op,
        timeout_ms: u32,
    ) -> Option<Request> {
        let lease = self.get_mut(op.holding_lease())?;
        if op.own_lease().is_some() {
            return op.own_release_request(cx, (lease.address()?, lease.ttl), timeout_ms);
        }
        let mut caller = lease.caller(op.release_number()?)?;
        if let Some(unfinished) = op.unfinished() {
            // It travels in the place of an acknowledgement.
            if caller.acks.len() == ACKS_MAX {
                lease.numbers.put_back(caller.acks.split_off(ACKS_MAX - 1));
            }
            unfinished.add_to(&mut caller);
        }
        Some(as_request(op.shard(), timeout_ms, op.release_command(cx, caller)?))
    }
}
