//! Local queues. They order the acquires of one session for the same key: one at a time, first come, first served.
//!
//! To the cluster a lease is one holder: it has one place in a key's queue or one hold, and further
//! acquires of the key under the same lease are refused. So a session's acquires queue here, each
//! with its own time limit. The next one is sent when the previous one is over: refused, released,
//! or lost. While a release or a cancel is under way, none is sent, because these travel on another
//! connection and must not be overtaken.
//!
//! An acquire that does not wait is refused here. A reentrant acquire is sent as soon as the
//! session has a hold to enter.
//!
//! An acquire of several keys takes its turns one key after the other, in byte order, and is sent when
//! it has them all. So it holds nobody up at keys after the one that it lacks, and no cycle of waits can
//! form here. It keeps each turn, and only older acquires can get in front of it, so it does not starve.
//! `deadlock` deals with the time after it was sent.
//!
//! Invariants:
//! - An acquire waits in at most one local queue, and is ahead in those of all its earlier keys.
//! - A queue looks only at the waiters that leave it, so its length costs no time.
//! - A long queue never causes deep recursion: the turns that follow from a turn are put off until it is over.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use smallvec::SmallVec;

use crate::core::context::Context;
use crate::core::event::Event;
use crate::core::id_table::IdTable;
use crate::core::ids::{LeaseKey, OpId, WatchId};
use crate::core::key::Key;
use crate::core::op::{Op, Ops, Ticket};
use crate::core::table::Table;
use crate::error::Failure;

/// The acquires of one key under a session's lease.
#[derive(Debug, Default)]
pub(super) struct LocalQueue {
    /// Acquires that had their turn at this key, until they and their holds are over. One of several
    /// keys may still wait for a later key.
    pub(super) ahead: SmallVec<OpId, 2>,
    /// Acquires that wait for their turn.
    pub(super) waiting: BTreeMap<Ticket, OpId>,
    /// Those of `waiting` that need not be first, because they can enter a hold.
    pub(super) reentrant: BTreeSet<OpId>,
    /// Those of `waiting` that are refused unless a release or a cancel under way makes room for them.
    out_of_time: BTreeSet<OpId>,
    /// Watches to signal when the next acquire begins to wait; see `is_wanted`.
    listeners: Vec<WatchId>,
}

/// What the acquires that are ahead in a queue do with its key.
enum Use {
    /// None of them holds it.
    Asking,
    Holding(Token),
    /// A release or a cancel is under way.
    Leaving,
}

/// What one key's queue says to an acquire.
enum Admission {
    Now,
    Later,
    Refused(Failure),
}

/// What must be done with an acquire that has gone through its queues.
#[derive(Debug)]
pub(crate) enum Turn {
    Send,
    /// It waits for this key, perhaps behind an acquire that must then check whether it is in the way.
    Wait {
        key: Key,
        behind: Option<OpId>,
    },
    Refuse(Failure),
}

/// The waiters of a queue that need not be first.
#[derive(Debug, Default)]
pub(crate) struct OutOfTurn {
    /// Whether the session holds the key, so that `next_reentrant` may be sent.
    pub(crate) can_enter: bool,
    /// These have no time to wait, and `take_turns` will refuse them.
    pub(crate) refused: BTreeSet<OpId>,
}

fn is_out_of_time(op: &Op) -> bool {
    op.tries_once() || op.has_wait_expired()
}

/// Returns the key that follows one of an acquire's keys in byte order.
#[inline]
fn key_after<'a>(op: &'a Op, previous: &Key) -> Option<&'a Key> {
    if !op.has_several_keys() {
        return None;
    }
    op.keys().filter(|key| key.bytes() > previous.bytes()).min_by_key(|key| key.bytes())
}

impl LocalQueue {
    pub(super) fn first_waiter(&self) -> Option<OpId> {
        self.waiting.values().next().copied()
    }

    fn is_empty(&self) -> bool {
        self.ahead.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether the acquire was waiting here, at this key.
    #[inline]
    fn remove_waiter(&mut self, op: &Op, key: &Key) -> bool {
        let was_waiter =
            op.waits_locally_for() == Some(key) && self.waiting.remove(&op.ticket()).is_some();
        if was_waiter {
            self.reentrant.remove(&op.id());
            self.out_of_time.remove(&op.id());
        }
        was_waiter
    }

    fn use_of(&self, ops: &Ops, key: &Key) -> Use {
        let mut ahead = self.ahead.iter().filter_map(|id| ops.get(id));
        if ahead.clone().any(|op| op.is_leaving()) {
            return Use::Leaving;
        }
        ahead.find_map(|op| op.token_of(key)).map_or(Use::Asking, Use::Holding)
    }

    #[inline]
    fn admission(&self, ops: &Ops, op: &Op, key: &Key) -> Admission {
        let is_oldest = self.waiting.is_empty()
            || self.waiting.keys().next().is_some_and(|first| op.ticket() <= *first);
        if self.ahead.is_empty() && is_oldest {
            return Admission::Now;
        }
        let is_reentrant = op.options().reentrant;
        if !is_reentrant && !is_out_of_time(op) {
            return Admission::Later;
        }
        match self.use_of(ops, key) {
            Use::Leaving => Admission::Later,
            Use::Holding(_) if is_reentrant => Admission::Now,
            _ if op.has_wait_expired() => Admission::Refused(Failure::of(ErrorCode::TIMED_OUT)),
            _ if !op.tries_once() => Admission::Later,
            Use::Holding(token) => {
                Admission::Refused(Failure { token, ..Failure::of(ErrorCode::ALREADY_HELD) })
            }
            Use::Asking => Admission::Refused(Failure::of(ErrorCode::ALREADY_QUEUED)),
        }
    }
}

/// The queues of one lease.
#[derive(Debug)]
struct LeaseQueues {
    by_key: Table<Key, LocalQueue>,
    /// Every key of each acquire of several keys that waits in one of the queues.
    wanted: BTreeSet<(Key, OpId)>,
}

impl LeaseQueues {
    /// Returns why a later key would refuse an acquire, so that waiting for this one is pointless.
    fn refusal_after(&self, ops: &Ops, op: &Op, key: &Key) -> Option<Failure> {
        if !is_out_of_time(op) {
            return None;
        }
        let mut later_keys = op.keys().filter(|later| later.bytes() > key.bytes());
        later_keys.find_map(|later| match self.by_key.get(later)?.admission(ops, op, later) {
            Admission::Refused(failure) => Some(failure),
            Admission::Now | Admission::Later => None,
        })
    }

    fn add_waiter(&mut self, cx: &mut Context, op: &Op, key: &Key) -> Turn {
        let queue = self.by_key.entry(key.clone()).or_default();
        queue.waiting.insert(op.ticket(), op.id());
        if op.options().reentrant {
            queue.reentrant.insert(op.id());
        }
        if is_out_of_time(op) {
            queue.out_of_time.insert(op.id());
        }
        let behind = queue.ahead.first().copied();
        // The session's holders of all its keys learn that their key is wanted.
        for wanted in op.keys() {
            if op.has_several_keys() {
                self.wanted.insert((wanted.clone(), op.id()));
            }
            if let Some(queue) = self.by_key.get_mut(wanted) {
                cx.events.extend(queue.listeners.drain(..).map(|watch| Event::Watched { watch }));
            }
        }
        Turn::Wait { key: key.clone(), behind }
    }

    #[inline]
    fn remove_wanted(&mut self, op: &Op) {
        if op.has_several_keys() {
            for key in op.keys() {
                self.wanted.remove(&(key.clone(), op.id()));
            }
        }
    }
}

/// The local queues of all sessions' leases.
#[derive(Debug)]
pub(crate) struct LocalQueues {
    leases: IdTable<LeaseKey, LeaseQueues>,
    /// The queues in which an acquire may have its turn. The first is being served.
    moved: VecDeque<(LeaseKey, Key)>,
}

impl LocalQueues {
    pub(super) fn new() -> Self {
        Self { leases: IdTable::new(), moved: VecDeque::new() }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.moved.is_empty()
    }

    pub(super) fn add_lease(&mut self, lease: LeaseKey) {
        self.leases.insert(lease, LeaseQueues { by_key: Table::new(), wanted: BTreeSet::new() });
    }

    /// Drops the queues of a lease that ends, so that the end of one op gives no other its turn.
    pub(crate) fn remove_lease(&mut self, lease: LeaseKey) {
        self.leases.remove(&lease);
    }

    pub(super) fn get(&self, lease: LeaseKey, key: &Key) -> Option<&LocalQueue> {
        self.leases.get(&lease)?.by_key.get(key)
    }

    /// Returns how many keys a lease acquires or holds.
    pub(super) fn keys_of(&self, lease: LeaseKey) -> usize {
        self.leases.get(&lease).map_or(0, |queues| queues.by_key.len())
    }

    /// Takes an acquire through the queues of its remaining keys, as far as it has its turn.
    #[inline]
    pub(crate) fn take_turns(&mut self, cx: &mut Context, ops: &Ops, op: &Op) -> Turn {
        let queues = &mut self.leases[&op.lease()];
        let mut next_key = Some(op.waits_locally_for().unwrap_or_else(|| op.lowest_key()));
        while let Some(key) = next_key {
            let queue = queues.by_key.entry(key.clone()).or_default();
            match queue.admission(ops, op, key) {
                Admission::Now => {
                    queue.remove_waiter(op, key);
                    queue.ahead.push(op.id());
                    next_key = key_after(op, key);
                }
                Admission::Later => {
                    let refusal = queues.refusal_after(ops, op, key);
                    return refusal.map_or_else(|| queues.add_waiter(cx, op, key), Turn::Refuse);
                }
                Admission::Refused(failure) => return Turn::Refuse(failure),
            }
        }
        queues.remove_wanted(op);
        Turn::Send
    }

    /// Puts the release of a hold with its own lease ahead, so that no acquire of its session overtakes it.
    pub(crate) fn go_ahead(&mut self, op: &Op) {
        if let Some(queues) = self.leases.get_mut(&op.lease()) {
            queues.by_key.entry(op.key().clone()).or_default().ahead.push(op.id());
        }
    }

    /// Whether an op that is ahead at one of this acquire's keys is granted.
    pub(crate) fn has_grant_ahead(&self, ops: &Ops, op: &Op) -> bool {
        let queues = op.keys().filter_map(|key| self.get(op.lease(), key));
        let mut ahead = queues.flat_map(|queue| &queue.ahead).filter_map(|other| ops.get(other));
        ahead.any(|other| other.is_granted())
    }

    /// Returns whether an acquire of the same session waits for a key of this hold. The next one that begins to
    /// wait causes an `Event::Watched` for `watch`.
    pub(crate) fn is_wanted(
        &mut self,
        hold: &Op,
        key: &[u8],
        watch: WatchId,
        is_live: impl Fn(WatchId) -> bool,
    ) -> bool {
        let Some(key) = hold.keys().find(|own| ***own == *key) else { return false };
        let Some(queues) = self.leases.get_mut(&hold.lease()) else { return false };
        let next_wanted = queues.wanted.range((key.clone(), OpId(0))..).next();
        let is_wanted_with_others = next_wanted.is_some_and(|(wanted, _)| wanted == key);
        let queue = queues.by_key.get_mut(key).filter(|queue| queue.ahead.contains(&hold.id()));
        let Some(queue) = queue else { return false };
        queue.listeners.retain(|other| *other != watch && is_live(*other));
        queue.listeners.push(watch);
        // A reentrant acquire waits only for the release of another entry.
        is_wanted_with_others || queue.waiting.len() > queue.reentrant.len()
    }

    /// Notes that an acquire was granted, or its cancel answered. Returns the keys that must be served.
    #[inline]
    pub(crate) fn advanced(&mut self, op: &Op) -> Vec<Key> {
        let mut moved = Vec::new();
        let Some(queues) = self.leases.get_mut(&op.lease()) else { return moved };
        // A hold with its own lease does not block the session from acquiring the key again.
        let steps_out = op.own_lease().is_some() && !op.is_leaving();
        for key in op.keys() {
            let Some(queue) = queues.by_key.get_mut(key) else { continue };
            if steps_out {
                queue.ahead.retain(|ahead| *ahead != op.id());
            }
            if steps_out || !queue.waiting.is_empty() {
                moved.push(key.clone());
            }
        }
        moved
    }

    /// Removes an op that is over, or goes to another lease. Returns the keys that must be served.
    #[inline]
    pub(crate) fn leave(&mut self, op: &Op) -> Vec<Key> {
        let mut moved = Vec::new();
        let Some(queues) = self.leases.get_mut(&op.lease()) else { return moved };
        queues.remove_wanted(op);
        for key in op.keys() {
            let Entry::Occupied(mut entry) = queues.by_key.entry(key.clone()) else { continue };
            let queue = entry.get_mut();
            queue.ahead.retain(|ahead| *ahead != op.id());
            let was_waiter = queue.remove_waiter(op, key);
            if queue.is_empty() {
                entry.remove();
            } else if !was_waiter {
                moved.push(key.clone());
            }
        }
        // Only now and in byte order, so that a waiter for several of these keys finds them all free.
        moved.sort_unstable_by(|one, other| one.bytes().cmp(other.bytes()));
        moved
    }
}

/// Serving. A turn can end an op and so move further queues, which wait until the present one is served.
impl LocalQueues {
    /// Notes that a queue has moved. Returns it if it has waiters, and no other queue is being served.
    pub(crate) fn begin_serving(&mut self, lease: LeaseKey, key: Key) -> Option<(LeaseKey, Key)> {
        let queues = &mut self.leases.get_mut(&lease)?.by_key;
        let queue = queues.get(&key)?;
        if queue.waiting.is_empty() {
            if queue.is_empty() {
                queues.remove(&key);
            }
            return None;
        }
        self.moved.push_back((lease, key));
        if self.moved.len() == 1 { self.moved.front().cloned() } else { None }
    }

    /// Ends the serving of a queue, and returns the next one.
    pub(crate) fn serve_next(&mut self) -> Option<(LeaseKey, Key)> {
        self.moved.pop_front();
        self.moved.front().cloned()
    }

    /// Returns the first waiter, if nobody is ahead.
    pub(crate) fn next_in_turn(&self, lease: LeaseKey, key: &Key) -> Option<OpId> {
        self.get(lease, key).filter(|queue| queue.ahead.is_empty())?.first_waiter()
    }

    pub(crate) fn out_of_turn(&self, ops: &Ops, lease: LeaseKey, key: &Key) -> OutOfTurn {
        // If nobody is ahead, the first waiter was refused at a later key, and the queue is due again.
        let queue = self.get(lease, key).filter(|queue| !queue.ahead.is_empty());
        let queue = queue.filter(|it| !it.reentrant.is_empty() || !it.out_of_time.is_empty());
        let Some(queue) = queue else { return OutOfTurn::default() };
        match queue.use_of(ops, key) {
            Use::Leaving => OutOfTurn::default(),
            Use::Asking => OutOfTurn { can_enter: false, refused: queue.out_of_time.clone() },
            Use::Holding(_) => {
                OutOfTurn { can_enter: true, refused: &queue.out_of_time - &queue.reentrant }
            }
        }
    }

    /// Gives a reentrant waiter its turn at a key that its session holds.
    pub(crate) fn next_reentrant(&mut self, ops: &Ops, lease: LeaseKey, key: &Key) -> Option<OpId> {
        let queue = self.leases.get_mut(&lease)?.by_key.get_mut(key)?;
        let op = &ops[queue.reentrant.first()?];
        assert!(!op.has_several_keys(), "a reentrant acquire has one key");
        assert!(queue.remove_waiter(op, key), "it is one of the waiters");
        queue.ahead.push(op.id());
        Some(op.id())
    }
}
