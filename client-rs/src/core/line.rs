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
//! An acquire of several keys takes its turns one key after the other, in byte order, and is sent when
//! it has them all. So it holds nobody up at keys after the one that it lacks, and no cycle of waits can
//! form here. It keeps each turn, and only older acquires can get in front of it, so it does not starve.
//! `requeue` deals with the time after it was sent.
//!
//! Invariants:
//! - An acquire waits in at most one line, and is ahead in the lines of all its earlier keys.
//! - A line looks only at the waiters that leave it, so its length costs no time.
//! - A long line never causes deep recursion: turns that follow from a turn are queued.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use smallvec::SmallVec;

use super::acquire::{Op, Wait};
use super::lease::Lease;
use super::{Core, Event, Key, LeaseKey, OpId, WatchId};
use crate::clock::BootTime;
use crate::error::Failure;

/// The age of an acquire, from the counter of ids. In a line, the lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(pub(super) u64);

/// The acquires of one key under a session's lease.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// Acquires that had their turn at this key, until they and their holds are over. One of several
    /// keys may still wait in the line of a later key.
    pub(super) ahead: SmallVec<OpId, 2>,
    /// Acquires that wait for their turn.
    pub(super) waiting: BTreeMap<Ticket, OpId>,
    /// Those of `waiting` that need not be first, because they can enter a hold.
    pub(super) reentrant: BTreeSet<OpId>,
    /// Those of `waiting` that are refused unless a release or a cancel under way makes room for them.
    out_of_time: BTreeSet<OpId>,
    /// Watches to signal when the next acquire begins to wait; see `poll_line`.
    listeners: Vec<WatchId>,
}

impl Line {
    pub(super) fn first_waiter(&self) -> Option<OpId> {
        self.waiting.values().next().copied()
    }

    fn remove_waiter(&mut self, id: OpId, op: &Op) {
        self.waiting.remove(&op.ticket(id));
        self.reentrant.remove(&id);
        self.out_of_time.remove(&id);
    }
}

impl Lease {
    /// Records that this acquire has its turn; later ones of the session wait for it.
    pub(super) fn go_ahead(&mut self, key: &Key, id: OpId) {
        self.lines.entry(key.clone()).or_default().ahead.push(id);
    }

    /// Lets the session's holders of all keys of a waiting acquire know that their key is wanted.
    fn add_wanted(&mut self, id: OpId, op: &Op, events: &mut VecDeque<Event>) {
        for key in op.keys() {
            if !op.more.is_empty() {
                self.wanted.insert((key.clone(), id));
            }
            if let Some(line) = self.lines.get_mut(key) {
                events.extend(line.listeners.drain(..).map(|watch| Event::Watched { watch }));
            }
        }
    }

    fn remove_wanted(&mut self, id: OpId, op: &Op) {
        for key in op.keys() {
            self.wanted.remove(&(key.clone(), id));
        }
    }
}

impl Op {
    /// Returns the first of its keys in byte order.
    pub(super) fn lowest_key(&self) -> &Key {
        self.keys().min_by_key(|key| key.bytes()).expect("an acquire has a key")
    }

    /// Returns the key that follows one of its keys in byte order.
    fn key_after(&self, previous: &Key) -> Option<&Key> {
        if self.more.is_empty() {
            return None;
        }
        self.keys().filter(|key| key.bytes() > previous.bytes()).min_by_key(|key| key.bytes())
    }

    fn ticket(&self, id: OpId) -> Ticket {
        self.aside.new_ticket.unwrap_or(Ticket(id.0))
    }

    fn is_out_of_time(&self) -> bool {
        self.tries_once() || self.has_waited_enough()
    }
}

/// What the acquires that are ahead in a line do with its key.
enum Use {
    /// None of them holds it.
    Asking,
    Holding(Token),
    /// A release or a cancel is under way.
    Leaving,
}

enum Turn {
    Now,
    Later,
    Refused(Failure),
}

impl Core {
    /// Takes an acquire through the lines of its remaining keys, and then sends it. Where it is not its
    /// turn, it waits, or is refused if it does not wait.
    pub(super) fn line_up(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let mut next_key = Some(op.waits_for.as_ref().unwrap_or_else(|| op.lowest_key()).clone());
        while let Some(key) = next_key {
            match self.turn_at(id, &key) {
                Turn::Now => next_key = self.take_turn(id, key),
                Turn::Later => {
                    return match self.refusal_after(id, &key) {
                        Some(failure) => self.finish_op(id, failure),
                        None => self.wait_in_line(id, key),
                    };
                }
                Turn::Refused(failure) => return self.finish_op(id, failure),
            }
        }
        self.send_in_turn(id);
    }

    pub(super) fn line(&self, lease: LeaseKey, key: &Key) -> Option<&Line> {
        self.leases.get(&lease)?.lines.get(key)
    }

    fn turn_at(&self, id: OpId, key: &Key) -> Turn {
        let op = &self.ops[&id];
        let Some(line) = self.line(op.lease, key) else { return Turn::Now };
        let is_oldest = line.waiting.keys().next().is_none_or(|first| op.ticket(id) <= *first);
        if line.ahead.is_empty() && is_oldest {
            return Turn::Now;
        }
        if !op.options.reentrant && !op.is_out_of_time() {
            return Turn::Later;
        }
        match self.use_of(line, key) {
            Use::Leaving => Turn::Later,
            Use::Holding(_) if op.options.reentrant => Turn::Now,
            _ if op.has_waited_enough() => Turn::Refused(Failure::of(ErrorCode::TIMED_OUT)),
            _ if !op.tries_once() => Turn::Later,
            Use::Holding(token) => {
                Turn::Refused(Failure { token, ..Failure::of(ErrorCode::ALREADY_HELD) })
            }
            Use::Asking => Turn::Refused(Failure::of(ErrorCode::ALREADY_QUEUED)),
        }
    }

    /// Returns why a later key would refuse an acquire, so that waiting for this one is pointless.
    fn refusal_after(&self, id: OpId, key: &Key) -> Option<Failure> {
        let op = &self.ops[&id];
        if !op.is_out_of_time() {
            return None;
        }
        let mut later_keys = op.keys().filter(|later| later.bytes() > key.bytes());
        later_keys.find_map(|later| match self.turn_at(id, later) {
            Turn::Refused(failure) => Some(failure),
            Turn::Now | Turn::Later => None,
        })
    }

    fn use_of(&self, line: &Line, key: &Key) -> Use {
        let mut ahead = line.ahead.iter().filter_map(|id| self.ops.get(id));
        if ahead.clone().any(|op| op.is_leaving()) {
            return Use::Leaving;
        }
        ahead.find_map(|op| op.token_of(key)).map_or(Use::Asking, Use::Holding)
    }

    /// Puts an acquire ahead in the line of a key, and returns the key that it needs next.
    fn take_turn(&mut self, id: OpId, key: Key) -> Option<Key> {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let lease = self.leases.get_mut(&op.lease).expect("a pending op has a lease");
        let next_key = op.key_after(&key).cloned();
        let line = lease.lines.entry(key).or_default();
        if op.waits_for.is_some() {
            line.remove_waiter(id, op);
            op.waits_for = None;
        }
        line.ahead.push(id);
        next_key
    }

    fn send_in_turn(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        if !op.more.is_empty() {
            self.leases.get_mut(&op.lease).expect("a pending op has a lease").remove_wanted(id, op);
        }
        // From now on it waits for the cluster's answer only.
        if op.wait == Wait::Unlimited && self.leases[&op.lease].id.is_some() {
            op.deadline = self.now.after(self.timing.call);
            self.arm_op(id);
        }
        self.try_send(id);
    }

    fn wait_in_line(&mut self, id: OpId, key: Key) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.timeline.queued(self.now);
        op.waits_for = Some(key.clone());
        let lease = self.leases.get_mut(&op.lease).expect("a pending op has a lease");
        let line = lease.lines.entry(key).or_default();
        line.waiting.insert(op.ticket(id), id);
        if op.options.reentrant {
            line.reentrant.insert(id);
        }
        if op.is_out_of_time() {
            line.out_of_time.insert(id);
        }
        let blocker = line.ahead.first().copied();
        lease.add_wanted(id, op, &mut self.events);
        if op.wait == Wait::Unlimited && lease.id.is_some() {
            op.deadline = BootTime::NEVER;
            self.arm_op(id);
        }
        if let Some(blocker) = blocker {
            self.plan_aside(blocker);
        }
    }

    /// Returns whether an acquire of the same session waits for a key of this hold. The next one
    /// that begins to wait causes an `Event::Watched` for `watch`.
    pub(crate) fn poll_line(&mut self, hold: OpId, key: &[u8], watch: WatchId) -> bool {
        let Some(op) = self.ops.get(&hold) else { return false };
        let Some(key) = op.keys().find(|own| ***own == *key) else { return false };
        let Some(lease) = self.leases.get_mut(&op.lease) else { return false };
        let next_wanted = lease.wanted.range((key.clone(), OpId(0))..).next();
        let is_wanted_with_others = next_wanted.is_some_and(|(wanted, _)| wanted == key);
        let line = lease.lines.get_mut(key);
        let Some(line) = line.filter(|line| line.ahead.contains(&hold)) else { return false };
        line.listeners.retain(|other| *other != watch && self.watches.contains_key(other));
        line.listeners.push(watch);
        // A reentrant acquire waits only for the release of another entry.
        is_wanted_with_others || line.waiting.len() > line.reentrant.len()
    }

    /// Whether it still waits for its turn.
    pub(super) fn waits_in_line(&self, id: OpId) -> bool {
        let Some(op) = self.ops.get(&id) else { return false };
        // A lease that ends drops its lines before it deals with their waiters.
        op.waits_for.as_ref().is_some_and(|key| self.line(op.lease, key).is_some())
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
        if !op.more.is_empty()
            && let Some(lease) = self.leases.get_mut(&op.lease)
        {
            lease.remove_wanted(id, op);
        }
        let mut moved = SmallVec::<&Key, 2>::new();
        for key in op.keys() {
            let lease = self.leases.get_mut(&op.lease);
            let entry = lease.map(|lease| lease.lines.entry(key.clone()));
            let Some(Entry::Occupied(mut entry)) = entry else { continue };
            let line = entry.get_mut();
            line.ahead.retain(|ahead| *ahead != id);
            let was_waiter = op.waits_for.as_ref() == Some(key);
            if was_waiter {
                line.remove_waiter(id, op);
            }
            if line.ahead.is_empty() && line.waiting.is_empty() {
                entry.remove();
            } else if !was_waiter {
                moved.push(key);
            }
        }
        // Only now and in byte order, so that a waiter for several of these keys finds them all free.
        moved.sort_unstable_by_key(|key| key.bytes());
        for key in moved {
            self.next_turns(op.lease, key.clone());
        }
    }

    /// Sends the acquires whose turn has come.
    fn next_turns(&mut self, lease: LeaseKey, key: Key) {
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
        while let Some((lease, key)) = self.turns.front().cloned() {
            if let Some(line) = self.line(lease, &key)
                && line.ahead.is_empty()
                && let Some(first) = line.first_waiter()
            {
                self.line_up(first);
            }
            self.serve_out_of_turn(lease, &key);
            self.turns.pop_front();
        }
    }

    /// Deals with the waiters that need not be first, because they enter a hold or are refused.
    fn serve_out_of_turn(&mut self, lease: LeaseKey, key: &Key) {
        let Some(line) = self.line(lease, key) else { return };
        let has_such_waiters = !line.reentrant.is_empty() || !line.out_of_time.is_empty();
        // If nobody is ahead, the first waiter was refused at a later key, and the line is due again.
        if !has_such_waiters || line.ahead.is_empty() {
            return;
        }
        let out_of_time = match self.use_of(line, key) {
            Use::Leaving => return,
            Use::Asking => line.out_of_time.clone(),
            Use::Holding(_) => {
                let refused = &line.out_of_time - &line.reentrant;
                self.enter_hold(lease, key);
                refused
            }
        };
        for id in out_of_time {
            // The end of an earlier one may have ended this one.
            if self.waits_in_line(id) {
                self.line_up(id);
            }
        }
    }

    /// Sends all reentrant waiters of a key that the session holds.
    fn enter_hold(&mut self, lease: LeaseKey, key: &Key) {
        while let Some(&id) = self.line(lease, key).and_then(|line| line.reentrant.first()) {
            let next_key = self.take_turn(id, key.clone());
            assert!(next_key.is_none(), "a reentrant acquire has one key");
            self.send_in_turn(id);
        }
    }
}
