//! One client connection: bytes in, requests to the router, replies out.
//!
//! One task reads, one writes. Replies of one turn of the core leave in one write, because the
//! writing task runs after the tasks that produced them. A connection never makes others wait: it
//! stops reading when its client does not take its replies, and ends when a write takes too long.
//!
//! The reading task yields after 32 messages. With 256, a flooding client cost others their locks of 250 ms.

mod admission;
mod buffers;
mod eviction;
mod traffic;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::conn::{CloseReason, ServerConn, ServerEvent};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId, RequestId, ShardId};
use leasehold_protocol::limits::OUTPUT_LEN_MAX;
use leasehold_protocol::reply::{ErrorReply, IdentityReply, Reply, ServerHello};
use leasehold_protocol::request::{ClientHello, Request};
use leasehold_protocol::sorted::SortedMap;
use leasehold_protocol::watch::WatchRequest;
use openraft::AsyncRuntime;
use rand::Rng;

use self::admission::Admission;
use self::buffers::Buffers;
use self::eviction::Activity;
use self::traffic::Traffic;
use super::backlog::{Backlog, Reservation};
use super::news::News;
use super::sockets::{Socket, Sockets};
use super::watching::Watching;
use crate::access::{Access, Meter, Pass, Principal, Remote};
use crate::admin::Distribution;
use crate::env::channels::{Notify, Semaphore};
use crate::env::{ByteReader, ByteWriter, Clock, Env, MESSAGES_PER_TURN, MonoTime, Net, give_way};
use crate::reply::{ReplySink, ReplyTo};
use crate::shard::is_urgent;
use crate::watch::WatchName;

/// Maximum number of bytes per read. A buffer doubles up to this size while reads fill it.
const READ_LEN: usize = 64 * 1024;
/// Maximum number of bytes per read while the client sends little. Most clients are idle most of the
/// time, and there may be many.
const READ_LEN_IDLE: usize = 3 * 1024;
/// A write that takes longer ends the connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the connections' time limits.
const SWEEP_EVERY: Duration = Duration::from_millis(500);
/// Number of connections that are checked before other tasks get their turn.
const SWEPT_PER_TURN: usize = 512;
/// Number of connections that are taken down in one turn, when many clients disconnect at once.
const ENDED_PER_TURN: usize = 16;
/// How long a connection that this node closes stays open for the client to read the last replies.
const FINISH_LIMIT: Duration = Duration::from_secs(1);
/// Minimum time between two log lines about refused connections, and between two about full buffers.
const LOG_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// The node as its client connections see it.
pub trait Front {
    /// Returns the cluster's id; `ClusterId::UNKNOWN` before the node's admission.
    fn cluster(&self) -> ClusterId;
    /// Returns the answer to a client's hello, or the code with which the client is refused.
    fn hello(&self) -> Result<ServerHello, ErrorCode>;
    /// Returns more about the refusal of a hello.
    fn reason(&self) -> Option<&str> {
        None
    }
    /// Handles a request.
    fn request(&self, request: Request, to: ReplyTo);
    /// Opens a watch and returns the name by which `unwatch` ends it; `None` if it was refused.
    fn watch(&self, _request: WatchRequest, to: ReplyTo) -> Option<WatchName> {
        to.error(ErrorCode::NOT_READY, NodeId(0));
        None
    }
    /// Ends a watch, if it still exists.
    fn unwatch(&self, _shard: ShardId, _name: WatchName) {}
    /// Called with every reply that is sent.
    fn answered(&self, reply: &Reply);
    /// Returns what to measure about a request, if anything.
    fn asked(&self, _request: &Request) -> Option<Asked> {
        None
    }
    /// Called with the result of `asked` when the first reply to that request is sent.
    fn took(&self, _asked: Asked) {}
}

/// A measurement of a request that is not answered yet.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// The metric that records its duration.
    pub kind: Distribution,
    /// When the request was read.
    pub at: MonoTime,
}

/// A connection, as the other tasks of its core see it.
pub(super) struct Connection {
    pub(super) front: Rc<dyn Front>,
    pub(super) conn: RefCell<ServerConn>,
    socket: Socket,
    activity: Activity,
    access: Access,
    remote: Remote,
    /// Who the client is, if this node asks. Set before the first request is read.
    pub(super) principal: RefCell<Option<Principal>>,
    admission: Admission,
    traffic: Traffic,
    /// Its watches.
    pub(super) watching: Watching,
    news: Rc<News>,
    /// Number of the last change of the cluster's nodes that was sent to the client.
    told: Cell<u64>,
    /// Measurements of unanswered requests, by request id. The limit for requests in flight bounds
    /// them.
    asked: RefCell<SortedMap<u64, Asked>>,
    /// The room of long requests without a first reply, by request id. It stays taken when the client
    /// disconnects, because its requests still wait.
    reserved: RefCell<BTreeMap<u64, Reservation>>,
    /// Wakes the writing task: there is output, or the connection ends.
    output: Notify,
    /// Wakes the reading task: the client has taken replies, or the connection ends.
    room: Notify,
    over: Cell<bool>,
    /// Reading stopped because the client does not take its replies.
    paused: Cell<bool>,
    /// All connections of the core.
    all: Rc<Connections>,
    /// What the connection adds to their buffers, in bytes: what `conn` has, and the buffers of the
    /// two tasks.
    weight: Cell<usize>,
    reading: Cell<usize>,
    writing: Cell<usize>,
    /// When a sweep first met the present write. Nearly all end before that, so they need no timer.
    write_seen_at: Cell<Option<MonoTime>>,
}

impl ReplySink for Connection {
    fn reply(&self, id: u64, reply: &Reply) {
        self.front.answered(reply);
        self.traffic.count_reply(reply);
        if let Reply::Error(error) = reply
            && let Some(principal) = &*self.principal.borrow()
        {
            principal.count_error(error.code);
        }
        self.reserved.borrow_mut().remove(&id);
        let asked = self.asked.borrow_mut().remove(&id);
        if let Some(asked) = asked {
            self.front.took(asked);
        }
        self.conn.borrow_mut().reply(RequestId(id), reply);
        self.weigh();
        self.output.notify_one();
    }

    fn takes_reads(&self) -> bool {
        let conn = self.conn.borrow();
        !conn.is_over() && conn.output_len() < OUTPUT_LEN_MAX
    }

    fn pass(&self) -> Option<Pass> {
        Some(self.admission.pass())
    }
}

impl Connection {
    fn end(&self) {
        self.over.set(true);
        self.output.notify_one();
        self.room.notify_one();
    }

    fn end_stalled_write(&self, now: MonoTime) {
        if self.writing.get() > 0 {
            let seen_at = self.write_seen_at.get().unwrap_or(now);
            self.write_seen_at.set(Some(seen_at));
            if now.since(seen_at) >= WRITE_TIMEOUT {
                self.drop_buffers();
            }
        }
    }

    /// Handles all pending events, and lets other tasks run in between.
    async fn handle_all<E: Env>(self: &Rc<Self>) {
        while self.turn() == MESSAGES_PER_TURN {
            give_way::<E>().await;
        }
    }

    /// Handles pending events, and returns their number. If the connection has ended, logs why.
    fn turn(self: &Rc<Self>) -> usize {
        self.follow_access();
        let mut handled = 0;
        while handled < MESSAGES_PER_TURN {
            let event = self.conn.borrow_mut().poll_event();
            handled += usize::from(event.is_some());
            match event {
                None => break,
                Some(ServerEvent::Hello(hello)) => self.greet(&hello),
                Some(ServerEvent::Request { id, request: Request::Ping, .. }) => {
                    self.answer_new_client(id);
                }
                Some(ServerEvent::Request { id, mut request, len }) => {
                    self.traffic.count_request(&request);
                    let permitted = self.permit(&mut request);
                    if let Err(error) = permitted.and_then(|()| self.find_slot_for(&request)) {
                        self.reply(id.0, &Reply::Error(error));
                        continue;
                    }
                    if let Some(asked) = self.front.asked(&request) {
                        self.asked.borrow_mut().insert(id.0, asked);
                    }
                    match request {
                        Request::Watch(request) => self.watch(id.0, request),
                        Request::Unwatch(request) => self.unwatch(id.0, request),
                        Request::WhoAmI => self.reply(id.0, &Reply::Identity(self.identity())),
                        request => self.submit(id.0, request, len),
                    }
                }
                Some(ServerEvent::Closed(reason)) => {
                    if matches!(reason, CloseReason::Frame(_)) {
                        tracing::debug!(%reason, "connection ended");
                    }
                    self.end();
                }
            }
        }
        if self.conn.borrow().output_len() > 0 {
            self.output.notify_one();
        }
        handled
    }

    /// Passes a request of `len` bytes on, if there is room for it.
    fn submit(self: &Rc<Self>, id: u64, request: Request, len: usize) {
        let to = ReplyTo::new(Rc::clone(self) as _, id);
        let Some(room) = self.all.requests.reserve_request(len, is_urgent(&request)) else {
            return to.error(ErrorCode::BUSY, NodeId(0));
        };
        if !room.is_empty() {
            self.reserved.borrow_mut().insert(id, room);
        }
        self.front.request(request, to);
    }

    fn greet(&self, client: &ClientHello) {
        let answer = self
            .front
            .hello()
            .map_err(|code| ErrorReply::new(code, self.front.reason().unwrap_or(code.text())));
        let known = answer.and_then(|hello| {
            self.admit(client)?;
            Ok(hello)
        });
        let mut conn = self.conn.borrow_mut();
        match known {
            Ok(hello) => {
                self.told.set(self.news.see(&hello.nodes));
                conn.accept(hello);
            }
            Err(error) => conn.refuse(error),
        }
    }

    /// Every request passes here first.
    fn permit(&self, request: &mut Request) -> Result<(), ErrorReply> {
        match &*self.principal.borrow() {
            Some(principal) => principal.permit(&self.remote, request),
            None => Ok(()),
        }
    }

    fn identity(&self) -> IdentityReply {
        self.principal.borrow().as_ref().map(Principal::describe).unwrap_or_default()
    }

    /// Sends the cluster's present nodes to the client, unless it already has them.
    fn tell(&self, hello: &ServerHello) {
        let change = self.news.see(&hello.nodes);
        if self.told.get() != change && self.conn.borrow_mut().news(hello.clone()) {
            self.told.set(change);
        }
    }
}

/// Limits of the connections of one core.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Slots for connections.
    pub served: usize,
    /// Further sockets, for connections without a slot.
    pub reserve: usize,
    /// Bytes that all of them buffer together. Their unanswered requests may take as many again.
    pub buffers: usize,
}

/// All connections of one core.
pub struct Connections {
    /// By the ids of their sockets.
    live: RefCell<BTreeMap<u64, Rc<Connection>>>,
    sockets: Rc<Sockets>,
    buffers: Buffers,
    requests: Backlog,
    meter: RefCell<Meter>,
    /// See `ENDED_PER_TURN`.
    endings: Semaphore,
    /// When a refused connection was last logged.
    crowded: Cell<Option<MonoTime>>,
    accepted: Cell<u64>,
    news: Rc<News>,
    secret: Arc<[u8]>,
    previous_secret: Option<Arc<[u8]>>,
    access: Access,
}

impl Connections {
    /// Creates the list. Operators must prove that they know one of the secrets, unless `access` asks
    /// every client who it is.
    pub fn new(
        limits: ConnectionLimits,
        secret: Arc<[u8]>,
        previous_secret: Option<Arc<[u8]>>,
        access: Access,
    ) -> Rc<Self> {
        Rc::new(Self {
            live: RefCell::default(),
            sockets: Sockets::new(limits.served, limits.reserve),
            buffers: Buffers::new(limits.buffers),
            requests: Backlog::new(limits.buffers),
            meter: RefCell::new(access.load().meter()),
            endings: Semaphore::new(ENDED_PER_TURN),
            crowded: Cell::new(None),
            accepted: Cell::new(0),
            news: Rc::default(),
            secret,
            previous_secret,
            access,
        })
    }

    /// Returns the number of open connections.
    pub fn len(&self) -> usize {
        self.live.borrow().len()
    }

    /// Returns whether no connection is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of slots.
    pub fn max(&self) -> usize {
        self.sockets.slots()
    }

    /// Returns the number of connections accepted so far.
    pub fn accepted(&self) -> u64 {
        self.accepted.get()
    }

    /// Makes room for a new connection. Call it when the connection arrives, before any handshake.
    pub fn arrive<E: Env>(&self) -> Socket {
        self.sockets.arrive(E::Rt::thread_rng().next_u64())
    }

    /// Ends all connections with `code`.
    pub fn refuse_all(&self, code: ErrorCode) {
        let live: Vec<_> = self.live.borrow().values().cloned().collect();
        for connection in live {
            connection.conn.borrow_mut().refuse(ErrorReply::new(code, code.text()));
            connection.end();
        }
    }

    /// Ends connections that exceed their time limits, and sends changes of the cluster's nodes to
    /// the others, as long as the core runs. Runs as one task.
    pub async fn run_deadlines<E: Env>(self: Rc<Self>, clock: E::Clock) {
        loop {
            let planned = clock.now().after(SWEEP_EVERY);
            E::doze(SWEEP_EVERY).await;
            let now = clock.now();
            if now.since(planned) > SWEEP_EVERY {
                // This process was paused. What its clients sent meanwhile must be read first.
                continue;
            }
            self.buffers.log_ended(now);
            self.access.refill(now.0);
            let mut from = 0;
            while let Some(next) = self.sweep(from, clock.now()) {
                from = next;
                give_way::<E>().await;
            }
            self.meter.borrow_mut().tick(now);
        }
    }

    /// Checks `SWEPT_PER_TURN` connections, from the id `from` on. Returns the id of the next one.
    fn sweep(&self, from: u64, now: MonoTime) -> Option<u64> {
        let (swept, next) = {
            let live = self.live.borrow();
            let mut rest = live.range(from..);
            let swept = rest.by_ref().take(SWEPT_PER_TURN).map(|(_, it)| Rc::clone(it));
            (swept.collect::<Vec<_>>(), rest.next().map(|(id, _)| *id))
        };
        // Clients that are refused have fronts without a hello.
        let hello = swept.iter().rev().find_map(|connection| connection.front.hello().ok());
        for connection in swept {
            if let Some(principal) = &*connection.principal.borrow() {
                principal.refill();
            }
            connection.end_stalled_write(now);
            connection.conn.borrow_mut().tick(now.0);
            if let Some(hello) = &hello {
                connection.tell(hello);
            }
            connection.turn();
            connection.report_traffic();
            if !connection.over.get() {
                connection.review_slot(now);
            }
        }
        next
    }

    fn log_crowd(&self, now: MonoTime) {
        if self.crowded.get().is_none_or(|at| now.since(at) >= LOG_AGAIN_AFTER) {
            self.crowded.set(Some(now));
            tracing::warn!(
                open = self.len(),
                "too many client connections, more are refused and idle ones are closed: see \
                 client-connections-max and the quota connections"
            );
        }
    }

    /// Serves one accepted stream until it ends.
    pub async fn serve<E: Env>(
        self: Rc<Self>,
        socket: Socket,
        front: Rc<dyn Front>,
        reader: <E::Net as Net>::Reader,
        writer: <E::Net as Net>::Writer,
        remote: Remote,
        clock: E::Clock,
    ) {
        let id = socket.id();
        self.accepted.set(self.accepted.get() + 1);
        let mut nonce = [0; 32];
        E::Rt::thread_rng().fill_bytes(&mut nonce);
        let mut conn = ServerConn::new(front.cluster(), clock.now().0)
            .with_operators(Arc::clone(&self.secret), nonce)
            .with_previous_secret(self.previous_secret.clone());
        if self.access.is_restricted() {
            conn = conn.without_proofs();
        }
        let connection = Rc::new(Connection {
            front,
            conn: RefCell::new(conn),
            socket,
            activity: Activity::default(),
            access: self.access.clone(),
            remote,
            principal: RefCell::default(),
            admission: Admission::default(),
            traffic: Traffic::default(),
            watching: Watching::default(),
            news: Rc::clone(&self.news),
            told: Cell::new(0),
            asked: RefCell::default(),
            reserved: RefCell::default(),
            output: Notify::new(),
            room: Notify::new(),
            over: Cell::new(false),
            paused: Cell::new(false),
            all: Rc::clone(&self),
            weight: Cell::new(0),
            reading: Cell::new(0),
            writing: Cell::new(0),
            write_seen_at: Cell::new(None),
        });
        self.live.borrow_mut().insert(id, Rc::clone(&connection));
        let reading = read::<E>(Rc::clone(&connection), reader, clock);
        let writing = write::<E>(Rc::clone(&connection), writer);
        // The writing task ends last, because it sends the remaining replies after reading has
        // ended.
        let reading = E::Rt::spawn(reading);
        let writer = match E::Rt::select2(connection.socket.replaced(), writing).await {
            openraft_rt::Select2::First(()) => None,
            openraft_rt::Select2::Second(writer) => writer,
        };
        connection.end();
        connection.unwatch_all();
        let reader = reading.await.ok().flatten();
        // It may have handled what was received before the connection ended.
        connection.unwatch_all();
        connection.report_traffic();
        // Acquires that still wait keep the connection in memory, but neither its slot nor what it was
        // to send.
        connection.move_out();
        self.live.borrow_mut().remove(&id);
        connection.admission.leave();
        connection.asked.take();
        connection.conn.borrow_mut().discard();
        connection.reading.set(0);
        connection.writing.set(0);
        connection.weigh();
        if let (Some(reader), Some(writer)) = (reader, writer) {
            let finished = E::Net::finish(reader, writer, FINISH_LIMIT);
            E::Rt::select2(connection.socket.replaced(), finished).await;
        }
        connection.socket.forget();
    }
}

/// Reads until the connection ends. Returns the reader, unless the client closed the stream.
async fn read<E: Env>(
    connection: Rc<Connection>,
    mut reader: <E::Net as Net>::Reader,
    clock: E::Clock,
) -> Option<<E::Net as Net>::Reader> {
    let mut buf = vec![0; READ_LEN_IDLE];
    while !connection.over.get() {
        if !connection.conn.borrow().wants_frames() {
            connection.paused.set(true);
            connection.room.notified().await;
            connection.paused.set(false);
            connection.handle_all::<E>().await;
            continue;
        }
        let ended = connection.room.notified();
        let read = match E::Rt::select2(reader.read(&mut buf), ended).await {
            openraft_rt::Select2::First(read) => read,
            openraft_rt::Select2::Second(()) => continue,
        };
        match read {
            Ok(len) if len > 0 => {
                let now = clock.now();
                connection.activity.heard_at.set(now);
                connection.conn.borrow_mut().feed(&buf[..len], now.0);
                connection.handle_all::<E>().await;
                if len == buf.len() && connection.all.buffers.have_room() {
                    buf.resize((2 * len).min(READ_LEN), 0);
                } else if len < READ_LEN_IDLE / 2 && buf.len() > READ_LEN_IDLE {
                    buf = vec![0; READ_LEN_IDLE];
                }
                connection.reading.set(buf.len() - READ_LEN_IDLE);
                connection.weigh();
            }
            _ => {
                end_in_turn::<E>(&connection).await;
                return None;
            }
        }
    }
    Some(reader)
}

/// Ends a connection that its client has left. Closing thousands of sockets in a row would stall the core.
async fn end_in_turn<E: Env>(connection: &Connection) {
    let all = Rc::clone(&connection.all);
    all.endings.acquire().await.expect("nothing closes it").forget();
    connection.end();
    let _detached = E::Rt::spawn(async move {
        give_way::<E>().await;
        all.endings.release();
    });
}

/// Writes until the connection ends. Returns the writer if everything was written.
async fn write<E: Env>(
    connection: Rc<Connection>,
    mut writer: <E::Net as Net>::Writer,
) -> Option<<E::Net as Net>::Writer> {
    let mut spare = Vec::new();
    loop {
        let output = connection.conn.borrow_mut().take_output(spare);
        if output.is_empty() {
            if connection.over.get() {
                return Some(writer);
            }
            // An idle connection keeps one buffer, which `end_heaviest` can free.
            spare = if output.capacity() > READ_LEN_IDLE { Vec::new() } else { output };
            connection.weigh();
            connection.output.notified().await;
            continue;
        }
        connection.writing.set(output.capacity());
        connection.weigh();
        let written = writer.write_all(&output).await;
        connection.writing.set(0);
        connection.write_seen_at.set(None);
        connection.weigh();
        if written.is_err() {
            connection.end();
            return None;
        }
        spare = output;
        if connection.paused.get() && connection.conn.borrow().wants_frames() {
            connection.room.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
