//! Acquires that wait, on the node to which their client is attached.
//!
//! An acquire is registered here before it is sent to the leader. So this node cannot miss the end
//! of the wait: either it applies the end after the registration, or the command's own outcome
//! reports it. The newest registration of a (lease, number) wins, but only over one with the same
//! secret.
//!
//! There is no message that attaches a client to its waits. After a reconnect, it sends each waiting acquire
//! again under its number, and gets the remembered outcome. That costs one log entry per batch of them.
//! Outcomes are remembered anyway (G5), and an attach would race with the commands that are applied meanwhile.
//!
//! A node that installs a snapshot may skip events. So it answers its waits with `resync`, and their clients
//! send them again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use leasehold_core::Change;
use leasehold_protocol::command::Caller;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{LeaseId, NodeId, Number, Secret};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::ROLL_CALL;

use crate::env::MonoTime;
use crate::raft::Leadership;
use crate::reply::{ReplyTo, error};

/// Maximum number of registered waits of a shard on one node; beyond that the answer is `busy`.
const WAITS_MAX: usize = 500_000;

/// A lease, and the number of its acquire.
pub(super) type WaitName = (LeaseId, Number);

/// Identifies one registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    lease: LeaseId,
    number: Number,
    /// Distinguishes a registration from a later one of the same acquire, which its client has sent
    /// again.
    generation: u64,
}

/// The registered waits.
#[derive(Default)]
pub(super) struct Waits {
    by_number: BTreeMap<WaitName, Registered>,
    generation: u64,
    /// The waits that were sent again while this node led.
    resent: BTreeMap<WaitName, Resent>,
}

/// The latest copy of a waiting acquire.
#[derive(Clone, Copy)]
pub(super) struct Resent {
    pub(super) under: Leadership,
    pub(super) via: NodeId,
    /// How many there have been.
    pub(super) copies: u64,
}

struct Registered {
    generation: u64,
    secret: Secret,
    to: ReplyTo,
    since: MonoTime,
}

impl Waits {
    pub(super) fn note_resent(&mut self, wait: WaitName, under: Leadership, via: NodeId) {
        let copies = self.resent(wait).map_or(1, |earlier| earlier.copies + 1);
        self.resent.insert(wait, Resent { under, via, copies });
    }

    pub(super) fn resent(&self, wait: WaitName) -> Option<Resent> {
        self.resent.get(&wait).copied()
    }

    /// Whether there are no waiters.
    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Registers a wait; `None` if there is no room now. A registration of the same acquire that is
    /// replaced by this one is answered with `resync`: if its client is still there, it sends
    /// again, and the newest connection is then the right one. A registration with another secret
    /// stays. One of the two belongs to a stranger, and ends when its command is refused.
    pub(super) fn register(&mut self, caller: &Caller, to: ReplyTo, now: MonoTime) -> Option<Wait> {
        let (lease, number, secret) = (caller.lease, caller.number, caller.secret);
        self.generation += 1;
        let (generation, has_room) = (self.generation, self.by_number.len() < WAITS_MAX);
        match self.by_number.entry((lease, number)) {
            Entry::Vacant(place) if has_room => {
                place.insert(Registered { generation, secret, to, since: now });
            }
            Entry::Occupied(mut known) if known.get().secret == secret => {
                let since = known.get().since;
                let replaced = known.insert(Registered { generation, secret, to, since });
                replaced.to.error(ErrorCode::RESYNC, NodeId(0));
            }
            _ => return None,
        }
        Some(Wait { lease, number, generation })
    }

    /// Handles the outcome of the acquire command itself (`None`: it failed with an error). Returns
    /// whether its client still waits for it. Removes the registration unless the acquire is now
    /// queued.
    pub(super) fn settle(&mut self, wait: Wait, outcome: Option<&Outcome>) -> bool {
        match self.by_number.entry((wait.lease, wait.number)) {
            Entry::Occupied(registered) if registered.get().generation == wait.generation => {
                if !matches!(outcome, Some(Outcome::Queued { .. })) {
                    registered.remove();
                }
                true
            }
            // It has ended or was replaced, and its client was told.
            _ => false,
        }
    }

    /// Answers the clients whose waits end with these events, and reports since when they waited.
    /// Returns whether a wait has ended that is not registered here.
    pub(super) fn applied(
        &mut self,
        events: &[Change],
        mut ended: impl FnMut(&Outcome, MonoTime),
    ) -> bool {
        let mut is_elsewhere = false;
        for event in events {
            let Some(EventKind::WaitEnded { lease, number, outcome, .. }) = event.other() else {
                continue;
            };
            self.resent.remove(&(*lease, *number));
            match self.by_number.remove(&(*lease, *number)) {
                Some(registered) => {
                    registered.to.outcome(*outcome, NodeId(0));
                    ended(outcome, registered.since);
                }
                None => is_elsewhere = true,
            }
        }
        is_elsewhere
    }

    /// Examines `len` waits after `after`. Returns those whose clients are `wanted`, and the last one if
    /// more may follow.
    pub(super) fn find(
        &self,
        after: Option<WaitName>,
        len: usize,
        wanted: impl Fn(&ReplyTo) -> bool,
    ) -> (Vec<WaitName>, Option<WaitName>) {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let page = self.by_number.range((from, Bound::Unbounded)).take(len);
        let found = page.clone().filter(|(_, it)| wanted(&it.to)).map(|(name, _)| *name);
        (found.collect(), page.clone().nth(len - 1).map(|(name, _)| *name))
    }

    /// Tells a waiter to send its acquire again, if it is registered here.
    pub(super) fn send_back(&mut self, wait: WaitName) {
        if let Some(registered) = self.by_number.remove(&wait) {
            registered.to.send(&error(ErrorCode::RESYNC, ROLL_CALL.to_owned(), NodeId(0), 0));
        }
    }

    /// Removes all waiters. The caller must answer them with `resync`.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = ReplyTo> + use<> {
        self.resent.clear();
        std::mem::take(&mut self.by_number).into_values().map(|registered| registered.to)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use leasehold_protocol::ids::Revision;
    use leasehold_protocol::reply::{OutcomeReply, Reply};

    use super::*;
    use crate::reply::ReplySink;

    const LEASE: LeaseId = LeaseId(7);
    const NUMBER: Number = Number(4);
    const START: MonoTime = MonoTime(0);
    const SECRET: Secret = Secret([5; 16]);

    fn caller(secret: Secret) -> Caller {
        Caller { lease: LEASE, secret, number: NUMBER, floor: Number(0), acks: vec![] }
    }

    /// A connection that records the replies, by request id.
    #[derive(Default)]
    struct Connection(RefCell<Vec<(u64, Reply)>>);

    impl ReplySink for Connection {
        fn reply(&self, id: u64, reply: &Reply) {
            self.0.borrow_mut().push((id, reply.clone()));
        }
    }

    impl Connection {
        fn open() -> Rc<Self> {
            Rc::default()
        }

        fn request(self: &Rc<Self>, id: u64) -> ReplyTo {
            ReplyTo::new(Rc::clone(self) as Rc<dyn ReplySink>, id)
        }

        fn take(&self) -> Vec<(u64, Reply)> {
            self.0.take()
        }
    }

    fn queued() -> Outcome {
        Outcome::Queued { position: 0, revision: Revision(5) }
    }

    fn ended() -> (Vec<Change>, Outcome) {
        let outcome = Outcome::TimedOut { revision: Revision(6) };
        let key = b"k".to_vec();
        let kind = EventKind::WaitEnded { key, lease: LEASE, number: NUMBER, outcome };
        (
            vec![Change { revision: Revision(6), what: kind.into(), label: None, value: None }],
            outcome,
        )
    }

    fn is_resync(reply: &Reply) -> bool {
        matches!(reply, Reply::Error(error) if error.code == ErrorCode::RESYNC)
    }

    #[test]
    fn a_full_table_takes_retries_but_no_new_waits() {
        let (connection, mut waits) = (Connection::open(), Waits::default());
        let mut register = |number: usize| {
            let caller = Caller { number: Number(number as u64), ..caller(SECRET) };
            waits.register(&caller, connection.request(1), START).is_some()
        };
        assert!((0..WAITS_MAX).all(&mut register));
        assert!(!register(WAITS_MAX) && register(0));
    }

    #[test]
    fn the_newest_registration_alone_is_told_the_end() {
        let (old, new) = (Connection::open(), Connection::open());
        let mut waits = Waits::default();
        let first = waits.register(&caller(SECRET), old.request(11), START).expect("room");
        assert!(waits.settle(first, Some(&queued())));
        assert!(old.take().is_empty(), "it waits");

        let second = waits.register(&caller(SECRET), new.request(22), START).expect("room");
        let told = old.take();
        assert!(matches!(&told[..], [(11, reply)] if is_resync(reply)), "{told:?}");
        assert!(waits.settle(second, Some(&queued())));

        let (events, outcome) = ended();
        waits.applied(&events, |_, _| {});
        let reply = Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) });
        assert_eq!(new.take(), [(22, reply)]);
        assert!(old.take().is_empty(), "it was told to ask again, and no more");

        waits.applied(&events, |_, _| {});
        assert!(waits.is_empty() && old.take().is_empty() && new.take().is_empty(), "it ends once");
    }

    /// The replaced request's own command is still under way: whatever comes of it, the newer
    /// registration stays.
    #[test]
    fn an_answer_to_a_replaced_request_leaves_the_newer_one_alone() {
        let (old, new) = (Connection::open(), Connection::open());
        let (events, outcome) = ended();
        for late in [None, Some(&queued()), Some(&outcome)] {
            let mut waits = Waits::default();
            let first = waits.register(&caller(SECRET), old.request(11), START).expect("room");
            let second = waits.register(&caller(SECRET), new.request(22), START).expect("room");
            assert!(!waits.settle(first, late), "nobody waits for it any more");
            assert!(waits.settle(second, Some(&queued())));
            waits.applied(&events, |_, _| {});
            assert_eq!(new.take().len(), 1, "{late:?}");
            assert_eq!(old.take().len(), 1, "{late:?}: resync alone");
        }
    }

    /// The same connection may send again, under another request id.
    #[test]
    fn a_second_request_of_one_connection_replaces_the_first() {
        let connection = Connection::open();
        let mut waits = Waits::default();
        waits.register(&caller(SECRET), connection.request(1), START).expect("room");
        let wait = waits.register(&caller(SECRET), connection.request(2), START).expect("room");
        assert!(waits.settle(wait, None), "its command failed: the caller answers");
        waits.applied(&ended().0, |_, _| {});
        let told = connection.take();
        assert!(matches!(&told[..], [(1, reply)] if is_resync(reply)), "{told:?}");
    }

    #[test]
    fn who_does_not_know_the_secret_replaces_nobody() {
        let (own, strange) = (Connection::open(), Connection::open());
        let mut waits = Waits::default();
        let wait = waits.register(&caller(SECRET), own.request(1), START).expect("room");
        assert_eq!(waits.register(&caller(Secret([6; 16])), strange.request(2), START), None);
        assert!(waits.settle(wait, Some(&queued())));
        waits.applied(&ended().0, |_, _| {});
        let told = own.take();
        assert!(matches!(&told[..], [(1, Reply::Outcome(_))]), "{told:?}");
        assert!(strange.take().is_empty(), "the caller answers");
    }
}
