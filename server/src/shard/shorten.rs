//! Brings the end of a lease forward at its holder's request, which is how a minimum hold ends on time.
//!
//! The log gets only a record of the remaining time and the lease's end, which every release applies.

use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::{AbandonLaterRequest, AbandonRequest, Request, ShortenRequest};
use leasehold_protocol::shard::check_reason;
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::{Clock, Env};
use crate::raft::Leadership;
use crate::reply::ReplyTo;
use crate::watch::Ending;

impl<E: Env> Shard<E> {
    pub(super) fn shorten(self: &Rc<Self>, request: ShortenRequest, to: ReplyTo, origin: Origin) {
        match self.elsewhere(origin) {
            Some(leader) => self.forward(leader, Request::Shorten(request), request.timeout_ms, to),
            None => self.end_early(request, Ending::MinimumHold, to),
        }
    }

    pub(super) fn abandon_later(
        self: &Rc<Self>,
        request: AbandonLaterRequest,
        to: ReplyTo,
        origin: Origin,
    ) {
        let AbandonRequest { shard, lease, secret, ref cause, timeout_ms } = request.abandon;
        if let Err(code) = check_reason(cause) {
            return to.error(code, NodeId(0));
        }
        if let Some(leader) = self.elsewhere(origin) {
            return self.forward(leader, Request::AbandonLater(request), timeout_ms, to);
        }
        let ending = Ending::Abandoned(String::from_utf8_lossy(cause).into_owned());
        let (remaining_ms, close) = (request.remaining_ms, false);
        let request = ShortenRequest { shard, lease, secret, remaining_ms, close, timeout_ms };
        self.end_early(request, ending, to);
    }

    fn end_early(self: &Rc<Self>, request: ShortenRequest, ending: Ending, to: ReplyTo) {
        let Some(leadership) = self.leads() else {
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        let Some(room) = self.room_to_renew() else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.barrier(leadership, request.timeout_ms).await {
                Ok(()) => to.outcome(shard.move_deadline(leadership, &request, ending), NodeId(0)),
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    fn move_deadline(
        self: &Rc<Self>,
        leadership: Leadership,
        request: &ShortenRequest,
        ending: Ending,
    ) -> Outcome {
        let ShortenRequest { lease, secret, remaining_ms, close, .. } = *request;
        let (token, revision) = (Token(0), self.state.borrow().revision());
        let ttl_ms = self.state.borrow().lease_of(lease, &secret).map(|lease| lease.ttl_ms());
        let Some(ttl_ms) = ttl_ms else {
            return Outcome::Refused { code: ErrorCode::LEASE_DEAD, token, revision };
        };
        self.announce(vec![(lease, ending)]);
        let (now, close) = (self.clock.slow_now(), close.then_some(secret));
        let may_record = self.leases.borrow_mut().shorten(lease, ttl_ms, remaining_ms, close, now);
        self.keep_lease_end(leadership, lease, ttl_ms);
        if may_record {
            self.record_remaining(leadership, vec![(lease, ttl_ms)], None);
        } else {
            self.set_lease(lease);
        }
        Outcome::Changed { token, revision }
    }
}
