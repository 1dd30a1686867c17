//! Converts between the library's types and the messages of `leasehold.proto`.

use std::time::Duration;

use leasehold::election::Observed;
use leasehold::error::ErrorCode;
use leasehold::keys::{self, EndReason, KeyInfo, slots_of};
use leasehold::lock::{Detached, Mode};
use leasehold::watch::{Cursor, EventKind, WatchEvent, WatchItem};
use leasehold_grpc::event::{Kind as EventName, Reason};
use leasehold_grpc::{self as v1, AcquireRequest, CampaignRequest, ObserveResponse, WatchResponse};
use prost::Message as _;
use tonic::Status;

use crate::caller::{Granted, Kind, Want};
use crate::status::refusal;

const DEFAULT_TTL: Duration = Duration::from_secs(15);
/// gRPC clients refuse messages above 4 MiB by default. The remainder is for the cursor.
const EVENTS_BYTES_MAX: usize = (4 << 20) - 2048;

type Time = Option<prost_types::Duration>;

pub(crate) fn acquire(request: AcquireRequest) -> Result<Want, Status> {
    let (kind, is_min_hold) = (kind(&request)?, request.min_hold);
    let AcquireRequest { key, ttl, wait, value, request_id: id, label, lock_delay, .. } = request;
    let (ttl, wait, lock_delay) = times(ttl, wait, lock_delay)?;
    Ok(Want { key, kind, ttl, is_min_hold, wait, lock_delay, value, id, label })
}

pub(crate) fn campaign(request: CampaignRequest) -> Result<Want, Status> {
    let CampaignRequest { name, ttl, wait, value, request_id: id, label, lock_delay } = request;
    let (ttl, wait, lock_delay) = times(ttl, wait, lock_delay)?;
    Ok(Want {
        key: name,
        kind: Kind::Leadership,
        ttl,
        is_min_hold: false,
        wait,
        lock_delay,
        value,
        id,
        label,
    })
}

fn times(ttl: Time, wait: Time, delay: Time) -> Result<(Duration, Duration, Duration), Status> {
    let (ttl, wait) = (duration("ttl", ttl, DEFAULT_TTL)?, duration("wait", wait, Duration::MAX)?);
    Ok((ttl, wait, duration("lock_delay", delay, Duration::ZERO)?))
}

/// prost's own conversion can overflow.
pub(crate) fn duration(field: &str, time: Time, default: Duration) -> Result<Duration, Status> {
    let Some(time) = time else { return Ok(default) };
    let (Ok(seconds), Ok(nanos)) = (time.seconds.try_into(), time.nanos.try_into()) else {
        return Err(refusal(ErrorCode::MALFORMED, format!("{field} is negative")));
    };
    Ok(Duration::new(seconds, nanos))
}

fn kind(request: &AcquireRequest) -> Result<Kind, Status> {
    let &AcquireRequest { mode, permits, limit, .. } = request;
    match v1::Mode::try_from(mode) {
        Ok(v1::Mode::Permits) if limit == 0 => {
            Err(refusal(ErrorCode::PERMITS_OUT_OF_RANGE, "MODE_PERMITS needs a limit"))
        }
        Ok(v1::Mode::Permits) => Ok(Kind::Permits { count: permits.max(1), limit }),
        Ok(_) if (permits, limit) != (0, 0) => {
            Err(refusal(ErrorCode::BAD_COMBINATION, "permits and limit need MODE_PERMITS"))
        }
        Ok(v1::Mode::Exclusive) => Ok(Kind::Exclusive),
        Ok(v1::Mode::Shared) => Ok(Kind::Shared),
        Err(_) => Err(refusal(ErrorCode::UNSUPPORTED_MODE, format!("there is no mode {mode}"))),
    }
}

/// Reads a handle. The error never quotes it.
pub(crate) fn handle(text: &str) -> Result<Detached, Status> {
    let why = if text.is_empty() { "is missing" } else { "is not one that a gateway gave out" };
    text.parse().map_err(|_| refusal(ErrorCode::MALFORMED, format!("the handle {why}")))
}

/// Returns a validity for a caller's monotonic clock, which a time service may slow down by a tenth
/// (docs/contributing/PROOFS.md#a-detached-hold).
pub(crate) fn valid_for(time: Duration) -> Time {
    (time / 10 * 9).try_into().ok()
}

pub(crate) fn grant(want: &Want, Granted { hold, slots }: Granted) -> v1::Grant {
    let lock_delay = want.lock_delay.try_into().ok().filter(|_| !want.lock_delay.is_zero());
    let (token, floor, valid_for) = (hold.token().0, hold.floor().0, valid_for(hold.valid_for()));
    v1::Grant { token, floor, handle: hold.to_text(), valid_for, slots, lock_delay }
}

pub(crate) fn key(info: KeyInfo) -> v1::Key {
    let holder = |holder: keys::Holder| v1::Holder {
        token: holder.token.0,
        mode: mode(holder.mode).into(),
        slots: slots_of(&holder.slots),
        label: holder.label,
        value: holder.value,
    };
    v1::Key {
        key: info.key,
        holders: info.holders.into_iter().map(holder).collect(),
        holder_count: info.holders_total,
        waiter_count: info.waiters_total,
        limit: info.limit,
    }
}

const fn mode(mode: Mode) -> v1::Mode {
    match mode {
        Mode::EXCLUSIVE => v1::Mode::Exclusive,
        Mode::SHARED => v1::Mode::Shared,
        _ => v1::Mode::Permits,
    }
}

/// Returns the messages for an item: one, unless its events do not fit.
pub(crate) fn watched(
    item: WatchItem,
    cursor: Option<Cursor>,
    no_quorum: bool,
) -> Vec<WatchResponse> {
    let mut parts = Vec::new();
    let mut message = WatchResponse { no_quorum, ..WatchResponse::default() };
    match item {
        WatchItem::Change { shard, events, .. } => {
            message.shard = shard.0;
            let mut bytes = 0;
            for event in events.into_iter().map(event) {
                // A tag and a length precede each event.
                let len = 3 + event.encoded_len();
                if bytes + len > EVENTS_BYTES_MAX {
                    let events = std::mem::take(&mut message.events);
                    parts.push(WatchResponse { events, more: true, ..message.clone() });
                    bytes = 0;
                }
                bytes += len;
                message.events.push(event);
            }
        }
        WatchItem::State { shard, keys, first, last, .. } => {
            message.shard = shard.0;
            message.state =
                Some(v1::State { keys: keys.into_iter().map(key).collect(), first, last });
        }
        _ => {}
    }
    message.cursor = cursor.map_or_default(|cursor| cursor.to_string());
    parts.push(message);
    parts
}

fn event(event: WatchEvent) -> v1::Event {
    use EventKind as E;
    let key = String::from_utf8_lossy(event.kind.key().unwrap_or_default()).into_owned();
    let mut out = v1::Event { key, label: event.label, value: event.value, ..v1::Event::default() };
    if let E::Granted { mode: of, .. }
    | E::Queued { mode: of, .. }
    | E::Converted { mode: of, .. } = event.kind
    {
        out.set_mode(mode(of));
    }
    let (kind, token) = match event.kind {
        E::Granted { token, slots, .. } => {
            out.slots = slots_of(&slots);
            (EventName::Granted, token.0)
        }
        E::Ended { token, reason: why, .. } => {
            out.set_reason(reason(&why));
            (EventName::Ended, token.0)
        }
        E::ValueChanged { token, value, .. } => {
            out.value = value;
            (EventName::ValueChanged, token.0)
        }
        E::Queued { .. } => (EventName::Queued, 0),
        E::WaitEnded { .. } => (EventName::WaitEnded, 0),
        E::Vacant { .. } => (EventName::Vacant, 0),
        E::ForcedPending { token, .. } => (EventName::ForcedPending, token.0),
        E::Converted { token, .. } => (EventName::Converted, token.0),
        E::LimitChanged { .. } => (EventName::LimitChanged, 0),
        E::DelayBegan { token, .. } => (EventName::DelayBegan, token.0),
        E::DelayEnded { token, .. } => (EventName::DelayEnded, token.0),
        E::YieldAsked { token, .. } => (EventName::ReleaseRequested, token.0),
        // These have no key, so no watch reports them.
        E::LeaseOpened { .. }
        | E::LeaseEnded { .. }
        | E::QuarantineBegan { .. }
        | E::QuarantineEnded => (EventName::Unspecified, 0),
    };
    v1::Event { kind: kind.into(), token, ..out }
}

const fn reason(reason: &EndReason) -> Reason {
    match reason {
        EndReason::Released
        | EndReason::SessionClosed
        | EndReason::Cancelled
        | EndReason::TimedOut => Reason::Released,
        EndReason::LeaseExpired => Reason::Expired,
        EndReason::Forced { .. } => Reason::Forced,
        EndReason::Upgraded => Reason::Upgraded,
    }
}

pub(crate) fn observed(observed: Observed) -> ObserveResponse {
    match observed {
        Observed::Leader(leader) => {
            let (token, label, value) = (leader.token.0, leader.label, leader.value);
            let leader = Some(v1::Holder { token, label, value, ..v1::Holder::default() });
            ObserveResponse { leader, no_quorum: false }
        }
        other => ObserveResponse { leader: None, no_quorum: other != Observed::Vacant },
    }
}
