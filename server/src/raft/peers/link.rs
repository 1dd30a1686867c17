//! One connection: the frames that wait to be written, the requests that wait for an answer, and
//! the two tasks that move bytes.
//!
//! Frames that are ready together go out in one write. A frame that carries a stamp is stamped
//! right before the write that hands it to the kernel, or dropped if its leadership has ended.
//! Everything is bounded: the bytes that wait, the requests without an answer, and the time of one
//! write.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold_protocol::frame::{self, Header};
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::limits::PEER_BODY_MAX;
use leasehold_protocol::peer;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::PeerError;
use super::capabilities::EXCHANGE_ID;
use super::identity::PeerInfo;
use crate::env::channels::Notify;
use crate::env::{ByteReader, ByteWriter, Clock, Env, MonoTime, Net, Packets, within};
use crate::raft::rounds::Stamp;

/// Number of waiting bytes from which on no further frame is accepted.
pub(super) const QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of unanswered requests on one connection.
pub(super) const PENDING_MAX: usize = 4096;
/// Length up to which frames are combined into one write.
const WRITE_LEN: usize = 256 * 1024;
/// Maximum number of bytes per read.
const READ_LEN: usize = 64 * 1024;
/// Longest time for one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Set in the ids of probes, and in no others.
const PROBE: u64 = 1 << 63;

fn probe_id(nonce: [u8; 16]) -> u64 {
    u128::from_le_bytes(nonce) as u64 | PROBE
}

/// The frames that wait to be written to one connection, and whether it is still open.
#[derive(Default)]
pub(super) struct Outbox {
    queue: RefCell<VecDeque<Outgoing>>,
    queued_bytes: Cell<usize>,
    /// The buffer of a frame that was written, for the next one.
    spare: Cell<Vec<u8>>,
    closed: Cell<bool>,
    heard: Cell<MonoTime>,
    /// The id of the probe that was answered last, and when.
    probed: Cell<(u64, MonoTime)>,
    /// Whether the next write is to count the packets.
    counts_packets: Cell<bool>,
    /// The packets at the last count, and those of them that were taken.
    packets: Cell<(Packets, Packets)>,
    /// Raised for the writing task alone.
    pushed: Notify,
    shut: Notify,
}

struct Outgoing {
    id: u64,
    bytes: Vec<u8>,
    stamp: Option<Rc<Stamp>>,
}

/// Why a connection does not accept a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shut {
    Full,
    Closed,
    /// The frame is longer than a peer accepts; shorter ones still pass.
    TooLarge,
}

impl Outbox {
    pub(super) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes.get()
    }

    /// Closes the connection: both tasks end soon, and frames not written yet are dropped.
    pub(super) fn close(&self) {
        self.closed.set(true);
        self.queue.take();
        self.queued_bytes.set(0);
        self.pushed.notify_all();
        self.shut.notify_all();
    }

    pub(super) fn heard_at(&self, now: MonoTime) {
        self.heard.set(now);
    }

    /// Returns when something was last received from the other side.
    pub(super) fn heard(&self) -> MonoTime {
        self.heard.get()
    }

    pub(super) fn push(
        &self,
        kind: u8,
        id: u64,
        stamp: Option<Rc<Stamp>>,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Shut> {
        if self.closed.get() {
            return Err(Shut::Closed);
        }
        if self.queued_bytes.get() >= QUEUED_BYTES_MAX {
            return Err(Shut::Full);
        }
        let mut bytes = self.spare.take();
        bytes.clear();
        let header = Header::new(kind, RequestId(id));
        frame::append(header, PEER_BODY_MAX, &mut bytes, write_body).map_err(|_| Shut::TooLarge)?;
        self.queued_bytes.set(self.queued_bytes.get() + bytes.len());
        self.queue.borrow_mut().push_back(Outgoing { id, bytes, stamp });
        self.pushed.notify_all();
        Ok(())
    }

    /// Sends a ping, which the other side must answer.
    pub(super) fn ping(&self) {
        let _full_or_closed = self.push(peer::PING, 0, None, |_| {});
    }

    /// Sends a ping whose id derives from the nonce of another process. Only an answer to it proves
    /// that both have lived at the same time: a kernel still sends what a dead process has written.
    pub(super) fn probe(&self, nonce: [u8; 16]) {
        let _full_or_closed = self.push(peer::PING, probe_id(nonce), None, |_| {});
    }

    /// Records the id of any answer.
    pub(super) fn answered(&self, id: u64) {
        if id & PROBE != 0 {
            self.probed.set((id, self.heard()));
        }
    }

    pub(super) fn has_answered_probe(&self, nonce: [u8; 16]) -> bool {
        self.probed.get().0 == probe_id(nonce)
    }

    /// Returns when a probe was last answered.
    pub(super) fn probed(&self) -> MonoTime {
        self.probed.get().1
    }

    /// Has the packets counted at the next write.
    pub(super) fn count_packets(&self) {
        self.counts_packets.set(true);
    }

    /// Returns the packets that were counted since the last call.
    pub(super) fn take_packets(&self) -> Packets {
        let (counted, taken) = self.packets.get();
        // The count of losses falls when a retransmission turns out to be needless.
        let lost = counted.lost.wrapping_sub(taken.lost).cast_signed().max(0).cast_unsigned();
        self.packets.set((counted, Packets { lost: taken.lost.wrapping_add(lost), ..counted }));
        Packets { sent: counted.sent.wrapping_sub(taken.sent), lost }
    }

    /// Answers a `ping`.
    pub(super) fn pong(&self, id: u64) {
        let _full_or_closed = self.push(peer::REPLY, id, None, |_| {});
    }

    /// Collects and stamps the frames for one write; `dropped` gets the ids of those that must not
    /// be sent any more.
    fn gather(&self, bytes: &mut Vec<u8>, mut dropped: impl FnMut(u64)) {
        bytes.clear();
        while bytes.len() < WRITE_LEN {
            let Some(next) = self.queue.borrow_mut().pop_front() else { break };
            self.queued_bytes.set(self.queued_bytes.get() - next.bytes.len());
            match next.stamp {
                Some(stamp) if !stamp.hand_over() => dropped(next.id),
                _ => bytes.extend_from_slice(&next.bytes),
            }
            if next.bytes.capacity() <= WRITE_LEN {
                self.spare.set(next.bytes);
            }
        }
    }

    pub(super) async fn closed(&self) {
        loop {
            let version = self.shut.version();
            if self.closed.get() {
                return;
            }
            self.shut.since(version).await;
        }
    }
}

/// The writing task of a connection; ends when the connection is closed.
pub(super) async fn write_loop<E: Env>(
    outbox: Rc<Outbox>,
    mut writer: impl ByteWriter,
    dropped: impl Fn(u64),
) {
    let mut bytes = Vec::new();
    loop {
        let version = outbox.pushed.version();
        outbox.gather(&mut bytes, &dropped);
        if bytes.is_empty() {
            if outbox.is_closed() {
                return;
            }
            outbox.pushed.since(version).await;
            continue;
        }
        let written = within::<E, _>(WRITE_TIMEOUT, writer.write_all(&bytes)).await;
        if !matches!(written, Some(Ok(()))) {
            outbox.close();
            return;
        }
        if outbox.counts_packets.take() {
            outbox.packets.set((writer.packets(), outbox.packets.get().1));
        }
        if bytes.capacity() > 2 * WRITE_LEN {
            bytes = Vec::new();
        }
    }
}

/// The reading half of a connection.
pub(super) struct Inbox<E: Env> {
    reader: <E::Net as Net>::Reader,
    clock: E::Clock,
    bytes: Vec<u8>,
    pub(super) decoder: frame::Decoder,
}

impl<E: Env> Inbox<E> {
    /// Creates an inbox; `decoder` may hold bytes that arrived with the handshake.
    pub(super) fn new(
        reader: <E::Net as Net>::Reader,
        clock: E::Clock,
        mut decoder: frame::Decoder,
    ) -> Self {
        decoder.set_body_max(PEER_BODY_MAX);
        Self { reader, clock, bytes: vec![0; READ_LEN], decoder }
    }

    /// Reads once; returns false at the end of the stream and when the connection is closed.
    /// Dropping the future loses no data.
    pub(super) async fn read(&mut self, outbox: &Outbox) -> bool {
        let read = E::Rt::select2(outbox.closed(), self.reader.read(&mut self.bytes)).await;
        match read {
            Select2::Second(Ok(read)) if read > 0 => {
                outbox.heard.set(self.clock.now());
                self.decoder.feed(&self.bytes[..read]);
                true
            }
            _ => false,
        }
    }
}

/// A connection made by this node, and its unanswered requests.
pub(crate) struct Connection {
    pub(super) info: PeerInfo,
    pub(super) outbox: Rc<Outbox>,
    pub(super) is_too_old: Cell<bool>,
    pending: RefCell<BTreeMap<u64, Slot>>,
    last_id: Cell<u64>,
    /// When the first request was queued after the last received data.
    asked: Cell<MonoTime>,
    /// Raised by each request.
    requested: Notify,
}

#[derive(Default)]
struct Slot {
    answer: Option<Result<Vec<u8>, PeerError>>,
    waker: Option<Waker>,
}

impl Connection {
    pub(super) fn new(info: PeerInfo, outbox: Rc<Outbox>) -> Rc<Self> {
        let connection = Self {
            info,
            outbox,
            is_too_old: Cell::new(false),
            pending: RefCell::default(),
            last_id: Cell::new(EXCHANGE_ID),
            asked: Cell::default(),
            requested: Notify::default(),
        };
        connection.ask_capabilities();
        Rc::new(connection)
    }

    /// Returns how many further requests fit, if the last quarter of the room is left to urgent ones.
    pub(crate) fn ordinary_places_left(&self) -> usize {
        if self.outbox.queued_bytes.get() >= QUEUED_BYTES_MAX / 4 * 3 {
            return 0;
        }
        (PENDING_MAX / 4 * 3).saturating_sub(self.pending.borrow().len())
    }

    /// Queues a request. The returned future resolves to its answer.
    pub(super) fn request(
        self: &Rc<Self>,
        kind: u8,
        now: MonoTime,
        stamp: Option<Rc<Stamp>>,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Answer, PeerError> {
        if self.is_too_old.get() {
            return Err(PeerError::TooOld);
        }
        if self.pending.borrow().len() >= PENDING_MAX {
            return Err(PeerError::Busy);
        }
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        self.outbox.push(kind, id, stamp, write_body).map_err(|shut| match shut {
            Shut::Full => PeerError::Busy,
            Shut::Closed => PeerError::Closed,
            Shut::TooLarge => PeerError::TooLarge,
        })?;
        if self.asked.get() <= self.outbox.heard() {
            self.asked.set(now);
        }
        self.pending.borrow_mut().insert(id, Slot::default());
        self.requested.notify_all();
        Ok(Answer { connection: self.clone(), id })
    }

    /// Stores an answer. Answers to requests that were dropped are ignored.
    pub(super) fn answered(&self, id: u64, answer: Result<Vec<u8>, PeerError>) {
        if id == EXCHANGE_ID {
            return self.check_capabilities(answer);
        }
        let answer = if self.is_too_old.get() { Err(PeerError::TooOld) } else { answer };
        self.outbox.answered(id);
        let mut pending = self.pending.borrow_mut();
        let Some(slot) = pending.get_mut(&id).filter(|slot| slot.answer.is_none()) else { return };
        slot.answer = Some(answer);
        let waker = slot.waker.take();
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Closes the connection and fails all unanswered requests.
    pub(super) fn fail_all(&self) {
        self.outbox.close();
        let ids: Vec<u64> = self.pending.borrow().keys().copied().collect();
        for id in ids {
            self.answered(id, Err(PeerError::Closed));
        }
    }

    /// Returns since when nothing at all has been received although an answer is due; `None` if no
    /// answer is due.
    pub(super) fn silent_since(&self) -> Option<MonoTime> {
        let (asked, heard) = (self.asked.get(), self.outbox.heard());
        let due = asked > heard || !self.pending.borrow().is_empty();
        due.then(|| asked.max(heard))
    }

    /// Waits until an answer is due.
    pub(super) async fn answer_due(&self) {
        loop {
            let version = self.requested.version();
            if self.silent_since().is_some() {
                return;
            }
            self.requested.since(version).await;
        }
    }
}

/// The answer to one request. Dropping it forgets the request; the connection stays usable.
pub(crate) struct Answer {
    connection: Rc<Connection>,
    id: u64,
}

impl Future for Answer {
    type Output = Result<Vec<u8>, PeerError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut pending = self.connection.pending.borrow_mut();
        let slot = pending.get_mut(&self.id).expect("the slot lives as long as its future");
        if let Some(answer) = slot.answer.take() {
            return Poll::Ready(answer);
        }
        slot.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.connection.pending.borrow_mut().remove(&self.id);
    }
}
