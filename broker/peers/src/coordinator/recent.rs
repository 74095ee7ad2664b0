//! Recent group events, for diagnostics. They stay in memory, and do not follow a group to a new coordinator.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use quire_engine::group::RemovalReason;
use quire_protocol::{Offset, TopicPartition};

/// The number of events of one kind that are kept, over all groups.
const EVENTS_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberTimeout {
    pub member: Arc<str>,
    pub why: RemovalReason,
    pub at: Instant,
}

/// A member moved a committed offset back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetRewind {
    pub partition: TopicPartition,
    pub from: Offset,
    pub to: Offset,
    pub at: Instant,
}

/// The latest events of one kind.
#[derive(Debug)]
pub(super) struct RecentEvents<T>(VecDeque<(Arc<str>, T)>);

impl<T> Default for RecentEvents<T> {
    fn default() -> RecentEvents<T> {
        RecentEvents(VecDeque::new())
    }
}

impl<T: Clone> RecentEvents<T> {
    pub(super) fn add(&mut self, group: Arc<str>, event: T) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((group, event));
    }

    /// Returns the events of one group, oldest first.
    pub(super) fn of_group(&self, group: &str) -> Vec<T> {
        self.0.iter().filter(|(of, _)| **of == *group).map(|(_, event)| event.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_events_are_kept_and_filtered_by_group() {
        let mut departures = RecentEvents::default();
        let departure = |member: &str| MemberTimeout {
            member: member.into(),
            why: RemovalReason::Silent,
            at: Instant::now(),
        };
        departures.add("billing".into(), departure("a"));
        departures.add("other".into(), departure("b"));
        departures.add("billing".into(), departure("c"));
        let members = |departures: &RecentEvents<MemberTimeout>| {
            departures.of_group("billing").iter().map(|it| it.member.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(members(&departures), ["a", "c"]);
        (0..EVENTS_MAX - 2).for_each(|_| departures.add("other".into(), departure("b")));
        assert_eq!(members(&departures), ["c"], "the oldest was dropped");
    }
}
