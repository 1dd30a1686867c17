//! One connection: a task that reads and writes a socket at the same time.
//!
//! A reply wakes that task, so whatever it polls adds to the cost of every request. It polls only its socket. What is
//! rare comes as an `Order`, or has a task of its own.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use leasehold_dial::is_retransmitting;
use leasehold_protocol::error::ErrorCode;
use tokio::io::ReadBuf;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::dial::{self, Greeted, Stream};
use super::keyring::Keys;
use super::port::{Order, Plugged, Port};
use super::{Engine, Inner};
use crate::core::{ConnId, Greeting};
use crate::error::Failure;
use crate::shield::shielded;

/// Number of bytes read at a time, which is the most that a record of TLS has.
const READ_LEN: usize = 16 * 1024;
/// Number of bytes that the core gets at a time: about a dozen replies, so that no caller waits long.
const FEED_LEN: usize = 1024;
/// How long a connection outlasts a change of the keys, whose files may still be being written. The
/// pause doubles with each refusal of the new keys.
const REPLACE_AFTER: Duration = Duration::from_millis(500);
const REPLACE_PAUSE_MAX: Duration = Duration::from_secs(16);
/// Time limit for the handshake with new keys. Many clients may get theirs at once.
const REPLACE_WAIT: Duration = Duration::from_secs(10);

/// A stream, which the core has not been told of yet.
struct Opened {
    stream: Stream,
    /// `None` if the core makes the handshake.
    greeting: Option<Greeting>,
    /// What it was opened with, and where, unless the client has no keys.
    keys: Option<(Arc<Keys>, SocketAddr)>,
}

/// Why the task of a connection ends.
pub(super) enum End {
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
    let port = Arc::new(Port::default());
    inner.ports.insert(conn, Arc::clone(&port));
    engine.spawn(run(Arc::clone(engine), port, conn, addr, greeted.map(Box::new)));
}

async fn run(
    engine: Arc<Engine>,
    port: Arc<Port>,
    conn: ConnId,
    addr: String,
    greeted: Option<Box<Greeted>>,
) {
    let closed = poll_fn(|context| {
        port.listen(context);
        if port.has(Order::Close) { Poll::Ready(()) } else { Poll::Pending }
    });
    let opened = tokio::select! {
        biased;
        () = closed => Err(End::Closed),
        opened = Box::pin(open(&engine, conn, &addr, greeted)) => opened.map_err(End::Failed),
    };
    let end = match opened {
        Ok(Opened { stream, greeting, keys }) => {
            // Dropping the set ends its task.
            let mut rare = JoinSet::new();
            rare.spawn_on(
                do_rare_work(Arc::clone(&engine), conn, addr.clone(), keys),
                &engine.runtime,
            );
            let mut exchange = Exchange::begin(&engine, &port, conn, stream, greeting);
            shielded(|| tracing::info!(addr, "connected"));
            let ended = poll_fn(|context| exchange.poll(context)).await;
            ended.unwrap_or_else(|error| End::Failed(dial::explain(&error)))
        }
        Err(end) => end,
    };
    let End::Failed(why) = end else {
        engine.enter(|inner, _| inner.counters.disconnects += 1);
        return shielded(|| tracing::info!(addr, "closed the connection"));
    };
    let refusal = engine.enter(|inner, now| {
        inner.counters.disconnects += 1;
        inner.ports.remove(&conn);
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

/// Looks up names in advance, and has the connection replaced when its keys are outdated.
async fn do_rare_work(
    engine: Arc<Engine>,
    conn: ConnId,
    addr: String,
    keys: Option<(Arc<Keys>, SocketAddr)>,
) {
    let follow_keys = async {
        let Some((keys, at)) = keys else { return };
        let successor = Box::pin(successor(&engine, conn, at, &keys)).await;
        engine.enter(|inner, now| {
            if let Some(new) = inner.core.replace_conn(now, conn) {
                start(&engine, inner, new, addr, successor);
            }
        });
    };
    tokio::join!(dial::prefetch(&engine), follow_keys);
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

/// What the task does about the output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writing {
    /// Callers write for themselves, or give an order.
    Nothing,
    /// It has an order, and lets the tasks run that may add to the output.
    Yielded,
    /// It waits for room in the socket.
    Unfinished,
}

/// An open connection.
pub(super) struct Exchange<'a> {
    engine: &'a Arc<Engine>,
    port: &'a Port,
    stream: Plugged<'a>,
    conn: ConnId,
    socket: RawFd,
    writing: Writing,
}

impl<'a> Exchange<'a> {
    pub(super) fn begin(
        engine: &'a Arc<Engine>,
        port: &'a Port,
        conn: ConnId,
        stream: Stream,
        greeting: Option<Greeting>,
    ) -> Self {
        let (socket, stream) = (stream.descriptor(), port.plug(conn, stream));
        engine.enter(|inner, now| {
            inner.counters.connects += 1;
            match greeting {
                Some(greeting) => inner.core.conn_greeted(now, conn, greeting),
                None => inner.core.conn_up(now, conn),
            }
        });
        Self { engine, port, stream, conn, socket, writing: Writing::Unfinished }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<End>> {
        self.port.listen(context);
        if self.port.has(Order::Close) {
            return Poll::Ready(Ok(End::Closed));
        }
        if self.port.take(Order::Inspect) && is_retransmitting(self.socket).unwrap_or(true) {
            self.engine.enter(|inner, now| inner.core.conn_stuck(now));
        }
        // First, because a steady stream of replies uses up the task's budget.
        self.write(context)?;
        ready!(self.poll_read(context))?;
        Poll::Ready(Ok(End::Failed(Failure::unreachable("the node closed the connection"))))
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.writing != Writing::Nothing {
            self.port.take(Order::Write);
            let is_written = self.stream.poll_send(self.engine, context)?.is_ready();
            self.writing = if is_written { Writing::Nothing } else { Writing::Unfinished };
        } else if self.port.has(Order::Write) {
            // A runtime with several threads runs a task that was just woken before all others.
            let _ = pin!(yield_now()).poll(context);
            self.writing = Writing::Yielded;
        }
        Ok(())
    }

    /// Is ready at the end of the stream.
    fn poll_read(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // On the stack, which the caches keep however many connections there are.
        let mut space = [MaybeUninit::uninit(); READ_LEN];
        loop {
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(self.stream.poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            for (index, bytes) in buffer.filled().chunks(FEED_LEN).enumerate() {
                self.engine.give_way();
                self.engine.enter(|inner, now| {
                    if index == 0 {
                        inner.burst.end();
                    }
                    inner.core.feed(now, self.conn, bytes);
                });
            }
        }
    }
}
