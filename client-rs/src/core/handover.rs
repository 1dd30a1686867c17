//! Handover of holds with a lease of their own: one client detaches such a hold without releasing
//! it, and another client continues it.
//!
//! The cluster is not involved: any client that knows the lease's secret may renew the lease and
//! release the hold by its token, so a release by both takes effect once. The client that takes
//! over considers the hold valid only after one of its own renewals was acknowledged.
//!
//! The only hold of a session's lease can be detached in the same way, together with that lease.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Revision, Secret, Token};
use leasehold_protocol::limits::PERMITS_MAX;
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::shard::{check_key, check_mode};

use super::acquire::{AcquireRequest, Op, Wait, ttl};
use super::lease::Lease;
use super::settle::OWN_GRANT;
use super::{Core, LeaseKey, OPS_MAX, OpId, Options, SessionId};
use crate::clock::BootTime;
use crate::error::Failure;

/// Session of a hold that was taken over; the session that acquired it is unknown here.
pub(super) const NO_SESSION: SessionId = SessionId(0);

/// Everything that another client needs to continue a hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Passed {
    pub(crate) key: Vec<u8>,
    pub(crate) mode: Mode,
    pub(crate) token: Token,
    pub(crate) floor: Token,
    /// Number of the acquire.
    pub(crate) number: Number,
    pub(crate) lease: LeaseId,
    pub(crate) secret: Secret,
    pub(crate) ttl_ms: u32,
}

impl Op {
    /// Whether its session's lease will be detached with it.
    pub(super) const fn takes_its_lease(&self) -> bool {
        self.options.detached && self.own.is_none()
    }
}

impl Core {
    /// Reports a grant without a renewal if it is to be detached and half of its TTL is certainly
    /// left. Its own lease began with the grant, and so after the acquire.
    pub(super) fn report_for_detaching(&mut self, id: OpId) -> bool {
        let op = &self.ops[&id];
        let Some(own) = op.own_lease.filter(|_| op.options.detached) else { return false };
        let lease = &self.leases[&own];
        let is_recent = self.now.since(op.begun) < lease.ttl / 2;
        if is_recent {
            lease.cell.extend(Lease::validity(lease.ttl, op.begun));
            self.report(id);
        }
        is_recent
    }

    /// Detaches a hold without releasing it; returns `None` if it has no lease of its own or is
    /// over.
    pub(crate) fn hand_over(&mut self, now: BootTime, id: OpId) -> Option<Passed> {
        self.tick(now);
        let op = self.ops.get(&id).filter(|op| !op.options.min_hold || op.options.detached)?;
        self.pass_on(id, op.own_lease?)
    }

    /// Detaches a hold with its session's lease; returns `None` if it is over, or if that lease has
    /// another hold or acquire.
    pub(crate) fn hand_over_with_lease(&mut self, now: BootTime, id: OpId) -> Option<Passed> {
        self.tick(now);
        let key = self.ops.get(&id).filter(|op| op.own.is_none())?.lease;
        let lease = self.leases.get(&key)?;
        let is_alone = lease.holds.iter().count() == 1 && lease.pending.is_empty();
        if !is_alone || !lease.releasing.is_empty() {
            return None;
        }
        let passed = self.pass_on(id, key)?;
        self.remove_lease(key);
        Some(passed)
    }

    fn pass_on(&mut self, id: OpId, holder: LeaseKey) -> Option<Passed> {
        let op = self.ops.get(&id).filter(|op| op.release.is_none() && op.loss().is_none())?;
        let lease = self.leases.get(&holder)?;
        let (cell, grant) = (Arc::clone(op.cell.as_ref()?), op.grant?);
        let passed = Passed {
            key: op.key.to_vec(),
            mode: op.options.mode,
            token: grant.token,
            floor: grant.floor,
            number: op.number?,
            lease: grant.lease,
            secret: lease.secret,
            ttl_ms: lease.ttl.as_millis() as u32,
        };
        cell.release();
        // The hold may have expired since the check above.
        let lost = cell.lost();
        if let Some(cause) = lost {
            self.lose_hold(id, cause);
            return None;
        }
        self.remove_op(id);
        Some(passed)
    }

    /// Continues a hold of another client. `Event::Acquired` follows once a renewal has confirmed
    /// that the hold still exists.
    pub(crate) fn take_over(&mut self, now: BootTime, passed: Passed) -> Result<OpId, Failure> {
        self.admit(now)?;
        check_key(&passed.key).map_err(Failure::of)?;
        let permits = passed.mode.permit_count().is_some_and(|count| count <= PERMITS_MAX);
        if !permits {
            check_mode(passed.mode).map_err(Failure::of)?;
        }
        let own = OwnLease { ttl_ms: ttl(u64::from(passed.ttl_ms))?, secret: passed.secret };
        let shard = self.shard_of(&passed.key)?;
        if self.ops.len() >= OPS_MAX {
            let text = format!("this client has {OPS_MAX} acquires and holds already");
            return Err(Failure::new(ErrorCode::BUSY, text));
        }
        let grant = Grant {
            lease: passed.lease,
            token: passed.token,
            floor: passed.floor,
            revision: Revision(0),
            version_before: OWN_GRANT,
            version_after: OWN_GRANT,
        };
        let request = AcquireRequest {
            session: NO_SESSION,
            key: passed.key.into(),
            more: Vec::new(),
            value: Vec::new(),
            wait: Wait::Try,
            own: None,
            options: Options { mode: passed.mode, ..Options::PLAIN },
        };
        let id = OpId(self.fresh());
        let op = self.taken_op(request, own, (passed.number, grant));
        self.held_keys.insert(id, &op);
        self.ops.insert(id, Box::new(op));
        let holder = self.make_own_lease(id, own, &grant, shard);
        let lease = self.leases.get_mut(&holder).expect("just made");
        lease.holds.insert((grant.token, id));
        lease.verifying.insert(id);
        // The op's deadline comes first: without an answer, the hold is not known to be lost.
        lease.kept_until = lease.kept_until.after(Duration::from_millis(1));
        self.arm_op(id);
        self.renew_soon(holder);
        self.arm(holder);
        Ok(id)
    }
}
