//! An ordered map whose clone is free and shares everything until one side writes: a B+ tree of
//! reference-counted nodes.
//!
//! So a snapshot is a frozen view that costs nothing to take: the clone keeps the old nodes, and
//! each later write to the live map copies only the nodes on its path (a handful of nodes with at
//! most `NODE_LEN_MAX` entries). While nothing is shared, nothing is copied.
//!
//! Iteration is always in key order. There is no hidden state: maps with the same history are
//! identical, and maps with the same content iterate alike.
//!
//! Invariants: a tree has at least two entries; every leaf is equally deep and no node is empty;
//! `Child::first` is a lower bound of its subtree's keys and above all keys of the child before;
//! `Child::len` is the exact number of entries below; a removal that leaves a node small merges it
//! with a neighbour if both fit into one node, so depth stays logarithmic.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::hint::select_unpredictable;
use core::mem::replace;
use core::ops::Bound;
use core::slice::from_ref;

use crate::rare::Empty;

/// Maximum number of entries of a leaf, and of children of an inner node.
const NODE_LEN_MAX: usize = 32;
/// A node with fewer entries or children than this is merged with a neighbour if both fit.
const NODE_LEN_SMALL: usize = NODE_LEN_MAX / 4;

/// Something that an entry can be looked up by: its key, or a value that sorts like the key.
pub trait Probe<K> {
    /// Compares this with a key.
    fn cmp_with(&self, key: &K) -> Ordering;
}

impl<K: Ord> Probe<K> for K {
    #[inline]
    fn cmp_with(&self, key: &K) -> Ordering {
        self.cmp(key)
    }
}

#[derive(Debug)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<Child<K, V>>),
}

#[derive(Clone, Debug)]
struct Child<K, V> {
    first: K,
    len: usize,
    node: Rc<Node<K, V>>,
}

/// An ordered map whose clones share what they have in common. Keys that only rise, such as ids,
/// fill its nodes completely, and it never grows by more than a few nodes at once.
#[derive(Clone, Debug)]
pub struct Map<K, V> {
    root: Root<K, V>,
}

/// Most maps here have at most one entry (a key's holders, a session's holds) and then need no
/// allocation.
#[derive(Clone, Debug)]
enum Root<K, V> {
    Empty,
    One((K, V)),
    /// With the number of its entries.
    Tree(Rc<Node<K, V>>, usize),
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { root: Root::Empty }
    }
}

impl<K: 'static, V: 'static> Empty for Map<K, V> {
    const EMPTY: &Self = &Self { root: Root::Empty };
}

/// A copy has the same capacity, because it is made in order to be changed.
impl<K: Clone, V: Clone> Clone for Node<K, V> {
    #[cold]
    fn clone(&self) -> Self {
        fn copy<T: Clone>(items: &Vec<T>) -> Vec<T> {
            let mut copy = Vec::with_capacity(items.capacity());
            copy.extend_from_slice(items);
            copy
        }
        match self {
            Self::Leaf(entries) => Self::Leaf(copy(entries)),
            Self::Inner(children) => Self::Inner(copy(children)),
        }
    }
}

impl<K, V> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.iter().map(|child| child.len).sum(),
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.len(),
        }
    }

    fn first_leaf(&self) -> &[(K, V)] {
        match self {
            Self::Leaf(entries) => entries,
            Self::Inner(children) => children[0].node.first_leaf(),
        }
    }

    fn last_leaf(&self) -> &[(K, V)] {
        match self {
            Self::Leaf(entries) => entries,
            Self::Inner(children) => children[children.len() - 1].node.last_leaf(),
        }
    }
}

/// Searches the sorted items of a node. `cmp` compares what is wanted with an item.
///
/// In strides, because in a binary search each step would wait for the memory of the one before. The
/// last item comes first, because numbers and ids rise.
#[inline]
fn search<T>(items: &[T], cmp: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
    const STRIDE: usize = 6;
    if items.last().is_none_or(|last| cmp(last).is_gt()) {
        return Err(items.len());
    }
    let mut index = 0;
    while items.get(index + STRIDE).is_some_and(|item| cmp(item).is_ge()) {
        index += STRIDE;
    }
    while cmp(&items[index]).is_gt() {
        index += 1;
    }
    if cmp(&items[index]).is_eq() { Ok(index) } else { Err(index) }
}

/// Returns the index of the child that a key belongs to: the last whose lower bound is not above
/// it.
#[inline]
fn child_index<K, V, Q: Probe<K> + ?Sized>(children: &[Child<K, V>], key: &Q) -> usize {
    let found = search(children, |child| key.cmp_with(&child.first));
    found.unwrap_or_else(|index| index.saturating_sub(1))
}

/// Returns the index of a key's entry, or else the index that it would have.
#[inline]
fn find<K, V, Q: Probe<K> + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    search(entries, |(other, _)| key.cmp_with(other))
}

/// Returns the number of entries whose keys are not above this one.
fn count_upto<K, V, Q: Probe<K> + ?Sized>(entries: &[(K, V)], key: &Q) -> usize {
    find(entries, key).map_or_else(|index| index, |index| index + 1)
}

fn parts<K, V>((key, value): &(K, V)) -> (&K, &V) {
    (key, value)
}

impl<K, V> Map<K, V> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        match &self.root {
            Root::Empty => 0,
            Root::One(_) => 1,
            Root::Tree(_, len) => *len,
        }
    }

    /// True if there is no entry.
    pub fn is_empty(&self) -> bool {
        matches!(self.root, Root::Empty)
    }

    /// Returns the leaf that `choose` picks from the tree, or all entries if there is no tree.
    fn leaf<'a>(&'a self, choose: impl FnOnce(&'a Node<K, V>) -> &'a [(K, V)]) -> &'a [(K, V)] {
        match &self.root {
            Root::Empty => &[],
            Root::One(entry) => from_ref(entry),
            Root::Tree(root, _) => choose(root),
        }
    }

    /// Returns the leaf that a key belongs to. Shows each inner node on the way to `pass`, with the
    /// index of the child that comes next.
    fn descend<'a, Q: Probe<K> + ?Sized>(
        &'a self,
        key: &Q,
        mut pass: impl FnMut(&'a [Child<K, V>], usize),
    ) -> &'a [(K, V)] {
        self.leaf(|mut node| {
            loop {
                match node {
                    Node::Leaf(entries) => return entries,
                    Node::Inner(children) => {
                        let index = child_index(children, key);
                        pass(children, index);
                        node = &children[index].node;
                    }
                }
            }
        })
    }

    /// Returns the entry of a key.
    pub fn get_entry<Q: Probe<K> + ?Sized>(&self, key: &Q) -> Option<(&K, &V)> {
        let entries = self.descend(key, |_, _| {});
        find(entries, key).ok().map(|index| parts(&entries[index]))
    }

    /// Returns the value of a key.
    pub fn get<Q: Probe<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        self.get_entry(key).map(|(_, value)| value)
    }

    /// Returns the values of many keys.
    ///
    /// Most leaves of a large map are not in the cache. So all searches take each step together, and
    /// wait for memory at the same time.
    pub(crate) fn get_each<Q: Probe<K>>(&self, keys: &[Q]) -> Vec<Option<&V>> {
        let mut ranges: Vec<_> = keys.iter().map(|key| self.descend(key, |_, _| {})).collect();
        for _ in 0..NODE_LEN_MAX.next_power_of_two().ilog2() {
            for (range, key) in ranges.iter_mut().zip(keys) {
                let (low, high) = range.split_at(range.len() / 2);
                let is_low = high.first().is_some_and(|(middle, _)| key.cmp_with(middle).is_lt());
                *range = select_unpredictable(is_low, low, high);
            }
        }
        let found = ranges.into_iter().zip(keys).map(|(range, key)| {
            let (other, value) = range.first()?;
            key.cmp_with(other).is_eq().then_some(value)
        });
        found.collect()
    }

    /// Returns the number of entries below a key.
    pub(crate) fn rank<Q: Probe<K> + ?Sized>(&self, key: &Q) -> usize {
        let mut below = 0;
        let entries = self.descend(key, |children, index| {
            below += children[..index].iter().map(|child| child.len).sum::<usize>();
        });
        below + find(entries, key).unwrap_or_else(|index| index)
    }

    /// Returns the last entry.
    pub fn last(&self) -> Option<(&K, &V)> {
        self.leaf(Node::last_leaf).last().map(parts)
    }

    /// Returns the first entry.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.leaf(Node::first_leaf).first().map(parts)
    }

    /// Iterates over all entries in order.
    #[expect(clippy::iter_without_into_iter, reason = "the method is not public")]
    pub(crate) fn iter(&self) -> Iter<'_, K, V>
    where
        K: Ord,
    {
        Iter { map: self, leaf: self.leaf(Node::first_leaf), taken: 0 }
    }

    /// Iterates over all entries but the first `skip`, in order.
    pub(crate) fn iter_skipping(&self, mut skip: usize) -> Iter<'_, K, V> {
        let leaf = self.leaf(|mut node| {
            while let Node::Inner(children) = node {
                let mut index = 0;
                while index + 1 < children.len() && children[index].len <= skip {
                    skip -= children[index].len;
                    index += 1;
                }
                node = &children[index].node;
            }
            node.first_leaf()
        });
        Iter { map: self, leaf: leaf.get(skip..).unwrap_or_default(), taken: 0 }
    }

    /// Iterates over the entries from a bound on, in order.
    pub fn iter_from<Q: Probe<K> + ?Sized>(&self, from: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Ord,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = from else { return self.iter() };
        let mut right = None;
        let leaf = self.descend(key, |children, index| right = children.get(index + 1).or(right));
        let taken = match find(leaf, key) {
            Ok(index) if matches!(from, Bound::Excluded(_)) => index + 1,
            Ok(index) | Err(index) => index,
        };
        let leaf = match right {
            Some(right) if taken == leaf.len() => right.node.first_leaf(),
            _ => &leaf[taken..],
        };
        Iter { map: self, leaf, taken: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    /// Returns a mutable reference to a key's value.
    pub fn get_mut<Q: Probe<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        let mut node = match &mut self.root {
            Root::Empty => return None,
            Root::One((only, value)) => return key.cmp_with(only).is_eq().then_some(value),
            Root::Tree(root, _) => root,
        };
        loop {
            match Rc::make_mut(node) {
                Node::Inner(children) => {
                    let index = child_index(children, key);
                    node = &mut children[index].node;
                }
                Node::Leaf(entries) => {
                    let index = find(entries, key).ok()?;
                    return Some(&mut entries[index].1);
                }
            }
        }
    }

    /// Sets a key's value; returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match &mut self.root {
            Root::Empty => {
                self.root = Root::One((key, value));
                return None;
            }
            Root::One((only, former)) if *only == key => return Some(replace(former, value)),
            Root::One(_) => self.plant(),
            Root::Tree(..) => {}
        }
        let Root::Tree(root, len) = &mut self.root else { unreachable!("it was planted") };
        let mut right = None;
        let former = insert_below(root, true, (key, value), &mut right);
        *len += usize::from(former.is_none());
        if let Some(right) = right {
            let left = Child { first: first_key(root), len: root.len(), node: Rc::clone(root) };
            *root = Rc::new(Node::Inner(alloc::vec![left, right]));
        }
        former
    }

    /// Turns the map's only entry into a tree.
    fn plant(&mut self) {
        let mut entries = Vec::with_capacity(4);
        if let Root::One(entry) = replace(&mut self.root, Root::Empty) {
            entries.push(entry);
        }
        self.root = Root::Tree(Rc::new(Node::Leaf(entries)), 1);
    }

    /// Removes a key; returns its value.
    pub fn remove<Q: Probe<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        self.remove_if(key, |_| true)
    }

    /// Removes a key if `unwanted` accepts its value; returns that value.
    pub(crate) fn remove_if<Q: Probe<K> + ?Sized>(
        &mut self,
        key: &Q,
        unwanted: impl FnOnce(&V) -> bool,
    ) -> Option<V> {
        match &mut self.root {
            Root::Tree(root, len) => {
                let removed = remove_below(root, key, unwanted)?;
                *len -= 1;
                if root.width() <= 1 {
                    self.prune();
                }
                Some(removed)
            }
            Root::One((only, value)) => {
                if key.cmp_with(only).is_ne() || !unwanted(value) {
                    return None;
                }
                let only = replace(&mut self.root, Root::Empty);
                if let Root::One((_, value)) = only { Some(value) } else { None }
            }
            Root::Empty => None,
        }
    }

    /// Removes the entries above `after` and up to `upto` that `unwanted` accepts. It sees them in no
    /// particular order, and may see those again that it has not accepted.
    pub(crate) fn remove_between(
        &mut self,
        (after, upto): (&K, &K),
        mut unwanted: impl FnMut(&K, &V) -> bool,
    ) {
        match &mut self.root {
            Root::Tree(root, len) => {
                *len -= remove_between_below(root, (after, upto), &mut unwanted);
                self.prune();
            }
            Root::One((key, value)) => {
                if after < key && &*key <= upto && unwanted(key, value) {
                    self.root = Root::Empty;
                }
            }
            Root::Empty => {}
        }
    }

    /// Removes the levels at the top that do not branch.
    fn prune(&mut self) {
        while let Root::Tree(root, len) = &self.root {
            self.root = match &**root {
                node if node.width() > 1 => return,
                node if node.width() == 0 => Root::Empty,
                Node::Inner(children) => Root::Tree(Rc::clone(&children[0].node), *len),
                Node::Leaf(entries) => Root::One(entries[0].clone()),
            };
        }
    }
}

fn first_key<K: Clone, V>(node: &Node<K, V>) -> K {
    match node {
        Node::Leaf(entries) => entries[0].0.clone(),
        Node::Inner(children) => children[0].first.clone(),
    }
}

/// Inserts an entry, and returns the previous value. `is_last` says that the node has no right
/// neighbour. If it has to be split, its new one is left in `right`.
fn insert_below<K: Ord + Clone, V: Clone>(
    node: &mut Rc<Node<K, V>>,
    is_last: bool,
    entry: (K, V),
    right: &mut Option<Child<K, V>>,
) -> Option<V> {
    match Rc::make_mut(node) {
        Node::Leaf(entries) => match find(entries, &entry.0) {
            Ok(index) => Some(replace(&mut entries[index].1, entry.1)),
            Err(index) => {
                if let Some(rest) = insert_or_split(entries, index, entry, is_last) {
                    *right = Some(child_of(Node::Leaf(rest)));
                }
                None
            }
        },
        Node::Inner(children) => {
            let index = child_index(children, &entry.0);
            let is_last = is_last && index + 1 == children.len();
            let child = &mut children[index];
            if index == 0 && entry.0 < child.first {
                child.first = entry.0.clone();
            }
            let former = insert_below(&mut child.node, is_last, entry, right);
            child.len += usize::from(former.is_none());
            if let Some(new) = right.take() {
                child.len -= new.len;
                let rest = insert_or_split(children, index + 1, new, is_last);
                *right = rest.map(|rest| child_of(Node::Inner(rest)));
            }
            former
        }
    }
}

fn child_of<K: Clone, V>(node: Node<K, V>) -> Child<K, V> {
    Child { first: first_key(&node), len: node.len(), node: Rc::new(node) }
}

/// Inserts an item. If the node is full, returns the items of a new right neighbour: half of them,
/// or only the new one if it is the last of the whole tree, so that rising keys leave full nodes.
fn insert_or_split<T>(items: &mut Vec<T>, index: usize, item: T, is_last: bool) -> Option<Vec<T>> {
    if items.len() < NODE_LEN_MAX {
        items.insert(index, item);
        return None;
    }
    let kept = if is_last && index == NODE_LEN_MAX { index } else { NODE_LEN_MAX / 2 };
    let mut rest = Vec::with_capacity(NODE_LEN_MAX);
    rest.extend(items.drain(kept..));
    match index.checked_sub(kept) {
        Some(index) => rest.insert(index, item),
        None => items.insert(index, item),
    }
    Some(rest)
}

fn remove_below<K: Clone, V: Clone, Q: Probe<K> + ?Sized>(
    node: &mut Rc<Node<K, V>>,
    key: &Q,
    unwanted: impl FnOnce(&V) -> bool,
) -> Option<V> {
    match Rc::make_mut(node) {
        Node::Leaf(entries) => {
            let index = find(entries, key).ok()?;
            unwanted(&entries[index].1).then(|| entries.remove(index).1)
        }
        Node::Inner(children) => {
            let index = child_index(children, key);
            let child = &mut children[index];
            let removed = remove_below(&mut child.node, key, unwanted)?;
            child.len -= 1;
            if child.node.width() < NODE_LEN_SMALL {
                shrink(children, index);
            }
            Some(removed)
        }
    }
}

/// See `Map::remove_between`. Returns the number of removed entries.
fn remove_between_below<K: Ord + Clone, V: Clone>(
    node: &mut Rc<Node<K, V>>,
    (after, upto): (&K, &K),
    unwanted: &mut impl FnMut(&K, &V) -> bool,
) -> usize {
    match Rc::make_mut(node) {
        Node::Leaf(entries) => {
            let (from, end) = (count_upto(entries, after), count_upto(entries, upto));
            let mut kept = from;
            for index in from..end {
                if !unwanted(&entries[index].0, &entries[index].1) {
                    entries.swap(kept, index);
                    kept += 1;
                }
            }
            entries.drain(kept..end.max(kept)).len()
        }
        Node::Inner(children) => {
            let mut removed = 0;
            // From the right, because `shrink` moves the children after the one that it is given.
            for index in (child_index(children, after)..=child_index(children, upto)).rev() {
                let child = &mut children[index];
                let count = remove_between_below(&mut child.node, (after, upto), unwanted);
                child.len -= count;
                removed += count;
                if child.node.width() < NODE_LEN_SMALL {
                    shrink(children, index);
                }
            }
            removed
        }
    }
}

/// Drops an empty child, or merges a small one with a neighbour if both fit into one node.
fn shrink<K: Clone, V: Clone>(children: &mut Vec<Child<K, V>>, index: usize) {
    if children[index].node.width() == 0 {
        children.remove(index);
        return;
    }
    let fits = |left: usize| {
        left + 1 < children.len()
            && children[left].node.width() + children[left + 1].node.width() <= NODE_LEN_MAX
    };
    let left = if fits(index) {
        index
    } else if index > 0 && fits(index - 1) {
        index - 1
    } else {
        return;
    };
    let right = children.remove(left + 1);
    children[left].len += right.len;
    match (Rc::make_mut(&mut children[left].node), Rc::unwrap_or_clone(right.node)) {
        (Node::Leaf(into), Node::Leaf(mut from)) => into.append(&mut from),
        (Node::Inner(into), Node::Inner(mut from)) => into.append(&mut from),
        _ => unreachable!("all leaves are equally deep"),
    }
}

/// Iterator over the entries in order. Finds each leaf from the root, and so allocates nothing.
pub struct Iter<'a, K, V> {
    map: &'a Map<K, V>,
    /// Empty at the end.
    leaf: &'a [(K, V)],
    /// Number of entries taken from the leaf.
    taken: usize,
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.taken == self.leaf.len() {
            *self = self.map.iter_from(Bound::Excluded(&self.leaf.last()?.0));
        }
        let entry = self.leaf.get(self.taken)?;
        self.taken += 1;
        Some(parts(entry))
    }
}

/// Iterator over the entries in order, by value. Releases each node as soon as its last entry is
/// taken.
pub struct IntoIter<K, V> {
    inner: Vec<alloc::vec::IntoIter<Child<K, V>>>,
    leaf: Option<Rc<Node<K, V>>>,
    /// Number of entries taken from the leaf.
    taken: usize,
    only: Option<(K, V)>,
}

impl<K: Clone, V: Clone> IntoIter<K, V> {
    fn descend(&mut self, node: Rc<Node<K, V>>) {
        let mut node = node;
        while let Node::Inner(_) = *node {
            let Node::Inner(children) = Rc::unwrap_or_clone(node) else { unreachable!() };
            let mut rest = children.into_iter();
            node = rest.next().expect("an inner node has children").node;
            self.inner.push(rest);
        }
        self.leaf = Some(node);
        self.taken = 0;
    }

    fn next_of_leaf(&mut self) -> Option<(K, V)> {
        let Node::Leaf(entries) = &**self.leaf.as_ref()? else { return None };
        let entry = entries.get(self.taken)?;
        self.taken += 1;
        Some(entry.clone())
    }
}

impl<K: Clone, V: Clone> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        loop {
            if let Some(entry) = self.next_of_leaf() {
                return Some(entry);
            }
            self.leaf = None;
            let Some(rest) = self.inner.last_mut() else { return self.only.take() };
            match rest.next() {
                Some(child) => self.descend(child.node),
                None => drop(self.inner.pop()),
            }
        }
    }
}

impl<K: Clone, V: Clone> IntoIterator for Map<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        let mut iter = IntoIter { inner: Vec::new(), leaf: None, taken: 0, only: None };
        match self.root {
            Root::Empty => {}
            Root::One(entry) => iter.only = Some(entry),
            Root::Tree(root, _) => iter.descend(root),
        }
        iter
    }
}

#[cfg(test)]
#[path = "cow_tests.rs"]
mod tests;
