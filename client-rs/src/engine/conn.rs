//! One connection: a task that reads and writes a socket at the same time.
//!
//! A reply wakes that task, so whatever it polls adds to the cost of every request. All that is rare is therefore
//! polled only when it has woken the task itself (`when_woken`).

use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use leasehold_dial::is_retransmitting;
use leasehold_protocol::error::ErrorCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::dial::{self, Greeted, Stream};
use super::keyring::Keys;
use super::write::{self, Outlet};
use super::{Engine, Inner};
use crate::core::{ConnId, Greeting};
use crate::error::Failure;
use crate::shield::shielded;

/// Number of bytes read at a time.
const READ_LEN: usize = 32 * 1024;
/// Number of bytes that the core gets at a time: about a dozen replies, so that no caller waits long.
const FEED_LEN: usize = 1024;
/// How long a connection outlasts a change of the keys, whose files may still be being written. The
/// pause doubles with each refusal of the new keys.
const REPLACE_AFTER: Duration = Duration::from_millis(500);
const REPLACE_PAUSE_MAX: Duration = Duration::from_secs(16);
/// Time limit for the handshake with new keys. Many clients may get theirs at once.
const REPLACE_WAIT: Duration = Duration::from_secs(10);

/// The driver's handle of a connection's task.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(super) outlet: Outlet,
    inspection: Arc<Notify>,
    closed: Arc<Notify>,
}

impl Link {
    /// Leaves `Output::Inspect` to the task, which owns the socket.
    pub(super) fn inspect(&self) {
        self.inspection.notify_one();
    }

    /// Ends the task.
    pub(super) fn close(self) {
        self.closed.notify_one();
    }
}

/// A stream, which the core has not been told of yet.
struct Opened {
    stream: Stream,
    /// `None` if the core makes the handshake.
    greeting: Option<Greeting>,
    /// What it was opened with, and where, unless the client has no keys.
    keys: Option<(Arc<Keys>, SocketAddr)>,
}

/// Why the task of a connection ends.
enum End {
    /// The core has asked for that.
    Closed,
    Failed(Failure),
}

/// Starts the task of a connection, which connects first unless a node has been `greeted`.
pub(super) fn start(
    engine: &Arc<Engine>,
    inner: &mut Inner,
    conn: ConnId,
    addr: String,
    greeted: Option<Greeted>,
) {
    inner.links.insert(conn, Link::default());
    engine.spawn(run(Arc::clone(engine), conn, addr, greeted.map(Box::new)));
}

async fn run(engine: Arc<Engine>, conn: ConnId, addr: String, greeted: Option<Box<Greeted>>) {
    let signals = |link: &Link| (Arc::clone(&link.closed), Arc::clone(&link.inspection));
    let Some((closed, inspection)) = engine.lock().links.get(&conn).map(signals) else { return };
    let opened = tokio::select! {
        opened = Box::pin(open(&engine, conn, &addr, greeted)) => opened.map_err(End::Failed),
        () = closed.notified() => Err(End::Closed),
    };
    let end = match opened {
        Ok(Opened { stream, greeting, keys }) => {
            let socket = stream.descriptor();
            let rare = when_woken(async {
                tokio::select! {
                    () = closed.notified() => {}
                    never = inspect(&engine, &inspection, socket) => never,
                    never = follow_keys(&engine, conn, &addr, keys) => never,
                    never = dial::prefetch(&engine) => never,
                }
            });
            tokio::select! {
                biased;
                () = rare => End::Closed,
                why = serve(&engine, conn, &addr, stream, greeting) => End::Failed(why),
            }
        }
        Err(end) => end,
    };
    let End::Failed(why) = end else {
        engine.enter(|inner, _| inner.counters.disconnects += 1);
        return shielded(|| tracing::info!(addr, "closed the connection"));
    };
    let refusal = engine.enter(|inner, now| {
        inner.counters.disconnects += 1;
        inner.links.remove(&conn);
        inner.core.conn_down(now, conn, &why);
        inner.core.transport().shut_out().cloned()
    });
    if refusal.is_some() {
        engine.refusal.send_replace(refusal);
    }
    if why.code == ErrorCode::IDENTITY_REFUSED {
        // Every attempt ends like this, and the program gets the reason as an error.
        shielded(|| tracing::debug!(addr, why = why.message, "refused"));
    } else {
        shielded(|| tracing::info!(addr, why = why.message, "disconnected"));
    }
}

/// Gives a future a waker of its own, so that other reasons to wake its task do not poll it.
async fn when_woken(future: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([future]).next().await;
}

async fn open(
    engine: &Arc<Engine>,
    conn: ConnId,
    addr: &str,
    greeted: Option<Box<Greeted>>,
) -> Result<Opened, Failure> {
    let Greeted { stream, greeting, at, keys } = if let Some(greeted) = greeted {
        *greeted
    } else {
        engine.keyring.refresh().await;
        let literal = || addr.parse().expect("it is no name");
        match engine.threads.name_of(addr) {
            Some(name) => dial::dial(engine, conn, &name).await?,
            // There are no keys to choose from, so the core can make the handshake.
            None if engine.keyring.is_empty() => {
                let stream = dial::open(engine, conn, &engine.keyring.newest(), literal()).await;
                let stream = stream.map_err(|error| dial::explain(&error))?;
                return Ok(Opened { stream, greeting: None, keys: None });
            }
            None => dial::reach(engine, conn, literal()).await?,
        }
    };
    Ok(Opened { stream, greeting: Some(greeting), keys: Some((keys, at)) })
}

/// Has a connection replaced when its keys are outdated. Never ends.
async fn follow_keys<T>(
    engine: &Arc<Engine>,
    conn: ConnId,
    addr: &str,
    keys: Option<(Arc<Keys>, SocketAddr)>,
) -> T {
    if let Some((keys, at)) = keys {
        let successor = Box::pin(successor(engine, conn, at, &keys)).await;
        engine.enter(|inner, now| {
            if let Some(new) = inner.core.replace_conn(now, conn) {
                start(engine, inner, new, addr.to_owned(), successor);
            }
        });
    }
    std::future::pending().await
}

/// Waits until the files have other keys, and the node accepts them. Returns the new stream; `None`
/// if the client's quota has no room for it beside the old one.
async fn successor(engine: &Engine, conn: ConnId, at: SocketAddr, old: &Keys) -> Option<Greeted> {
    let mut pause = REPLACE_AFTER;
    loop {
        engine.keyring.outdates(old).await;
        sleep(pause).await;
        pause = (2 * pause).min(REPLACE_PAUSE_MAX);
        engine.keyring.refresh().await;
        let keys = engine.keyring.newest();
        if *keys == *old {
            pause = REPLACE_AFTER;
            continue;
        }
        let reached = timeout(REPLACE_WAIT, dial::reach_with(engine, conn, at, keys)).await;
        let Ok(Ok(greeted)) = reached else { continue };
        if engine.lock().core.would_accept(&greeted.greeting) {
            return Some(greeted);
        }
        if greeted.greeting.failure().is_some_and(|why| why.code == ErrorCode::QUOTA_REACHED) {
            return None;
        }
    }
}

/// Returns why the connection has ended.
async fn serve(
    engine: &Arc<Engine>,
    conn: ConnId,
    addr: &str,
    stream: Stream,
    greeting: Option<Greeting>,
) -> Failure {
    let ended = match stream {
        Stream::Plain(stream) => exchange(engine, conn, addr, stream.into_split(), greeting).await,
        #[cfg(feature = "tls-no-provider")]
        Stream::Tls(stream) => {
            exchange(engine, conn, addr, tokio::io::split(stream), greeting).await
        }
    };
    match ended {
        Ok(()) => Failure::unreachable("the node closed the connection"),
        Err(error) => dial::explain(&error),
    }
}

/// Answers each `Output::Inspect` of a connection. Never ends.
async fn inspect<T>(engine: &Arc<Engine>, requests: &Notify, socket: RawFd) -> T {
    loop {
        requests.notified().await;
        if is_retransmitting(socket).unwrap_or(true) {
            engine.enter(|inner, now| inner.core.conn_stuck(now));
        }
    }
}

async fn exchange(
    engine: &Arc<Engine>,
    conn: ConnId,
    addr: &str,
    (reader, writer): (impl AsyncRead + Unpin, impl AsyncWrite + Send + 'static),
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
        // The writer yields after each write, whereas a steady stream of replies uses up the task's budget.
        biased;
        ended = write::run(engine, conn, writer) => ended,
        ended = read(engine, conn, reader) => ended,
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
        for (index, bytes) in buffer[..len].chunks(FEED_LEN).enumerate() {
            engine.give_way();
            engine.enter(|inner, now| {
                if index == 0 {
                    inner.burst.end();
                }
                inner.core.feed(now, conn, bytes);
            });
        }
    }
}
