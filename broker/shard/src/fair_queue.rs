//! A queue in which keys, such as topics or users, take turns, so that thousands of one key's items do not delay those of the others.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// The items of one key keep their order.
#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    /// The keys that have items. The first one is next.
    turns: VecDeque<K>,
    items: HashMap<K, VecDeque<T>>,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> FairQueue<K, T> {
        FairQueue { turns: VecDeque::new(), items: HashMap::new() }
    }
}

impl<K: Copy + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(crate) fn push(&mut self, key: K, item: T) {
        let items = self.items.entry(key).or_default();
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
            self.items.remove(&key);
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
