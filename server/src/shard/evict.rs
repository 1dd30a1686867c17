//! Removes what a client that was shut out has left in the shard: its waits, and on an operator's
//! request its sessions.
//!
//! The state names the identity of each wait, so the leader finds those whose right is gone. Only the node
//! that registered a wait knows its credential, so that node finds those whose credential is revoked.
//!
//! Neither takes a key from a holder who may still use it. A wait is only cancelled, never released
//! after its grant, and holds end as with `ForceRelease`.
//!
//! The leader looks before its fence counts, and when it takes over. The registering node cancels a wait unless
//! the client returns with a new credential within a second. If that node is down or has restarted, the wait
//! stays until `end-sessions` removes it, which `tenant revoke` and `tenant remove` run.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Blocker, Contended, State};
use leasehold_protocol::access::{
    AccessAction, AccessReply, AccessRequest, EndSessions, EndedSessions, InternalAction,
};
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{LeaseId, NodeId, Number};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::shard::{check_label, check_reason};
use openraft::AsyncRuntime;

use super::cleanup::{Cause, Demand, Source};
use super::{Origin, Shard};
use crate::access::{Access, Permissions, Right};
use crate::env::channels::oneshot;
use crate::env::{Env, give_way};
use crate::raft::Leadership;
use crate::reply::{OneReply, ReplyTo};

/// Interval between two checks for a change of access.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Time in which a client that was dismissed can come back with a new credential, and so keep its
/// places in queues.
const GRACE: Duration = Duration::from_secs(1);
/// Time after a change of access by which a healthy node has removed the waits.
pub const EVICTION_TIME: Duration = Duration::from_millis(1500);
/// Number of waits or leases that are handled in one step.
const STEP_LEN: usize = 1024;
/// Number of keys with waiters that are searched for an identity's leases, in all and in one turn.
const CONTENDED_KEYS_MAX: usize = 16 * 1024;
const KEYS_PER_TURN: usize = 128;
/// What the chores of this module claim to end. No lease has this id, so they keep their order: a hold is forced
/// before its lease is expired, and its history names the operator.
const NEVER_PROMOTED: Blocker = Blocker::Lease(LeaseId(0));

/// After each change of access, has the waits cancelled whose right or credential is no longer valid.
/// Also completes the log of `end-sessions`. Runs as one task per core.
pub async fn run_evictions<E: Env>(shards: Vec<Rc<Shard<E>>>) {
    let Some(access) = shards.first().map(|shard| shard.access.clone()) else { return };
    let mut handled = access.changes();
    // For each shard, the leadership and the change of access for which the rights were last checked.
    let mut checked = vec![None; shards.len()];
    loop {
        E::doze(LOOK_EVERY).await;
        for shard in &shards {
            shard.log_unnamed_forced();
        }
        let changes = access.changes();
        for (shard, checked) in shards.iter().zip(&mut checked) {
            // A new leader checks too, because the former one may not have finished.
            let Some(leadership) = shard.leads() else { continue };
            let due = Some((leadership, changes));
            if *checked != due && shard.cancel_forbidden_waits(leadership).await.is_ok() {
                *checked = due;
            }
        }
        if changes != handled {
            E::Rt::sleep(GRACE).await;
            let done = join_all(shards.iter().map(|shard| shard.evict_waits(&access))).await;
            if !done.contains(&false) {
                handled = changes;
            }
        }
    }
}

impl<E: Env> Shard<E> {
    /// Cancels the waits for keys that their identities may not lock. A client sends a cancelled acquire
    /// again, which is then refused like any other.
    pub(super) async fn cancel_forbidden_waits(
        self: &Rc<Self>,
        leadership: Leadership,
    ) -> Result<(), ErrorCode> {
        if !self.access.is_restricted() || self.state.borrow().waiters_len() == 0 {
            return Ok(());
        }
        if self.access.edition() < self.state.borrow().policy().fence() {
            // These permissions are outdated, and may lack a right that a waiter has.
            return Err(ErrorCode::NOT_READY);
        }
        let permissions = self.access.permissions();
        let mut cancels = Vec::new();
        let waits = self.state.borrow().walk_waits();
        for (index, wait) in waits.enumerate() {
            if index % KEYS_PER_TURN == 0 {
                give_way::<E>().await;
            }
            let Some((lease, number, _)) = wait else { continue };
            let state = self.state.borrow();
            if is_forbidden(&state, &permissions, lease, number) {
                cancels.extend(cancel(&state, lease, number));
            }
        }
        self.propose_chores(leadership, cancels).await
    }

    /// Returns false if this must be tried again.
    async fn evict_waits(self: &Rc<Self>, access: &Access) -> bool {
        let is_revoked = |to: &ReplyTo| {
            to.pass().and_then(|pass| pass.shown).is_some_and(|shown| !access.admits(&shown))
        };
        let mut after = None;
        loop {
            let (waits, last) = self.waits.borrow().find(after, STEP_LEN, is_revoked);
            if waits.is_empty() {
                give_way::<E>().await;
            } else if !self.ask_to_drop(waits).await {
                return false;
            }
            if last.is_none() {
                return true;
            }
            after = last;
        }
    }

    async fn ask_to_drop(self: &Rc<Self>, waits: Vec<(LeaseId, Number)>) -> bool {
        let action = AccessAction::Internal(InternalAction::DropWaits { shard: self.id, waits });
        let (to, answer) = OneReply::pair();
        self.access_request(AccessRequest { timeout_ms: 0, action }, to, Origin::Client);
        match answer.await {
            // Asking again would change nothing.
            Ok(Reply::Error(error)) => error.code.class() == ErrorClass::NotApplied,
            answer => answer.is_ok(),
        }
    }

    /// Notes through which node a waiting acquire is sent again. From then on that node judges its
    /// credential, which may be a new one.
    pub(super) fn note_resent(&self, leadership: Leadership, caller: &Caller, to: &ReplyTo) {
        if is_queued(&self.state.borrow(), caller.lease, caller.number) {
            let via = to.pass().unwrap_or_default().via;
            let wait = (caller.lease, caller.number);
            self.waits.borrow_mut().note_resent(wait, leadership, via);
            self.roll_calls.heard();
        }
    }

    /// Cancels waits at the request of the node `via`, unless another node has taken them over.
    pub(super) async fn drop_waits(
        self: &Rc<Self>,
        leadership: Leadership,
        waits: &[(LeaseId, Number)],
        via: NodeId,
    ) -> Result<AccessReply, ErrorCode> {
        let has_moved = |wait: &(LeaseId, Number)| {
            let resent = self.waits.borrow().resent(*wait);
            resent.is_some_and(|it| it.under == leadership && it.via != via)
        };
        let waits = waits.iter().filter(|wait| !has_moved(wait));
        let cancels =
            waits.filter_map(|&(lease, number)| cancel(&self.state.borrow(), lease, number));
        self.propose_chores(leadership, cancels.collect()).await?;
        Ok(AccessReply::Done)
    }

    /// Ends the next leases of an identity: they are not renewed any more, their waits are cancelled,
    /// and their holds are forced to end.
    pub(super) async fn end_sessions(
        self: &Rc<Self>,
        leadership: Leadership,
        end: &EndSessions,
    ) -> Result<AccessReply, ErrorCode> {
        check_label(&end.who).and(check_reason(&end.why))?;
        let (mut ended, mut commands, mut last) = (EndedSessions::default(), Vec::new(), None);
        let takes_several_pages = self.state.borrow().leases_len() > STEP_LEN;
        if end.after == LeaseId(0) && takes_several_pages {
            ended = self.end_contended(leadership, end).await?;
        }
        for (examined, (lease, _)) in self.state.borrow().leases_after(end.after).enumerate() {
            self.end_lease(lease, end, &mut ended, &mut commands);
            if examined.max(commands.len()) >= STEP_LEN {
                last = Some(lease);
                break;
            }
        }
        self.propose_ends(leadership, commands).await?;
        Ok(AccessReply::Ended { ended, last })
    }

    /// Ends the leases that others wait for, as many as fit into a page, ahead of their own pages. Returns
    /// what those pages will not find any more.
    async fn end_contended(
        self: &Rc<Self>,
        leadership: Leadership,
        end: &EndSessions,
    ) -> Result<EndedSessions, ErrorCode> {
        let (mut ended, mut commands) = (EndedSessions::default(), Vec::new());
        let mut examined = BTreeSet::new();
        let keys = self.state.borrow().walk_contended();
        for (index, key) in keys.take(CONTENDED_KEYS_MAX).enumerate() {
            if index % KEYS_PER_TURN == 0 {
                give_way::<E>().await;
            }
            if commands.len() >= STEP_LEN || self.leads() != Some(leadership) {
                break;
            }
            for lease in self.state.borrow().contended(&key).into_iter().flat_map(Contended::front)
            {
                if examined.insert(lease) {
                    self.end_lease(lease, end, &mut ended, &mut commands);
                }
            }
        }
        self.propose_ends(leadership, commands).await?;
        if self.leads() != Some(leadership) {
            return Err(ErrorCode::NOT_LEADER);
        }
        Ok(if end.now { ended } else { EndedSessions { leases: 0, holds: 0, ..ended } })
    }

    async fn propose_ends(
        self: &Rc<Self>,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Result<(), ErrorCode> {
        // Otherwise a key could be passed on to a waiter of the same identity.
        let (cancels, ends) =
            commands.into_iter().partition(|command| matches!(command, Command::Cancel { .. }));
        self.propose_chores(leadership, cancels).await?;
        self.propose_chores(leadership, ends).await
    }

    /// Proposes commands at the pace of the clean-up, and waits until all are applied.
    async fn propose_chores(
        self: &Rc<Self>,
        leadership: Leadership,
        commands: Vec<Command>,
    ) -> Result<(), ErrorCode> {
        let mut outcomes = Vec::new();
        for command in commands {
            let (sender, outcome) = oneshot();
            let slot = self.internal_slot(leadership, move |outcome| {
                // The waiting task may have ended.
                let _ = sender.send(outcome);
            });
            let cause =
                Cause { demand: Demand::Queue, source: Source::default(), is_request: true };
            self.propose_chore(NEVER_PROMOTED, cause, command, slot);
            outcomes.push(outcome);
        }
        for outcome in outcomes {
            outcome.await.unwrap_or(Err(ErrorCode::OUTCOME_UNKNOWN))?;
        }
        Ok(())
    }

    /// If the lease belongs to the identity, stops its renewals, and adds what ends it.
    fn end_lease(
        &self,
        lease: LeaseId,
        end: &EndSessions,
        ended: &mut EndedSessions,
        commands: &mut Vec<Command>,
    ) {
        let state = self.state.borrow();
        let rest = state.lease(lease).and_then(|it| it.label().strip_prefix(end.identity.as_str()));
        let is_its = rest.is_some_and(|rest| rest.starts_with('/'));
        let Some(claims) = is_its.then(|| state.holds(lease)).flatten() else { return };
        self.leases.borrow_mut().stop_renewals(lease);
        ended.leases += 1;
        ended.holds += claims.holds.len() as u64;
        ended.waits += claims.waits.len() as u64;
        if !claims.holds.is_empty() && !end.now {
            let left = self.lease_left(lease).unwrap_or_default();
            ended.longest_ms = ended.longest_ms.max(left.as_millis() as u32);
        }
        commands.extend(claims.waits.iter().filter_map(|number| cancel(&state, lease, *number)));
        commands.extend(claims.holds.into_iter().map(|held| {
            let (who, why) = (end.who.clone(), end.why.clone());
            Command::ForceRelease { key: held.key, token: held.token, who, why, now: end.now }
        }));
        commands.extend(end.now.then_some(Command::Expire { lease }));
    }
}

/// Whether the identity in a lease's label lacks the right to a key that its acquire waits for.
fn is_forbidden(state: &State, permissions: &Permissions, lease: LeaseId, number: Number) -> bool {
    let label = state.lease(lease).map_or("", |lease| lease.label());
    match permissions.owner(label) {
        Some(owner) => state.awaited_keys(lease, number).any(|key| !owner.may(Right::Lock, key)),
        // The identity was removed, unless the lease is from before the nodes had permissions.
        None => label.contains('/'),
    }
}

fn is_queued(state: &State, lease: LeaseId, number: Number) -> bool {
    matches!(state.wait_result(lease, number), Some(Outcome::Queued { .. }))
}

/// Returns the cancel that the client of a waiting acquire could send itself.
fn cancel(state: &State, lease: LeaseId, acquire: Number) -> Option<Command> {
    let secret = state.lease(lease).filter(|_| is_queued(state, lease, acquire))?.secret();
    let (number, floor) = (Number(acquire.0 + 1), Number(0));
    let caller = Caller { lease, secret, number, floor, acks: Vec::new() };
    Some(Command::Cancel { caller, release_if_granted: false })
}
