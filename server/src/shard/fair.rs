//! A queue that its users share equally, by the cost of their items (start-time fair queueing).
//!
//! `Fair` divides its turns among its members, each of which is a queue again. So
//! `Fair<Identity, Fair<Client, Line<T>>>` serves all identities equally, and within each its clients.
//!
//! Each member has a *start*: the virtual time at which it is due. The member with the earliest start is
//! served until it has spent `TURN` or has nothing left, and its start then grows by what it has spent.
//!
//! *Favoured* items are charged less: the members that send them get as much together as all other members, but
//! never less than equal shares. So their speed does not depend on how many others there are, and those keep at
//! least half of their shares.
//!
//! Invariants:
//! - The items of one `Line` leave in the order in which they came.
//! - An item is always available if the queue has any, so a member that is alone gets everything.
//! - A member that has been idle is served next, but has saved nothing up.
//! - Each member has exactly one entry in `order`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

/// A line that runs empty keeps room for this many items.
const IDLE_CAPACITY: usize = 1024;

/// How an item's cost is charged to its member. See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rate {
    Full,
    Favoured,
}

/// A line, or a fair queue of queues.
pub(super) trait Queue: Default {
    /// Names a line: the member at each level, the outermost first.
    type Path: Copy;
    type Item;

    /// Returns the total cost of the items.
    fn cost(&self) -> u64;

    /// Adds an item. Its cost must not be zero.
    fn push(&mut self, path: Self::Path, cost: u64, item: Self::Item);

    /// Removes the item whose turn it is, if `judge` gives it a rate. Returns it with its cost and that rate.
    fn pop_if(
        &mut self,
        judge: impl FnOnce(&Self::Item) -> Option<Rate>,
    ) -> Option<(u64, Rate, Self::Item)>;

    /// Removes the items for which `must_go` is true, and adds them to `removed`.
    fn extract(&mut self, must_go: &impl Fn(&Self::Item) -> bool, removed: &mut Vec<Self::Item>);

    /// Like `extract`, but examines only the newest `count` items of the heaviest line.
    fn shed(
        &mut self,
        count: usize,
        may_go: &impl Fn(&Self::Item) -> bool,
        removed: &mut Vec<Self::Item>,
    );

    /// Returns the oldest item of the heaviest line: the one below the heaviest member of each level.
    fn heaviest(&self) -> Option<&Self::Item>;

    fn is_empty(&self) -> bool {
        self.cost() == 0
    }

    /// Removes the item whose turn it is.
    fn pop(&mut self) -> Option<Self::Item> {
        self.pop_if(|_| Some(Rate::Full)).map(|(.., item)| item)
    }
}

/// The items of one user, the oldest first.
pub(super) struct Line<T> {
    items: VecDeque<(u64, T)>,
    cost: u64,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Self { items: VecDeque::new(), cost: 0 }
    }
}

impl<T> Line<T> {
    fn extract_from(&mut self, first: usize, must_go: &impl Fn(&T) -> bool, removed: &mut Vec<T>) {
        if !self.items.range(first..).any(|(_, item)| must_go(item)) {
            return;
        }
        for (cost, item) in self.items.split_off(first) {
            if must_go(&item) {
                self.cost -= cost;
                removed.push(item);
            } else {
                self.items.push_back((cost, item));
            }
        }
    }
}

impl<T> Queue for Line<T> {
    type Path = ();
    type Item = T;

    fn cost(&self) -> u64 {
        self.cost
    }

    fn push(&mut self, (): (), cost: u64, item: T) {
        assert!(cost > 0, "a queue without cost counts as empty");
        self.cost += cost;
        self.items.push_back((cost, item));
    }

    fn pop_if(&mut self, judge: impl FnOnce(&T) -> Option<Rate>) -> Option<(u64, Rate, T)> {
        let rate = judge(&self.items.front()?.1)?;
        let (cost, item) = self.items.pop_front()?;
        self.cost -= cost;
        if self.items.is_empty() {
            self.items.shrink_to(IDLE_CAPACITY);
        }
        Some((cost, rate, item))
    }

    fn extract(&mut self, must_go: &impl Fn(&T) -> bool, removed: &mut Vec<T>) {
        self.extract_from(0, must_go, removed);
    }

    fn shed(&mut self, count: usize, may_go: &impl Fn(&T) -> bool, removed: &mut Vec<T>) {
        self.extract_from(self.items.len().saturating_sub(count), may_go, removed);
    }

    fn heaviest(&self) -> Option<&T> {
        self.items.front().map(|(_, item)| item)
    }
}

/// Members are served in the order of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    start: u64,
    /// Busy members whose items cost the same have the same start. A newcomer goes before all of them.
    was_served: bool,
    serial: u64,
}

struct Member<Q> {
    /// The cost of the items that have left in this turn.
    spent: u64,
    /// The part of it that is favoured.
    favoured: u64,
    /// Whether its last turn had such a part.
    was_favoured: bool,
    queue: Q,
}

/// Queues that take turns. A turn ends with the item that brings its cost to `TURN`.
pub(super) struct Fair<K, Q, const TURN: u64 = 1> {
    /// A member whose queue has run empty stays until its next turn. Otherwise a client that always has
    /// one command in flight would be a newcomer each time.
    members: BTreeMap<K, Member<Q>>,
    order: BinaryHeap<Reverse<(Turn, K)>>,
    /// The number of members with `was_favoured`.
    favoured_members: usize,
    /// The virtual time, at which newcomers start.
    time: u64,
    /// No member starts later.
    latest_start: u64,
    last_serial: u64,
    cost: u64,
}

impl<K, Q, const TURN: u64> Default for Fair<K, Q, TURN> {
    fn default() -> Self {
        Self {
            members: BTreeMap::new(),
            order: BinaryHeap::new(),
            favoured_members: 0,
            time: 0,
            latest_start: 0,
            last_serial: 0,
            cost: 0,
        }
    }
}

impl<K: Copy + Ord, Q: Queue, const TURN: u64> Fair<K, Q, TURN> {
    /// Returns a member's queue, unless it is empty.
    pub(super) fn get(&self, key: K) -> Option<&Q> {
        self.members.get(&key).map(|member| &member.queue).filter(|queue| !queue.is_empty())
    }

    /// Returns what the favoured items of a turn are charged, if they cost this much.
    fn discounted(&self, favoured: u64) -> u64 {
        if favoured == 0 {
            return 0;
        }
        let others = self.members.len() - self.favoured_members;
        favoured.div_ceil((others / self.favoured_members).max(1) as u64)
    }

    /// Moves the first member to the place of its next turn.
    fn end_turn(&mut self, spent: u64) {
        assert_eq!(self.members.len(), self.order.len(), "each member has one turn");
        let mut first = self.order.peek_mut().expect("a member has just been served");
        let Reverse((turn, _)) = &mut *first;
        if !turn.was_served {
            // If newcomers did not advance the time, a steady stream of them would starve the others. And
            // members that came together would stay due together, so a light one would wait for all their turns.
            self.time += spent.div_ceil(self.members.len() as u64);
        }
        self.last_serial += 1;
        *turn = Turn { start: self.time + spent, was_served: true, serial: self.last_serial };
        self.latest_start = self.latest_start.max(turn.start);
        if self.cost == 0 {
            // Nobody waits, so nobody owes anything.
            self.time = self.latest_start + 1;
        }
    }

    fn heaviest_key(&self) -> Option<K> {
        self.members.iter().max_by_key(|(_, member)| member.queue.cost()).map(|(key, _)| *key)
    }
}

impl<K: Copy + Ord, Q: Queue, const TURN: u64> Queue for Fair<K, Q, TURN> {
    type Path = (K, Q::Path);
    type Item = Q::Item;

    fn cost(&self) -> u64 {
        self.cost
    }

    fn push(&mut self, (key, rest): Self::Path, cost: u64, item: Q::Item) {
        self.last_serial += 1;
        let newcomer = Turn { start: self.time, was_served: false, serial: self.last_serial };
        let member = self.members.entry(key).or_insert_with(|| {
            self.order.push(Reverse((newcomer, key)));
            Member { spent: 0, favoured: 0, was_favoured: false, queue: Q::default() }
        });
        member.queue.push(rest, cost, item);
        self.cost += cost;
    }

    fn pop_if(
        &mut self,
        judge: impl FnOnce(&Q::Item) -> Option<Rate>,
    ) -> Option<(u64, Rate, Q::Item)> {
        if self.is_empty() {
            return None;
        }
        loop {
            let Reverse((turn, key)) = *self.order.peek().expect("a queue with items has members");
            let member = self.members.get_mut(&key).expect("a turn belongs to a member");
            if member.queue.is_empty() {
                self.favoured_members -= usize::from(member.was_favoured);
                self.order.pop();
                self.members.remove(&key);
                continue;
            }
            let (cost, rate, item) = member.queue.pop_if(judge)?;
            self.cost -= cost;
            member.spent += cost;
            if rate == Rate::Favoured {
                member.favoured += cost;
            }
            self.time = self.time.max(turn.start);
            if member.spent >= TURN || member.queue.is_empty() {
                let spent = std::mem::take(&mut member.spent);
                let favoured = std::mem::take(&mut member.favoured);
                self.favoured_members -= usize::from(member.was_favoured);
                member.was_favoured = favoured > 0;
                self.favoured_members += usize::from(member.was_favoured);
                self.end_turn(spent - favoured + self.discounted(favoured));
            }
            return Some((cost, rate, item));
        }
    }

    fn extract(&mut self, must_go: &impl Fn(&Q::Item) -> bool, removed: &mut Vec<Q::Item>) {
        self.cost = 0;
        self.members.retain(|_, member| {
            let had_items = !member.queue.is_empty();
            member.queue.extract(must_go, removed);
            self.cost += member.queue.cost();
            // Without a majority nothing is popped, and members would pile up.
            let has_lost_all = had_items && member.queue.is_empty();
            self.favoured_members -= usize::from(has_lost_all && member.was_favoured);
            !has_lost_all
        });
        if self.order.len() > self.members.len() {
            self.order.retain(|Reverse((_, key))| self.members.contains_key(key));
        }
    }

    fn shed(
        &mut self,
        count: usize,
        may_go: &impl Fn(&Q::Item) -> bool,
        removed: &mut Vec<Q::Item>,
    ) {
        let Some(member) = self.heaviest_key().and_then(|key| self.members.get_mut(&key)) else {
            return;
        };
        self.cost -= member.queue.cost();
        member.queue.shed(count, may_go, removed);
        self.cost += member.queue.cost();
    }

    fn heaviest(&self) -> Option<&Q::Item> {
        self.members[&self.heaviest_key()?].queue.heaviest()
    }
}

#[cfg(test)]
mod tests;
