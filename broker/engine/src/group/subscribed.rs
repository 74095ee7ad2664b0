//! The distinct subscriptions of a group. Members with equal subscriptions share one, so work on topics is done once for all of them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId};

use super::topics::{TopicNames, Topics};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SubscribedTopics {
    subscriptions: BTreeMap<TopicNames, SharedSubscription>,
    /// The number of distinct subscriptions that include each existing topic.
    counts: BTreeMap<TopicId, usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct SharedSubscription {
    members: usize,
    ids: Arc<BTreeSet<TopicId>>,
}

impl SubscribedTopics {
    pub(super) const fn new() -> SubscribedTopics {
        SubscribedTopics { subscriptions: BTreeMap::new(), counts: BTreeMap::new() }
    }

    /// Counts a member's subscription, and returns the shared copy.
    pub(super) fn add(&mut self, names: &TopicNames, topics: &Topics) -> TopicNames {
        let entry = self.subscriptions.entry(names.clone());
        let shared = entry.key().clone();
        let subscription = entry.or_default();
        subscription.members += 1;
        if subscription.members == 1 {
            subscription.ids = Arc::new(topics.ids(names).collect_set());
            subscription.ids.iter().for_each(|id| count_up(&mut self.counts, *id));
        }
        shared
    }

    pub(super) fn remove(&mut self, names: &TopicNames) {
        let Entry::Occupied(mut entry) = self.subscriptions.entry(names.clone()) else { return };
        entry.get_mut().members -= 1;
        if entry.get().members == 0 {
            entry.remove().ids.iter().for_each(|id| count_down(&mut self.counts, *id));
        }
    }

    /// Looks up the names again, after topics were created or deleted.
    pub(super) fn resolve(&mut self, topics: &Topics) {
        self.counts.clear();
        for (names, subscription) in &mut self.subscriptions {
            subscription.ids = Arc::new(topics.ids(names).collect_set());
            subscription.ids.iter().for_each(|id| count_up(&mut self.counts, *id));
        }
    }

    /// Returns the shared copy of a subscription if there is one. Comparing it with itself takes constant time.
    pub(super) fn share(&self, names: &TopicNames) -> TopicNames {
        self.subscriptions.get_key_value(names).map_or(names, |(shared, _)| shared).clone()
    }

    /// Returns each distinct subscription, with the ids of its existing topics.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicNames, &Arc<BTreeSet<TopicId>>)> {
        self.subscriptions.iter().map(|(names, subscription)| (names, &subscription.ids))
    }

    /// Returns the existing topics that have a subscriber.
    pub(super) fn ids(&self) -> impl Iterator<Item = TopicId> {
        self.counts.keys().copied()
    }

    pub(super) fn contains(&self, topic: TopicId) -> bool {
        self.counts.contains_key(&topic)
    }

    /// Returns the topics that have a subscriber after one member has replaced its subscription.
    pub(super) fn ids_after(
        &self,
        before: Option<&TopicNames>,
        after: &TopicNames,
        topics: &Topics,
    ) -> BTreeSet<TopicId> {
        let dropped = before.and_then(|names| self.subscriptions.get(names)).filter(|it| it.members == 1);
        let kept = self
            .counts
            .iter()
            .filter(|(id, count)| **count > 1 || dropped.is_none_or(|it| !it.ids.contains(id)));
        let kept = kept.map(|(id, _)| *id);
        match self.subscriptions.get(after) {
            Some(known) => kept.chain(known.ids.iter().copied()).collect_set(),
            None => kept.chain(topics.ids(after)).collect_set(),
        }
    }
}

pub(super) fn count_up<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    *counts.entry(key).or_default() += 1;
}

/// Removes a key when its count reaches zero.
pub(super) fn count_down<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    let count = counts.get_mut(&key).expect("the key was counted");
    *count -= 1;
    if *count == 0 {
        counts.remove(&key);
    }
}
