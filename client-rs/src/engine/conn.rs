//! One connection: a task that reads and writes a socket at the same time.

use std::io;
use std::sync::Arc;

use leasehold_dial::Name;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::Notify;

use super::dial::{self, Stream};
use super::write::{self, Outlet, Writers};
use super::{Engine, shielded};
use crate::core::{ConnId, Greeting};
use crate::error::Failure;

/// Number of bytes read at a time.
const READ_LEN: usize = 32 * 1024;

/// The driver's handle of a connection's task.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(super) outlet: Outlet,
    closed: Arc<Notify>,
}

impl Link {
    /// Ends the task.
    pub(super) fn close(self) {
        self.closed.notify_one();
    }
}

/// Connects and serves a connection until it ends.
pub(super) async fn run(engine: Arc<Engine>, conn: ConnId, addr: String) {
    let Some(closed) = engine.lock().links.get(&conn).map(|link| Arc::clone(&link.closed)) else {
        return;
    };
    let why = tokio::select! {
        why = serve(&engine, conn, &addr) => why,
        () = closed.notified() => {
            engine.enter(|inner, _| inner.counters.disconnects += 1);
            return shielded(|| tracing::info!(addr, "closed the connection"));
        }
    };
    engine.enter(|inner, now| {
        inner.counters.disconnects += 1;
        inner.links.remove(&conn);
        inner.core.conn_down(now, conn, &why);
    });
    shielded(|| tracing::info!(addr, why = why.message, "disconnected"));
}

/// Returns why the connection has ended.
async fn serve(engine: &Arc<Engine>, conn: ConnId, addr: &str) -> Failure {
    let opened = if let Some(name) = Name::of(addr) {
        dial::dial(engine, conn, &name).await.map(|(stream, greeting)| (stream, Some(greeting)))
    } else {
        let opened = dial::open(engine, addr.parse().expect("it is no name")).await;
        opened.map(|stream| (stream, None)).map_err(|error| dial::explain(&error))
    };
    let ended = match opened {
        Ok((Stream::Plain(stream), greeting)) => {
            exchange(engine, conn, addr, stream.into_split(), Writers::Any, greeting).await
        }
        #[cfg(feature = "tls")]
        Ok((Stream::Tls(stream), greeting)) => {
            exchange(engine, conn, addr, tokio::io::split(stream), Writers::TaskOnly, greeting)
                .await
        }
        Err(why) => return why,
    };
    match ended {
        Ok(()) => Failure::unreachable("the node closed the connection"),
        Err(error) => dial::explain(&error),
    }
}

async fn exchange(
    engine: &Arc<Engine>,
    conn: ConnId,
    addr: &str,
    (reader, writer): (impl AsyncRead + Unpin, impl AsyncWrite + Send + 'static),
    writers: Writers,
    greeting: Option<Greeting>,
) -> io::Result<()> {
    engine.enter(|inner, now| {
        inner.counters.connects += 1;
        match greeting {
            Some(greeting) => inner.core.conn_greeted(now, conn, greeting),
            None => inner.core.conn_up(now, conn),
        }
    });
    shielded(|| tracing::info!(addr, "connected"));
    tokio::select! {
        ended = read(engine, conn, reader) => ended,
        ended = write::run(engine, conn, writer, writers) => ended,
        never = dial::prefetch(engine) => never,
    }
}

async fn read(
    engine: &Arc<Engine>,
    conn: ConnId,
    mut reader: impl AsyncRead + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_LEN];
    loop {
        let len = reader.read(&mut buffer).await?;
        if len == 0 {
            return Ok(());
        }
        engine.enter(|inner, now| {
            inner.burst.end();
            inner.core.feed(now, conn, &buffer[..len]);
        });
    }
}
