//! A TCP socket whose reads and writes wait in the core's ring.
//!
//! Short messages pass through small buffers that the ring can own, and share its system call. The
//! bulk of a long message moves directly between the socket and the caller's buffer, without waiting.
//! Nothing is received unless the caller reads, and a write ends only when the kernel has the bytes,
//! so TCP's back-pressure works in both directions.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft_rt::AsyncRuntime as _;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::{SockRef, Socket};

use super::super::driver;
use super::super::ring::{Kind, Operation};
use super::super::runtime::OsRt;

/// Size of the buffer that each connection has for receiving.
const RECEIVE_LEN: usize = 1024;
/// Maximum number of bytes that are copied for one send.
const SEND_LEN: usize = 4096;
/// First and longest pause between attempts to write to a full, half-closed socket.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Connects a non-blocking socket.
pub(super) async fn connect(socket: Socket, addr: SocketAddr) -> io::Result<Rc<OwnedFd>> {
    if let Err(error) = socket.connect(&addr.into())
        && error.raw_os_error() != Some(libc::EINPROGRESS)
    {
        return Err(error);
    }
    // Some kernels fail the ring's operations on a non-blocking descriptor instead of waiting.
    socket.set_nonblocking(false)?;
    let fd = Rc::new(OwnedFd::from(socket));
    driver::start(Kind::AwaitWritable, &fd, Vec::new()).await.0?;
    SockRef::from(&fd).take_error()?.map_or(Ok(fd), Err)
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Writes the beginning of `bytes`, and returns its length.
pub(super) async fn write(fd: &Rc<OwnedFd>, bytes: &[u8]) -> io::Result<usize> {
    let mut pause = PAUSE_MIN;
    loop {
        let sent = if bytes.len() > SEND_LEN {
            send(fd, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).map_err(io::Error::from)
        } else {
            driver::start(Kind::Send, fd, bytes.to_vec()).await.0
        };
        if !sent.as_ref().is_err_and(is_transient) {
            return sent;
        }
        let events = driver::start(Kind::AwaitWritable, fd, Vec::new()).await.0?;
        // Every poll in a ring ends at once if the other end has closed its sending side.
        if events & libc::POLLOUT as usize == 0 {
            OsRt::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

/// The state of a socket's reading half. It outlasts a read, so a cancelled read loses nothing.
#[derive(Debug, Default)]
pub(super) struct Input {
    receiving: Option<Operation>,
    buffer: Vec<u8>,
    /// Number of the buffer's bytes that the caller has got.
    consumed: usize,
    /// The last receive filled its buffer, so the socket probably has more.
    has_more: bool,
    /// Reported after the bytes that preceded it.
    error: Option<io::Error>,
}

impl Input {
    pub(super) fn poll_read(
        &mut self,
        fd: &Rc<OwnedFd>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(receiving) = &mut self.receiving {
                let (received, buffer) = ready!(receiving.poll_unpin(cx));
                *self = Self { has_more: buffer.len() >= RECEIVE_LEN, buffer, ..Self::default() };
                if let Ok(0) = received {
                    return Poll::Ready(Ok(0));
                }
                self.error = received.err();
            }
            if let len @ 1.. = self.read_available(fd, into) {
                return Poll::Ready(Ok(len));
            }
            if let Some(error) = self.error.take().filter(|error| !is_transient(error)) {
                return Poll::Ready(Err(error));
            }
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.clear();
            buffer.reserve_exact(RECEIVE_LEN);
            self.receiving = Some(driver::start(Kind::Receive, fd, buffer));
        }
    }

    fn read_available(&mut self, fd: &OwnedFd, into: &mut [u8]) -> usize {
        let unread = &self.buffer[self.consumed..];
        let (head, rest) = into.split_at_mut(unread.len().min(into.len()));
        head.copy_from_slice(&unread[..head.len()]);
        self.consumed += head.len();
        if rest.is_empty() || !self.has_more {
            return head.len();
        }
        let received = recv(fd, &mut *rest, RecvFlags::DONTWAIT);
        let len = received.map_or(0, |(len, _)| len);
        self.error = received.err().map(io::Error::from);
        self.has_more = len == rest.len();
        head.len() + len
    }
}
