//! Tracks the changes of topics that groups have yet to follow.
//!
//! One topic can affect thousands of groups. They are refreshed in slices, and each one before its next request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId, limits};

use super::topics::{AddedPartitions, TopicChanges, TopicGrowth};
use crate::Time;

/// The most topic changes that wait to be applied to groups. Beyond it, the oldest is applied at once instead of in slices.
const CHANGES_MAX: usize = 64;

/// Changes of topics, oldest first.
#[derive(Debug, Default)]
pub(super) struct RefreshQueue(VecDeque<PendingRefresh>);

#[derive(Debug)]
struct PendingRefresh {
    since: Time,
    changes: Arc<TopicChanges>,
    /// Never empty.
    groups: BTreeSet<Arc<str>>,
}

/// Recently added partitions, which the previous coordinator may have missed.
#[derive(Debug, Default)]
pub(super) struct RecentGrowth {
    /// Each topic's growth, and until when it counts.
    topics: BTreeMap<TopicId, (Time, TopicGrowth)>,
    next_cleanup: Option<Time>,
}

impl RefreshQueue {
    pub(super) fn push(&mut self, now: Time, changes: TopicChanges, groups: BTreeSet<Arc<str>>) {
        if !groups.is_empty() {
            self.0.push_back(PendingRefresh { since: now, changes: Arc::new(changes), groups });
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.front().map(|oldest| oldest.since)
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.0.len() > CHANGES_MAX
    }

    pub(super) fn next_group(&self) -> Option<Arc<str>> {
        self.0.front()?.groups.first().cloned()
    }

    /// Removes a group, and returns the changes that it has yet to follow.
    pub(super) fn take(&mut self, group: &str) -> Vec<Arc<TopicChanges>> {
        let mut taken = Vec::new();
        self.0.retain_mut(|pending| {
            taken.extend(pending.groups.remove(group).then(|| pending.changes.clone()));
            !pending.groups.is_empty()
        });
        taken
    }
}

impl RecentGrowth {
    pub(super) fn add(&mut self, now: Time, added: &AddedPartitions) {
        let until = now + limits::GROUP_TAKEOVER_WINDOW;
        if self.next_cleanup.is_none_or(|at| at <= now) {
            self.topics.retain(|_, (until, _)| now < *until);
            self.next_cleanup = Some(until);
        }
        for (topic, TopicGrowth { partitions, at }) in added {
            let known = self.topics.get(topic).filter(|(until, _)| now < *until);
            let start = known.map_or(partitions.start, |(_, known)| known.partitions.start);
            self.topics.insert(*topic, (until, TopicGrowth { partitions: start..partitions.end, at: *at }));
        }
    }

    pub(super) fn at(&self, now: Time) -> AddedPartitions {
        let recent = self.topics.iter().filter(|(_, (until, _))| now < *until);
        recent.map(|(topic, (_, growth))| (*topic, growth.clone())).collect_map()
    }
}
