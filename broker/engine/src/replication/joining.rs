//! Decides whether a follower may continue its log with the frames of a compacted leader.
//!
//! ```text
//!   first leader    k=1 ··········│······ k=null ·····      has not compacted
//!   follower        k=1 ··········┤                         would keep k=1 forever
//!   second leader   ··············│·············┤·····      has removed both, up to here
//! ```
//! Replicas compact at different times. Below the offset to which a leader has removed tombstones and markers, its frames do not show
//! what became of records that a follower has from elsewhere: from another leader, or from a backup. Such a follower resets its log.
//!
//! A leader removes only what every replica has on disk, so a replica that merely lags is never affected.

use quire_protocol::{LeaderEpoch, Offset};

use crate::mutant::{self, Mutant};

/// A follower's log, and the leader that has accepted its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Join {
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The follower's log end offset.
    pub log_end: Offset,
    /// Whether the follower has records whose marker lies beyond its log end.
    pub has_open_transaction: bool,
    pub leader_epoch: LeaderEpoch,
    /// The leader's log start offset.
    pub leader_start: Offset,
    /// The leader may lack tombstones and markers below this offset.
    pub removed_to: Offset,
    /// No record of the leader below this offset is replaced by another below it.
    pub compacted_to: Offset,
}

/// Where a follower's records came from. The default says nothing, which fits a log that was just opened: it may be a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CopyOrigin {
    /// The leader epoch and `removed_to` of the last join.
    last_join: Option<(LeaderEpoch, Offset)>,
    /// The lowest `compacted_to` of the leaders since the log was empty.
    compacted_to: Offset,
}

impl CopyOrigin {
    /// Returns whether the leader still has every tombstone and marker that the follower's records need.
    pub fn allows(&self, join: &Join) -> bool {
        let is_same_history =
            self.last_join.is_some_and(|(epoch, to)| epoch == join.leader_epoch && join.removed_to <= to);
        // The earlier leaders had removed the values that those tombstones deleted. This lets a long copy outlast leader changes. It does
        // not hold for markers: a committed record can outlast its marker's removal elsewhere.
        let needs_nothing_removed = join.removed_to <= self.compacted_to
            && (!join.has_open_transaction || mutant::is_on(Mutant::OpenTransactionNeedsMarker));
        join.removed_to <= join.log_end
            || join.has_no_records()
            || is_same_history
            || needs_nothing_removed
            || mutant::is_on(Mutant::OneHistoryBelowRemovals)
    }

    /// Records that the follower continues with this leader's frames.
    pub fn on_joined(&mut self, join: &Join) {
        self.last_join = Some((join.leader_epoch, join.removed_to));
        self.compacted_to = match join.has_no_records() {
            true => join.compacted_to,
            false => self.compacted_to.min(join.compacted_to),
        };
    }
}

impl Join {
    /// Records before the leader's log start do not count, because the follower deletes them.
    fn has_no_records(&self) -> bool {
        self.log_end <= self.log_start.max(self.leader_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower with the offsets up to `log_end`, and a leader that has removed tombstones up to 50 and compacted up to 80.
    fn join(epoch: u32, log_end: u64) -> Join {
        Join {
            log_start: Offset::ZERO,
            log_end: Offset(log_end),
            has_open_transaction: false,
            leader_epoch: LeaderEpoch(epoch),
            leader_start: Offset::ZERO,
            removed_to: Offset(50),
            compacted_to: Offset(80),
        }
    }

    fn origin_after(joins: &[Join]) -> CopyOrigin {
        let mut origin = CopyOrigin::default();
        for join in joins {
            assert!(origin.allows(join), "{join:?} after {origin:?}");
            origin.on_joined(join);
        }
        origin
    }

    #[test]
    fn log_of_unknown_origin_continues_only_beyond_the_removals_or_without_records() {
        let allowed = [0, 1, 49, 50, 51].map(|end| CopyOrigin::default().allows(&join(1, end)));
        assert_eq!(allowed, [true, false, false, true, true]);
        origin_after(&[Join { leader_start: Offset(20), ..join(1, 20) }]);
        origin_after(&[Join { log_start: Offset(20), ..join(1, 20) }]);
    }

    #[test]
    fn copy_continues_with_its_own_leader_until_that_removes_more() {
        let uncompacted =
            |end| Join { compacted_to: Offset::ZERO, has_open_transaction: true, ..join(1, end) };
        let origin = origin_after(&[uncompacted(0), uncompacted(10), uncompacted(20)]);
        assert!(!origin.allows(&Join { removed_to: Offset(51), ..uncompacted(30) }));
        assert!(!origin.allows(&join(2, 30)));
    }

    #[test]
    fn copy_outlasts_leaders_that_have_all_compacted_beyond_the_removals() {
        let origin = origin_after(&[join(1, 0), join(2, 10), join(3, 20)]);
        assert!(origin.allows(&Join { removed_to: Offset(80), ..join(4, 30) }));
        assert!(!origin.allows(&Join { removed_to: Offset(81), ..join(4, 30) }));
        assert!(!origin.allows(&Join { has_open_transaction: true, ..join(4, 30) }));
    }

    #[test]
    fn one_leader_that_is_behind_with_compaction_counts_until_the_log_is_reset() {
        let behind = Join { removed_to: Offset::ZERO, compacted_to: Offset(49), ..join(2, 10) };
        assert!(!origin_after(&[join(1, 0), behind]).allows(&join(3, 20)));
        origin_after(&[join(1, 0), behind, join(3, 0), join(4, 10)]);
    }
}
