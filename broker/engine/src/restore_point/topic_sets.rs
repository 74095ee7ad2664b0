//! Groups topics into sets that share transactions.
//!
//! A restore tears a transaction only if it was committed between the points of two of its topics. So a link lasts until all its topics
//! have had a point after it was last reported.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::cut::{Cut, CutNotes, Participants, TransactionLinks};
use quire_protocol::{CollectBTree, Timestamp, TopicId};

use crate::mutant::{self, Mutant};

/// Covers the difference between the clocks of a coordinator and the controller.
const CLOCK_MARGIN_MS: i64 = 60_000;

pub(super) type TopicSet = BTreeSet<TopicId>;

#[derive(Debug, Default)]
pub(super) struct TopicLinks {
    /// The number of the last point at which each link was reported.
    reported_at: BTreeMap<TopicSet, u64>,
    /// The links cover the commits up to this time; `None` before the first point, when no topic can be behind another.
    covered_to: Option<Timestamp>,
}

impl TopicLinks {
    /// Continues from the stored point.
    pub(super) fn of(stored: &Cut) -> TopicLinks {
        let reported_at = stored.links.iter().map(|link| (link.clone(), 0)).collect_map();
        TopicLinks { reported_at, covered_to: Some(stored.newest_time()) }
    }

    /// Adds the coordinators' reports for the point `number`. `copied` has all topics that have restore points.
    pub(super) fn add(&mut self, number: u64, notes: &CutNotes, copied: TopicSet) {
        let (reports, notes) = (&notes.links, &notes.cut);
        let committed = reports.iter().flat_map(|report| &report.committed).collect_set();
        for link in committed.into_iter().map(|participants| topics_of(participants, notes)) {
            if link.len() > 1 && link.iter().any(|topic| copied.contains(topic)) {
                self.reported_at.insert(link, number);
            }
        }
        let has_gap = |report: &TransactionLinks| {
            self.covered_to.is_some_and(|to| report.complete_after.0.saturating_add(CLOCK_MARGIN_MS) > to.0)
        };
        if reports.iter().any(has_gap) {
            // Any topics may share the missing commits. This point already covers them, so the link ends with it.
            let reported_at = self.reported_at.entry(copied).or_default();
            *reported_at = (number - 1).max(*reported_at);
        }
        self.covered_to = Some(notes.time);
    }

    /// Drops the links whose topics have all had a point since. `reached` returns the number of a topic's last point.
    pub(super) fn forget_passed(&mut self, reached: impl Fn(TopicId) -> Option<u64>) {
        self.reported_at
            .retain(|link, at| link.iter().filter_map(|topic| reached(*topic)).any(|it| it <= *at));
    }

    /// Divides `topics` into sets that no link connects.
    pub(super) fn sets(&self, topics: impl Iterator<Item = TopicId>) -> Vec<TopicSet> {
        let mut set_of = topics.zip(0usize..).collect_map();
        let mut sets = Vec::from_iter(set_of.keys().map(|_| TopicSet::new()));
        set_of.iter().for_each(|(topic, at)| _ = sets[*at].insert(*topic));
        for link in self.reported_at.keys().filter(|_| !mutant::is_on(Mutant::LinkedTopicsCutTogether)) {
            let linked = link.iter().filter_map(|topic| set_of.get(topic).copied()).collect_set();
            // The largest set takes the others, so that each topic moves only a few times.
            let Some(largest) = linked.iter().copied().max_by_key(|at| sets[*at].len()) else { continue };
            for at in linked.into_iter().filter(|at| *at != largest) {
                for topic in std::mem::take(&mut sets[at]) {
                    set_of.insert(topic, largest);
                    sets[largest].insert(topic);
                }
            }
        }
        sets.retain(|set| !set.is_empty());
        sets
    }
}

/// A transaction that commits a group's offsets counts as a write to every topic for which the group has one.
pub(super) fn topics_of(participants: &Participants, notes: &Cut) -> TopicSet {
    let groups = participants.groups.iter().filter_map(|group| notes.groups.get(group));
    let consumed = groups.flat_map(|group| group.offsets.keys()).map(|id| id.topic);
    consumed.chain(participants.topics.iter().copied()).collect_set()
}
