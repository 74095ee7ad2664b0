//! Orders a coordinator's waiting requests. Groups take turns, so that a thousand joins of one do not delay the heartbeats of another.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Requests with the same key keep their order.
type Key = Option<Arc<str>>;

pub(super) struct Backlog<T> {
    /// No queue is empty.
    queues: HashMap<Key, VecDeque<T>>,
    turns: VecDeque<Key>,
    count: usize,
}

impl<T> Backlog<T> {
    pub(super) fn new() -> Backlog<T> {
        Backlog { queues: HashMap::new(), turns: VecDeque::new(), count: 0 }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn push(&mut self, key: Key, request: T) {
        let queue = self.queues.entry(key.clone()).or_default();
        self.turns.extend(queue.is_empty().then_some(key));
        queue.push_back(request);
        self.count += 1;
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let key = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&key)?;
        let request = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&key);
        } else {
            self.turns.push_back(key);
        }
        self.count -= 1;
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_take_turns_and_keep_their_order() {
        let mut backlog = Backlog::new();
        for request in ["a1", "a2", "a3", "b1", "c1", "b2"] {
            backlog.push(Some(request[..1].into()), request);
        }
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| backlog.pop())),
            ["a1", "b1", "c1", "a2", "b2", "a3"]
        );
        assert_eq!((backlog.count(), backlog.queues.len()), (0, 0));
    }
}
