//! Reads and operators' requests, which need no session.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{
    CommandRequest, Freshness, GetRequest, ListAheadRequest, ListRequest, Request,
};

use super::context::{CALLS_MAX, Call, Context};
use super::event::Event;
use super::ids::CallId;
use super::member::{TABLE, UnclearChange};
use super::owner::Owner;
use super::transport::ExchangeId;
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

pub(super) fn start(cx: &mut Context, call: CallRequest) -> Result<(CallId, ExchangeId), Failure> {
    if !cx.has_room_for_call() {
        let text = format!("this client has {CALLS_MAX} calls open already");
        return Err(Failure::new(ErrorCode::BUSY, text));
    }
    let id = CallId(cx.fresh_id());
    let owner = Owner::Call { call: id, is_idempotent: is_idempotent(&call.request) };
    cx.calls.insert(id, Call::Request(call.request));
    let deadline = cx.now.after(call.timeout);
    Ok((id, cx.transport.submit(owner.exchange(call.shard, deadline))))
}

pub(super) fn request(cx: &Context, call: CallId, timeout_ms: u32) -> Option<Request> {
    match cx.calls.get(&call)? {
        Call::Request(request) => Some(with_timeout(request, timeout_ms)),
        Call::UnclearChange(_) => Some(UnclearChange::request(timeout_ms)),
        Call::Renew { .. } | Call::Change { .. } => None,
    }
}

/// `in_doubt` is the deadline, if some attempt may have had an effect that is not known.
pub(super) fn answered(
    cx: &mut Context,
    call: CallId,
    was_retried: bool,
    in_doubt: Option<BootTime>,
    result: Result<Reply, Failure>,
) {
    let result = match cx.calls.remove(&call) {
        Some(Call::Request(request)) => {
            if let Some((deadline, unclear)) = in_doubt.zip(UnclearChange::of(&request, &result)) {
                // The member table decides the answer.
                cx.calls.insert(call, Call::UnclearChange(unclear));
                let owner = Owner::Call { call, is_idempotent: false };
                cx.transport.submit(owner.exchange(TABLE, deadline));
                return;
            }
            if was_retried { result.map(|reply| reread(&request, reply)) } else { result }
        }
        Some(Call::UnclearChange(unclear)) => unclear.verdict(&result),
        Some(Call::Renew { .. } | Call::Change { .. }) | None => return,
    };
    cx.events.push_back(Event::Answered { call, result });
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
