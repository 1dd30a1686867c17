//! Forwards requests for a shard that another node leads: once, with the client's own bytes.
//!
//! No request waits for a leader that was replaced, or that has been silent for longer than a
//! leader with a majority can be. The client then learns whether its request may have arrived, and
//! turns to another node.
//!
//! The link to the leader has a limited number of places. A client gets a further one only while it has fewer
//! than twice as many as are free. So some always remain for the clients that have few.
//! Large requests could still fill the link, and delay this node's answers to heartbeats. So they wait here for room in
//! a window of bytes, and the clients take turns. A refusal would cost the client a pause, even on a wide link.
//! Other requests pass those that wait, as they could through another node.
//!
//! Requests above 512 bytes count as large. Without their window, renewals take 319 ms on 10 Mbit/s in the
//! simulator.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use leasehold_protocol::peer::special::EDITION_MARK;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{CommandRequest, Request};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::byte_window::ByteWindow;
use super::slot::{Recipient, Slot};
use super::{Shard, is_urgent};
use crate::admin::Counter;
use crate::env::channels::{Mutex, Notify};
use crate::env::{Clock, Env};
use crate::raft::{Class, PeerError};
use crate::reply::ReplyTo;

/// How long to wait for answers that a replaced leader may still send.
const LAST_WORDS: Duration = Duration::from_millis(50);
/// Up to this length, the number of places limits the bytes enough.
const SMALL_LEN_MAX: usize = 512;

/// Splits the body of a forwarded request into the edition of the policy and the rest.
pub fn split_edition(body: &[u8]) -> (u64, &[u8]) {
    match body.strip_prefix(&[EDITION_MARK]).and_then(<[u8]>::split_first_chunk) {
        Some((edition, rest)) => (u64::from_le_bytes(*edition), rest),
        None => (0, body),
    }
}

/// For whom a request is forwarded.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The edition of the policy under which the client was admitted.
    edition: u64,
    client: Option<u64>,
}

/// The requests of one client that are not answered yet.
struct OfClient {
    count: usize,
    /// Held by the only one of them that may stand in `LargeRequests::line`.
    turn: Rc<Mutex<()>>,
}

/// Counts one forwarded request of a client until it is dropped.
struct Place<'a> {
    clients: &'a RefCell<BTreeMap<u64, OfClient>>,
    client: Option<u64>,
}

impl<'a> Place<'a> {
    fn take(clients: &'a RefCell<BTreeMap<u64, OfClient>>, client: Option<u64>) -> Self {
        if let Some(client) = client {
            let first = || OfClient { count: 0, turn: Rc::new(Mutex::new(())) };
            clients.borrow_mut().entry(client).or_insert_with(first).count += 1;
        }
        Self { clients, client }
    }

    /// Returns the number of the client's other requests.
    fn others(&self) -> usize {
        self.client.map_or(0, |client| self.clients.borrow()[&client].count - 1)
    }

    /// Returns the client's `turn`. This node's own requests have none.
    fn turn(&self) -> Option<Rc<Mutex<()>>> {
        self.client.map(|client| Rc::clone(&self.clients.borrow()[&client].turn))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut clients = self.clients.borrow_mut();
        if let Some(Entry::Occupied(mut own)) = self.client.map(|client| clients.entry(client)) {
            own.get_mut().count -= 1;
            if own.get().count == 0 {
                own.remove();
            }
        }
    }
}

/// The large requests that a node has forwarded, and that are not answered yet.
struct LargeRequests {
    bytes: Cell<usize>,
    window: RefCell<ByteWindow>,
    /// Held by the request that is the next to get room.
    line: Mutex<()>,
    ended: Notify,
}

/// Counts one of them until it is dropped.
struct LargeRequest<'a> {
    all: &'a LargeRequests,
    len: usize,
}

impl Default for LargeRequests {
    fn default() -> Self {
        Self {
            bytes: Cell::new(0),
            window: RefCell::default(),
            line: Mutex::new(()),
            ended: Notify::new(),
        }
    }
}

impl LargeRequests {
    /// Waits for room in the window.
    async fn admit(&self, len: usize, clients_turn: &Mutex<()>) -> LargeRequest<'_> {
        let _first_of_client = clients_turn.lock().await;
        let _first_in_line = self.line.lock().await;
        self.ended.until(|| self.bytes.get() < self.window.borrow().size()).await;
        self.bytes.update(|bytes| bytes + len);
        LargeRequest { all: self, len }
    }
}

impl Drop for LargeRequest<'_> {
    fn drop(&mut self) {
        self.all.bytes.update(|bytes| bytes - self.len);
        self.all.ended.notify_all();
    }
}

/// The requests that this node has forwarded, and that are not answered yet.
#[derive(Default)]
pub(super) struct Forwarded {
    by_client: RefCell<BTreeMap<u64, OfClient>>,
    large: LargeRequests,
}

/// How far a forwarded request has come.
#[derive(Clone, Copy)]
enum Stage {
    Connecting,
    WaitingForRoom,
    Sent,
}

impl<E: Env> Shard<E> {
    /// Returns the terms of a request that was just admitted.
    fn terms_of(&self, to: &ReplyTo) -> Terms {
        to.pass().map_or_else(
            || self.own_terms(),
            |pass| Terms {
                edition: pass.edition,
                client: pass.connection.map(|connection| connection.id),
            },
        )
    }

    /// Returns the terms of this node's own requests.
    pub(super) fn own_terms(&self) -> Terms {
        Terms { edition: self.access.edition(), client: None }
    }

    /// Sends a command to the leader and answers its slot.
    pub(super) fn forward_command(
        self: &Rc<Self>,
        leader: NodeId,
        request: CommandRequest,
        slot: Slot,
    ) {
        let request = Request::Command(request);
        let Some(room) = self.room_for(&request) else { return self.refuse(slot, ErrorCode::BUSY) };
        let terms = match &slot.recipient {
            Some(Recipient::Request { to, .. }) => self.terms_of(to),
            _ => self.own_terms(),
        };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let timeout = slot.deadline.since(shard.clock.now());
            match shard.ask(leader, &request, terms, timeout).await {
                Ok(Reply::Outcome(reply)) => shard.finish(slot, reply.outcome, leader),
                Ok(Reply::Error(reply)) => shard.refuse_with(slot, reply),
                Ok(_) => shard.refuse(slot, ErrorCode::INTERNAL),
                Err(code) => shard.refuse_after(leader, slot, code),
            }
            drop(room);
        });
    }

    /// Sends any other request to the leader and passes its reply on.
    pub(super) fn forward(
        self: &Rc<Self>,
        leader: NodeId,
        request: Request,
        timeout_ms: u32,
        to: ReplyTo,
    ) {
        let Some(room) = self.room_for(&request) else { return self.busy(&to) };
        let terms = self.terms_of(&to);
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.ask(leader, &request, terms, Self::timeout(timeout_ms)).await {
                Ok(Reply::Renewed(mut reply)) => {
                    reply.leader = leader;
                    to.send(&Reply::Renewed(reply));
                }
                Ok(reply) => to.send(&reply),
                Err(code) => to.error(code, shard.leader_beside(code, leader)),
            }
            drop(room);
        });
    }

    pub(super) async fn ask(
        &self,
        leader: NodeId,
        request: &Request,
        terms: Terms,
        timeout: Duration,
    ) -> Result<Reply, ErrorCode> {
        self.metrics.count(Counter::Forwarded);
        let stage = Cell::new(Stage::Connecting);
        let asked = E::Rt::timeout(timeout, self.exchange(leader, request, terms, &stage));
        let answer = match (E::Rt::select2(asked, self.is_given_up(leader)).await, stage.get()) {
            (Select2::First(Ok(answer)), _) => answer,
            // A leader that fell silent may still have received the request.
            (_, Stage::Sent) => Err(PeerError::TimedOut),
            (Select2::First(Err(_)), Stage::WaitingForRoom) => Err(PeerError::Busy),
            _ => return Err(ErrorCode::NO_QUORUM),
        };
        match answer {
            Ok(bytes) => match bytes.split_first() {
                Some((kind, body)) => Reply::decode(*kind, body).map_err(|_| ErrorCode::INTERNAL),
                None => Err(ErrorCode::INTERNAL),
            },
            Err(PeerError::Refused { code, .. }) => Err(code),
            Err(PeerError::Busy) => Err(ErrorCode::BUSY),
            Err(error) if error.not_sent() => Err(ErrorCode::NO_QUORUM),
            Err(_) => Err(ErrorCode::OUTCOME_UNKNOWN),
        }
    }

    /// Sends a request once the link has room for it, and returns the leader's answer. Has no time limit.
    async fn exchange(
        &self,
        leader: NodeId,
        request: &Request,
        Terms { edition, client }: Terms,
        stage: &Cell<Stage>,
    ) -> Result<Vec<u8>, PeerError> {
        let mut connection = self.peers.connection_to(leader, None, Class::Forward).await?;
        let place = Place::take(&self.forwarded.by_client, client);
        let has_its_share = place.others() >= 2 * connection.ordinary_places_left();
        if has_its_share && !is_urgent(request) {
            return Err(PeerError::Busy);
        }
        let mut body = match edition {
            0 => vec![request.kind()],
            _ => [&[EDITION_MARK][..], &edition.to_le_bytes(), &[request.kind()]].concat(),
        };
        request.encode_body(&mut body);
        let needs_room = body.len() > SMALL_LEN_MAX && !is_urgent(request);
        let mut large = None;
        if needs_room && let Some(turn) = place.turn() {
            stage.set(Stage::WaitingForRoom);
            large = Some(self.forwarded.large.admit(body.len(), &turn).await);
            // The connection may have broken meanwhile.
            stage.set(Stage::Connecting);
            connection = self.peers.connection_to(leader, None, Class::Forward).await?;
        }
        let write = move |out: &mut Vec<u8>| out.extend(body);
        let answer = self.peers.queue(&connection, peer::FORWARD, None, write)?;
        stage.set(Stage::Sent);
        let bytes = answer.await?;
        if let Some(large) = large {
            // The way to the leader and back takes about as long as its commit.
            let on_empty_links = 2 * self.group.commit_times().on_empty_links;
            large.all.window.borrow_mut().committed(large.len, self.clock.now(), on_empty_links);
        }
        Ok(bytes)
    }

    /// Resolves when this node knows of no leader with a majority; or when it knows of another
    /// leader than `leader`, after a short delay for answers from the old one that are still under
    /// way.
    async fn is_given_up(&self, leader: NodeId) {
        loop {
            let changed = self.group.leadership_changed();
            if !self.group.has_majority() {
                return;
            }
            if self.group.leader_hint().is_some_and(|hint| hint != leader) {
                return E::Rt::sleep(self.scaled(LAST_WORDS)).await;
            }
            changed.await;
        }
    }
}
