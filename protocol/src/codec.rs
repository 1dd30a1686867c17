//! Encoding and decoding of bodies: rkyv archives for every type, and the mapping from kinds to
//! types.
//!
//! Received bytes are validated before anything is read from them, and cannot cause a panic here.
//! Only the *counts* of a request's lists are checked here; `shard` and the state machine's `apply`
//! check keys, values and the like, which have their own error codes.

use alloc::vec::Vec;

use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator, to_bytes_in_with_alloc};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Deserialize, Serialize};

use crate::command::Command;
use crate::error::ErrorCode;
use crate::frame::{self, EncodeError, Header};
use crate::ids::RequestId;
use crate::kind;
use crate::limits::{
    ACKS_MAX, AUTH_LEN_MAX, CLIENT_BODY_MAX, LABEL_LEN_MAX, PAGE_LEN_MAX, PAGE_SKIP_MAX,
    RENEW_BATCH_MAX, REPLY_BODY_MAX,
};
use crate::packed::assert_packed;
use crate::reply::Reply;
use crate::request::Request;
use crate::scratch::with_arena;

/// Why a body could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes are not an archive of the kind's type.
    #[error("the body of a {} frame is malformed", kind::name(*.kind))]
    Malformed {
        /// The frame's kind.
        kind: u8,
    },
    /// This side of a connection does not know the kind.
    #[error("a frame of kind {kind} ({}) is not known here", kind::name(*.kind))]
    UnknownKind {
        /// The frame's kind.
        kind: u8,
    },
    /// A node answers like another node.
    #[error("this port is for nodes; clients use the client port, by default 7400")]
    PeerPort,
    /// A list is longer than allowed.
    #[error("{what}: {count} is above the limit of {count_max}")]
    TooManyItems {
        /// Description of the list.
        what: &'static str,
        /// Number of its items.
        count: usize,
        /// Maximum number of items.
        count_max: usize,
    },
}

impl DecodeError {
    /// The wire code of this error.
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Malformed { .. } => ErrorCode::MALFORMED,
            Self::UnknownKind { .. } | Self::PeerPort => ErrorCode::UNKNOWN_KIND,
            Self::TooManyItems { .. } => ErrorCode::TOO_MANY_ITEMS,
        }
    }
}

/// The bytes are not an archive of the requested type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the bytes are not an archive of the expected type")]
pub struct NotAnArchive;

/// A type that is sent as a body or stored as bytes: every type with rkyv's three derives.
pub trait Body:
    Sized
    + Archive<
        Archived: for<'a> CheckBytes<HighValidator<'a, Failure>>
                      + Deserialize<Self, HighDeserializer<Failure>>,
    > + for<'a, 'v> Serialize<HighSerializer<&'v mut Vec<u8>, ArenaHandle<'a>, Failure>>
{
}

impl<T> Body for T where
    T: Archive<
            Archived: for<'a> CheckBytes<HighValidator<'a, Failure>>
                          + Deserialize<T, HighDeserializer<Failure>>,
        > + for<'a, 'v> Serialize<HighSerializer<&'v mut Vec<u8>, ArenaHandle<'a>, Failure>>
{
}

/// Appends the archive of `body` to `out`. The archive does not depend on the previous content of
/// `out`.
pub fn encode_into<T: Body>(body: &T, out: &mut Vec<u8>) {
    assert_packed::<T::Archived>();
    with_arena(|arena| to_bytes_in_with_alloc::<_, _, Failure>(body, out, arena.acquire()))
        .expect("a vector takes every flat type");
}

/// Returns the archive of `body`.
pub fn encode<T: Body>(body: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(body, &mut out);
    out
}

/// Validates `bytes` as an archive of `T` and returns the value.
pub fn decode<T: Body>(bytes: &[u8]) -> Result<T, NotAnArchive> {
    assert_packed::<T::Archived>();
    rkyv::from_bytes::<T, Failure>(bytes).map_err(|Failure| NotAnArchive)
}

/// Appends a frame with `body` to `out`, which is unchanged after an error.
pub fn encode_frame<T: Body>(
    header: Header,
    body: &T,
    body_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    frame::append(header, body_max, out, |out| encode_into(body, out))
}

fn body_of<T: Body>(kind: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    decode(bytes).map_err(|NotAnArchive| DecodeError::Malformed { kind })
}

fn empty_of<T>(kind: u8, bytes: &[u8], value: T) -> Result<T, DecodeError> {
    if bytes.is_empty() { Ok(value) } else { Err(DecodeError::Malformed { kind }) }
}

impl Request {
    /// Returns the kind of this request's frame.
    pub const fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => kind::HELLO,
            Self::Command(_) => kind::COMMAND,
            Self::Renew(_) => kind::RENEW,
            Self::Get(_) => kind::GET,
            Self::List(_) => kind::LIST,
            Self::ListAhead(_) => kind::LIST_AHEAD,
            Self::Sessions(_) => kind::SESSIONS,
            Self::Holds(_) => kind::HOLDS,
            Self::Status(_) => kind::STATUS,
            Self::Transfer(_) => kind::TRANSFER,
            Self::Ping => kind::PING,
            Self::Claim(_) => kind::CLAIM,
            Self::Watch(_) => kind::WATCH,
            Self::Unwatch(_) => kind::UNWATCH,
            Self::WhoAmI => kind::WHO_AM_I,
            Self::Health => kind::HEALTH,
            Self::Abandon(_) => kind::ABANDON,
            Self::Shorten(_) => kind::SHORTEN,
            Self::AbandonLater(_) => kind::ABANDON_LATER,
            Self::History(_) => kind::HISTORY,
            Self::Cause(_) => kind::CAUSE,
            Self::Waiters(_) => kind::WAITERS,
            Self::Members(_) => kind::MEMBERS,
            Self::MemberChange(_) => kind::MEMBER_CHANGE,
            Self::GroupStep(_) => kind::GROUP_STEP,
            Self::Backup(_) => kind::BACKUP,
            Self::Challenge => kind::CHALLENGE,
            Self::Proved(_) => kind::PROVED,
            Self::Access(_) => kind::ACCESS,
            Self::Label(_) => kind::LABEL,
            Self::Load(_) => kind::LOAD,
        }
    }

    /// Appends this request's frame to `out`, which is unchanged after an error.
    pub fn encode_frame(&self, id: RequestId, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let header = Header::new(self.kind(), id);
        frame::append(header, CLIENT_BODY_MAX, out, |out| self.encode_body(out))
    }

    /// Appends this request's body alone to `out`, for a frame that wraps it.
    pub fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(body) => encode_into(body, out),
            Self::Command(body) => encode_into(body, out),
            Self::Renew(body) => encode_into(body, out),
            Self::Get(body) => encode_into(body, out),
            Self::List(body) => encode_into(body, out),
            Self::ListAhead(body) => encode_into(body, out),
            Self::Sessions(body) => encode_into(body, out),
            Self::Holds(body) => encode_into(body, out),
            Self::Status(body) => encode_into(body, out),
            Self::Transfer(body) => encode_into(body, out),
            Self::Claim(body) => encode_into(body, out),
            Self::Watch(body) => encode_into(body, out),
            Self::Unwatch(body) => encode_into(body, out),
            Self::Members(body) => encode_into(body, out),
            Self::MemberChange(body) => encode_into(body, out),
            Self::GroupStep(body) => encode_into(body, out),
            Self::Backup(body) => encode_into(body, out),
            Self::Proved(body) => encode_into(body, out),
            Self::Access(body) => encode_into(body, out),
            Self::Abandon(body) => encode_into(body, out),
            Self::Shorten(body) => encode_into(body, out),
            Self::AbandonLater(body) => encode_into(body, out),
            Self::History(body) => encode_into(body, out),
            Self::Cause(body) => encode_into(body, out),
            Self::Waiters(body) => encode_into(body, out),
            Self::Label(body) => encode_into(body, out),
            Self::Load(body) => encode_into(body, out),
            Self::Ping | Self::Challenge | Self::WhoAmI | Self::Health => {}
        }
    }

    /// Decodes the body of a request's frame and checks its counts.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let request = match kind {
            kind::HELLO => Self::Hello(body_of(kind, body)?),
            kind::COMMAND => Self::Command(body_of(kind, body)?),
            kind::RENEW => Self::Renew(body_of(kind, body)?),
            kind::GET => Self::Get(body_of(kind, body)?),
            kind::LIST => Self::List(body_of(kind, body)?),
            kind::LIST_AHEAD => Self::ListAhead(body_of(kind, body)?),
            kind::SESSIONS => Self::Sessions(body_of(kind, body)?),
            kind::HOLDS => Self::Holds(body_of(kind, body)?),
            kind::STATUS => Self::Status(body_of(kind, body)?),
            kind::TRANSFER => Self::Transfer(body_of(kind, body)?),
            kind::CLAIM => Self::Claim(body_of(kind, body)?),
            kind::WATCH => Self::Watch(body_of(kind, body)?),
            kind::UNWATCH => Self::Unwatch(body_of(kind, body)?),
            kind::MEMBERS => Self::Members(body_of(kind, body)?),
            kind::MEMBER_CHANGE => Self::MemberChange(body_of(kind, body)?),
            kind::GROUP_STEP => Self::GroupStep(body_of(kind, body)?),
            kind::BACKUP => Self::Backup(body_of(kind, body)?),
            kind::CHALLENGE => empty_of(kind, body, Self::Challenge)?,
            kind::PROVED => Self::Proved(body_of(kind, body)?),
            kind::ACCESS => Self::Access(body_of(kind, body)?),
            kind::ABANDON => Self::Abandon(body_of(kind, body)?),
            kind::SHORTEN => Self::Shorten(body_of(kind, body)?),
            kind::ABANDON_LATER => Self::AbandonLater(body_of(kind, body)?),
            kind::HISTORY => Self::History(body_of(kind, body)?),
            kind::CAUSE => Self::Cause(body_of(kind, body)?),
            kind::WAITERS => Self::Waiters(body_of(kind, body)?),
            kind::LABEL => Self::Label(body_of(kind, body)?),
            kind::LOAD => Self::Load(body_of(kind, body)?),
            kind::PING => empty_of(kind, body, Self::Ping)?,
            kind::WHO_AM_I => empty_of(kind, body, Self::WhoAmI)?,
            kind::HEALTH => empty_of(kind, body, Self::Health)?,
            _ => return Err(DecodeError::UnknownKind { kind }),
        };
        request.check_counts()?;
        Ok(request)
    }

    fn check_counts(&self) -> Result<(), DecodeError> {
        let page_max = PAGE_LEN_MAX as usize;
        match self {
            Self::Hello(hello) => at_most("auth", hello.auth.len(), AUTH_LEN_MAX),
            Self::Label(told) => at_most("label", told.label.len(), LABEL_LEN_MAX),
            Self::Renew(renew) => at_most("items", renew.items.len(), RENEW_BATCH_MAX),
            Self::List(list) => at_most("limit", list.limit as usize, page_max),
            Self::ListAhead(ahead) => at_most("limit", ahead.list.limit as usize, page_max)
                .and(at_most("skip", ahead.skip as usize, PAGE_SKIP_MAX as usize)),
            Self::History(history) => at_most("limit", history.limit as usize, page_max),
            Self::Sessions(sessions) => at_most("limit", sessions.limit as usize, page_max),
            Self::Command(request) => match &request.command {
                Command::Acquire { caller, .. }
                | Command::Cancel { caller, .. }
                | Command::Release { caller, .. }
                | Command::Convert { caller, .. }
                | Command::SetValue { caller, .. }
                | Command::AcquireAll { caller, .. } => {
                    at_most("acks", caller.acks.len(), ACKS_MAX)
                }
                _ => Ok(()),
            },
            Self::Get(_)
            | Self::Holds(_)
            | Self::Claim(_)
            | Self::Watch(_)
            | Self::Unwatch(_)
            | Self::WhoAmI
            | Self::Health
            | Self::Load(_)
            | Self::Abandon(_)
            | Self::Shorten(_)
            | Self::AbandonLater(_)
            | Self::Cause(_)
            | Self::Waiters(_)
            | Self::Backup(_)
            | Self::Status(_)
            | Self::Transfer(_)
            | Self::Members(_)
            | Self::MemberChange(_)
            | Self::GroupStep(_)
            | Self::Challenge
            | Self::Proved(_)
            | Self::Access(_)
            | Self::Ping => Ok(()),
        }
    }
}

fn at_most(what: &'static str, count: usize, count_max: usize) -> Result<(), DecodeError> {
    if count <= count_max {
        Ok(())
    } else {
        Err(DecodeError::TooManyItems { what, count, count_max })
    }
}

impl Reply {
    /// Returns the kind of this reply's frame.
    pub const fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => kind::SERVER_HELLO,
            Self::Outcome(_) => kind::OUTCOME,
            Self::Renewed(_) => kind::RENEWED,
            Self::Keys(_) => kind::KEYS,
            Self::Sessions(_) => kind::SESSIONS_REPLY,
            Self::Holds(_) => kind::HOLDS_REPLY,
            Self::Status(_) => kind::STATUS_REPLY,
            Self::Transferred => kind::TRANSFERRED,
            Self::Pong => kind::PONG,
            Self::Claim(_) => kind::CLAIM_REPLY,
            Self::WatchEvents(_) => kind::WATCH_EVENTS,
            Self::WatchState(_) => kind::WATCH_STATE,
            Self::WatchNotice(_) => kind::WATCH_NOTICE,
            Self::WatchEnd(_) => kind::WATCH_END,
            Self::Unwatched => kind::UNWATCHED,
            Self::Identity(_) => kind::IDENTITY,
            Self::Cause(_) => kind::CAUSE_REPLY,
            Self::Waiters(_) => kind::WAITERS_REPLY,
            Self::History(_) => kind::HISTORY_REPLY,
            Self::Health(_) => kind::HEALTH_REPLY,
            Self::Members(_) => kind::MEMBERS_REPLY,
            Self::MemberChanged(_) => kind::MEMBER_CHANGED,
            Self::GroupStepped(_) => kind::GROUP_STEPPED,
            Self::Backup(_) => kind::BACKUP_PART,
            Self::Nonce(_) => kind::NONCE,
            Self::Access(_) => kind::ACCESS_REPLY,
            Self::Load(_) => kind::LOAD_REPLY,
            Self::Error(_) => kind::ERROR,
        }
    }

    /// Appends this reply's frame to `out`, which is unchanged after an error.
    pub fn encode_frame(&self, id: RequestId, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let header = Header::new(self.kind(), id);
        frame::append(header, REPLY_BODY_MAX, out, |out| self.encode_body(out))
    }

    /// Appends this reply's body alone to `out`, for a frame that wraps it.
    pub fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(body) => encode_into(body, out),
            Self::Outcome(body) => encode_into(body, out),
            Self::Renewed(body) => encode_into(body, out),
            Self::Keys(body) => encode_into(body, out),
            Self::Sessions(body) => encode_into(body, out),
            Self::Holds(body) => encode_into(body, out),
            Self::Status(body) => encode_into(body, out),
            Self::Claim(body) => encode_into(body, out),
            Self::Members(body) => encode_into(body, out),
            Self::MemberChanged(body) => encode_into(body, out),
            Self::GroupStepped(body) => encode_into(body, out),
            Self::Backup(body) => encode_into(body, out),
            Self::Nonce(body) => encode_into(body, out),
            Self::Access(body) => encode_into(body, out),
            Self::Identity(body) => encode_into(body, out),
            Self::Health(body) => encode_into(body, out),
            Self::History(body) => encode_into(body, out),
            Self::Cause(body) => encode_into(body, out),
            Self::Waiters(body) => encode_into(body, out),
            Self::Load(body) => encode_into(body, out),
            Self::Error(body) => encode_into(body, out),
            Self::WatchEvents(body) => encode_into(body, out),
            Self::WatchState(body) => encode_into(body, out),
            Self::WatchNotice(body) => encode_into(body, out),
            Self::WatchEnd(body) => encode_into(body, out),
            Self::Transferred | Self::Pong | Self::Unwatched => {}
        }
    }

    /// Decodes the body of a reply's frame.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Ok(match kind {
            kind::SERVER_HELLO => Self::Hello(body_of(kind, body)?),
            kind::OUTCOME => Self::Outcome(body_of(kind, body)?),
            kind::RENEWED => Self::Renewed(body_of(kind, body)?),
            kind::KEYS => Self::Keys(body_of(kind, body)?),
            kind::SESSIONS_REPLY => Self::Sessions(body_of(kind, body)?),
            kind::HOLDS_REPLY => Self::Holds(body_of(kind, body)?),
            kind::STATUS_REPLY => Self::Status(body_of(kind, body)?),
            kind::TRANSFERRED => empty_of(kind, body, Self::Transferred)?,
            kind::CLAIM_REPLY => Self::Claim(body_of(kind, body)?),
            kind::MEMBERS_REPLY => Self::Members(body_of(kind, body)?),
            kind::MEMBER_CHANGED => Self::MemberChanged(body_of(kind, body)?),
            kind::GROUP_STEPPED => Self::GroupStepped(body_of(kind, body)?),
            kind::BACKUP_PART => Self::Backup(body_of(kind, body)?),
            kind::NONCE => Self::Nonce(body_of(kind, body)?),
            kind::ACCESS_REPLY => Self::Access(body_of(kind, body)?),
            kind::IDENTITY => Self::Identity(body_of(kind, body)?),
            kind::CAUSE_REPLY => Self::Cause(body_of(kind, body)?),
            kind::WAITERS_REPLY => Self::Waiters(body_of(kind, body)?),
            kind::HISTORY_REPLY => Self::History(body_of(kind, body)?),
            kind::HEALTH_REPLY => Self::Health(body_of(kind, body)?),
            kind::LOAD_REPLY => Self::Load(body_of(kind, body)?),
            kind::PONG => empty_of(kind, body, Self::Pong)?,
            kind::WATCH_EVENTS => Self::WatchEvents(body_of(kind, body)?),
            kind::WATCH_STATE => Self::WatchState(body_of(kind, body)?),
            kind::WATCH_NOTICE => Self::WatchNotice(body_of(kind, body)?),
            kind::WATCH_END => Self::WatchEnd(body_of(kind, body)?),
            kind::UNWATCHED => empty_of(kind, body, Self::Unwatched)?,
            kind::ERROR => Self::Error(body_of(kind, body)?),
            _ if kind::is_peer(kind) => return Err(DecodeError::PeerPort),
            _ => return Err(DecodeError::UnknownKind { kind }),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;
    use crate::command::Caller;
    use crate::ids::{ClusterId, HoldSetVersion, LeaseId, Number, Secret, ShardId};
    use crate::request::{
        ClientHello, CommandRequest, Freshness, ListAheadRequest, ListRequest, RenewItem,
        RenewRequest, SessionsRequest,
    };

    fn with_acks(count: usize) -> [Request; 3] {
        let caller = Caller {
            lease: LeaseId(1),
            secret: Secret::default(),
            number: Number(1),
            floor: Number(0),
            acks: vec![Number(1); count],
        };
        let (key, token) = (vec![b'k'], crate::ids::Token(1));
        [
            Command::Acquire {
                caller: caller.clone(),
                key: key.clone(),
                mode: crate::ids::Mode::EXCLUSIVE,
                own: None,
                value: vec![],
                wait_ms: 0,
            },
            Command::Cancel { caller: caller.clone(), release_if_granted: true },
            Command::Release { caller, key, token },
        ]
        .map(|command| {
            Request::Command(CommandRequest { shard: ShardId(0), timeout_ms: 1, command })
        })
    }

    fn with_items(count: usize) -> Request {
        let item =
            RenewItem { lease: LeaseId(1), secret: Secret::default(), version: HoldSetVersion(1) };
        Request::Renew(RenewRequest { shard: ShardId(0), timeout_ms: 1, items: vec![item; count] })
    }

    fn with_auth(count: usize) -> Request {
        Request::Hello(ClientHello {
            magic: frame::MAGIC,
            version_min: 1,
            version_max: 1,
            cluster: ClusterId::UNKNOWN,
            features: 0,
            auth: vec![1; count],
        })
    }

    fn list(limit: u32) -> ListRequest {
        let (shard, prefix, after, freshness) = (ShardId(0), vec![], vec![], Freshness::Stale);
        ListRequest { shard, prefix, after, limit, freshness, timeout_ms: 1 }
    }

    fn with_skip(skip: u32) -> Request {
        Request::ListAhead(ListAheadRequest { list: list(1), skip })
    }

    fn with_limit(limit: u32) -> [Request; 3] {
        let (shard, timeout_ms) = (ShardId(0), 1);
        [
            Request::List(list(limit)),
            Request::ListAhead(ListAheadRequest { list: list(limit), skip: 1 }),
            Request::Sessions(SessionsRequest { shard, after: LeaseId(0), limit, timeout_ms }),
        ]
    }

    fn decoded(request: &Request) -> Result<Request, ErrorCode> {
        let mut out = Vec::new();
        request.encode_frame(RequestId(1), &mut out).unwrap();
        Request::decode(request.kind(), &out[frame::BODY_AT..]).map_err(DecodeError::code)
    }

    #[test]
    fn every_count_is_taken_at_its_bound_and_refused_above() {
        let at_bound =
            [with_items(RENEW_BATCH_MAX), with_auth(AUTH_LEN_MAX), with_skip(PAGE_SKIP_MAX)];
        let all = at_bound.into_iter().chain(with_acks(ACKS_MAX)).chain(with_limit(PAGE_LEN_MAX));
        for request in all {
            assert_eq!(decoded(&request), Ok(request));
        }
        let above = [
            with_items(RENEW_BATCH_MAX + 1),
            with_auth(AUTH_LEN_MAX + 1),
            with_skip(PAGE_SKIP_MAX + 1),
        ];
        let all = above.into_iter().chain(with_acks(ACKS_MAX + 1)).chain(with_limit(257));
        for request in all {
            assert_eq!(decoded(&request), Err(ErrorCode::TOO_MANY_ITEMS), "{request:?}");
        }
    }
}
