//! Shares the places for connections: those of a core, and those of an identity's quota.
//!
//! A client that finds no place is admitted *provisionally* if another connection could make room. That
//! happens only once the newcomer shows that it needs the place: by a request, or by renewing a lease that holds
//! or waits for something. So clients that were evicted, and return only to stay connected, evict nobody.
//!
//! | No place | Who is admitted | Who makes room |
//! |---|---|---|
//! | on the core | an administrator, a client that reconnects, and anybody for whom somebody can make room | an idle connection of the identity with the most; for an administrator, also one in use |
//! | in a quota | a client that reconnects | an idle connection of the same identity |
//!
//! Invariant: the connection of a holder or a waiter never makes room. It would return as a provisional one, and a
//! core has only a few of those at a time (`guests`).
//!
//! If nobody can make room, a provisional connection still keeps locks alive and releases them, and that of an
//! administrator does everything. Any other request ends the connection, so that its client turns to another node. Only a
//! holder's connection stays, and gets `busy`.
//!
//! A connection is *idle* if it has no lock, wait or watch, and has asked for nothing lately. That of a dead
//! client becomes idle too, because it renews nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::Request;

use super::{Connection, Connections};
use crate::access::{Arrival, Seat};
use crate::env::MonoTime;
use crate::shard::is_urgent;

/// A connection is in use for this long after its hello, and after each request except a renewal.
const IN_USE_FOR: Duration = Duration::from_secs(2);
/// A client with a watch pings its node at least every 2 s.
const WATCHER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The connections of one identity that have places on a core, by their ids. These rise with time.
#[derive(Default)]
struct Tenant {
    placed: BTreeSet<u64>,
    /// As of the last sweep.
    idle: BTreeSet<u64>,
}

/// The identities of a core. Without permissions there is only one.
#[derive(Default)]
pub(super) struct Tenants(RefCell<BTreeMap<u64, Tenant>>);

impl Tenants {
    /// Returns the idle connection that would make room for a client of this identity.
    fn idle_victim(&self, identity: u64, is_admin: bool) -> Option<u64> {
        let tenants = self.0.borrow();
        let own = tenants.get(&identity).map_or(0, |tenant| tenant.placed.len());
        let with_idle = tenants.values().filter(|tenant| !tenant.idle.is_empty());
        let largest = with_idle.max_by_key(|tenant| tenant.placed.len())?;
        let must_yield = is_admin || largest.placed.len() >= own;
        if must_yield { largest.idle.first().copied() } else { None }
    }

    /// Returns the newest connection of the largest identity for which `may_go` is true.
    fn victim_in_use(&self, may_go: impl Fn(&u64) -> bool) -> Option<u64> {
        let tenants = self.0.borrow();
        let largest = tenants.values().max_by_key(|tenant| tenant.placed.len())?;
        largest.placed.iter().copied().rfind(may_go)
    }

    fn set_idle(&self, identity: u64, id: u64, is_idle: bool) {
        if let Some(tenant) = self.0.borrow_mut().get_mut(&identity) {
            if is_idle && tenant.placed.contains(&id) {
                tenant.idle.insert(id);
            } else {
                tenant.idle.remove(&id);
            }
        }
    }

    fn add(&self, identity: u64, id: u64) {
        self.0.borrow_mut().entry(identity).or_default().placed.insert(id);
    }

    fn remove(&self, identity: u64, id: u64) {
        let mut tenants = self.0.borrow_mut();
        let Some(tenant) = tenants.get_mut(&identity) else { return };
        tenant.placed.remove(&id);
        tenant.idle.remove(&id);
        if tenant.placed.is_empty() {
            tenants.remove(&identity);
        }
    }
}

/// What one connection does with its place.
#[derive(Default)]
pub(super) struct Tenancy {
    is_provisional: Cell<bool>,
    /// When the client last sent anything.
    pub(super) heard_at: Cell<MonoTime>,
    in_use_until: Cell<MonoTime>,
    was_idle: Cell<bool>,
    /// Tells the other cores that it could make room in its identity's quota.
    idle_seat: Cell<Option<Seat>>,
}

impl Connection {
    /// Gives a client that was just identified a place, or admits it provisionally.
    pub(super) fn move_in(&self, arrival: Arrival) -> Result<(), ErrorReply> {
        self.note_use();
        self.guest.stays();
        if self.guest.has_place() && !self.is_over_quota() {
            self.all.tenants.add(self.admission.identity(), self.id);
            return Ok(());
        }
        let may_get_place = arrival == Arrival::Return
            || self.guest.has_place()
            || self.guest.could_take_place()
            || self.all.victim_for(self).is_some();
        self.tenancy.is_provisional.set(true);
        if self.is_admin() {
            self.settle();
        }
        let is_admitted = may_get_place || self.needs_no_place();
        if is_admitted { Ok(()) } else { Err(self.no_room()) }
    }

    /// Must be called for each request. Returns its refusal if the connection lacks the place for it.
    pub(super) fn keep_place_for(&self, request: &Request) -> Result<(), ErrorReply> {
        // Its reply will show whether it keeps a lock.
        if matches!(request, Request::Renew(_)) {
            return Ok(());
        }
        let has_place = !self.tenancy.is_provisional.get() || self.settle();
        if has_place || is_urgent(request) || self.needs_no_place() {
            self.note_use();
            return Ok(());
        }
        if !self.is_holder(self.tenancy.heard_at.get()) {
            let refusal = self.no_room();
            self.conn.borrow_mut().refuse(refusal);
        }
        Err(self.no_room_for_request())
    }

    /// Returns the error to send in place of a reply, if that would only keep the empty sessions of a
    /// client without a place alive. Such a client would reconnect for ever.
    pub(super) fn veto(&self, reply: &Reply) -> Option<Reply> {
        if !self.tenancy.is_provisional.get() || self.needs_no_place() {
            return None;
        }
        let Reply::Renewed(renewed) = reply else { return None };
        let is_probe = renewed.results.is_empty();
        if is_probe {
            return None;
        }
        if self.is_holder(self.tenancy.heard_at.get()) {
            // A holder gets its answer even if nobody can make room any more.
            self.settle();
            return None;
        }
        Some(Reply::Error(self.no_room_for_request()))
    }

    /// Notes whether the connection is idle, and ends it if it must make room. Called in each sweep.
    pub(super) fn review_place(&self, now: MonoTime) {
        let is_idle = self.is_idle(now);
        if self.tenancy.is_provisional.get() {
            let has_room = self.guest.has_place() || self.guest.could_take_place();
            if has_room && !self.is_over_quota() {
                self.settle();
            } else if is_idle && !self.needs_no_place() {
                self.evict();
            }
            return;
        }
        self.set_idle(is_idle);
        let principal = self.principal.borrow();
        let is_surplus =
            is_idle && principal.as_ref().is_some_and(|client| self.access.has_surplus(client));
        drop(principal);
        if is_surplus {
            self.evict();
        }
    }

    /// Gives the connection's places back. May be called repeatedly.
    pub(super) fn move_out(&self) {
        self.all.tenants.remove(self.admission.identity(), self.id);
        self.tenancy.idle_seat.take();
        self.tenancy.is_provisional.set(false);
        self.principal.take();
        self.guest.leaves();
    }

    fn note_use(&self) {
        self.tenancy.in_use_until.set(self.tenancy.heard_at.get().after(IN_USE_FOR));
        self.set_idle(false);
    }

    fn is_idle(&self, now: MonoTime) -> bool {
        let is_watching = !self.watching.is_empty()
            && now.since(self.tenancy.heard_at.get()) < WATCHER_SILENCE_MAX;
        let is_used = now < self.tenancy.in_use_until.get() || self.is_holder(now);
        self.admission.is_admitted() && !is_watching && !is_used
    }

    fn is_holder(&self, now: MonoTime) -> bool {
        now < self.admission.holds_until()
    }

    fn set_idle(&self, is_idle: bool) {
        if self.tenancy.was_idle.replace(is_idle) != is_idle {
            self.all.tenants.set_idle(self.admission.identity(), self.id, is_idle);
            let principal = self.principal.borrow();
            let client = principal.as_ref().filter(|_| is_idle);
            self.tenancy.idle_seat.set(client.and_then(|client| self.access.note_idle(client)));
        }
    }

    fn is_admin(&self) -> bool {
        self.principal.borrow().as_ref().is_some_and(|client| client.identity.admin)
    }

    /// An administrator must be served even if holders have all places.
    fn needs_no_place(&self) -> bool {
        self.is_admin() && !self.is_over_quota()
    }

    fn is_over_quota(&self) -> bool {
        self.principal.borrow().as_ref().is_some_and(|client| client.is_over_quota)
    }

    /// Takes the places that a provisional connection lacks. Returns false if nobody can make room.
    fn settle(&self) -> bool {
        let needs_victim = !self.guest.has_place() && !self.guest.could_take_place();
        let victim = if needs_victim { self.all.victim_for(self) } else { None };
        if needs_victim && victim.is_none() {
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
        self.guest.takes_place();
        self.tenancy.is_provisional.set(false);
        self.all.tenants.add(self.admission.identity(), self.id);
        true
    }

    fn no_room(&self) -> ErrorReply {
        self.all.log_crowd(self.tenancy.heard_at.get());
        let code = ErrorCode::TOO_MANY_CONNECTIONS;
        ErrorReply::new(code, code.text())
    }

    fn no_room_for_request(&self) -> ErrorReply {
        ErrorReply::new(ErrorCode::BUSY, self.no_room().message)
    }

    fn evict(&self) {
        let refusal = self.no_room();
        self.conn.borrow_mut().refuse(refusal);
        self.move_out();
        self.end();
    }
}

impl Connections {
    fn victim_for(&self, newcomer: &Connection) -> Option<Rc<Connection>> {
        let now = newcomer.tenancy.heard_at.get();
        let (identity, is_admin) = (newcomer.admission.identity(), newcomer.is_admin());
        let live = self.live.borrow();
        while let Some(id) = self.tenants.idle_victim(identity, is_admin) {
            if live[&id].is_idle(now) {
                return Some(Rc::clone(&live[&id]));
            }
            // It has become a holder since the last sweep.
            live[&id].set_idle(false);
        }
        if !is_admin {
            return None;
        }
        let id = self.tenants.victim_in_use(|id| !live[id].is_holder(now))?;
        Some(Rc::clone(&live[&id]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAKING: u64 = 1;
    const SMALL: u64 = 2;

    fn four_and_two() -> Tenants {
        let tenants = Tenants::default();
        (1..=4).for_each(|id| tenants.add(LEAKING, id));
        (5..=6).for_each(|id| tenants.add(SMALL, id));
        tenants
    }

    #[test]
    fn an_idle_connection_of_the_largest_identity_makes_room() {
        let tenants = four_and_two();
        let victims = || [LEAKING, SMALL].map(|identity| tenants.idle_victim(identity, false));
        assert_eq!(victims(), [None; 2]);

        tenants.set_idle(SMALL, 5, true);
        assert_eq!(victims(), [None, Some(5)], "it takes no place of a smaller one");
        assert_eq!(tenants.idle_victim(LEAKING, true), Some(5));
        tenants.set_idle(LEAKING, 2, true);
        assert_eq!(victims(), [Some(2); 2]);

        tenants.remove(LEAKING, 2);
        tenants.set_idle(SMALL, 5, false);
        assert_eq!(victims(), [None; 2]);
    }

    #[test]
    fn of_the_connections_in_use_the_newest_goes_that_may() {
        let tenants = four_and_two();
        assert_eq!(tenants.victim_in_use(|id| *id != 4), Some(3));
        assert_eq!(tenants.victim_in_use(|_| false), None);
    }
}
