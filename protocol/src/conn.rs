//! The sans-I/O connection: handshake, matching of replies to requests, limits and timeouts, for
//! both sides of a client connection. It handles bytes and frames and takes the time as an
//! argument. It never opens a socket or reads a clock, so that any byte stream (TLS too) can carry
//! it.
//!
//! A driver uses both sides in the same way:
//!
//! 1. call `feed(bytes, now_ns)` with received bytes;
//! 2. call `poll_event()` until it returns `None`, and handle each event;
//! 3. call `take_output(spare)` and write the result: one write carries all frames of the turn;
//! 4. call `tick(now_ns)` at `next_deadline()`, after feeding all bytes that can be read: a process
//!    that was suspended must not mistake its own pause for silence of the other side.
//!
//! After a `Closed` event the driver writes the remaining output and closes the stream. Nothing
//! that the other side sends can make a connection panic or exceed its limits (G9).

mod client;
mod server;

use alloc::string::String;
use alloc::vec::Vec;

pub use self::client::{ClientConn, ClientEvent, RequestError};
pub use self::server::{Answer, ServerConn, ServerEvent};
use crate::command::Command;
use crate::error::ErrorCode;
use crate::frame::FrameError;
use crate::limits::{HANDSHAKE_MS_MAX, IDLE_MS_MAX, IN_FLIGHT_MAX, IN_FLIGHT_RESERVE};
use crate::reply::ErrorReply;
use crate::request::{CommandRequest, Request};

/// Larger spare output buffers are not reused.
const SPARE_KEPT_MAX: usize = 64 * 1024;
const NS_PER_MS: u64 = 1_000_000;

/// Why a connection ended, as text for one line of a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CloseReason {
    /// The byte stream cannot be decoded any further.
    #[error("{0}")]
    Frame(FrameError),
    /// This side refused the other, or gave the connection up.
    #[error("{code}: {message}")]
    Refused {
        /// The error code, which was sent to the other side if possible.
        code: ErrorCode,
        /// What was wrong.
        message: String,
    },
    /// The other side refused this one, or gave the connection up.
    #[error("the other side says {0}")]
    RefusedByPeer(ErrorReply),
    /// The handshake was not completed in time.
    #[error("no handshake within {HANDSHAKE_MS_MAX} ms")]
    HandshakeTimeout,
    /// No complete frame arrived for `IDLE_MS_MAX`.
    #[error("no frame within {IDLE_MS_MAX} ms")]
    IdleTimeout,
}

/// Traffic of a connection so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Number of complete, valid frames received.
    pub frames_in: u64,
    /// Number of bytes received.
    pub bytes_in: u64,
    /// Number of frames put into the output.
    pub frames_out: u64,
    /// Number of bytes put into the output.
    pub bytes_out: u64,
}

/// Returns how many requests may be in flight before this one is refused.
const fn in_flight_max(request: &Request) -> usize {
    match request {
        Request::Renew(_)
        | Request::Unwatch(_)
        | Request::Abandon(_)
        | Request::Shorten(_)
        | Request::AbandonLater(_)
        | Request::Command(CommandRequest {
            command:
                Command::Cancel { .. }
                | Command::Release { .. }
                | Command::ReleaseOwn { .. }
                | Command::ReleaseAll { .. }
                | Command::Close { .. },
            ..
        }) => IN_FLIGHT_MAX + IN_FLIGHT_RESERVE,
        _ => IN_FLIGHT_MAX,
    }
}

/// Returns the output and replaces it by an empty buffer that reuses the memory of `spare`.
fn swap_output(output: &mut Vec<u8>, mut spare: Vec<u8>) -> Vec<u8> {
    if spare.capacity() > SPARE_KEPT_MAX {
        spare = Vec::new();
    }
    spare.clear();
    core::mem::replace(output, spare)
}
