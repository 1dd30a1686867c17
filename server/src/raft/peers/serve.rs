//! The accepting side: one connection's handshake, then its requests.
//!
//! Requests are started in the order in which they arrive, so that entries reach a group in log
//! order. Answers are sent as soon as they are ready. Reading pauses while too many requests are in
//! progress.

use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::frame;
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::peer::{self, PeerIdentity, PeerRefusal};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;
use rand::Rng;

use super::capabilities::is_for_shard;
use super::handshake::{self, Wire};
use super::identity::PeerInfo;
use super::link::{self, Inbox, Outbox, Shut};
use super::{HandshakeError, PeerAnswer, PeerService, Peers};
use crate::env::channels::Notify;
use crate::env::{ByteReader, Clock, Env, MESSAGES_PER_TURN, Net, give_way, within};
use crate::raft::message::RaftMessage;

/// Time limit for the handshake of an accepted connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections of this core whose peers have proved the secret; more are closed
/// at once. Each core of each peer makes four, and as many again while they are being replaced.
const SERVED_MAX: usize = 1024;
/// How many connections can be in their handshake at the same time. One more ends a random one of
/// them, so that a peer, which needs only a few round trips and tries again, gets in beside many
/// strangers. A flood of some hundred thousand connections a second can still keep it out.
const GREETING_MAX: usize = 64;
/// Maximum number of requests of one connection that are processed at the same time. This is twice
/// as many as the other side sends, because it may have given up on some, and its pings must be
/// read even while answers are slow.
const UNDER_WAY_MAX: usize = 2 * link::PENDING_MAX;
/// Time without received data after which a connection is pinged. After twice that time it is
/// closed.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// A connection whose peer has proved who it is.
struct Greeted<E: Env> {
    info: PeerInfo,
    reader: <E::Net as Net>::Reader,
    writer: <E::Net as Net>::Writer,
    /// Has what was read beyond the handshake.
    decoder: frame::Decoder,
}

/// The requests of one connection that are being processed.
#[derive(Default)]
struct UnderWay {
    count: Cell<usize>,
    fewer: Notify,
}

impl<E: Env> Peers<E> {
    /// Serves one accepted connection until it ends.
    pub async fn serve(
        self: &Rc<Self>,
        reader: <E::Net as Net>::Reader,
        writer: <E::Net as Net>::Writer,
    ) {
        self.serve_counted(reader, writer, ()).await;
    }

    /// Like `serve`, for a connection that occupies a `place` until its handshake is over.
    pub async fn serve_counted<P>(
        self: &Rc<Self>,
        reader: <E::Net as Net>::Reader,
        writer: <E::Net as Net>::Writer,
        place: P,
    ) {
        let greeted = self.greeted(reader, writer).await;
        drop(place);
        let Some(Greeted { info, reader, writer, decoder }) = greeted else { return };
        if self.served.get() >= SERVED_MAX {
            tracing::warn!(peer = info.node().0, "too many peer connections: closed");
            return;
        }
        self.served.set(self.served.get() + 1);
        self.serve_one(&info, Inbox::new(reader, self.clock.clone(), decoder), writer).await;
        self.served.set(self.served.get() - 1);
    }

    /// Performs the handshake within its time limit. Ends early if the place is needed for a newer
    /// connection.
    async fn greeted(
        &self,
        reader: <E::Net as Net>::Reader,
        writer: <E::Net as Net>::Writer,
    ) -> Option<Greeted<E>> {
        let ended = Rc::new(Notify::default());
        let present = self.greeting.borrow().len();
        if present >= GREETING_MAX {
            let any = E::Rt::thread_rng().next_u32() as usize % present;
            let crowded_out = self.greeting.borrow_mut().swap_remove(any);
            crowded_out.notify_all();
        }
        self.greeting.borrow_mut().push(ended.clone());
        let greet = E::Rt::timeout(HANDSHAKE_TIMEOUT, self.greet(reader, writer));
        let greeted = E::Rt::select2(ended.since(0), greet).await;
        self.greeting.borrow_mut().retain(|other| !Rc::ptr_eq(other, &ended));
        match greeted {
            Select2::Second(Ok(Ok(greeted))) => Some(greeted),
            Select2::Second(Ok(Err(error))) => {
                let node = match &error {
                    HandshakeError::Refused { node, .. } => *node,
                    _ => NodeId(0),
                };
                self.report(node, &error);
                None
            }
            Select2::First(()) | Select2::Second(Err(_)) => None,
        }
    }

    async fn serve_one(
        self: &Rc<Self>,
        info: &PeerInfo,
        inbox: Inbox<E>,
        writer: <E::Net as Net>::Writer,
    ) {
        self.meet(&info.identity);
        let outbox = Rc::new(Outbox::default());
        outbox.heard_at(self.clock.now());
        let now = self.clock.now();
        let added = self.connected.borrow_mut().add(&info.identity, outbox.clone(), now);
        if let Err(copied) = added {
            let refusal = self.refuse_copy(&info.identity, copied);
            return self.report(info.node(), &refusal.of(info.node()));
        }
        drop(E::Rt::spawn(link::write_loop::<E>(outbox.clone(), writer, |_| {})));
        let mut leads = false;
        self.requests(info, &outbox, inbox, &mut leads).await;
        outbox.close();
        if leads {
            let (peers, info) = (self.clone(), info.clone());
            drop(E::Rt::spawn(async move { peers.leader_disconnected(&info).await }));
        }
    }

    async fn greet(
        &self,
        reader: <E::Net as Net>::Reader,
        writer: <E::Net as Net>::Writer,
    ) -> Result<Greeted<E>, HandshakeError> {
        let accepted = self.net.accept(reader, writer).await;
        let (mut reader, mut writer) = accepted.map_err(|error| match error.kind() {
            ErrorKind::InvalidData => HandshakeError::Malformed(error.to_string()),
            _ => HandshakeError::Broken(error.to_string()),
        })?;
        let me = self.identity.borrow().clone();
        let mut wire = Wire::new(&mut reader, &mut writer);
        let judge = |other: &PeerIdentity| self.judge(other);
        let info = handshake::accept(&mut wire, &me, Self::challenge(), &judge).await?;
        if info.class == super::Class::Inquiry {
            self.answer_inquiry(&mut wire).await?;
            return Err(HandshakeError::Broken("its question is answered".to_owned()));
        }
        if me.cluster != self.identity.borrow().cluster {
            return Err(HandshakeError::Broken("this node joined a cluster meanwhile".to_owned()));
        }
        let decoder = std::mem::replace(&mut wire.decoder, frame::Decoder::new(0));
        // An empty node may run elsewhere with a copy of a member's configuration, and so of its name.
        if info.joined || me.cluster == ClusterId::UNKNOWN {
            self.seen(info.node(), reader.remote_ip());
        }
        Ok(Greeted { info, reader, writer, decoder })
    }

    /// Takes over the addresses of a peer that has proved the secret, and allows connecting to it
    /// again at once.
    pub(super) fn meet(&self, identity: &PeerIdentity) {
        let mut book = self.book.borrow_mut();
        let known = book.entry(identity.node).or_default();
        known.client_addr = Some(identity.client_addr.clone());
        if !identity.peer_addr.is_empty() {
            known.advertised = Some(identity.peer_addr.clone());
        }
        drop(book);
        let lanes = self.lanes.borrow();
        let same_node = lanes.iter().filter(|((node, _), _)| *node == identity.node);
        same_node.for_each(|(_, lane)| lane.heard());
    }

    /// Sets `leads` once the peer has sent entries or a heartbeat.
    async fn requests(
        self: &Rc<Self>,
        info: &PeerInfo,
        outbox: &Rc<Outbox>,
        mut inbox: Inbox<E>,
        leads: &mut bool,
    ) {
        let under_way = Rc::new(UnderWay::default());
        loop {
            for handled in 1_usize.. {
                let frame = match inbox.decoder.next() {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(error) => {
                        let peer = info.node().0;
                        tracing::warn!(peer, "peer connection closed: {error}");
                        return;
                    }
                };
                if frame.kind == peer::REFUSAL {
                    return self.refused(info.node(), frame.body);
                }
                if frame.kind == peer::APPEND && !std::mem::replace(leads, true) {
                    self.leader_connected(info.node());
                }
                self.begin(info, outbox, &under_way, frame);
                if info.class == super::Class::Forward && handled.is_multiple_of(MESSAGES_PER_TURN)
                {
                    give_way::<E>().await;
                }
            }
            while under_way.count.get() >= UNDER_WAY_MAX {
                let version = under_way.fewer.version();
                under_way.fewer.since(version).await;
            }
            if !self.read_or_probe(outbox, &mut inbox).await {
                return;
            }
        }
    }

    /// Handles a refusal by the connecting side, which has proved the secret.
    fn refused(&self, node: NodeId, body: &[u8]) {
        let error = match codec::decode::<PeerRefusal>(body) {
            Ok(PeerRefusal { code, message }) => HandshakeError::RefusedByPeer { code, message },
            Err(error) => HandshakeError::Malformed(error.to_string()),
        };
        self.report(node, &error);
    }

    /// Reads from the connection, and pings a silent peer. Returns false when the connection has
    /// ended.
    async fn read_or_probe(&self, outbox: &Outbox, inbox: &mut Inbox<E>) -> bool {
        loop {
            match within::<E, _>(IDLE_MAX, inbox.read(outbox)).await {
                Some(more) => return more,
                None if self.clock.now().since(outbox.heard()) > 2 * IDLE_MAX => return false,
                None => outbox.ping(),
            }
        }
    }

    /// Starts one request. If it is not answered at once, a separate task waits for the answer.
    fn begin(
        self: &Rc<Self>,
        info: &PeerInfo,
        outbox: &Rc<Outbox>,
        under_way: &Rc<UnderWay>,
        frame: frame::Frame<'_>,
    ) {
        let (id, kind) = (frame.id.0, frame.kind);
        match kind {
            // Whoever pings wants to know whether this node can vote or lead.
            peer::PING if self.is_rolled_back() => {
                return reply(outbox, id, Err(ErrorCode::FOREIGN_DISK));
            }
            peer::PING => return outbox.pong(id),
            peer::REPLY => return outbox.answered(id),
            // Answered also without a cluster, or a new node would count as too old.
            peer::ENVELOPE if !is_for_shard(frame.body) => {
                return reply(outbox, id, self.answer_envelope(frame.body));
            }
            _ => {}
        }
        let mut answer = match self.dispatch(info, kind, frame.body) {
            Ok(answer) => answer,
            Err(code) => return reply(outbox, id, Err(code)),
        };
        if let Some(answer) = (&mut answer).now_or_never() {
            return reply(outbox, id, answer.and_then(|body| self.fit(outbox, kind, body)));
        }
        under_way.count.set(under_way.count.get() + 1);
        let (peers, outbox, under_way) = (self.clone(), outbox.clone(), under_way.clone());
        drop(E::Rt::spawn(async move {
            reply(&outbox, id, answer.await.and_then(|body| peers.fit(&outbox, kind, body)));
            under_way.count.set(under_way.count.get() - 1);
            under_way.fewer.notify_all();
        }));
    }

    /// Returns the answer to a request of this kind, or `busy` if it must leave its room to others.
    fn fit(&self, outbox: &Outbox, kind: u8, body: Vec<u8>) -> Result<Vec<u8>, ErrorCode> {
        let (queued, max) = (outbox.queued_bytes(), link::QUEUED_BYTES_MAX);
        match &*self.service.borrow() {
            Some(service) if !service.may_queue(kind, &body, queued, max) => Err(ErrorCode::BUSY),
            _ => Ok(body),
        }
    }

    /// Passes a request to the group or service that answers it. The request is handed over at the
    /// first poll, so requests that are polled in order arrive in order.
    fn dispatch(
        self: &Rc<Self>,
        from: &PeerInfo,
        kind: u8,
        body: &[u8],
    ) -> Result<PeerAnswer, ErrorCode> {
        if !from.joined && !peer::is_birth(kind) {
            return Err(ErrorCode::NOT_READY);
        }
        if peer::is_raft(kind) || matches!(kind, peer::NOTICE | peer::SUCCESSION | peer::ENVELOPE) {
            let message = RaftMessage::decode(kind, body).ok_or(ErrorCode::MALFORMED)?;
            return self.deliver(from, message);
        }
        if kind == peer::PROCESSES {
            return Ok(self.compare(body));
        }
        if kind == peer::ROLLED_BACK {
            // The sender need not be among the members that an old image knows.
            self.withdraw();
            return Ok(std::future::ready(Ok(Vec::new())).boxed_local());
        }
        Ok(self.service()?.handle(from, kind, body))
    }

    /// Passes a message to its group, or on to another core. Also used for messages that another core
    /// received.
    pub fn deliver(&self, from: &PeerInfo, message: RaftMessage) -> Result<PeerAnswer, ErrorCode> {
        if self.is_rolled_back() {
            return Err(ErrorCode::FOREIGN_DISK);
        }
        let group = self.groups.borrow().get(&message.shard()).and_then(Weak::upgrade);
        match group {
            Some(group) => Ok(group.handle(from, message)),
            None => Ok(self.service()?.elsewhere(from, message)),
        }
    }

    pub(super) fn service(&self) -> Result<Rc<dyn PeerService>, ErrorCode> {
        self.service.borrow().clone().ok_or(ErrorCode::NOT_READY)
    }
}

fn reply(outbox: &Outbox, id: u64, answer: Result<Vec<u8>, ErrorCode>) {
    let pushed = match answer {
        Ok(body) => outbox.push(peer::REPLY, id, None, |out| out.extend_from_slice(&body)),
        Err(code) => refuse(outbox, id, code),
    };
    let pushed = match pushed {
        Err(Shut::TooLarge) => refuse(outbox, id, ErrorCode::FRAME_TOO_LARGE),
        pushed => pushed,
    };
    // A peer that does not read its answers loses its connection.
    if pushed.is_err() {
        outbox.close();
    }
}

fn refuse(outbox: &Outbox, id: u64, code: ErrorCode) -> Result<(), Shut> {
    let refusal = PeerRefusal { code, message: code.text().to_owned() };
    outbox.push(peer::ERROR, id, None, |out| codec::encode_into(&refusal, out))
}
