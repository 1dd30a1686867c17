//! Time limits for operations on streams, the same for both runtimes.

use std::io;
use std::time::Duration;

use openraft_rt::AsyncRuntime;

use crate::ByteWriter;

/// Writes all of `bytes`, or fails with `TimedOut` after `limit`. After an error any part of them
/// may have been sent, and the stream must not be used any more.
pub async fn write_within<R, W>(writer: &mut W, bytes: &[u8], limit: Duration) -> io::Result<()>
where
    R: AsyncRuntime,
    W: ByteWriter,
{
    match R::timeout(limit, writer.write_all(bytes)).await {
        Ok(written) => written,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not read")),
    }
}
