//! What each identity uses up in one shard, for its quotas: its sessions, and the keys that it holds
//! or waits for. Every node counts them, so that each can lead at once. The leader judges a request
//! before it proposes it, because `apply` must not depend on the permissions file.
//!
//! An identity is known by the label of its leases. So nodes can count what they find, and a request
//! that another node forwards needs nothing beside its label.
//!
//! Invariant: a command counts from its arrival until it is answered, its effect from when it is
//! applied. So nobody exceeds a quota by asking for much at once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::{Change, LeaseView, What};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::reply::ErrorReply;

use super::quota::{Seat, Seats};
use super::{Access, Identity, Permissions};
use crate::admin::ByTenant;

/// Time after which a refused client may try again: it may have ended a session or released a lock.
const RETRY_AFTER_MS: u32 = 1_000;
/// The same, if commands that are not answered yet are in the way, or this node still counts.
const RETRY_SOON_MS: u32 = 20;
// A client would take that time for a limit on its rate.
const _: () =
    assert!(RETRY_SOON_MS < ErrorReply::REFILL_MS && ErrorReply::REFILL_MS < RETRY_AFTER_MS);

/// See the module.
#[derive(Debug)]
pub struct Usage {
    access: Access,
    /// The permissions by which it counts, after this many changes.
    permissions: RefCell<(u64, Arc<Permissions>)>,
    sessions: Counts,
    locks: Counts,
    leases: RefCell<BTreeMap<LeaseId, Used>>,
    /// How often counting began.
    begun: Cell<u64>,
    /// Whether all leases are counted.
    is_complete: Cell<bool>,
}

/// What has a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A session.
    Session,
    /// This many keys, held or waited for; one that is entered again counts again.
    Locks(u32),
}

#[derive(Debug)]
struct Counts {
    used: Seats,
    /// By commands that are not answered yet.
    asked: Seats,
}

/// What one lease uses up.
#[derive(Debug)]
struct Used {
    /// `None` for a lease that was created for one hold.
    _session: Option<Seat>,
    locks: Seat,
}

impl Usage {
    /// Judges by the permissions of `access`.
    pub fn new(access: Access) -> Self {
        let counts = |gauge| Counts { used: Seats::shown_as(gauge), asked: Seats::default() };
        let (sessions, locks) = (counts(ByTenant::Sessions), counts(ByTenant::Locks));
        let permissions = RefCell::new((access.changes(), access.permissions()));
        let (begun, is_complete) = (Cell::new(0), Cell::new(false));
        Self {
            access,
            permissions,
            sessions,
            locks,
            leases: RefCell::default(),
            begun,
            is_complete,
        }
    }

    /// Whether there are identities, and so may be quotas.
    pub fn is_restricted(&self) -> bool {
        self.access.is_restricted()
    }

    /// Whether the permissions have changed, so that all leases must be counted again.
    pub fn is_outdated(&self) -> bool {
        self.permissions.borrow().0 != self.access.changes()
    }

    /// Forgets all leases, and returns a number for `is_counting`. As long as that is true, the caller must
    /// pass each lease to `follow`, and then call `complete`.
    pub fn begin(&self) -> u64 {
        self.permissions.replace((self.access.changes(), self.access.permissions()));
        self.leases.borrow_mut().clear();
        self.is_complete.set(false);
        self.begun.set(self.begun.get() + 1);
        self.begun.get()
    }

    /// Whether this is the newest beginning.
    pub fn is_counting(&self, begun: u64) -> bool {
        self.begun.get() == begun
    }

    /// All leases are counted.
    pub fn complete(&self) {
        self.is_complete.set(true);
    }

    /// Returns the identity in front of a label; `None` if the permissions know none.
    pub fn owner(&self, label: &str) -> Option<Arc<Identity>> {
        self.permissions.borrow().1.owner(label).cloned()
    }

    /// Takes seats for what a command of this label is to get; `None` if there is no quota for it.
    /// They must be kept until the command is answered.
    pub fn reserve(&self, label: &str, what: Resource) -> Result<Option<Seat>, ErrorReply> {
        let Some(owner) = self.owner(label) else { return Ok(None) };
        let (counts, count, max, text) = match what {
            Resource::Session => (&self.sessions, 1, owner.quota.sessions, "has as many sessions"),
            Resource::Locks(count) => {
                (&self.locks, count, owner.quota.locks, "holds or waits for as many keys")
            }
        };
        let refuse = |code, text: String, retry_after_ms| {
            Err(ErrorReply { retry_after_ms, ..ErrorReply::new(code, text) })
        };
        if max == u32::MAX {
            return Ok(None);
        }
        if !self.is_complete.get() {
            let text = "The node still counts what each client uses.";
            return refuse(ErrorCode::BUSY, text.to_owned(), RETRY_SOON_MS);
        }
        if count > max {
            let text = format!("{} may have {max} keys in this shard, not {count}", owner.name);
            return refuse(ErrorCode::PERMISSION_DENIED, text, 0);
        }
        let room = max.saturating_sub(counts.used.taken(&owner));
        if let Some(seat) = counts.asked.take(&owner, count, room) {
            return Ok(Some(seat));
        }
        let text = format!("{} {text} in this shard as it may: {max}", owner.name);
        let retry_after_ms = if room >= count { RETRY_SOON_MS } else { RETRY_AFTER_MS };
        refuse(ErrorCode::QUOTA_REACHED, text, retry_after_ms)
    }

    /// Counts a grant in the metrics of the holder's identity.
    pub fn count_event(&self, event: &Change) {
        if let (What::Locked { .. }, _) | (_, Some(EventKind::Granted { .. })) =
            (&event.what, event.other())
        {
            self.count(event.label.as_deref().unwrap_or_default(), ByTenant::Grants);
        }
    }

    /// Adds one to a metric of the identity in front of a label.
    pub fn count(&self, label: &[u8], metric: ByTenant) {
        let label = std::str::from_utf8(label).unwrap_or_default();
        if let Some(owner) = self.permissions.borrow().1.owner(label) {
            owner.count(metric, 1);
        }
    }

    /// Counts what a lease uses now; `None` if it has ended. Must be called for each lease that a
    /// command changed.
    pub fn follow(&self, id: LeaseId, lease: Option<&LeaseView<'_>>) {
        let mut leases = self.leases.borrow_mut();
        let Some(lease) = lease else {
            leases.remove(&id);
            return;
        };
        let count = u32::try_from(lease.claims_len()).unwrap_or(u32::MAX);
        if let Some(used) = leases.get_mut(&id) {
            return used.locks.resize(count);
        }
        let Some(owner) = self.owner(lease.label()) else { return };
        let take = |seats: &Seats, count| seats.take(&owner, count, u32::MAX);
        let session = if lease.own_lease() { None } else { take(&self.sessions.used, 1) };
        let locks = take(&self.locks.used, count).expect("there is no limit");
        leases.insert(id, Used { _session: session, locks });
    }
}
