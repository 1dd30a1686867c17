//! What happens to every call before its request is read: who sent it, and whether there is room.
//!
//! Invariants:
//! - A call keeps its room until its reply has left the process, so the room bounds the memory.
//! - Waits, streams, reads and other access tokens cannot take the room of renewals and releases.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use leasehold::Error;
use leasehold::error::ErrorCode;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::options::Limits;
use crate::pool::Pool;
use crate::{framing, service, status};

/// Calls of one token to `Renew`, `Proclaim`, `Withdraw`, and the releases.
const UPKEEP_MAX: u32 = 4096;
/// Calls of one token to `Get`.
const READS_MAX: u32 = 1024;
/// A `List` counts as this many reads.
const READS_PER_LIST: u32 = 64;
/// Calls whose token is not in the pool yet.
const STRANGERS_MAX: u32 = 16 * 1024;
/// Health checks and reflection, which need no token.
const OTHERS_MAX: u32 = 1024;

/// Room for the calls of one kind.
struct Room {
    free: Arc<Semaphore>,
    code: ErrorCode,
    text: String,
}

impl Room {
    fn new(size: u32, code: ErrorCode, what: &str) -> Self {
        let text = format!("the gateway has reached its limit of {size} {what}");
        Self { free: Arc::new(Semaphore::new(size as usize)), code, text }
    }

    fn take(&self, count: u32) -> Result<OwnedSemaphorePermit, Status> {
        let taken = Arc::clone(&self.free).try_acquire_many_owned(count);
        taken.map_err(|_| status::refusal(self.code, &self.text))
    }
}

/// The room of one access token.
pub(crate) struct Rooms {
    waits: Room,
    streams: Room,
    reads: Room,
    upkeep: Room,
    /// The place among `--max-tokens`, which the waits, streams and reads in progress share.
    seat: std::sync::Mutex<Weak<OwnedSemaphorePermit>>,
}

impl Rooms {
    pub(crate) fn new(limits: Limits) -> Self {
        let busy = ErrorCode::TOO_MANY_IN_FLIGHT;
        Self {
            waits: Room::new(limits.waiting, ErrorCode::QUEUE_FULL, "waits (--max-waiting)"),
            streams: Room::new(limits.streams, ErrorCode::WATCHES_FULL, "streams (--max-streams)"),
            reads: Room::new(READS_MAX, busy, "reads for one token"),
            upkeep: Room::new(UPKEEP_MAX, busy, "renewals and releases for one token"),
            seat: Weak::new().into(),
        }
    }

    fn seat(&self, tokens: &Room) -> Result<Arc<OwnedSemaphorePermit>, Status> {
        let mut seat = self.seat.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = seat.upgrade().map_or_else(|| tokens.take(1).map(Arc::new), Ok)?;
        *seat = Arc::downgrade(&taken);
        Ok(taken)
    }
}

/// What all connections share.
pub(crate) struct Admission {
    /// All services but `Locks`.
    routes: Routes,
    pool: Arc<Pool>,
    tokens: Room,
    strangers: Room,
    others: Room,
}

impl Admission {
    pub(crate) fn new(routes: Routes, pool: Arc<Pool>) -> Self {
        let busy = ErrorCode::TOO_MANY_IN_FLIGHT;
        let strangers = Room::new(STRANGERS_MAX, busy, "calls whose tokens are being checked");
        let others = Room::new(OTHERS_MAX, busy, "calls of this kind");
        let what = "access tokens with calls in progress (--max-tokens)";
        let tokens = Room::new(pool.limits.tokens, ErrorCode::TOO_MANY_CONNECTIONS, what);
        Self { routes, pool, tokens, strangers, others }
    }
}

/// The calls of one connection.
pub(crate) struct Calls {
    shared: Arc<Admission>,
    /// For waits, streams and reads. It is below `most`, HTTP/2's limit of streams, at which a client
    /// would hold back its renewals.
    room: Room,
    pub(crate) most: u32,
    /// One token is checked at a time, so that a connection with invented ones delays no other.
    checking: Arc<Mutex<()>>,
}

impl Calls {
    pub(crate) fn new(shared: Arc<Admission>) -> Self {
        let limits = shared.pool.limits;
        let size = limits.waiting + limits.streams + READS_MAX;
        let room = Room::new(size, ErrorCode::TOO_MANY_IN_FLIGHT, "calls on one connection");
        Self { shared, room, most: size + UPKEEP_MAX, checking: Arc::default() }
    }

    /// Answers a call within its deadline. A caller that is paused cannot cancel it by itself.
    ///
    /// The future would contain an unboxed request four times, and is copied when it is spawned.
    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Box<Request<Incoming>>,
    ) -> Result<Response<Body>, Infallible> {
        let limit = request.headers().get("grpc-timeout");
        let limit = limit.and_then(|limit| time_limit(limit.to_str().ok()?));
        let passed = async {
            match limit {
                Some(limit) => tokio::time::sleep(limit).await,
                None => std::future::pending().await,
            }
            status::with_code(Code::DeadlineExceeded, &Error::from(ErrorCode::DEADLINE))
        };
        Ok(tokio::select! {
            biased;
            status = passed => status.into_http(),
            answer = self.admit(request) => answer.unwrap_or_else(Status::into_http),
        })
    }

    async fn admit(&self, request: Box<Request<Incoming>>) -> Result<Response<Body>, Status> {
        let Admission { routes, pool, tokens, strangers, others } = &*self.shared;
        let uri = request.uri().clone();
        let Some(method) = uri.path().strip_prefix("/leasehold.v1.Locks/") else {
            let room = (others.take(1)?, self.room.take(1)?);
            let Ok(response) = routes.clone().call(*request).await;
            return Ok(keep_until_sent(response, room));
        };
        let token = token(&request)?;
        let caller = if let Some(caller) = pool.find(token) {
            caller
        } else {
            let _room = strangers.take(1)?;
            Box::pin(Arc::clone(pool).connect(token.to_vec(), Arc::clone(&self.checking))).await?
        };
        let Rooms { waits, streams, reads, upkeep, .. } = &caller.rooms;
        let room = match method {
            "Acquire" | "Campaign" => (waits.take(1)?, Some(self.room.take(1)?)),
            "Watch" | "Observe" => (streams.take(1)?, Some(self.room.take(1)?)),
            "Get" => (reads.take(1)?, Some(self.room.take(1)?)),
            "List" => (reads.take(READS_PER_LIST)?, Some(self.room.take(1)?)),
            _ => (upkeep.take(1)?, None),
        };
        let seat = room.1.is_some().then(|| caller.rooms.seat(tokens)).transpose()?;
        framing::check_encoding(request.headers())?;
        let body = { request }.into_body();
        let response = tokio::select! {
            biased;
            response = service::call(&caller, method, body) => response?,
            // The library would keep trying a renewal, in the hope of a new credential.
            Some(refusal) = caller.client.refused() => return Err(status::of(refusal)),
        };
        if matches!(method, "Acquire" | "Campaign" | "Renew") {
            caller.has_locked.store(true, Ordering::Relaxed);
        }
        // While the call is open, the pool keeps its caller and so its room.
        Ok(keep_until_sent(response, (room, seat, caller)))
    }
}

/// hyper drops a body when it has queued the last bytes, so these keep the room themselves.
fn keep_until_sent(response: Response<Body>, room: impl Send + Sync + 'static) -> Response<Body> {
    struct Unsent<R> {
        bytes: Bytes,
        _room: Arc<R>,
    }

    impl<R> AsRef<[u8]> for Unsent<R> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    let room = Arc::new(room);
    let keep = move |bytes| Bytes::from_owner(Unsent { bytes, _room: Arc::clone(&room) });
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&keep))))
}

/// Returns a call's access token, which is empty if it has none.
fn token<B>(request: &Request<B>) -> Result<&[u8], Status> {
    let Some(value) = request.headers().get("authorization") else { return Ok(&[]) };
    match value.as_bytes().trim_ascii().split_at_checked(7) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"bearer ") => Ok(token.trim_ascii()),
        _ => Err(status::refusal(ErrorCode::IDENTITY_REFUSED, "expected `Bearer TOKEN`")),
    }
}

/// Reads a call's `grpc-timeout`, such as `250m`.
fn time_limit(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_read_in_each_unit_and_a_wrong_one_is_ignored() {
        let times = ["2H", "120M", "7200S", "7200000m"].map(time_limit);
        assert_eq!(times, [Some(Duration::from_hours(2)); 4]);
        assert_eq!(["5000u", "5000000n"].map(time_limit), [Some(Duration::from_millis(5)); 2]);
        assert_eq!(["", "S", "5", "-5S", "5é"].map(time_limit), [None; 5]);
    }
}
