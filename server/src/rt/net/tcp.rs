//! A TCP stream on the current core, in two halves that share one descriptor.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{AsyncRead, AsyncWrite};
use openraft_rt::AsyncRuntime;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use super::super::runtime::{Io, OsRt, breathe};
use crate::env::{ByteReader, ByteWriter, Net};

/// Maximum number of consecutive reads that find data at once. Then the reader lets the core look
/// at its other sockets: glommio polls sockets only when its run queue is empty, so a peer that
/// sends faster than it is read would block all others.
const READS_AT_ONCE_MAX: u32 = 32;

/// Number of bytes discarded at a time while a connection is finished.
const DISCARD_LEN: usize = 4096;

thread_local! {
    static RECEIVED: Cell<u64> = const { Cell::new(0) };
    static SENT: Cell<u64> = const { Cell::new(0) };
}

/// Returns the numbers of bytes that this core has received and sent.
pub fn traffic() -> (u64, u64) {
    (RECEIVED.get(), SENT.get())
}

/// TCP to other nodes. Addresses are `IP:PORT`.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    type Reader = TcpReader;
    type Writer = TcpWriter;

    async fn connect(&self, addr: &str) -> io::Result<(TcpReader, TcpWriter)> {
        let addr = addr.parse().map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        connect_one(addr).await.map(halves)
    }

    async fn finish(reader: TcpReader, writer: TcpWriter, limit: Duration) {
        finish(reader, writer, limit).await;
    }
}

async fn connect_one(addr: SocketAddr) -> io::Result<TcpStream> {
    let (stream, ends) = if Io::current() == Io::Uring {
        let stream = glommio::net::TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let ends = (stream.local_addr()?, stream.peer_addr()?);
        (TcpStream::Uring(stream), ends)
    } else {
        let stream = tokio::net::TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let ends = (stream.local_addr()?, stream.peer_addr()?);
        (TcpStream::Epoll(stream), ends)
    };
    // If no socket listens on a port, the kernel may choose it as this socket's own port and then
    // connect the socket to itself.
    if ends.0 == ends.1 {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

/// Moves an accepted socket to the current core.
pub fn adopt(fd: OwnedFd) -> (TcpReader, TcpWriter) {
    if Io::current() == Io::Epoll {
        let stream = std::net::TcpStream::from(fd);
        let adopted =
            stream.set_nonblocking(true).and_then(|()| tokio::net::TcpStream::from_std(stream));
        return halves(
            adopted.map_or_else(|error| TcpStream::Lost(error.kind()), TcpStream::Epoll),
        );
    }
    // SAFETY: the descriptor is open and owned by `fd`, which releases it here. From now on
    // glommio's stream is its only owner and closes it.
    halves(TcpStream::Uring(unsafe { glommio::net::TcpStream::from_raw_fd(fd.into_raw_fd()) }))
}

#[derive(Debug)]
enum TcpStream {
    Uring(glommio::net::TcpStream),
    Epoll(tokio::net::TcpStream),
    /// epoll refused the socket, which is closed.
    Lost(io::ErrorKind),
}

impl TcpStream {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Uring(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Epoll(stream) => {
                let mut buf = ReadBuf::new(buf);
                Pin::new(stream).poll_read(cx, &mut buf).map_ok(|()| buf.filled().len())
            }
            Self::Lost(kind) => Poll::Ready(Err((*kind).into())),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Uring(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Epoll(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Lost(kind) => Poll::Ready(Err((*kind).into())),
        }
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Uring(stream) => Pin::new(stream).poll_close(cx),
            Self::Epoll(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Lost(kind) => Poll::Ready(Err((*kind).into())),
        }
    }
}

fn halves(stream: TcpStream) -> (TcpReader, TcpWriter) {
    let stream = Rc::new(RefCell::new(stream));
    let reader = TcpReader { stream: Rc::clone(&stream), ready_count: 0 };
    (reader, TcpWriter { stream })
}

/// The reading half.
#[derive(Debug)]
pub struct TcpReader {
    stream: Rc<RefCell<TcpStream>>,
    ready_count: u32,
}

impl ByteReader for TcpReader {
    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        assert!(!buf.is_empty(), "there is room to read into");
        if self.ready_count >= READS_AT_ONCE_MAX {
            self.ready_count = 0;
            breathe().await;
        }
        let Self { stream, ready_count } = self;
        poll_fn(|cx| {
            let poll = stream.borrow_mut().poll_read(cx, buf);
            *ready_count = if poll.is_ready() { *ready_count + 1 } else { 0 };
            if let Poll::Ready(Ok(len)) = poll {
                RECEIVED.set(RECEIVED.get() + len as u64);
            }
            poll
        })
        .await
    }

    fn remote_ip(&self) -> Option<IpAddr> {
        let addr = match &*self.stream.borrow() {
            TcpStream::Uring(stream) => stream.peer_addr().ok(),
            TcpStream::Epoll(stream) => stream.peer_addr().ok(),
            TcpStream::Lost(_) => None,
        };
        addr.map(|addr| addr.ip())
    }
}

/// The writing half.
#[derive(Debug)]
pub struct TcpWriter {
    stream: Rc<RefCell<TcpStream>>,
}

impl ByteWriter for TcpWriter {
    async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = poll_fn(|cx| self.stream.borrow_mut().poll_write(cx, bytes));
            match written.await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    SENT.set(SENT.get() + written as u64);
                    bytes = &bytes[written..];
                }
            }
        }
        Ok(())
    }
}

/// Ends a connection so that its last bytes arrive. If it were closed with unread input, the kernel
/// would reset it, and the peer might never see the error that explains the end. So this closes the
/// sending side and discards input until the peer closes too or `limit` has passed.
pub(super) async fn finish(mut reader: TcpReader, writer: TcpWriter, limit: Duration) {
    if poll_fn(|cx| writer.stream.borrow_mut().poll_close(cx)).await.is_err() {
        return;
    }
    let discard = async {
        // On the heap: as a part of this future, each connection would have it several times from its
        // start on.
        let mut buf = vec![0; DISCARD_LEN];
        while let Ok(1..) = reader.read(&mut buf).await {}
    };
    // The connection ends here even after a timeout.
    let _ = OsRt::timeout(limit, discard).await;
}
