//! Messages to other cores, in order. A full lane must not block this core, lose an answer, keep out
//! a heartbeat, a renewal or a release, or let a later message overtake them. So those are queued
//! here if they do not fit, and a task sends them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::backlog::Backlog;
use super::router::{Hop, Hops};
use crate::env::Env;

/// Pause before a task checks again whether there is room.
const PAUSE: Duration = Duration::from_millis(1);
/// Number of checks without any room after which the other core counts as stopped: together they
/// take longer than any request waits.
const LOOKS_MAX: u32 = 60_000;
/// Number of queued messages at which events for watches are refused.
const LATE_MAX: usize = 4096;
/// Maximum number of urgent messages that are queued for all cores together.
const URGENT_MAX: usize = 4096;

/// A queued message; an urgent one with its place among `URGENT_MAX`.
type Late = (Hop, Option<Rc<()>>);

/// See the module.
pub(super) struct Lanes {
    hops: Rc<dyn Hops>,
    late: RefCell<BTreeMap<usize, VecDeque<Late>>>,
    /// Each queued urgent message holds a reference.
    urgent: Rc<()>,
    pub(super) backlog: Backlog,
}

impl Lanes {
    pub(super) fn new(hops: Rc<dyn Hops>, backlog_max: usize) -> Rc<Self> {
        let backlog = Backlog::new(backlog_max);
        Rc::new(Self { hops, late: RefCell::default(), urgent: Rc::new(()), backlog })
    }

    /// Sends now, or returns the message if there is no room.
    pub(super) fn send(&self, core: usize, hop: Hop) -> Result<(), Hop> {
        if self.late.borrow().contains_key(&core) { Err(hop) } else { self.hops.send(core, hop) }
    }

    /// Sends now or later, or returns the message if too many urgent ones are queued.
    pub(super) fn send_urgent<E: Env>(self: &Rc<Self>, core: usize, hop: Hop) -> Result<(), Hop> {
        if Rc::strong_count(&self.urgent) > URGENT_MAX {
            return Err(hop);
        }
        self.send_or_queue::<E>(core, (hop, Some(Rc::clone(&self.urgent))));
        Ok(())
    }

    /// Returns whether there is room for a message that may be dropped.
    pub(super) fn has_room(&self, core: usize) -> bool {
        self.late.borrow().get(&core).is_none_or(|late| late.len() < LATE_MAX)
    }

    /// Sends now or later, after all messages passed to this function before.
    pub(super) fn send_in_order<E: Env>(self: &Rc<Self>, core: usize, hop: Hop) {
        self.send_or_queue::<E>(core, (hop, None));
    }

    fn send_or_queue<E: Env>(self: &Rc<Self>, core: usize, (hop, place): Late) {
        let mut late = self.late.borrow_mut();
        if let Some(waiting) = late.get_mut(&core) {
            return waiting.push_back((hop, place));
        }
        if let Err(hop) = self.hops.send(core, hop) {
            late.insert(core, VecDeque::from([(hop, place)]));
            drop(E::Rt::spawn(Rc::clone(self).send_late::<E>(core)));
        }
    }

    async fn send_late<E: Env>(self: Rc<Self>, core: usize) {
        let mut looks = 0;
        while looks < LOOKS_MAX {
            let Some((hop, place)) = self.next_late(core) else { return };
            match self.hops.send(core, hop) {
                Ok(()) => looks = 0,
                Err(hop) => {
                    if let Some(waiting) = self.late.borrow_mut().get_mut(&core) {
                        waiting.push_front((hop, place));
                    }
                    looks += 1;
                    E::Rt::sleep(PAUSE).await;
                }
            }
        }
        self.late.borrow_mut().remove(&core);
    }

    /// Returns the next queued message. If there is none, the queue is removed, so that later
    /// messages are sent directly again.
    fn next_late(&self, core: usize) -> Option<Late> {
        let mut late = self.late.borrow_mut();
        let next = late.get_mut(&core).and_then(VecDeque::pop_front);
        if next.is_none() {
            late.remove(&core);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use leasehold_protocol::reply::Reply;

    use super::*;
    use crate::net::Reservation;
    use leasehold_sim_env::SimEnv;
    use leasehold_sim_env::rt::SimRt;

    fn answer(id: u64) -> Hop {
        Hop::Reply { id, reply: Box::new(Reply::Pong), room: Reservation::default() }
    }

    /// A lane that has room only for as many messages as the test allows.
    #[derive(Default)]
    struct Narrow {
        room: Cell<usize>,
        sent: RefCell<Vec<u64>>,
    }

    impl Hops for Narrow {
        fn send(&self, _core: usize, hop: Hop) -> Result<(), Hop> {
            let Hop::Reply { id, .. } = hop else { unreachable!("only answers are sent") };
            if self.room.get() == 0 {
                return Err(hop);
            }
            self.room.set(self.room.get() - 1);
            self.sent.borrow_mut().push(id);
            Ok(())
        }
    }

    #[test]
    fn an_answer_that_has_to_wait_is_not_overtaken_by_a_later_one() {
        let narrow = Rc::new(Narrow::default());
        let lanes = Lanes::new(Rc::clone(&narrow) as Rc<dyn Hops>, 0);
        SimRt::new(1).block_on(async {
            narrow.room.set(1);
            for id in 1..=3 {
                lanes.send_in_order::<SimEnv>(0, answer(id));
            }
            assert_eq!(*narrow.sent.borrow(), [1], "INVALID: nobody had to wait");
            // There is room again, but not for this message yet: two others are queued before it.
            narrow.room.set(usize::MAX);
            lanes.send_in_order::<SimEnv>(0, answer(4));
            SimRt::sleep(5 * PAUSE).await;
            // The queue is empty again: this message is sent directly.
            lanes.send_in_order::<SimEnv>(0, answer(5));
            assert_eq!(*narrow.sent.borrow(), [1, 2, 3, 4, 5]);
            assert!(lanes.late.borrow().is_empty());
        });
    }

    #[test]
    fn urgent_messages_have_a_limited_reserve_and_go_first() {
        let narrow = Rc::new(Narrow::default());
        let lanes = Lanes::new(Rc::clone(&narrow) as Rc<dyn Hops>, 0);
        let message = || answer(1);
        SimRt::new(1).block_on(async {
            assert!(lanes.send(0, message()).is_err());
            // Answers do not use up the reserve.
            for _ in 0..LATE_MAX {
                lanes.send_in_order::<SimEnv>(0, message());
            }
            let taken =
                (0..=URGENT_MAX).filter(|_| lanes.send_urgent::<SimEnv>(0, message()).is_ok());
            assert_eq!(taken.count(), URGENT_MAX);
            narrow.room.set(usize::MAX);
            assert!(lanes.send(0, message()).is_err(), "it overtook the urgent ones");
            SimRt::sleep(5 * PAUSE).await;
            assert_eq!(narrow.sent.borrow().len(), LATE_MAX + URGENT_MAX);
            assert!(lanes.send(0, message()).is_ok());
            assert!(lanes.send_urgent::<SimEnv>(0, message()).is_ok());
        });
    }
}
