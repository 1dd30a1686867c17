//! A TCP stream on the current core, in two halves that share one descriptor.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold_dial::{Link, shorten_retransmission_timeout};
use openraft_rt::AsyncRuntime;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpSocket;

use super::super::runtime::{Io, OsRt, breathe};
use super::uring::{self, Input};
use crate::env::{ByteReader, ByteWriter, Net, Packets};

/// Maximum number of consecutive reads that find data at once. Then the reader lets the core look
/// at its other sockets, or a peer that sends faster than it is read would block all others.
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
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), None)?;
    shorten_retransmission_timeout(&socket, Link::Peer);
    let stream = match Io::current() {
        Io::Uring => TcpStream::Uring(uring::connect(socket, addr).await?),
        Io::Epoll => {
            TcpStream::on_epoll(TcpSocket::from_std_stream(socket.into()).connect(addr).await?)
        }
    };
    stream.with_socket(|socket| socket.set_tcp_nodelay(true))?;
    let ends = stream.with_socket(|socket| Ok((socket.local_addr()?, socket.peer_addr()?)))?;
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
            adopted.map_or_else(|error| TcpStream::Lost(error.kind()), TcpStream::on_epoll),
        );
    }
    halves(TcpStream::Uring(Rc::new(fd)))
}

#[derive(Clone, Debug)]
enum TcpStream {
    Uring(Rc<OwnedFd>),
    Epoll(Rc<RefCell<tokio::net::TcpStream>>),
    /// epoll refused the socket, which is closed.
    Lost(io::ErrorKind),
}

impl TcpStream {
    fn on_epoll(stream: tokio::net::TcpStream) -> Self {
        Self::Epoll(Rc::new(RefCell::new(stream)))
    }

    fn with_socket<T>(&self, call: impl FnOnce(SockRef<'_>) -> io::Result<T>) -> io::Result<T> {
        match self {
            Self::Uring(fd) => call(fd.into()),
            Self::Epoll(stream) => call((&*stream.borrow()).into()),
            Self::Lost(kind) => Err((*kind).into()),
        }
    }

    fn poll_read(
        &self,
        input: &mut Input,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Uring(fd) => input.poll_read(fd, cx, buf),
            Self::Epoll(stream) => {
                let mut buf = ReadBuf::new(buf);
                let read = Pin::new(&mut *stream.borrow_mut()).poll_read(cx, &mut buf);
                read.map_ok(|()| buf.filled().len())
            }
            Self::Lost(kind) => Poll::Ready(Err((*kind).into())),
        }
    }

    async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Uring(fd) => uring::write(fd, bytes).await,
            Self::Epoll(stream) => {
                poll_fn(|cx| Pin::new(&mut *stream.borrow_mut()).poll_write(cx, bytes)).await
            }
            Self::Lost(kind) => Err((*kind).into()),
        }
    }
}

fn halves(stream: TcpStream) -> (TcpReader, TcpWriter) {
    let reader = TcpReader { stream: stream.clone(), input: Box::default(), ready_count: 0 };
    (reader, TcpWriter { stream })
}

/// The reading half.
#[derive(Debug)]
pub struct TcpReader {
    stream: TcpStream,
    /// Boxed, because the futures of a connection have room for several readers.
    input: Box<Input>,
    ready_count: u32,
}

impl ByteReader for TcpReader {
    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        assert!(!buf.is_empty(), "there is room to read into");
        if self.ready_count >= READS_AT_ONCE_MAX {
            self.ready_count = 0;
            breathe().await;
        }
        let Self { stream, input, ready_count } = self;
        poll_fn(|cx| {
            let poll = stream.poll_read(input, cx, buf);
            *ready_count = if poll.is_ready() { *ready_count + 1 } else { 0 };
            if let Poll::Ready(Ok(len)) = poll {
                RECEIVED.set(RECEIVED.get() + len as u64);
            }
            poll
        })
        .await
    }

    fn remote_ip(&self) -> Option<IpAddr> {
        Some(self.stream.with_socket(|socket| socket.peer_addr()).ok()?.as_socket()?.ip())
    }
}

/// The writing half.
#[derive(Debug)]
pub struct TcpWriter {
    stream: TcpStream,
}

impl ByteWriter for TcpWriter {
    async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.stream.write(bytes).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    SENT.set(SENT.get() + written as u64);
                    bytes = &bytes[written..];
                }
            }
        }
        Ok(())
    }

    fn packets(&self) -> Packets {
        let counted = |info: libc::tcp_info| Packets {
            sent: info.tcpi_data_segs_out,
            lost: info.tcpi_total_retrans.wrapping_sub(info.tcpi_dsack_dups),
        };
        self.stream.with_socket(|socket| tcp_info(&socket)).map(counted).unwrap_or_default()
    }
}

#[expect(unsafe_code, reason = "neither rustix nor socket2 reads this option")]
fn tcp_info(socket: &SockRef<'_>) -> io::Result<libc::tcp_info> {
    let mut info = std::mem::MaybeUninit::<libc::tcp_info>::zeroed();
    let (fd, mut len) = (socket.as_raw_fd(), size_of::<libc::tcp_info>() as libc::socklen_t);
    // SAFETY: the kernel writes at most `len` bytes, and any bytes are valid for a struct of integers.
    unsafe {
        let to = info.as_mut_ptr().cast();
        match libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut len) {
            0 => Ok(info.assume_init()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Ends a connection so that its last bytes arrive. If it were closed with unread input, the kernel
/// would reset it, and the peer might never see the error that explains the end. So this closes the
/// sending side and discards input until the peer closes too or `limit` has passed.
pub(super) async fn finish(mut reader: TcpReader, writer: TcpWriter, limit: Duration) {
    if writer.stream.with_socket(|socket| socket.shutdown(Shutdown::Write)).is_err() {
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
