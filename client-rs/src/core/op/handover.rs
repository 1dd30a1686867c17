//! Handover of holds with a lease of their own: one client detaches such a hold without releasing
//! it, and another client continues it.
//!
//! The cluster is not involved: any client that knows the lease's secret may renew the lease and
//! release the hold by its token, so a release by both takes effect once. The client that takes
//! over considers the hold valid only after one of its own renewals was acknowledged.
//!
//! The only hold of a session's lease can be detached in the same way, together with that lease.

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Revision, Secret, ShardId, Token};
use leasehold_protocol::limits::PERMITS_MAX;
use leasehold_protocol::outcome::Grant;
use leasehold_protocol::shard::{check_key, check_mode};

use super::phase::{Hold, Phase};
use super::state::{OWN_GRANT, Op};
use crate::core::context::Context;
use crate::core::ids::{LeaseKey, NO_SESSION, OpId};
use crate::core::options::{AcquireRequest, Options, Wait, check_ttl};
use crate::error::Failure;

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

impl Passed {
    /// It comes from a text that the user has kept, so nothing in it is trusted.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        check_key(&self.key).map_err(Failure::of)?;
        let is_permits = self.mode.permit_count().is_some_and(|count| count <= PERMITS_MAX);
        if !is_permits {
            check_mode(self.mode).map_err(Failure::of)?;
        }
        check_ttl(self.ttl_ms.into()).map(drop)
    }
}

impl Op {
    /// Returns what another client needs, if it is held. The arguments are those of its `holding_lease`.
    pub(crate) fn passed(&self, secret: Secret, ttl_ms: u32) -> Option<Passed> {
        let Phase::Held(Hold { number, grant, .. }, _) = self.phase else { return None };
        let Grant { lease, token, floor, .. } = grant;
        let (key, mode) = (self.key.to_vec(), self.options.mode);
        self.loss().is_none().then_some(Passed {
            key,
            mode,
            token,
            floor,
            number,
            lease,
            secret,
            ttl_ms,
        })
    }

    /// Creates the op of a hold that another client was granted.
    pub(crate) fn taken_over(cx: &mut Context, passed: Passed, shard: ShardId) -> Box<Self> {
        let Passed { key, mode, token, floor, number, lease, secret, ttl_ms } = passed;
        let request = AcquireRequest {
            session: NO_SESSION,
            key: key.into(),
            more: Vec::new(),
            value: Vec::new(),
            wait: Wait::Try,
            own: None,
            options: Options { mode, ..Options::PLAIN },
        };
        let grant = Grant {
            lease,
            token,
            floor,
            revision: Revision(0),
            version_before: OWN_GRANT,
            version_after: OWN_GRANT,
        };
        let id = OpId(cx.fresh_id());
        let own_lease = Some(LeaseKey(cx.fresh_id()));
        let mut op = Self::new(cx, id, request, Some(OwnLease { ttl_ms, secret }), shard);
        op.phase = Phase::Verifying(Hold { number, grant, own_lease, late_cancel: None });
        op.arm(cx);
        op
    }
}
