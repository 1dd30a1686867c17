//! Orders the acquires of one session for the same key: one at a time, first come, first served.
//!
//! To the cluster a lease is one holder: it has one place in a key's queue or one hold, and further
//! acquires of the key under the same lease are refused. So a session's acquires queue here, each
//! with its own time limit. The next one is sent when the previous one is over: refused, released,
//! or lost. While a release or a cancel is under way, none is sent, because these travel on another
//! connection and must not be overtaken.
//!
//! An acquire without a time limit waits here as long as the lease lives, once the cluster has
//! opened it. Before that its deadline runs, so that a line fails as a whole if the cluster cannot
//! be reached, and not one acquire after the other.
//!
//! An acquire that does not wait is refused here. A reentrant acquire is sent as soon as the
//! session has a hold to enter.
//!
//! Invariants:
//! - An acquire waits in the lines of all its keys or of none, and is sent when it has its turn in
//!   each. As in the cluster, it holds nobody up at keys after one that it lacks (see also `aside`).
//! - A long line never causes deep recursion: turns that follow from a turn are queued.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;

use leasehold_protocol::error::ErrorCode;
use smallvec::SmallVec;

use super::acquire::{Op, Wait};
use super::lease::Lease;
use super::{Core, Event, Key, LeaseKey, OpId, WatchId};
use crate::clock::BootTime;
use crate::error::Failure;

/// The acquires of one key under a session's lease.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// Acquires that had their turn, until they and their holds are over.
    pub(super) ahead: SmallVec<[OpId; 2]>,
    /// Acquires that wait for their turn. Ids ascend, so they are in order of arrival.
    pub(super) waiting: BTreeSet<OpId>,
    /// Those of `waiting` that need not be first, because they enter a hold or are refused.
    urgent: BTreeSet<OpId>,
    /// Watches to signal when the next acquire begins to wait; see `poll_line`.
    listeners: Vec<WatchId>,
}

impl Lease {
    /// Records that this acquire has its turn; later ones of the session wait for it.
    pub(super) fn go_ahead(&mut self, key: &Key, id: OpId) {
        let line = self.lines.entry(key.clone()).or_default();
        line.waiting.remove(&id);
        line.urgent.remove(&id);
        line.ahead.push(id);
    }

    /// Whether a waiting acquire is next for all its keys before this one.
    fn has_reached(&self, (id, op): (OpId, &Op), key: &Key) -> bool {
        let mut earlier = op.keys().filter(|it| ***it < **key).filter_map(|it| self.lines.get(it));
        earlier.all(|line| line.ahead.is_empty() && line.waiting.first() == Some(&id))
    }
}

enum Turn {
    Now,
    Later,
    Refused(Failure),
}

impl Core {
    /// Sends an acquire if it is its turn. Otherwise it waits here, or is refused if it does not
    /// wait.
    pub(super) fn line_up(&mut self, id: OpId) {
        match self.turn_of(id) {
            Turn::Now => self.take_turn(id),
            Turn::Later => self.wait_in_line(id),
            Turn::Refused(failure) => self.finish_op(id, failure),
        }
    }

    fn turn_of(&self, id: OpId) -> Turn {
        let op = &self.ops[&id];
        let lease = &self.leases[&op.lease];
        let mut turn = Turn::Now;
        for (key, line) in op.keys().filter_map(|key| Some((key, lease.lines.get(key)?))) {
            let ahead = || line.ahead.iter().filter_map(|ahead| self.ops.get(ahead));
            if ahead().any(|op| op.is_leaving()) {
                turn = Turn::Later;
                continue;
            }
            let token = ahead().find_map(|ahead| ahead.token_of(key));
            let is_next = || self.head(lease, key, line).is_none_or(|head| head >= id);
            if line.ahead.is_empty() && is_next() || op.options.reentrant && token.is_some() {
                continue;
            }
            if op.has_waited_enough() {
                return Turn::Refused(Failure::of(ErrorCode::TIMED_OUT));
            }
            if op.tries_once() {
                let refusal = |token| Failure { token, ..Failure::of(ErrorCode::ALREADY_HELD) };
                let queued = || Failure::of(ErrorCode::ALREADY_QUEUED);
                return Turn::Refused(token.map_or_else(queued, refusal));
            }
            turn = Turn::Later;
        }
        turn
    }

    /// Returns the first acquire in a line that nobody may pass.
    fn head(&self, lease: &Lease, key: &Key, line: &Line) -> Option<OpId> {
        let has_reached = |id| self.ops.get(&id).is_some_and(|op| lease.has_reached((id, op), key));
        line.waiting.iter().copied().find(|id| has_reached(*id))
    }

    fn take_turn(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let lease = self.leases.get_mut(&op.lease).expect("a pending op has a lease");
        for key in op.keys() {
            lease.go_ahead(key, id);
        }
        // From now on it waits for the cluster's answer only.
        if op.wait == Wait::Unlimited && lease.id.is_some() {
            op.deadline = self.now.after(self.timing.call);
            self.arm_op(id);
        }
        self.try_send(id);
    }

    pub(super) fn wait_in_line(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.timeline.queued(self.now);
        let lease = self.leases.get_mut(&op.lease).expect("a pending op has a lease");
        for key in op.keys() {
            let line = lease.lines.entry(key.clone()).or_default();
            line.waiting.insert(id);
            if op.options.reentrant || op.tries_once() || op.has_waited_enough() {
                line.urgent.insert(id);
            }
            self.events.extend(line.listeners.drain(..).map(|watch| Event::Watched { watch }));
        }
        if op.wait == Wait::Unlimited && lease.id.is_some() {
            op.deadline = BootTime::NEVER;
            self.arm_op(id);
        }
    }

    /// Returns whether an acquire of the same session waits for a key of this hold. The next one
    /// that begins to wait causes an `Event::Watched` for `watch`.
    pub(crate) fn poll_line(&mut self, hold: OpId, key: &[u8], watch: WatchId) -> bool {
        let line = self.ops.get(&hold).and_then(|op| {
            let key = op.keys().find(|own| ***own == *key)?;
            self.leases.get_mut(&op.lease)?.lines.get_mut(key)
        });
        let Some(line) = line.filter(|line| line.ahead.contains(&hold)) else { return false };
        line.listeners.retain(|other| *other != watch && self.watches.contains_key(other));
        line.listeners.push(watch);
        // A reentrant acquire waits only for the release of another entry.
        line.waiting.iter().filter_map(|id| self.ops.get(id)).any(|op| !op.options.reentrant)
    }

    /// Whether it still waits for its turn.
    pub(super) fn waits_in_line(&self, op: OpId) -> bool {
        let Some(waiting) = self.ops.get(&op) else { return false };
        let lease = self.leases.get(&waiting.lease);
        let line = lease.and_then(|lease| lease.lines.get(&waiting.key));
        line.is_some_and(|line| line.waiting.contains(&op))
    }

    /// Called when an acquire was granted or a cancel answered: it may be the next one's turn.
    pub(super) fn line_moved(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        // A hold with its own lease does not block the session from acquiring the key again.
        let apart = op.own_lease.is_some() && !op.is_leaving();
        let Some(lease) = self.leases.get_mut(&op.lease) else { return };
        let mut moved = Vec::new();
        for key in op.keys() {
            let Some(line) = lease.lines.get_mut(key) else { continue };
            if apart {
                line.ahead.retain(|ahead| *ahead != id);
            }
            if apart || !line.waiting.is_empty() {
                moved.push(key.clone());
            }
        }
        let lease = op.lease;
        for key in moved {
            self.next_turns(lease, key);
        }
    }

    /// Removes an acquire that is over, together with its hold.
    pub(super) fn leave_lines(&mut self, id: OpId, op: &Op) {
        let mut moved = SmallVec::<[&Key; 2]>::new();
        for key in op.keys() {
            let lease = self.leases.get_mut(&op.lease);
            let entry = lease.map(|lease| lease.lines.entry(key.clone()));
            let Some(Entry::Occupied(mut entry)) = entry else { continue };
            let line = entry.get_mut();
            let before = line.ahead.len();
            line.ahead.retain(|ahead| *ahead != id);
            let was_first = line.waiting.first() == Some(&id);
            line.waiting.remove(&id);
            line.urgent.remove(&id);
            if line.ahead.is_empty() && line.waiting.is_empty() {
                entry.remove();
            } else if was_first || line.ahead.is_empty() || line.ahead.len() < before {
                moved.push(key);
            }
        }
        // Only now, or a waiter would be passed although its earlier key is free too.
        for key in moved {
            self.next_turns(op.lease, key.clone());
        }
    }

    /// Sends the acquires whose turn has come.
    pub(super) fn next_turns(&mut self, lease: LeaseKey, key: Key) {
        let Some(of) = self.leases.get_mut(&lease) else { return };
        let Some(line) = of.lines.get(&key) else { return };
        if line.waiting.is_empty() {
            if line.ahead.is_empty() {
                of.lines.remove(&key);
            }
            return;
        }
        self.turns.push_back((lease, key));
        if self.turns.len() > 1 {
            // An outer call processes the queue.
            return;
        }
        while let Some((lease, key)) = self.turns.front() {
            for id in self.candidates(*lease, key) {
                // An earlier candidate may have ended this one.
                if self.waits_in_line(id) {
                    self.line_up(id);
                }
            }
            self.turns.pop_front();
        }
    }

    /// Those in line up to its head, and those that need not be first because they enter a hold or
    /// are refused.
    fn candidates(&self, lease: LeaseKey, key: &Key) -> Vec<OpId> {
        let Some(lease) = self.leases.get(&lease) else { return Vec::new() };
        let Some(line) = lease.lines.get(key) else { return Vec::new() };
        let last = if line.ahead.is_empty() {
            self.head(lease, key, line)
        } else {
            line.waiting.first().copied()
        };
        let first = line.waiting.iter().take_while(|id| last.is_none_or(|last| **id <= last));
        // One whose other key is taken cannot go, and thousands may be like that.
        let is_taken = |key| lease.lines.get(key).is_some_and(|line| !line.ahead.is_empty());
        let may_go = |id: &&OpId| self.ops.get(id).is_some_and(|op| !op.keys().any(is_taken));
        let first = first.filter(may_go).filter(|id| !line.urgent.contains(id));
        first.chain(&line.urgent).copied().collect()
    }
}
