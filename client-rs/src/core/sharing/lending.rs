//! The life of a pool's cohort: it lends members to acquires, follows those, and closes the members that are idle.
//!
//! Nothing is moved or closed while another acquire is being handled: changes are noted, and the
//! timer of their cohort acts on them.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;

use super::pool::{Cohort, CohortKey, Lender};
use super::sessions::{PoolKind, Role};
use crate::clock::BootTime;
use crate::core::context::Timer;
use crate::core::ids::{CohortId, SessionId};
use crate::core::key::Key;
use crate::core::op::Op;
use crate::core::options::AcquireRequest;
use crate::error::Failure;

/// How long a spare member stays open.
const IDLE: Duration = Duration::from_secs(1);
/// How long a cohort opens no further member for its lobbies after a quota has refused one.
const CROWDED: Duration = Duration::from_secs(1);

/// What the timer of a cohort must look at.
#[derive(Debug)]
pub(crate) struct CohortDue {
    /// The keys whose acquires may have to move.
    pub(crate) keys: BTreeSet<Key>,
    /// Whether a quota has just refused a request in its shard.
    pub(crate) is_refused: bool,
}

impl Cohort {
    /// Returns the members that are closed when they are idle.
    fn spare_members(&self) -> impl Iterator<Item = (&SessionId, &BootTime)> {
        let keeps_oldest = self.kind == PoolKind::Program && self.key.only_key.is_none();
        self.members.iter().skip(usize::from(keeps_oldest && !self.is_refused))
    }
}

impl Lender<'_> {
    /// Returns the session under which to make a request: a member if it names a pool.
    pub(crate) fn lend(
        &mut self,
        request: &AcquireRequest,
        label: Option<String>,
    ) -> Result<SessionId, Failure> {
        let pool = request.session;
        let Some(Role::Pool(kind)) = self.sessions.role(pool) else { return Ok(pool) };
        if request.options.reentrant || !request.more.is_empty() {
            let text =
                "a pool takes no reentrant request, and none for several keys: use a session";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        let is_alone = request.options.progress_timeout.is_some() && request.own.is_none();
        let only_key = is_alone.then(|| request.key.to_vec());
        let shard = self.cx.shard_of(&request.key)?;
        let cohort =
            self.pools.cohort_of(self.cx, CohortKey { pool, shard, label, only_key }, kind);
        let member = self.member_for(cohort, request);
        self.arm(cohort);
        member
    }

    fn cohort_of_op(&self, op: &Op) -> Option<CohortId> {
        let Role::Member { cohort, .. } = self.sessions.role(op.session())? else { return None };
        self.pools.cohorts.contains_key(&cohort).then_some(cohort)
    }

    pub(super) fn op_entered(&mut self, op: &Op) {
        let Some(cohort) = self.cohort_of_op(op) else { return };
        self.pools.cohorts[&cohort].members.insert(op.session(), self.cx.now);
        self.pools.key_use(cohort, op.key()).ops.insert(op.id());
        self.open_lobby(cohort, op);
    }

    /// With `is_done`, the op needs its member no more.
    pub(super) fn op_changed(&mut self, op: &Op, is_done: bool) {
        let Some(id) = self.cohort_of_op(op) else { return };
        let may_move = self.may_leave_lobby(&self.pools.cohorts[&id], op.key());
        let cohort = &mut self.pools.cohorts[&id];
        cohort.members.insert(op.session(), self.cx.now);
        let Some(usage) = cohort.uses.get_mut(op.key()) else { return };
        usage.maybe_free.insert(op.session());
        let was_last = is_done && usage.ops.remove(&op.id()) && usage.ops.is_empty();
        if was_last {
            cohort.uses.remove(op.key());
        } else if may_move {
            cohort.changed.insert(op.key().clone());
            self.cx.timers.set(Timer::Cohort(id), self.cx.now);
        }
    }

    /// Notes that a quota has refused any request of this client, for which pools may have to make room.
    pub(crate) fn quota_reached(&mut self, shard: ShardId) {
        for id in self.pools.cohorts.ids(|cohort| cohort.key.shard == shard) {
            self.pools.cohorts[&id].is_refused = true;
            self.cx.timers.set(Timer::Cohort(id), self.cx.now);
        }
    }

    /// Begins the work of a cohort's timer. `take_idle` and `timer_done` follow.
    pub(crate) fn timer_due(&mut self, id: CohortId) -> CohortDue {
        let (cohort, now) = (&mut self.pools.cohorts[&id], self.cx.now);
        let is_refused = cohort.is_refused;
        let may_grow_again = cohort.crowded_until.take_if(|until| *until <= now).is_some();
        if is_refused {
            cohort.crowded_until = Some(now.after(CROWDED));
        }
        let mut keys = std::mem::take(&mut cohort.changed);
        if is_refused || may_grow_again {
            keys = cohort.uses.keys().cloned().collect();
        }
        CohortDue { keys, is_refused }
    }

    /// Gives up the spare members that have been idle for a while, or at once if a quota needs room.
    pub(crate) fn take_idle(&mut self, id: CohortId) -> BTreeSet<SessionId> {
        let (cohort, now) = (&self.pools.cohorts[&id], self.cx.now);
        if !cohort.is_refused && now < cohort.sweep_at {
            return BTreeSet::new();
        }
        // An acquire that has just lost its lease is about to start again under the same member.
        let idle_for = if cohort.is_refused { Duration::from_nanos(1) } else { IDLE };
        let unchanged = cohort.spare_members().filter(|(_, used)| now.since(**used) >= idle_for);
        let mut idle: BTreeSet<SessionId> = unchanged.map(|(member, _)| *member).collect();
        idle.retain(|member| {
            self.lease_of(cohort, *member).is_none_or(|lease| !lease.is_open() || lease.is_unused())
        });
        if !idle.is_empty() {
            for op in cohort.uses.values().flat_map(|usage| &usage.ops) {
                idle.remove(&self.ops[op].session());
            }
        }
        let cohort = &mut self.pools.cohorts[&id];
        (cohort.sweep_at, cohort.is_refused) = (BootTime::NEVER, false);
        for member in &idle {
            cohort.members.remove(member);
        }
        idle
    }

    pub(crate) fn timer_done(&mut self, id: CohortId) {
        if self.pools.cohorts[&id].members.is_empty() {
            self.pools.remove_cohort(self.cx, id);
        } else {
            self.arm(id);
        }
    }

    fn arm(&mut self, id: CohortId) {
        let (cohort, now) = (&mut self.pools.cohorts[&id], self.cx.now);
        if cohort.members.is_empty() || cohort.spare_members().next().is_some() {
            cohort.sweep_at = cohort.sweep_at.min(now.after(IDLE));
        }
        let later = cohort.sweep_at.min(cohort.crowded_until.unwrap_or(BootTime::NEVER));
        let is_due = cohort.is_refused || !cohort.changed.is_empty();
        self.cx.timers.set(Timer::Cohort(id), if is_due { now } else { later });
    }
}
