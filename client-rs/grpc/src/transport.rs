//! A caller's connection, prepared for HTTP/2.

use std::io::{self, Cursor, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, WriteHalf};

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
    Ok(TokioIo::new(tokio::io::join(Cursor::new(preface).chain(read), Unvectored(write))))
}

/// Hides vectored writes. With them, h2 takes a system call for each message of 256 bytes or more,
/// such as the grant of a 40-byte key. Without them, messages below 1 KiB share one.
struct Unvectored<S>(WriteHalf<S>);

impl<S: AsyncWrite> AsyncWrite for Unvectored<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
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
