//! What a connection's task shares with everybody else: its stream, and the orders for it.
//!
//! The caller of a lone request writes it itself, so that no task or thread must be woken first. A
//! request that others are likely to follow is left to the connection's task, which first lets the
//! tasks run that are ready. No request waits for a timer.
//!
//! It is one allocation, because a client that sends a request now and then finds nothing in the processor's caches.
//!
//! Invariant: output is taken from the core only under the stream's lock, when all earlier output
//! has been written. So the bytes stay in order, whoever writes them.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, io, mem};

use futures_util::task::AtomicWaker;
use tokio::io::ReadBuf;

use super::blocked_worker::lock;
use super::dial::Stream;
use super::{Engine, Inner};
use crate::clock::BootTime;
use crate::core::ConnId;

/// For how long further requests are expected after a sign of them.
const BURST: Duration = Duration::from_millis(1);

/// Predicts whether further requests will follow at once. They will if several callers have just
/// been woken, or if a request has just been written and nothing was received since.
#[derive(Debug, Default)]
pub(super) struct Burst {
    until: BootTime,
}

impl Burst {
    /// Records that bytes were received.
    pub(super) const fn end(&mut self) {
        self.until = BootTime(0);
    }

    /// Records a sign of further requests.
    pub(super) fn extend(&mut self, now: BootTime) {
        self.until = now.after(BURST);
    }

    pub(super) fn is_on(&self, now: BootTime) -> bool {
        now < self.until
    }
}

/// What the connection's task must do.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    Write = 1,
    /// See `Output::Inspect`.
    Inspect = 2,
    Close = 4,
}

/// The driver's handle of a connection.
#[derive(Default)]
pub(crate) struct Port {
    /// A bit for each `Order` that is not carried out yet.
    orders: AtomicU8,
    task: AtomicWaker,
    /// Only while the task exchanges bytes, so that the socket is closed when the task ends.
    open: Mutex<Option<Open>>,
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port").field("orders", &self.orders).finish_non_exhaustive()
    }
}

impl Port {
    pub(super) fn order(&self, order: Order) {
        let was_given = self.orders.fetch_or(order as u8, Ordering::AcqRel) & order as u8 != 0;
        if !was_given {
            self.task.wake();
        }
    }

    /// Wakes the task again if it may have yielded to a task that blocks their thread. It yields before it writes,
    /// and during its handshake.
    pub(super) fn remind(&self) {
        if self.has(Order::Write) || self.open.try_lock().is_ok_and(|open| open.is_none()) {
            self.task.wake();
        }
    }

    /// Has the task woken by the next order. Call it before `has` and `take`.
    pub(super) fn listen(&self, context: &Context<'_>) {
        self.task.register(context.waker());
    }

    pub(super) fn has(&self, order: Order) -> bool {
        self.orders.load(Ordering::Acquire) & order as u8 != 0
    }

    pub(super) fn take(&self, order: Order) -> bool {
        self.has(order) && self.orders.fetch_and(!(order as u8), Ordering::AcqRel) != 0
    }

    /// Writes the output without waiting, and leaves to the task what remains. Never call it while
    /// the core is locked.
    pub(super) fn write_now(&self, engine: &Engine) {
        let send = |mut open: MutexGuard<'_, Option<Open>>| {
            open.as_mut().is_some_and(|open| open.try_send(engine))
        };
        if !self.open.try_lock().is_ok_and(send) {
            self.order(Order::Write);
        }
    }

    /// Takes the stream, until the result is dropped.
    pub(super) fn plug(&self, conn: ConnId, stream: Stream) -> Plugged<'_> {
        *lock(&self.open) =
            Some(Open { conn, stream, bytes: Vec::new(), written: 0, last: Poll::Pending });
        Plugged(self)
    }
}

/// The task's access to the stream.
pub(super) struct Plugged<'a>(&'a Port);

impl Plugged<'_> {
    fn with<T>(&self, work: impl FnOnce(&mut Open) -> T) -> T {
        work(lock(&self.0.open).as_mut().expect("it is plugged"))
    }

    /// Is ready when all output has been written.
    pub(super) fn poll_send(
        &self,
        engine: &Engine,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|open| open.poll_send(engine, context))
    }

    pub(super) fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|open| open.stream.bytes().poll_read(context, buffer))
    }
}

impl Drop for Plugged<'_> {
    fn drop(&mut self) {
        let open = lock(&self.0.open).take();
        // A child of `fork` may keep the descriptor open.
        if let Some(Open { stream: mut stream @ Stream::Plain(_), .. }) = open {
            let _ = stream.bytes().poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }
}

/// A stream, and the output that is on its way there.
struct Open {
    conn: ConnId,
    stream: Stream,
    bytes: Vec<u8>,
    written: usize,
    /// How the last attempt to send has ended. Unless it succeeded, only the task continues: the
    /// stream has room for one waker.
    last: Poll<io::Result<()>>,
}

impl Open {
    /// Sends for a caller. Returns whether everything was written.
    fn try_send(&mut self, engine: &Engine) -> bool {
        if matches!(self.last, Poll::Ready(Ok(()))) {
            // A caller never waits for another thread here.
            let Some(inner) = engine.try_lock() else { return false };
            self.last = self.poll_output(inner, &mut Context::from_waker(Waker::noop()));
        }
        matches!(self.last, Poll::Ready(Ok(())))
    }

    /// Sends for the task, which also gets the error of a caller's attempt.
    fn poll_send(&mut self, engine: &Engine, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = mem::replace(&mut self.last, Poll::Pending)?;
        ready!(self.poll_bytes(context))?;
        ready!(self.poll_output(engine.lock(), context))?;
        self.last = Poll::Ready(Ok(()));
        Poll::Ready(Ok(()))
    }

    /// Writes the core's present output. All earlier output must have been written.
    fn poll_output(
        &mut self,
        mut inner: MutexGuard<'_, Inner>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.bytes = inner.core.take_output(self.conn, mem::take(&mut self.bytes));
        drop(inner);
        self.written = 0;
        self.poll_bytes(context)
    }

    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            match ready!(self.stream.bytes().poll_write(context, &self.bytes[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.written += len,
            }
        }
        // TLS keeps what the socket did not take.
        self.stream.bytes().poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::Pin;
    use std::sync::Arc;

    use leasehold_fake::Authority;
    use leasehold_protocol::frame::Decoder;
    use leasehold_protocol::ids::RequestId;
    use leasehold_protocol::limits::CLIENT_BODY_MAX;
    use leasehold_protocol::reply::Reply;
    use leasehold_protocol::request::Request;
    use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream};

    use super::*;
    use crate::config::Config;
    use crate::core::{CallRequest, Output};
    use crate::engine::conn::Exchange;

    const ADDR: &str = "127.0.0.1:1";
    const PING: CallRequest =
        CallRequest { shard: None, request: Request::Ping, timeout: Duration::from_mins(1) };

    /// Returns an engine with a connection that writes to `stream`: a hello and a ping so far.
    fn connected(stream: impl AsyncWrite + Send + Unpin + 'static) -> Arc<Engine> {
        let config = Config::new(ADDR).expect("valid").attempt_timeout(Duration::from_mins(1));
        let engine = Engine::start(&config, 1, None).expect("a timer");
        let mut hello = Vec::new();
        let reply = Reply::Hello(Authority::new(vec![ADDR.to_owned()]).hello(1));
        reply.encode_frame(RequestId(1), &mut hello).expect("it fits");
        let port = Arc::new(Port::default());
        let conn = engine.enter(|inner, now| {
            inner.core.call(now, PING).expect("room");
            let Some(Output::Connect { conn, .. }) = inner.core.poll_output() else { panic!() };
            inner.ports.insert(conn, Arc::clone(&port));
            conn
        });
        let served = Arc::clone(&engine);
        tokio::spawn(async move {
            let (silence, _open) = tokio::io::duplex(1);
            let stream = Stream::OfTest(Box::new(tokio::io::join(silence, stream)));
            let mut exchange = Exchange::begin(&served, &port, conn, stream, None);
            served.enter(|inner, now| inner.core.feed(now, conn, &hello));
            let _ = poll_fn(|context| exchange.poll(context)).await;
        });
        engine
    }

    fn ping(engine: &Arc<Engine>, in_burst: bool) {
        engine.enter(|inner, now| {
            inner.burst.until = if in_burst { BootTime::NEVER } else { BootTime(0) };
            inner.core.call(now, PING).expect("room");
        });
    }

    /// Reads requests until the one with this id has come, and checks their order.
    async fn read_up_to(stream: &mut DuplexStream, decoder: &mut Decoder, ids: [u64; 2]) {
        for id in ids[0]..=ids[1] {
            let found = loop {
                if let Some(frame) = decoder.next().expect("a sound frame") {
                    break frame.id;
                }
                decoder.feed(&[stream.read_u8().await.expect("it is open")]);
            };
            assert_eq!(found, RequestId(id));
        }
    }

    #[tokio::test]
    async fn the_task_writes_in_order_what_a_caller_could_not() {
        // It has room for one ping and a half.
        let (near, mut far) = tokio::io::duplex(30);
        let (engine, mut decoder) = (connected(near), Decoder::new(CLIENT_BODY_MAX));
        read_up_to(&mut far, &mut decoder, [1, 2]).await;
        for round in 0..10 {
            for _ in 0..5 {
                ping(&engine, false);
                if round % 2 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            read_up_to(&mut far, &mut decoder, [3 + 5 * round, 7 + 5 * round]).await;
        }
    }

    /// Counts its writes.
    struct Counting(tokio::sync::mpsc::UnboundedSender<usize>);

    impl AsyncWrite for Counting {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(self.0.send(bytes.len()).map(|()| bytes.len()).map_err(io::Error::other))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn a_caller_writes_a_lone_request_itself() {
        let (sender, mut writes) = tokio::sync::mpsc::unbounded_channel();
        let engine = connected(Counting(sender));
        writes.recv().await.expect("the hello");
        ping(&engine, false);
        assert!(!writes.is_empty());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_requests_of_tasks_that_are_ready_share_a_write() {
        const TASKS: usize = 32;
        let (sender, mut writes) = tokio::sync::mpsc::unbounded_channel();
        let engine = connected(Counting(sender));
        writes.recv().await.expect("the hello");
        tokio::spawn(async move {
            for engine in vec![engine; TASKS] {
                tokio::spawn(async move { ping(&engine, true) });
            }
        });
        let (mut left, mut count) = (TASKS * leasehold_protocol::frame::BODY_AT, 0);
        while left > 0 {
            left = left.saturating_sub(writes.recv().await.expect("it is open"));
            count += 1;
        }
        // The runtime may poll for I/O in between, which ends the yield.
        assert!(count <= 3, "{count} writes");
    }

    #[test]
    fn a_burst_ends_with_an_answer_or_soon() {
        let (mut burst, now) = (Burst::default(), BootTime(5));
        assert!(!burst.is_on(now));
        burst.extend(now);
        assert!(burst.is_on(now) && !burst.is_on(now.after(BURST)));
        burst.end();
        assert!(!burst.is_on(now));
    }
}
