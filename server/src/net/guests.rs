//! Which connections end if a core has no place for a new one: first those whose clients have not said
//! hello yet, or have been answered for the last time. So silent strangers take no client's place.
//!
//! If nobody can be replaced, a new connection has no place, and `connection::eviction` decides about it after its
//! hello. Only a few at a time can be without one: the sockets for them are shared by all cores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::env::channels::Notify;

/// The connections of one core, from their arrival on.
#[derive(Debug)]
pub(super) struct Guests {
    max: usize,
    refused_max: usize,
    /// Number of connections that keep their places.
    served: Cell<usize>,
    /// The others, by id.
    replaceable: RefCell<BTreeMap<u64, Rc<Notify>>>,
    /// Those without a place, by id.
    refused: RefCell<BTreeMap<u64, Rc<Notify>>>,
}

/// One connection's place, given back when dropped.
#[derive(Debug)]
pub struct Guest {
    all: Rc<Guests>,
    /// A random number. So how long a connection stays does not depend on when it came.
    id: u64,
    has_place: Cell<bool>,
    is_served: Cell<bool>,
    replaced: Rc<Notify>,
}

impl Guests {
    /// Places for `max` connections, and for `refused_max` more without a place.
    pub(super) fn new(max: usize, refused_max: usize) -> Rc<Self> {
        let (replaceable, refused) = (RefCell::default(), RefCell::default());
        Rc::new(Self { max, refused_max, served: Cell::new(0), replaceable, refused })
    }

    /// Returns the number of places.
    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// Gives a new connection a place, if necessary that of one that can be replaced. `random` says
    /// which: even if strangers come fast, a client needs only a few round trips to keep its place.
    pub(super) fn arrive(self: &Rc<Self>, random: u64) -> Guest {
        let has_place = self.served.get() < self.max;
        let (others, room) = if has_place {
            (&self.replaceable, self.max - self.served.get())
        } else {
            (&self.refused, self.refused_max)
        };
        let (mut others, replaced) = (others.borrow_mut(), Rc::new(Notify::new()));
        if others.len() >= room
            && let Some(former) = take_next(&mut others, random)
        {
            former.notify_one();
        }
        others.insert(random, Rc::clone(&replaced));
        drop(others);
        let (all, is_served) = (Rc::clone(self), Cell::new(false));
        Guest { all, id: random, has_place: Cell::new(has_place), is_served, replaced }
    }
}

/// Removes the connection that follows `id`, or after the last the first.
fn take_next(all: &mut BTreeMap<u64, Rc<Notify>>, id: u64) -> Option<Rc<Notify>> {
    let next = *all.range(id..).next().or_else(|| all.first_key_value())?.0;
    all.remove(&next)
}

impl Guest {
    /// Returns a number that no other connection of the node has, except by a rare chance.
    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Returns false if all places are taken by connections that keep them.
    pub(super) fn has_place(&self) -> bool {
        self.has_place.get()
    }

    /// Returns whether a place has become free since the connection arrived without one.
    pub(super) fn could_take_place(&self) -> bool {
        self.all.served.get() < self.all.max
    }

    /// Gives the connection the place that is free, unless it has one or was replaced.
    pub(super) fn takes_place(&self) {
        if self.all.refused.borrow_mut().remove(&self.id).is_some() {
            self.has_place.set(true);
            self.all.served.set(self.all.served.get() + 1);
            self.is_served.set(true);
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

    /// The client has said hello: the connection keeps its place.
    pub(super) fn stays(&self) {
        if self.all.replaceable.borrow_mut().remove(&self.id).is_some() {
            self.all.served.set(self.all.served.get() + 1);
            self.is_served.set(true);
        }
    }

    /// The connection is over, but its client may still read the last replies.
    pub(super) fn leaves(&self) {
        if self.is_served.replace(false) {
            self.all.served.set(self.all.served.get() - 1);
            self.all.replaceable.borrow_mut().insert(self.id, Rc::clone(&self.replaced));
        }
    }

    /// Gives the place back.
    pub(super) fn ends(&self) {
        self.leaves();
        let others = if self.has_place() { &self.all.replaceable } else { &self.all.refused };
        others.borrow_mut().remove(&self.id);
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.ends();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn a_silent_connection_makes_room_and_a_known_client_stays() {
        let is_replaced = |guest: &Guest| guest.replaced().now_or_never().is_some();
        let guests = Guests::new(3, 1);
        let [old, known, young] = [10, 20, 30].map(|id| guests.arrive(id));
        known.stays();
        let new = guests.arrive(15);
        assert!(new.has_place() && is_replaced(&young) && !is_replaced(&old));
        // It was replaced before its client said hello.
        young.stays();
        drop(young);
        old.stays();
        new.stays();
        assert!(!guests.arrive(7).has_place());
        known.leaves();
        assert!(guests.arrive(7).has_place() && is_replaced(&known));
        drop(known);
        assert_eq!(guests.served.get(), 2);
        assert!(guests.replaceable.borrow().is_empty());
    }

    #[test]
    fn few_wait_for_their_refusal() {
        let guests = Guests::new(1, 2);
        let known = guests.arrive(1);
        known.stays();
        let refused = [10, 20, 15].map(|id| guests.arrive(id));
        assert!(refused.iter().all(|guest| !guest.has_place()));
        let is_replaced = refused.each_ref().map(|guest| guest.replaced().now_or_never().is_some());
        assert_eq!(is_replaced, [false, true, false]);
        drop(refused);
        assert!(guests.refused.borrow().is_empty() && known.replaced().now_or_never().is_none());
    }

    /// Many clients come and go beside a silent stranger. Then a client and the stranger are equally likely
    /// to be replaced.
    #[test]
    fn who_comes_late_is_not_replaced_first() {
        const ROUNDS: u64 = 1_000;
        let mut random = SmallRng::seed_from_u64(1);
        let guests = Guests::new(2, 1);
        let mut lost = 0;
        for _ in 0..ROUNDS {
            let _stranger = guests.arrive(random.next_u64());
            for _ in 0..100 {
                drop(guests.arrive(random.next_u64()));
            }
            let client = guests.arrive(random.next_u64());
            let _other = guests.arrive(random.next_u64());
            lost += u64::from(client.replaced().now_or_never().is_some());
        }
        assert!((ROUNDS / 4..ROUNDS * 3 / 4).contains(&lost), "{lost} of {ROUNDS}");
    }
}
