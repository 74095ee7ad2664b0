//! An ordered map whose clones share their unchanged parts.
//!
//! It is a B+ tree of reference-counted nodes. A clone copies one pointer, and a change copies the shared nodes on the path to its
//! leaf. [`SharedMap::diff`] and `==` skip shared nodes, so comparing two versions costs as much as the changes between them.
//!
//! `imbl::OrdMap` has the same operations at a similar speed, but deny.toml does not allow its licence (MPL), it adds eight crates to
//! every build, and it compiles to more code for each type of map.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;
use std::{fmt, mem, slice};

/// The most entries or children of a node.
const WIDTH_MAX: usize = 32;
/// A narrower node is merged with a neighbour.
const WIDTH_MIN: usize = WIDTH_MAX / 4;

/// An ordered map that is cheap to clone and to compare with its clones.
///
/// A change clones the other entries of its leaf, so large values belong in an `Arc`.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
}

/// A key whose value differs between two maps.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a, K, V> {
    /// The key.
    pub key: &'a K,
    /// The earlier value; `None` if the key was added.
    pub before: Option<&'a V>,
    /// The later value; `None` if the key was removed.
    pub after: Option<&'a V>,
}

/// The entries of a [`SharedMap`], ordered by key.
#[derive(Clone)]
pub struct Iter<'a, K, V> {
    cursor: Cursor<'a, K, V>,
    remaining: usize,
}

/// All leaves have the same depth, and only the root can be empty.
#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Child<K, V>>),
}

/// A subtree with its smallest key.
type Child<K, V> = (K, Arc<Node<K, V>>);

/// The unvisited part of a tree: the rest of a leaf, then the rest of each branch above it.
#[derive(Clone)]
struct Cursor<'a, K, V> {
    leaf: slice::Iter<'a, (K, V)>,
    branches: Vec<slice::Iter<'a, Child<K, V>>>,
}

impl<K, V> SharedMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries, ordered by key.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { cursor: Cursor::new(&self.root), remaining: self.len }
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// The values, ordered by key.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.last_up_to(key).filter(|(found, _)| K::borrow(found) == key).map(|(_, value)| value)
    }

    /// Whether the key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// The entry with the largest key that is at most `bound`.
    pub fn last_up_to<Q: Ord + ?Sized>(&self, bound: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Branch(children) => node = &children[position_up_to(children, bound)?].1,
                Node::Leaf(entries) => {
                    let (key, value) = &entries[position_up_to(entries, bound)?];
                    return Some((key, value));
                }
            }
        }
    }

    /// The entries whose keys are at least `start`, in order.
    pub fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        start: &Q,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (mut node, mut branches) = (&*self.root, Vec::new());
        loop {
            match node {
                Node::Branch(children) => {
                    let at = position_up_to(children, start).unwrap_or(0);
                    branches.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
                Node::Leaf(entries) => {
                    let at = entries.partition_point(|(key, _)| key.borrow() < start);
                    return Cursor { leaf: entries[at..].iter(), branches };
                }
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Sets a key's value, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = Arc::make_mut(&mut self.root);
        let previous = root.insert(key, value);
        if let Some(upper) = root.split() {
            let lower = mem::replace(root, Node::Leaf(Vec::new())).into_child();
            *root = Node::Branch(vec![lower, upper]);
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let value = Arc::make_mut(&mut self.root).remove(key)?;
        if let Node::Branch(children) = &*self.root
            && let [(_, only)] = children.as_slice()
        {
            self.root = Arc::clone(only);
        }
        self.len -= 1;
        Some(value)
    }

    /// The value of a key, for a change that clones of the map do not see.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Branch(children) => {
                    node = position_up_to(children, key).map(|at| &mut children[at].1)?
                }
                Node::Leaf(entries) => return position_up_to(entries, key).map(|at| &mut entries[at].1),
            }
        }
    }
}

impl<K: Ord, V: PartialEq> SharedMap<K, V> {
    /// The keys whose values differ in `later`, in order.
    pub fn diff<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = Difference<'a, K, V>> {
        let mut cursors = (!Arc::ptr_eq(&self.root, &later.root))
            .then(|| (Cursor::new(&self.root), Cursor::new(&later.root)));
        std::iter::from_fn(move || cursors.as_mut().and_then(|(before, after)| before.next_difference(after)))
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    /// Can leave this node too wide.
    fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Node::Leaf(entries) => match entries.binary_search_by(|(known, _)| known.cmp(&key)) {
                Ok(at) => Some(mem::replace(&mut entries[at].1, value)),
                Err(at) => {
                    entries.insert(at, (key, value));
                    None
                }
            },
            Node::Branch(children) => {
                let at = position_up_to(children, &key).unwrap_or(0);
                let previous = Arc::make_mut(&mut children[at].1).insert(key, value);
                Node::repair_child(children, at);
                previous
            }
        }
    }

    /// Can leave this node too narrow.
    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Node::Leaf(entries) => {
                let at = entries.binary_search_by(|(known, _)| known.borrow().cmp(key)).ok()?;
                Some(entries.remove(at).1)
            }
            Node::Branch(children) => {
                let at = position_up_to(children, key)?;
                let value = Arc::make_mut(&mut children[at].1).remove(key);
                Node::repair_child(children, at);
                value
            }
        }
    }

    /// Restores the width and the smallest key of a child that has changed.
    fn repair_child(children: &mut Vec<Child<K, V>>, mut at: usize) {
        if children[at].1.width() < WIDTH_MIN {
            at = at.saturating_sub(1);
            let upper = Arc::unwrap_or_clone(children.remove(at + 1).1);
            match (Arc::make_mut(&mut children[at].1), upper) {
                (Node::Leaf(lower), Node::Leaf(upper)) => lower.extend(upper),
                (Node::Branch(lower), Node::Branch(upper)) => lower.extend(upper),
                _ => unreachable!("all leaves have the same depth"),
            }
        }
        let (first, child) = &mut children[at];
        first.clone_from(child.first_key());
        if let Some(upper) = Arc::make_mut(child).split() {
            children.insert(at + 1, upper);
        }
    }

    /// Takes the upper half of a node that is too wide.
    fn split(&mut self) -> Option<Child<K, V>> {
        let width = self.width();
        (width > WIDTH_MAX).then(|| match self {
            Node::Leaf(entries) => Node::Leaf(entries.split_off(width / 2)).into_child(),
            Node::Branch(children) => Node::Branch(children.split_off(width / 2)).into_child(),
        })
    }

    fn into_child(self) -> Child<K, V> {
        (self.first_key().clone(), Arc::new(self))
    }

    fn first_key(&self) -> &K {
        match self {
            Node::Leaf(entries) => &entries[0].0,
            Node::Branch(children) => &children[0].0,
        }
    }

    fn width(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }
}

impl<'a, K, V> Cursor<'a, K, V> {
    fn new(root: &'a Node<K, V>) -> Self {
        let mut cursor = Cursor { leaf: [].iter(), branches: Vec::new() };
        cursor.enter(root);
        cursor
    }

    fn enter(&mut self, node: &'a Node<K, V>) {
        match node {
            Node::Leaf(entries) => self.leaf = entries.iter(),
            Node::Branch(children) => self.branches.push(children.iter()),
        }
    }

    /// The next key, with its subtree unless the cursor has entered the key's leaf.
    fn peek(&mut self) -> Option<(&'a K, Option<&'a Node<K, V>>)> {
        if let Some((key, _)) = self.leaf.as_slice().first() {
            return Some((key, None));
        }
        loop {
            if let Some((key, node)) = self.branches.last()?.as_slice().first() {
                return Some((key, Some(node)));
            }
            self.branches.pop();
        }
    }

    /// Steps over the subtree that [`Cursor::peek`] has returned.
    fn skip_subtree(&mut self) {
        self.branches.last_mut().and_then(Iterator::next);
    }

    /// Steps into the subtree that [`Cursor::peek`] has returned.
    fn descend(&mut self, subtree: &'a Node<K, V>) {
        self.skip_subtree();
        self.enter(subtree);
    }

    fn next_difference(&mut self, later: &mut Self) -> Option<Difference<'a, K, V>>
    where
        K: Ord,
        V: PartialEq,
    {
        loop {
            let (order, subtrees) = match (self.peek(), later.peek()) {
                (Some(before), Some(after)) => (before.0.cmp(after.0), before.1.zip(after.1)),
                (Some(_), None) => (Ordering::Less, None),
                (None, _) => (Ordering::Greater, None),
            };
            match (order, subtrees) {
                (Ordering::Less, _) => {
                    return self.next().map(|(key, it)| Difference { key, before: Some(it), after: None });
                }
                (Ordering::Greater, _) => {
                    return later.next().map(|(key, it)| Difference { key, before: None, after: Some(it) });
                }
                (Ordering::Equal, Some((before, after))) if std::ptr::eq(before, after) => {
                    self.skip_subtree();
                    later.skip_subtree();
                }
                (Ordering::Equal, Some((before, after))) => {
                    self.descend(before);
                    later.descend(after);
                }
                (Ordering::Equal, None) => {
                    let ((key, before), (_, after)) = self.next().zip(later.next())?;
                    if before != after {
                        return Some(Difference { key, before: Some(before), after: Some(after) });
                    }
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Cursor<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            let subtree = self.peek()?.1?;
            self.descend(subtree);
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        self.cursor.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SharedMap::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.diff(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

/// The position of the largest key that is at most `bound`.
fn position_up_to<K: Borrow<Q>, Q: Ord + ?Sized, T>(sorted: &[(K, T)], bound: &Q) -> Option<usize> {
    sorted.partition_point(|(key, _)| key.borrow() <= bound).checked_sub(1)
}
