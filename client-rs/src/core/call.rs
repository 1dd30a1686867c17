//! Calls: reads and operators' requests, which need no session.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{
    ClaimRequest, CommandRequest, Freshness, GetRequest, ListAheadRequest, ListRequest, Request,
};

use super::exchange::Owner;
use super::member::UnclearChange;
use super::{CALLS_MAX, CallId, Core, Event, ExchangeId, LeaseKey, OpId};
use crate::clock::BootTime;
use crate::error::Failure;

/// A read or an operator's request.
#[derive(Clone, Debug)]
pub(crate) struct CallRequest {
    /// The shard whose leader should get it.
    pub(crate) shard: Option<ShardId>,
    /// `timeout_ms` is filled in at each send.
    pub(crate) request: Request,
    pub(crate) timeout: Duration,
}

#[derive(Debug)]
pub(super) enum Call {
    Request(Request),
    /// A change of the membership that is looked up in the table.
    UnclearChange(UnclearChange),
    Renew {
        lease: LeaseKey,
    },
    Change {
        op: OpId,
    },
}

impl Core {
    /// Starts a read or an operator's request; `Event::Answered` follows.
    pub(crate) fn call(&mut self, now: BootTime, call: CallRequest) -> Result<CallId, Failure> {
        self.admit(now)?;
        self.start_call(call).map(|(id, _)| id)
    }

    pub(super) fn start_call(
        &mut self,
        call: CallRequest,
    ) -> Result<(CallId, ExchangeId), Failure> {
        if self.calls.len() >= CALLS_MAX {
            return Err(Failure::new(
                ErrorCode::BUSY,
                format!("this client has {CALLS_MAX} calls open already"),
            ));
        }
        let id = CallId(self.fresh());
        let owner = Owner::Call { call: id, is_idempotent: is_idempotent(&call.request) };
        self.calls.insert(id, Call::Request(call.request));
        let deadline = self.now.after(call.timeout);
        Ok((id, self.transport.submit(owner.exchange(call.shard, deadline))))
    }

    /// Starts a read of the present state of an acquire; `Event::Answered` follows.
    pub(crate) fn claim(&mut self, now: BootTime, op: OpId) -> Result<CallId, Failure> {
        self.tick(now);
        let claim = self.build_claim(op).ok_or_else(|| {
            Failure::new(ErrorCode::NOT_QUEUED, "the acquire is over, or was not sent yet")
        })?;
        let shard = Some(claim.shard);

        self.call(
            now,
            CallRequest { shard, request: Request::Claim(claim), timeout: self.timing.call },
        )
    }

    fn build_claim(&self, op: OpId) -> Option<ClaimRequest> {
        let op = self.ops.get(&op)?;
        let lease = self.leases.get(&op.held_by().unwrap_or(op.lease))?;
        let (number, secret) = (op.number?, lease.secret);
        Some(ClaimRequest { shard: lease.shard, lease: lease.id?, secret, number, timeout_ms: 0 })
    }

    /// Forgets a call for which nobody waits any more. Its exchange ends by itself.
    pub(crate) fn forget_call(&mut self, call: CallId) {
        self.calls.remove(&call);
    }

    pub(super) fn build_call(&self, call: CallId, timeout_ms: u32) -> Option<Request> {
        match self.calls.get(&call)? {
            Call::Request(request) => Some(with_timeout(request, timeout_ms)),
            Call::UnclearChange(_) => Some(UnclearChange::request(timeout_ms)),
            Call::Renew { .. } | Call::Change { .. } => None,
        }
    }

    /// `in_doubt` is the deadline, if some attempt may have had an effect that is not known.
    pub(super) fn call_answered(
        &mut self,
        call: CallId,
        retried: bool,
        in_doubt: Option<BootTime>,
        result: Result<Reply, Failure>,
    ) {
        match self.calls.remove(&call) {
            Some(Call::Request(request)) => {
                let unclear = in_doubt.zip(UnclearChange::of(&request, &result));
                if let Some((deadline, unclear)) = unclear {
                    return self.look_it_up(call, unclear, deadline);
                }
                let result =
                    if retried { result.map(|reply| reread(&request, reply)) } else { result };
                self.events.push_back(Event::Answered { call, result });
            }
            Some(Call::UnclearChange(unclear)) => self.looked_up(call, unclear, &result),
            Some(Call::Renew { .. } | Call::Change { .. }) | None => {}
        }
    }
}

/// Whether a request has the same result at every node, and may be sent twice.
const fn is_idempotent(request: &Request) -> bool {
    matches!(
        request,
        Request::Get(GetRequest { freshness: Freshness::Linearizable, .. })
            | Request::List(ListRequest { freshness: Freshness::Linearizable, .. })
            | Request::ListAhead(ListAheadRequest {
                list: ListRequest { freshness: Freshness::Linearizable, .. },
                ..
            })
            | Request::Sessions(_)
            | Request::History(_)
            | Request::Waiters(_)
            | Request::Holds(_)
            | Request::Claim(_)
            | Request::Abandon(_)
            | Request::Shorten(_)
            | Request::AbandonLater(_)
            | Request::Command(CommandRequest {
                command: Command::ReleaseOwn { .. }
                    | Command::Close { .. }
                    | Command::SetValue { .. },
                ..
            })
    )
}

/// Corrects the reply to a repeated command that ends a hold and has no number. If the hold is over,
/// the attempt whose reply was lost has ended it, or something else has. Either way the request has
/// succeeded.
fn reread(request: &Request, reply: Reply) -> Reply {
    let (
        Request::Command(CommandRequest { command, .. }),
        &Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, revision, .. }, leader }),
    ) = (request, &reply)
    else {
        return reply;
    };
    let outcome = match (command, code) {
        (&Command::ForceRelease { token, .. }, ErrorCode::NOT_OWNER) => {
            Outcome::Forced { token, passed_on: true, revision }
        }
        (Command::ReleaseOwn { .. } | Command::Close { .. }, ErrorCode::LEASE_DEAD) => {
            Outcome::Closed { revision }
        }
        _ => return reply,
    };
    Reply::Outcome(OutcomeReply { outcome, leader })
}

/// Returns a call's request with the remaining time for this attempt.
fn with_timeout(request: &Request, timeout_ms: u32) -> Request {
    let mut request = request.clone();
    match &mut request {
        Request::Command(body) => body.timeout_ms = timeout_ms,
        Request::Renew(body) => body.timeout_ms = timeout_ms,
        Request::Get(body) => body.timeout_ms = timeout_ms,
        Request::List(body) => body.timeout_ms = timeout_ms,
        Request::ListAhead(body) => body.list.timeout_ms = timeout_ms,
        Request::Sessions(body) => body.timeout_ms = timeout_ms,
        Request::Holds(body) => body.timeout_ms = timeout_ms,
        Request::Claim(body) => body.timeout_ms = timeout_ms,
        Request::Abandon(body) => body.timeout_ms = timeout_ms,
        Request::Shorten(body) => body.timeout_ms = timeout_ms,
        Request::AbandonLater(body) => body.abandon.timeout_ms = timeout_ms,
        Request::History(body) => body.timeout_ms = timeout_ms,
        Request::Waiters(body) => body.timeout_ms = timeout_ms,
        Request::Cause(body) => body.timeout_ms = timeout_ms,
        Request::Backup(body) => body.timeout_ms = timeout_ms,
        Request::Status(body) => body.timeout_ms = timeout_ms,
        Request::Transfer(body) => body.timeout_ms = timeout_ms,
        Request::Members(body) => body.timeout_ms = timeout_ms,
        Request::MemberChange(body) => body.timeout_ms = timeout_ms,
        Request::GroupStep(body) => body.timeout_ms = timeout_ms,
        Request::Access(body) => body.timeout_ms = timeout_ms,
        Request::Hello(_)
        | Request::Ping
        | Request::Challenge
        | Request::Proved(_)
        | Request::Watch(_)
        | Request::Unwatch(_)
        | Request::Health
        | Request::Label(_)
        | Request::Load(_)
        | Request::WhoAmI => {}
    }
    request
}
