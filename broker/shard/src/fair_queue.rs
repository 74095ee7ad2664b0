//! A queue in which topics take turns, so that a write to thousands of one topic's partitions does not delay the syncs of the others.

use std::collections::{HashMap, VecDeque};

use quire_protocol::TopicId;

/// The items of one topic keep their order.
pub(super) struct FairQueue<T> {
    /// The topics that have items. The first one is next.
    turns: VecDeque<TopicId>,
    items: HashMap<TopicId, VecDeque<T>>,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> FairQueue<T> {
        FairQueue { turns: VecDeque::new(), items: HashMap::new() }
    }

    pub(super) fn push(&mut self, topic: TopicId, item: T) {
        let items = self.items.entry(topic).or_default();
        if items.is_empty() {
            self.turns.push_back(topic);
        }
        items.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let topic = self.turns.pop_front()?;
        let items = self.items.get_mut(&topic)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.items.remove(&topic);
        } else {
            self.turns.push_back(topic);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_take_turns_and_keep_their_order() {
        let mut queue = FairQueue::new();
        for _ in 0..2 {
            for item in [10, 11, 12, 13, 20, 21, 30] {
                queue.push(TopicId([item / 10; 16]), item);
            }
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [10, 20, 30, 11, 21, 12, 13]);
            assert!(queue.items.is_empty());
        }
    }
}
