//! Keeps the acquires of a pool for one key in order, although they use different members.
//!
//! The cluster orders only what has reached its queue. So while a writer has not been sent, later
//! acquires line up behind it in its member, the key's *lobby*. Readers leave for members of their own
//! when no unsent writer is before them. The writers of a program stay together, and move on when the
//! first of them holds the key: so one of them is in the cluster's queue.
//!
//! If a quota refuses members, their acquires gather in the lobby too, and get the open members in turn.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Mode;

use super::{Class, PoolKind};
use crate::core::acquire::{AcquireRequest, Wait};
use crate::core::lease_state::LeaseState;
use crate::core::limit::Limit;
use crate::core::line::Line;
use crate::core::{ClassId, Core, Key, OpId, Options, SessionId};
use crate::error::Failure;

/// How long a class opens no further member for its lobbies after a quota has refused one.
pub(super) const CROWDED: Duration = Duration::from_secs(1);
/// The most acquires that leave a lobby in one step. Longer lines of writers stay where they are.
const MOVES_MAX: usize = 64;

impl Class {
    /// Returns whether acquires with these options wait for each other under one member.
    fn lines_up(&self, options: &Options) -> bool {
        self.kind == PoolKind::Program && options.mode == Mode::EXCLUSIVE
    }
}

impl Core {
    /// Chooses the member for a new acquire.
    pub(super) fn member_for(
        &mut self,
        id: ClassId,
        request: &AcquireRequest,
    ) -> Result<SessionId, Failure> {
        let (class, key) = (&self.pools.classes[&id], &request.key);
        let lines_up = class.lines_up(&request.options);
        let lobby = self.lobby(class, key);
        let first = lobby.and_then(|(_, line)| line.ahead.first()).map(|op| &self.ops[op]);
        let is_first_unsent = first.is_some_and(|op| op.number.is_none());
        let is_first_writer = first.is_some_and(|op| op.options.mode == Mode::EXCLUSIVE);
        if request.wait == Wait::Try {
            // That member refuses it without asking the cluster.
            if lines_up && let Some(member) = self.oldest_user(class, key) {
                return Ok(member);
            }
            if is_first_unsent && is_first_writer {
                return Err(Failure::new(ErrorCode::HELD, "an earlier request waits for the key"));
            }
            return self.free_member(id, key);
        }
        let is_first_waiting = first.is_some_and(|op| op.grant.is_none() && !op.is_leaving());
        let joins = is_first_unsent || lines_up && is_first_waiting;
        if let Some((lobby, _)) = lobby.filter(|(_, line)| joins || !line.waiting.is_empty()) {
            return Ok(lobby);
        }
        let is_crowded = class.crowded_until.is_some();
        let shared = self.oldest_user(class, key).filter(|_| lines_up && is_crowded);
        shared.map_or_else(|| self.free_member(id, key), Ok)
    }

    /// Makes the member of an acquire the key's lobby if others must wait behind that acquire, unless
    /// another lobby is in use.
    pub(super) fn open_lobby(&mut self, class: ClassId, id: OpId) {
        let op = &self.ops[&id];
        let lobby = self.lobby(&self.pools.classes[&class], &op.key);
        let is_in_use = lobby.is_some_and(|(_, line)| !line.waiting.is_empty());
        let needs_one = op.options.mode == Mode::EXCLUSIVE || self.waits_in_line(id);
        if needs_one && !op.tries_once() && !is_in_use {
            self.pools.key_use(class, &op.key).lobby = Some(op.session);
        }
    }

    /// Returns whether `empty_lobby` may have something to do.
    pub(super) fn may_leave_lobby(&self, class: &Class, key: &Key) -> bool {
        self.lobby(class, key).is_some_and(|(_, line)| {
            !line.waiting.is_empty() || line.ahead.iter().any(|op| self.is_refused(*op))
        })
    }

    /// Moves the acquires that may leave a key's lobby.
    pub(super) fn empty_lobby(&mut self, id: ClassId, key: &Key) {
        for _ in 0..MOVES_MAX {
            let leaving = self.next_to_leave(id, key);
            let Some(&first) = leaving.first() else { return };
            let class = &self.pools.classes[&id];
            let is_refused = self.is_refused(first);
            let is_whole_line = class.lines_up(&self.ops[&first].options) && !is_refused;
            let member = if is_refused || class.crowded_until.is_some() {
                self.open_member(class, key)
            } else {
                self.free_member(id, key).ok()
            };
            let Some(member) = member else { return };
            for op in leaving {
                self.move_acquire(op, member);
            }
            if is_whole_line {
                self.pools.key_use(id, key).lobby = Some(member);
            }
        }
    }

    /// Returns the acquires that may now leave the lobby together.
    fn next_to_leave(&self, id: ClassId, key: &Key) -> Vec<OpId> {
        let class = &self.pools.classes[&id];
        let Some((_, line)) = self.lobby(class, key) else { return Vec::new() };
        let Some(&first) = line.ahead.first() else { return Vec::new() };
        if self.is_refused(first) {
            return vec![first];
        }
        let ahead = &self.ops[&first];
        let stays = ahead.number.is_some() && !ahead.awaits_last_reply(self.now);
        let Some(next) = line.first_waiter().filter(|_| stays) else { return Vec::new() };
        if !class.lines_up(&self.ops[&next].options) {
            return vec![next];
        }
        let is_represented = class.lines_up(&ahead.options) && ahead.grant.is_none();
        if is_represented || line.waiting.len() > Limit::LobbyMoves.of(MOVES_MAX) {
            return Vec::new();
        }
        line.waiting.values().copied().collect()
    }

    /// If a quota keeps an acquire of the key out, puts all that were not sent into one line.
    pub(super) fn gather_refused(&mut self, id: ClassId, key: &Key) {
        let usage = self.pools.classes[&id].uses.get(key);
        let Some(usage) = usage.filter(|it| it.ops.iter().any(|op| self.is_refused(*op))) else {
            return;
        };
        let unsent = usage.ops.iter().filter(|op| self.ops[*op].number.is_none());
        let (tries, waits): (Vec<OpId>, Vec<OpId>) =
            unsent.partition(|op| self.ops[*op].tries_once());
        for op in tries {
            if self.is_refused(op)
                && let Some(member) = self.open_member(&self.pools.classes[&id], key)
            {
                self.move_acquire(op, member);
            }
        }
        let (class, Some(first)) = (&self.pools.classes[&id], waits.first()) else { return };
        // A writer waits behind a holder if it must, which then knows that its lock is wanted.
        let has_writer = waits.iter().any(|op| class.lines_up(&self.ops[op].options));
        let holder =
            self.oldest_user(class, key).filter(|it| has_writer && self.is_open(class, *it));
        let lobby = holder.unwrap_or(self.ops[first].session);
        self.pools.key_use(id, key).lobby = Some(lobby);
        for op in waits {
            self.move_acquire(op, lobby);
        }
    }

    /// Moves an acquire that has not been sent to another session. It keeps its time limit.
    fn move_acquire(&mut self, id: OpId, session: SessionId) {
        let may_move =
            self.ops.get(&id).is_some_and(|op| op.number.is_none() && op.session != session);
        let Some(mut op) = may_move.then(|| self.ops.remove(&id)).flatten() else { return };
        let shard = self.shard_of(&op.key).expect("the shards are known since the acquire began");
        if let Some(lease) = self.leases.get_mut(&op.lease) {
            lease.pending.remove(&id);
            lease.unsent.retain(|unsent| *unsent != id);
        }
        self.leave_lines(id, &op);
        self.forget_if_unused(op.lease);
        let left = std::mem::replace(&mut op.session, session);
        if op.wait == Wait::Unlimited {
            op.deadline = self.now.after(self.timing.call);
        }
        let (class, key) = (self.class_of_op(&op).expect("a member's"), op.key.clone());
        self.pools.key_use(class, &key).maybe_free.insert(left);
        self.ops.insert(id, op);
        self.enter_line(session, shard, id);
    }

    fn lobby(&self, class: &Class, key: &Key) -> Option<(SessionId, &Line)> {
        let member = class.uses.get(key)?.lobby?;
        Some((member, self.lease_of_member(class, member)?.lines.get(key)?))
    }

    /// Returns the member of the oldest acquire or hold of the key.
    fn oldest_user(&self, class: &Class, key: &Key) -> Option<SessionId> {
        Some(self.ops[class.uses.get(key)?.ops.first()?].session)
    }

    /// Returns a member that does not have the key, and that no quota can refuse.
    fn open_member(&self, class: &Class, key: &Key) -> Option<SessionId> {
        let fits = |it: &SessionId| self.is_open(class, *it) && self.is_free(class, *it, key);
        class.members.keys().copied().find(fits)
    }

    fn is_open(&self, class: &Class, member: SessionId) -> bool {
        self.lease_of_member(class, member).is_some_and(|lease| lease.id.is_some())
    }

    fn is_refused(&self, op: OpId) -> bool {
        let lease = self.ops.get(&op).and_then(|op| self.leases.get(&op.lease));
        lease.is_some_and(|lease| self.state_of(lease) == LeaseState::Refused)
    }
}
