//! A queue in which keys, such as topics or users, take turns, so that thousands of one key's items do not delay those of the others.

use std::collections::VecDeque;
use std::hash::Hash;

use rustc_hash::FxHashMap;

/// An emptied queue with room for more items than this is freed.
const SPARE_CAPACITY_MAX: usize = 4;

/// The items of one key keep their order. Brokers derive the keys, so their hash needs no secret.
#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    /// The keys that have items. The first one is next.
    turns: VecDeque<K>,
    items: FxHashMap<K, VecDeque<T>>,
    /// An empty queue for the next key, because a queue that keeps up loses its only key with each item.
    spare: VecDeque<T>,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> FairQueue<K, T> {
        FairQueue { turns: VecDeque::new(), items: FxHashMap::default(), spare: VecDeque::new() }
    }
}

impl<K: Copy + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(crate) fn push(&mut self, key: K, item: T) {
        let items = self.items.entry(key).or_insert_with(|| std::mem::take(&mut self.spare));
        if items.is_empty() {
            self.turns.push_back(key);
        }
        items.push_back(item);
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let key = self.turns.pop_front()?;
        let items = self.items.get_mut(&key)?;
        let item = items.pop_front();
        if items.is_empty() {
            let emptied = self.items.remove(&key);
            self.spare = emptied.filter(|queue| queue.capacity() <= SPARE_CAPACITY_MAX).unwrap_or_default();
        } else {
            self.turns.push_back(key);
        }
        item
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = &T> {
        self.turns.iter().filter_map(|key| self.items.get(key)).flatten()
    }

    /// Removes up to `count` items that are wanted, starting with those of the next key.
    pub(crate) fn take_wanted(&mut self, count: usize, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::with_capacity(count);
        self.turns.retain(|key| {
            let Some(items) = self.items.get_mut(key) else { return false };
            let mut at = 0;
            while taken.len() < count && at < items.len() {
                match is_wanted(&items[at]) {
                    true => taken.extend(items.remove(at)),
                    false => at += 1,
                }
            }
            let has_items = !items.is_empty();
            if !has_items {
                self.items.remove(key);
            }
            has_items
        });
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_turns_and_keep_their_order() {
        let mut queue = FairQueue::default();
        for _ in 0..2 {
            for item in [10, 11, 12, 13, 20, 21, 30] {
                queue.push(item / 10, item);
            }
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [10, 20, 30, 11, 21, 12, 13]);
            assert!(queue.items.is_empty());
        }
    }
}
