//! Decides which connections have a slot, on their core and in their identity's quota.
//!
//! 1. A hello takes a free slot. If there is none, the client is admitted as a *guest*: a hello does not show whether
//!    its client holds a lock.
//! 2. Renewals, releases, a holder's acquires and administrators need no slot.
//! 3. A guest that holds a lock, or sends any other request, takes the slot of an idle connection. If there is
//!    none, that request is refused. So is the ping with which a new client connects.
//! 4. An idle guest is closed. It has evicted nobody, so evicted clients that return do not evict each other.
//!
//! A connection is *idle* if it has no lock, wait or watch, and has asked for nothing lately. That of a dead
//! client becomes idle too, because it renews nothing.
//!
//! Invariant: no lock depends on a slot. A guest may lose its socket (`sockets`), but can connect and renew again.
//!
//! That matters after a restart, a failover or a broken link. Every holder then needs a new connection within
//! its TTL, just when others have taken all slots, or its own dead connections have. A gateway's client counts
//! as one that returns, because its caller may hold a lock already.
//!
//! A session without a slot, even an empty one, may cost a handshake for each renewal. A holder beyond its
//! identity's `connections` quota can take further locks, which the other quotas limit.
//!
//! Rejected:
//!
//! - Refusing new clients at their hello. A client that was given its cluster's name, as `init` arranges, sends
//!   no cluster id there, so a holder looks like a new client.
//! - Refusing a waiter's repeated acquire. It would get the lock without hearing of it, and block its queue.
//! - Closing connections in use for a smaller tenant. Their clients return at once, and waiters and watchers
//!   lose their connections. Quotas keep room without that.
//! - Never taking an idle connection's slot. One program that leaks connections would keep everybody from
//!   locking.
//! - Answering `busy` to every request without a slot. The client would keep asking this node, although others
//!   have room.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, RequestId};
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::Request;

use super::Connection;
use crate::access::Seat;
use crate::env::MonoTime;
use crate::net::sockets::Standing;
use crate::shard::is_urgent;

/// A connection is in use for this long after its hello, and after each request except a renewal.
const IN_USE_FOR: Duration = Duration::from_secs(2);
/// A client with a watch pings its node at least every 2 s.
const WATCHER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The pause of a new client that was refused. The libraries add none of their own after an answer.
const CONNECT_AGAIN_AFTER_MS: u32 = 500;

/// Shows whether a connection is idle.
#[derive(Default)]
pub(super) struct Activity {
    /// When the client last sent anything.
    pub(super) heard_at: Cell<MonoTime>,
    in_use_until: Cell<MonoTime>,
    /// Tells the other cores that it could make room in its identity's quota.
    idle_seat: Cell<Option<Seat>>,
}

impl Connection {
    /// Gives a client that was just identified a free slot, or makes it a guest.
    pub(super) fn move_in(&self, named_cluster: ClusterId) {
        let identity = self.admission.identity();
        let has_room = self.all.sockets.has_free_slot() && !self.is_over_quota();
        let standing = if has_room { Standing::InUse(identity) } else { Standing::Guest(identity) };
        self.socket.set_standing(standing);
        self.note_use();
        if !has_room && named_cluster == ClusterId::UNKNOWN {
            self.conn.borrow_mut().report_first_ping();
        }
    }

    /// Answers a guest that knows no cluster id and begins with a ping. Only a new client does both, so it has
    /// no lock to lose if connecting fails.
    pub(super) fn answer_new_client(&self, ping: RequestId) {
        let may_evict = !self.is_over_quota() || self.is_admin();
        if may_evict && self.take_slot() || self.is_admin_within_quota() {
            self.conn.borrow_mut().reply(ping, &Reply::Pong);
            return;
        }
        // Without an answer of its own, the ping would end with an unknown outcome.
        let refusal = ErrorReply { retry_after_ms: CONNECT_AGAIN_AFTER_MS, ..self.refusal() };
        let mut conn = self.conn.borrow_mut();
        conn.reply(ping, &Reply::Error(refusal.clone()));
        conn.refuse(refusal);
    }

    /// Must be called for each request. Returns its refusal if the connection lacks the slot for it.
    pub(super) fn find_slot_for(&self, request: &Request) -> Result<(), ErrorReply> {
        // The shard will tell whether it keeps a lock.
        if matches!(request, Request::Renew(_)) {
            return Ok(());
        }
        let has_slot = self.socket.standing().has_slot() || self.take_slot();
        if has_slot || self.needs_no_slot(request) {
            self.note_use();
            return Ok(());
        }
        // A client turns to another node only if its connection ends. But that must not cost it a renewal.
        let awaits_other_answer = self.conn.borrow().in_flight_len() > 1;
        if !awaits_other_answer && !self.is_holder(self.activity.heard_at.get()) {
            let refusal = self.refusal();
            self.conn.borrow_mut().refuse(refusal);
        }
        Err(ErrorReply::new(ErrorCode::BUSY, self.no_room().message))
    }

    /// Notes whether the connection is idle, and ends it if it must make room. Called in each sweep.
    pub(super) fn review_slot(&self, now: MonoTime) {
        let is_idle = self.is_idle(now);
        let must_go = match self.socket.standing() {
            Standing::Stranger => false,
            Standing::Guest(_) => {
                if self.is_holder(now) {
                    self.take_slot();
                }
                // A change of members, for example, takes long.
                let awaits_answer = self.conn.borrow().in_flight_len() > 0;
                is_idle && !awaits_answer && !self.is_admin_within_quota()
            }
            Standing::InUse(_) | Standing::Idle(_) => {
                self.set_idle(is_idle);
                let principal = self.principal.borrow();
                is_idle && principal.as_ref().is_some_and(|client| self.access.has_surplus(client))
            }
        };
        if must_go {
            self.evict();
        }
    }

    /// Gives the connection's slot back. May be called repeatedly.
    pub(super) fn move_out(&self) {
        self.activity.idle_seat.take();
        self.principal.take();
        self.socket.set_standing(Standing::Stranger);
    }

    /// Gives a guest a free slot, or that of an idle connection. Returns false if there is neither.
    fn take_slot(&self) -> bool {
        let is_full = !self.all.sockets.has_free_slot();
        let victim = if is_full { self.find_victim() } else { None };
        if is_full && victim.is_none() {
            return false;
        }
        if let Some(client) = &mut *self.principal.borrow_mut()
            && !self.access.settle(client)
        {
            return false;
        }
        if let Some(victim) = victim {
            victim.evict();
        }
        self.socket.set_standing(Standing::InUse(self.admission.identity()));
        true
    }

    /// Returns an idle connection of an identity that has at least as many slots as this one's.
    fn find_victim(&self) -> Option<Rc<Self>> {
        let own = self.all.sockets.slots_of(self.admission.identity());
        loop {
            let id = self.all.sockets.idle_of_largest(own)?;
            let victim = Rc::clone(&self.all.live.borrow()[&id]);
            if victim.is_idle(self.activity.heard_at.get()) {
                return Some(victim);
            }
            // It has become a holder since the last sweep.
            victim.set_idle(false);
        }
    }

    fn note_use(&self) {
        self.activity.in_use_until.set(self.activity.heard_at.get().after(IN_USE_FOR));
        self.set_idle(false);
    }

    fn set_idle(&self, is_idle: bool) {
        let standing = match self.socket.standing() {
            Standing::InUse(identity) if is_idle => Standing::Idle(identity),
            Standing::Idle(identity) if !is_idle => Standing::InUse(identity),
            _ => return,
        };
        self.socket.set_standing(standing);
        let principal = self.principal.borrow();
        let client = principal.as_ref().filter(|_| is_idle);
        self.activity.idle_seat.set(client.and_then(|client| self.access.note_idle(client)));
    }

    fn is_idle(&self, now: MonoTime) -> bool {
        let is_watching = !self.watching.is_empty()
            && now.since(self.activity.heard_at.get()) < WATCHER_SILENCE_MAX;
        let has_asked_lately = now < self.activity.in_use_until.get();
        !is_watching && !has_asked_lately && !self.is_holder(now)
    }

    fn is_holder(&self, now: MonoTime) -> bool {
        now < self.admission.holds_until()
    }

    fn needs_no_slot(&self, request: &Request) -> bool {
        // A waiter hears of its grant only by repeating its acquire. Until then it blocks those behind it.
        let may_resume_wait = is_acquire(request) && self.is_holder(self.activity.heard_at.get());
        let is_from_administrator = if self.access.is_restricted() {
            self.is_admin_within_quota()
        } else {
            // Without identities, only the request can tell.
            request.is_operator() || matches!(request, Request::Status(_))
        };
        is_urgent(request) || may_resume_wait || is_from_administrator
    }

    fn is_admin(&self) -> bool {
        self.principal.borrow().as_ref().is_some_and(|client| client.identity.admin)
    }

    fn is_admin_within_quota(&self) -> bool {
        self.is_admin() && !self.is_over_quota()
    }

    fn is_over_quota(&self) -> bool {
        self.principal.borrow().as_ref().is_some_and(|client| client.is_over_quota)
    }

    /// Returns the error that names the limit which a guest has met.
    fn refusal(&self) -> ErrorReply {
        match &*self.principal.borrow() {
            Some(client) if client.is_over_quota => client.refuse_connection(&self.remote),
            _ => self.no_room(),
        }
    }

    fn no_room(&self) -> ErrorReply {
        self.all.log_crowd(self.activity.heard_at.get());
        let code = ErrorCode::TOO_MANY_CONNECTIONS;
        ErrorReply::new(code, code.text())
    }

    fn evict(&self) {
        let refusal = self.no_room();
        self.conn.borrow_mut().refuse(refusal);
        self.move_out();
        self.end();
    }
}

const fn is_acquire(request: &Request) -> bool {
    let Request::Command(request) = request else { return false };
    matches!(request.command, Command::Acquire { .. } | Command::AcquireAll { .. })
}
