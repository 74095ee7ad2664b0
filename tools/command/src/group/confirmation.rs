//! Checks that a group is still where the dry run of a reset saw it, because a confirmation can come much later.
//!
//! A running group keeps committing, so a live reset accepts progress. It accepts no move that changes the reset's meaning:
//!
//! | since the dry run | the reset would |
//! |---|---|
//! | another reset | take that reset back, or repeat this one |
//! | an offset has moved back | skip records that the dry run did not count |
//! | the group has passed an offset that lay ahead | rewind, although the dry run showed a skip |

use quire_client::{Client, ErrorCode, GroupDescription, Offset, Timestamp, TopicPartition};
use quire_protocol::CollectBTree;

use super::group_failure;
use super::reset::Plan;
use crate::failure::Failure;

/// The facts that a dry run has shown.
#[derive(Debug)]
pub struct ShownReset {
    /// One for each partition that gets an offset.
    pub moves: Vec<ShownMove>,
    /// The time of the group's last reset.
    pub last_reset_at: Option<Timestamp>,
    /// Whether the group may be running.
    pub is_live: bool,
    /// Whether the coordinator leaves a partition that has passed its new offset.
    pub is_skip: bool,
}

/// The old and the new offset of a partition in a dry run.
#[derive(Debug, Clone, Copy)]
pub struct ShownMove {
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// The committed offset, if there was one.
    pub from: Option<Offset>,
    /// The new offset.
    pub to: Offset,
}

impl ShownMove {
    /// Returns the moves of a plan.
    pub fn all_of(plan: &Plan) -> Vec<ShownMove> {
        plan.changes
            .iter()
            .map(|change| ShownMove { id: change.id, from: change.from, to: change.to })
            .collect()
    }
}

impl ShownReset {
    /// Asks the coordinator for the group's state, and returns the change that outdates the dry run.
    ///
    /// # Errors
    /// If the coordinator does not respond.
    pub async fn look_up_change(
        &self,
        client: &Client,
        group: &str,
    ) -> Result<Option<&'static str>, Failure> {
        match client.admin().group_report(group).await {
            Ok(report) => Ok(self.find_change(&report.description, report.last_reset.map(|reset| reset.at))),
            Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => {
                let had_offsets = self.moves.iter().any(|shown| shown.from.is_some());
                Ok(had_offsets.then_some("the group has been deleted since the dry run"))
            }
            Err(error) => Err(group_failure(group, error)),
        }
    }

    /// Returns the change that outdates the dry run, given the group and the time of its last reset.
    pub fn find_change(
        &self,
        group: &GroupDescription,
        last_reset_at: Option<Timestamp>,
    ) -> Option<&'static str> {
        let committed = group.offsets.iter().map(|offset| (offset.id, offset.offset)).collect_map();
        let moved = self.moves.iter().find_map(|&ShownMove { id, from, to }| {
            let now = committed.get(&id).copied();
            if now == from {
                None
            } else if !self.is_live || now < from {
                Some("the group's committed offsets have changed since the dry run")
            } else if !self.is_skip && from.is_some_and(|from| from < to) && now > Some(to) {
                Some("the group has passed the new offsets since the dry run, and would read records again")
            } else {
                None
            }
        });
        moved
            .or((last_reset_at != self.last_reset_at).then_some("the group has been reset since the dry run"))
    }

    /// Counts the offsets that the group has committed since the dry run, and that the reset makes it read again.
    pub fn count_further_repeats(&self, group: &GroupDescription) -> u64 {
        let committed = group.offsets.iter().map(|offset| (offset.id, offset.offset)).collect_map();
        let further = |shown: &ShownMove| {
            Some(committed.get(&shown.id)?.since(shown.from.unwrap_or_default().max(shown.to)))
        };
        if self.is_skip { 0 } else { self.moves.iter().filter_map(further).sum() }
    }
}

#[cfg(test)]
mod tests {
    use quire_client::GroupOffset;

    use super::*;
    use crate::group::sample;

    fn group_at(offset: Option<u64>) -> GroupDescription {
        let mut group = sample::snapshot(Vec::new(), Vec::new()).group;
        group.offsets.extend(offset.map(|offset| GroupOffset {
            topic: "flights".into(),
            id: sample::id(0),
            offset: Offset(offset),
            committed_at: Timestamp(0),
        }));
        group
    }

    fn live_from_10(to: u64) -> ShownReset {
        let moves = vec![ShownMove { id: sample::id(0), from: Some(Offset(10)), to: Offset(to) }];
        ShownReset { moves, last_reset_at: None, is_live: true, is_skip: false }
    }

    #[test]
    fn a_live_reset_accepts_only_progress_that_keeps_its_direction() {
        let accepts = |shown: &ShownReset| {
            [None, Some(9), Some(10), Some(20), Some(21)]
                .map(|now| shown.find_change(&group_at(now), None).is_none())
        };
        assert_eq!(accepts(&live_from_10(3)), [false, false, true, true, true]);
        assert_eq!(accepts(&live_from_10(20)), [false, false, true, true, false]);
        assert_eq!(
            accepts(&ShownReset { is_skip: true, ..live_from_10(20) }),
            [false, false, true, true, true]
        );
        assert_eq!(
            accepts(&ShownReset { is_live: false, ..live_from_10(3) }),
            [false, false, true, false, false]
        );
    }

    #[test]
    fn another_reset_outdates_a_dry_run_even_if_the_group_has_caught_up() {
        assert!(live_from_10(3).find_change(&group_at(Some(10)), Some(Timestamp(5))).is_some());
    }

    #[test]
    fn progress_after_the_dry_run_counts_as_further_repeats() {
        let group = group_at(Some(15));
        assert_eq!([3, 20].map(|to| live_from_10(to).count_further_repeats(&group)), [5, 0]);
    }
}
