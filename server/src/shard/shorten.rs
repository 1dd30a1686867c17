//! Brings the end of a lease forward at its holder's request, which is how a minimum hold ends on time.
//!
//! The log gets only a record of the remaining time and the lease's end, which every release applies.

use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::{Request, ShortenRequest};
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::{Clock, Env};
use crate::raft::Leadership;
use crate::reply::ReplyTo;
use crate::watch::Ending;

impl<E: Env> Shard<E> {
    pub(super) fn shorten(self: &Rc<Self>, request: ShortenRequest, to: ReplyTo, origin: Origin) {
        let Some(leadership) = self.leads() else {
            if let Some(leader) = self.elsewhere(origin) {
                return self.forward(leader, Request::Shorten(request), request.timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        let Some(room) = self.room_to_renew() else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.barrier(leadership, request.timeout_ms).await {
                Ok(()) => to.outcome(shard.move_deadline(leadership, &request), NodeId(0)),
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    fn move_deadline(self: &Rc<Self>, leadership: Leadership, request: &ShortenRequest) -> Outcome {
        let ShortenRequest { lease, secret, remaining_ms, close, .. } = *request;
        let (token, revision) = (Token(0), self.state.borrow().revision());
        let ttl_ms = self.state.borrow().lease_of(lease, &secret).map(|lease| lease.ttl_ms());
        let Some(ttl_ms) = ttl_ms else {
            return Outcome::Refused { code: ErrorCode::LEASE_DEAD, token, revision };
        };
        self.announce(vec![(lease, Ending::MinimumHold)]);
        let (now, close) = (self.clock.slow_now(), close.then_some(secret));
        let may_record = self.leases.borrow_mut().shorten(lease, ttl_ms, remaining_ms, close, now);
        if may_record {
            self.record_remaining(leadership, vec![(lease, ttl_ms)]);
        } else {
            self.set_lease(lease);
        }
        Outcome::Changed { token, revision }
    }
}
