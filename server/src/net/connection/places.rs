//! Shares the places for connections: those of a core, and those of an identity's quota.
//!
//! A client that finds no place is admitted *provisionally* if another connection could make room. That
//! happens only once the newcomer shows that it needs the place: by a request, or by renewing a lease that holds
//! or waits for something. So clients that were evicted, and return only to stay connected, evict nobody.
//!
//! | No place | Who is admitted | Who makes room |
//! |---|---|---|
//! | on the core | an administrator, a client that reconnects, and anybody for whom somebody can make room | the identity with the most connections, idle ones first |
//! | in a quota | a client that reconnects | an idle connection of the same identity |
//!
//! If nobody can make room, a provisional connection still keeps locks alive and releases them. So an eviction costs no lock.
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
    /// Returns the connection that would make room for a client of this identity.
    fn victim(&self, identity: u64, is_admin: bool) -> Option<u64> {
        let tenants = self.0.borrow();
        let own = tenants.get(&identity).map_or(0, |tenant| tenant.placed.len());
        let size = |tenant: &&Tenant| tenant.placed.len();
        let with_idle = tenants.values().filter(|tenant| !tenant.idle.is_empty());
        if let Some(tenant) = with_idle.max_by_key(size)
            && (is_admin || tenant.placed.len() >= own)
        {
            return tenant.idle.first().copied();
        }
        // With a smaller difference, two identities would take a place from each other in turn.
        let largest = tenants.values().max_by_key(size)?;
        let must_yield = is_admin || largest.placed.len() > own + 1;
        largest.placed.last().copied().filter(|_| must_yield)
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
        let is_admitted = if self.is_admin() { self.settle() } else { may_get_place };
        if is_admitted { Ok(()) } else { Err(self.no_room()) }
    }

    /// Must be called for each request. Returns false if the connection has ended for lack of a place.
    pub(super) fn keep_place_for(&self, request: &Request) -> bool {
        // Its reply will show whether it keeps a lock.
        if matches!(request, Request::Renew(_)) {
            return true;
        }
        self.note_use();
        if self.tenancy.is_provisional.get() && !self.settle() && !is_urgent(request) {
            let refusal = self.no_room();
            self.conn.borrow_mut().refuse(refusal);
            return false;
        }
        true
    }

    /// Returns the error to send in place of a reply, if that would only keep the empty sessions of a
    /// client without a place alive. Such a client would reconnect for ever.
    pub(super) fn veto(&self, reply: &Reply) -> Option<Reply> {
        if !self.tenancy.is_provisional.get() {
            return None;
        }
        let Reply::Renewed(renewed) = reply else { return None };
        let is_probe = renewed.results.is_empty();
        if is_probe {
            return None;
        }
        if self.admission.holds_until() > self.tenancy.heard_at.get() {
            // A holder gets its answer even if nobody can make room any more.
            self.settle();
            return None;
        }
        let code = ErrorCode::BUSY;
        Some(Reply::Error(ErrorReply::new(code, self.no_room().message)))
    }

    /// Notes whether the connection is idle, and ends it if it must make room. Called in each sweep.
    pub(super) fn review_place(&self, now: MonoTime) {
        let is_idle = self.is_idle(now);
        if self.tenancy.is_provisional.get() {
            let has_room = self.guest.has_place() || self.guest.could_take_place();
            if has_room && !self.is_over_quota() {
                self.settle();
            } else if is_idle {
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
        let is_used = now < self.tenancy.in_use_until.get() || now < self.admission.holds_until();
        self.admission.is_admitted() && !is_watching && !is_used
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
        loop {
            let id = self.tenants.victim(newcomer.admission.identity(), newcomer.is_admin())?;
            let victim = Rc::clone(&self.live.borrow()[&id]);
            let has_become_a_holder = victim.tenancy.was_idle.get() && !victim.is_idle(now);
            if !has_become_a_holder {
                return Some(victim);
            }
            victim.set_idle(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAKING: u64 = 1;
    const SMALL: u64 = 2;

    #[test]
    fn the_largest_identity_makes_room_and_its_idle_connections_go_first() {
        let tenants = Tenants::default();
        (1..=4).for_each(|id| tenants.add(LEAKING, id));
        (5..=6).for_each(|id| tenants.add(SMALL, id));
        assert_eq!(tenants.victim(LEAKING, false), None);
        assert_eq!(tenants.victim(SMALL, false), Some(4));
        assert_eq!(tenants.victim(LEAKING, true), Some(4));

        tenants.set_idle(SMALL, 5, true);
        assert_eq!(tenants.victim(LEAKING, false), None, "it takes no place of a smaller one");
        tenants.set_idle(LEAKING, 2, true);
        assert_eq!([LEAKING, SMALL].map(|identity| tenants.victim(identity, false)), [Some(2); 2]);

        tenants.remove(LEAKING, 2);
        tenants.set_idle(SMALL, 5, false);
        assert_eq!(tenants.victim(SMALL, false), None, "three and two are as equal as can be");
    }
}
