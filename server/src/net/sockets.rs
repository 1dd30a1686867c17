//! The client sockets of one core: a number of slots, and a reserve for the connections without one.
//!
//! A new socket is always accepted. If there is no room for it, it replaces one that has no slot:
//!
//! - a guest of the identity with the most guests, if guests have more than half of the reserve;
//! - otherwise a stranger.
//!
//! So some sockets always remain for a hello, and a crowd replaces only its own kind. Among those, chance decides:
//! however fast others arrive, a client needs only a few round trips of luck to renew its locks.
//!
//! `connection::eviction` decides who has a slot.
//!
//! The node may open more sockets than its cores keep, so a new one always reaches a core that makes room for
//! it.
//!
//! Replacing the oldest socket would fail if a crowd arrives fast enough: nobody would last until its renewal.
//! Letting holders stay in the reserve would fill it, and shut out the next holder and the administrator.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::env::channels::Notify;

/// What a socket is used for. The numbers stand for identities; without permissions there is only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// Its client has not said hello yet, or only has to read the last replies.
    Stranger,
    /// Its client is known, but has no slot.
    Guest(u64),
    /// It has a slot, and needs it.
    InUse(u64),
    /// It has a slot that another connection may take.
    Idle(u64),
}

impl Standing {
    pub(super) const fn has_slot(self) -> bool {
        matches!(self, Self::InUse(_) | Self::Idle(_))
    }
}

/// The sockets of one standing by their ids, each with the signal that closes it.
type Group = BTreeMap<u64, Rc<Notify>>;

/// See the module.
#[derive(Debug)]
pub(super) struct Sockets {
    slots: usize,
    reserve: usize,
    /// None of them is empty.
    groups: RefCell<BTreeMap<Standing, Group>>,
    len: Cell<usize>,
    slots_taken: Cell<usize>,
}

/// One of the `Sockets`, until it is replaced or dropped.
#[derive(Debug)]
pub struct Socket {
    all: Rc<Sockets>,
    /// A random number. So how long a connection stays does not depend on when it came.
    id: u64,
    standing: Cell<Standing>,
    replaced: Rc<Notify>,
}

impl Sockets {
    pub(super) fn new(slots: usize, reserve: usize) -> Rc<Self> {
        assert!(reserve > 0, "a full core must have a socket that it can replace");
        let (len, slots_taken) = (Cell::new(0), Cell::new(0));
        Rc::new(Self { slots, reserve, groups: RefCell::default(), len, slots_taken })
    }

    pub(super) const fn slots(&self) -> usize {
        self.slots
    }

    pub(super) fn has_free_slot(&self) -> bool {
        self.slots_taken.get() < self.slots
    }

    /// Adds a stranger with this random id.
    pub(super) fn arrive(self: &Rc<Self>, id: u64) -> Socket {
        if self.len.get() == self.slots + self.reserve {
            let (standing, victim) = self.next_to_replace(id);
            self.remove(standing, victim).expect("just found").notify_one();
        }
        let replaced = Rc::new(Notify::new());
        self.insert(Standing::Stranger, id, Rc::clone(&replaced));
        Socket { all: Rc::clone(self), id, standing: Cell::new(Standing::Stranger), replaced }
    }

    fn next_to_replace(&self, random: u64) -> (Standing, u64) {
        let groups = self.groups.borrow();
        let strangers = groups.get(&Standing::Stranger).map_or(0, Group::len);
        let guests = self.len.get() - self.slots_taken.get() - strangers;
        let crowd = if guests > self.reserve / 2 {
            let by_identity = groups.range(Standing::Guest(0)..=Standing::Guest(u64::MAX));
            by_identity.max_by_key(|(_, group)| group.len())
        } else {
            groups.get_key_value(&Standing::Stranger)
        };
        let (standing, group) = crowd.expect("the reserve is full");
        let (id, _) = group.range(random..).chain(group).next().expect("no group is empty");
        (*standing, *id)
    }

    /// Returns an idle connection of the identity that has the most slots among those with one, unless that
    /// identity has fewer than `least`.
    pub(super) fn idle_of_largest(&self, least: usize) -> Option<u64> {
        let groups = self.groups.borrow();
        let with_idle = groups.iter().rev().map_while(|(standing, group)| match standing {
            Standing::Idle(identity) => Some((self.slots_of(*identity), group)),
            _ => None,
        });
        let (slots, idle) = with_idle.max_by_key(|(slots, _)| *slots)?;
        idle.keys().next().copied().filter(|_| slots >= least)
    }

    pub(super) fn slots_of(&self, identity: u64) -> usize {
        let len = |standing| self.groups.borrow().get(&standing).map_or(0, Group::len);
        len(Standing::InUse(identity)) + len(Standing::Idle(identity))
    }

    fn insert(&self, standing: Standing, id: u64, replaced: Rc<Notify>) {
        self.groups.borrow_mut().entry(standing).or_default().insert(id, replaced);
        self.len.update(|len| len + 1);
        self.slots_taken.update(|taken| taken + usize::from(standing.has_slot()));
        assert!(self.slots_taken.get() <= self.slots, "a slot is freed before it is taken");
    }

    fn remove(&self, standing: Standing, id: u64) -> Option<Rc<Notify>> {
        let mut groups = self.groups.borrow_mut();
        let group = groups.get_mut(&standing)?;
        let replaced = group.remove(&id)?;
        if group.is_empty() {
            groups.remove(&standing);
        }
        self.len.update(|len| len - 1);
        self.slots_taken.update(|taken| taken - usize::from(standing.has_slot()));
        Some(replaced)
    }
}

impl Socket {
    /// Returns a number that no other connection of the node has, except by a rare chance.
    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn standing(&self) -> Standing {
        self.standing.get()
    }

    /// Does nothing if the socket was replaced meanwhile.
    pub(super) fn set_standing(&self, standing: Standing) {
        if standing != self.standing.get()
            && let Some(replaced) = self.all.remove(self.standing.get(), self.id)
        {
            self.all.insert(standing, self.id, replaced);
            self.standing.set(standing);
        }
    }

    /// Resolves when the connection has to end for a new one.
    pub async fn replaced(&self) {
        self.replaced.notified().await;
    }

    /// Ends the connection, as if it had to make room for a new one.
    pub(super) fn replace(&self) {
        self.replaced.notify_one();
    }

    /// Stops counting the socket, because it is closed.
    pub(super) fn forget(&self) {
        self.all.remove(self.standing.get(), self.id);
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.forget();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::Standing::{Guest, Idle, InUse, Stranger};
    use super::*;

    const LARGE: u64 = 1;
    const SMALL: u64 = 2;

    fn add(sockets: &Rc<Sockets>, id: u64, standing: Standing) -> Socket {
        let socket = sockets.arrive(id);
        socket.set_standing(standing);
        socket
    }

    fn is_replaced(socket: &Socket) -> bool {
        socket.replaced().now_or_never().is_some()
    }

    #[test]
    fn a_crowd_replaces_only_its_own_kind() {
        for kind in [Stranger, Guest(LARGE)] {
            let mut random = SmallRng::seed_from_u64(1);
            let sockets = Sockets::new(2, 8);
            let mut add = |standing| add(&sockets, random.next_u64(), standing);
            let others = [InUse(LARGE), Idle(LARGE), Guest(SMALL)].map(&mut add);
            let crowd: Vec<_> = (0..100).map(|_| add(kind)).collect();
            assert!(!others.iter().any(is_replaced), "{kind:?}");
            assert_eq!(crowd.iter().filter(|it| !is_replaced(it)).count(), 7, "{kind:?}");
        }
    }

    #[test]
    fn guests_leave_the_free_slots_and_half_of_the_reserve_to_hellos() {
        let sockets = Sockets::new(3, 4);
        let guests: Vec<_> = (0..7).map(|id| add(&sockets, id, Guest(id))).collect();
        let strangers: Vec<_> = (10..15).map(|id| sockets.arrive(id)).collect();
        assert!(!strangers.iter().any(is_replaced));
        assert_eq!(guests.iter().filter(|it| is_replaced(it)).count(), 5);
    }

    #[test]
    fn a_socket_that_was_replaced_before_its_hello_takes_no_slot() {
        let sockets = Sockets::new(1, 1);
        let all = [10, 20, 15].map(|id| sockets.arrive(id));
        assert!(is_replaced(&all[1]));
        all[1].set_standing(InUse(LARGE));
        assert!(sockets.has_free_slot());
        drop(all);
        assert!(sockets.len.get() == 0 && sockets.groups.borrow().is_empty());
    }

    #[test]
    fn the_largest_identity_with_an_idle_connection_makes_room() {
        let sockets = Sockets::new(6, 1);
        let large = [1, 2, 3, 4].map(|id| add(&sockets, id, InUse(LARGE)));
        let small = [5, 6].map(|id| add(&sockets, id, InUse(SMALL)));
        let victims = || [LARGE, SMALL].map(|it| sockets.idle_of_largest(sockets.slots_of(it)));
        assert_eq!(victims(), [None; 2]);
        small[0].set_standing(Idle(SMALL));
        assert_eq!(victims(), [None, Some(5)], "it takes no slot of a smaller one");
        large[1].set_standing(Idle(LARGE));
        assert_eq!(victims(), [Some(2); 2]);
    }

    /// Many clients come and go beside a silent stranger. Then a client and the stranger are equally likely
    /// to be replaced.
    #[test]
    fn who_comes_late_is_not_replaced_first() {
        const ROUNDS: u64 = 1_000;
        let mut random = SmallRng::seed_from_u64(1);
        let sockets = Sockets::new(1, 1);
        let mut lost = 0;
        for _ in 0..ROUNDS {
            let _stranger = sockets.arrive(random.next_u64());
            for _ in 0..100 {
                drop(sockets.arrive(random.next_u64()));
            }
            let client = sockets.arrive(random.next_u64());
            let _other = sockets.arrive(random.next_u64());
            lost += u64::from(is_replaced(&client));
        }
        assert!((ROUNDS / 4..ROUNDS * 3 / 4).contains(&lost), "{lost} of {ROUNDS}");
    }
}
