//! A caller's connection, prepared for HTTP/2.
//!
//! Vectored writes are off, because they cost 12 % of the throughput with keys of 60 bytes.

use std::io::{self, Cursor, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// Bytes that are read from a caller that takes no replies. Each frame may cause another reply.
const READ_AHEAD_MAX: usize = 256 * 1024;

/// Waits for the HTTP/2 preface, which hyper would do without a time limit or a useful error.
pub(crate) async fn open<S: AsyncRead + AsyncWrite>(
    stream: S,
) -> io::Result<TokioIo<impl AsyncRead + AsyncWrite + Unpin>> {
    let ((mut read, write), mut preface) = (tokio::io::split(stream), [0; 24]);
    read.read_exact(&mut preface).await?;
    if !preface.starts_with(b"PRI * HTTP/2.0") {
        let text = if preface[0] == 0x16 { "it uses TLS (--tls-cert)" } else { "it is not gRPC" };
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    let stream = tokio::io::join(Cursor::new(preface).chain(read), write);
    Ok(TokioIo::new(Transport { stream, is_blocked: false, read_ahead: 0 }))
}

/// Stops reading while the caller does not read, and hides vectored writes. With them, h2 takes a
/// system call for each message of 256 bytes or more, such as the grant of a 40-byte key. Without
/// them, messages below 1 KiB share one.
struct Transport<S> {
    stream: S,
    /// Whether the last write had to wait. h2 writes until that happens or nothing is left.
    is_blocked: bool,
    /// Bytes that were read since all replies were last sent.
    read_ahead: usize,
}

impl<S> Transport<S> {
    fn note<T>(&mut self, write: Poll<T>, context: &Context<'_>) -> Poll<T> {
        if self.is_blocked && write.is_ready() {
            // The same task reads, and may have been paused.
            context.waker().wake_by_ref();
        }
        self.is_blocked = write.is_pending();
        write
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Transport<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_blocked {
            self.read_ahead = 0;
        } else if self.read_ahead >= READ_AHEAD_MAX {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.read_ahead += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note(write, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.stream).poll_flush(context);
        self.note(flush, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::{BodyExt as _, Empty, Full};
    use hyper::body::Bytes;
    use hyper::service::service_fn;
    use hyper::{Request, Response, client, server};
    use hyper_util::rt::TokioExecutor;
    use tokio::task::JoinSet;
    use tokio_util::io::InspectWriter;

    use super::*;

    #[tokio::test]
    async fn the_grants_of_long_keys_share_a_write() {
        let ((near, far), writes) = (tokio::io::duplex(1 << 20), Arc::new(AtomicUsize::new(0)));
        let counted = Arc::clone(&writes);
        let far = InspectWriter::new(far, move |_| _ = counted.fetch_add(1, Ordering::Relaxed));
        tokio::spawn(async move {
            let grant = async |_| io::Result::Ok(Response::new(Full::new(&[0_u8; 400][..])));
            let server = server::conn::http2::Builder::new(TokioExecutor::new());
            server.serve_connection(open(far).await.unwrap(), service_fn(grant)).await
        });
        let connected = client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut sender, connection) = connected.await.unwrap();
        tokio::spawn(connection);
        let mut calls = JoinSet::new();
        for _ in 0..32 {
            let request = Request::post("http://gateway/").body(Empty::<Bytes>::new()).unwrap();
            let response = sender.send_request(request);
            calls
                .spawn(async { response.await.unwrap().collect().await.unwrap().to_bytes().len() });
        }
        assert_eq!(calls.join_all().await, [400; 32]);
        let writes = writes.load(Ordering::Relaxed);
        assert!(writes <= 8, "{writes} writes");
    }
}
