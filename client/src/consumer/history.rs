//! The leader epochs of the records read, with which a broker detects where its log diverges.

use quire_protocol::stream::{Diverging, Start};
use quire_protocol::{LeaderEpoch, Offset};

/// Most leader epochs that a reader remembers. If a log diverges before them, which is rare, records are read again from the start of
/// a leader epoch on.
const EPOCHS_MAX: usize = 64;

/// The position up to which a partition was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadPosition {
    /// The next record to be read.
    pub offset: Offset,
    /// The leader epoch of the last record that was read, if it is known.
    pub last_epoch: Option<LeaderEpoch>,
}

impl ReadPosition {
    pub(crate) fn start(self) -> Start {
        Start::After { offset: self.offset, last_epoch: self.last_epoch }
    }
}

impl From<Offset> for ReadPosition {
    /// Creates a position at `offset`, with nothing known about the record before it.
    fn from(offset: Offset) -> ReadPosition {
        ReadPosition { offset, last_epoch: None }
    }
}

/// The leader epochs of the records that were read, oldest first, each with its first known offset.
#[derive(Debug, Default)]
pub(super) struct EpochHistory(Vec<(LeaderEpoch, Offset)>);

impl EpochHistory {
    /// Creates the leader epoch history for a reader that continues at this position.
    pub(super) fn of(reached: ReadPosition) -> EpochHistory {
        let before = reached.offset.0.checked_sub(1).map(Offset);
        EpochHistory(reached.last_epoch.zip(before).into_iter().collect())
    }

    pub(super) fn record_epoch(&mut self, epoch: LeaderEpoch, from: Offset) {
        if self.0.last().is_some_and(|(last, _)| *last == epoch) {
            return;
        }
        self.truncate_at(from);
        if self.0.len() == EPOCHS_MAX {
            self.0.remove(0);
        }
        self.0.push((epoch, from));
    }

    pub(super) fn truncate_at(&mut self, end: Offset) {
        self.0.retain(|(_, from)| *from < end);
    }

    /// Returns the position at this offset, with the leader epoch of the record before.
    pub(super) fn position_at(&self, offset: Offset) -> ReadPosition {
        let before = self.0.iter().rev().find(|(_, from)| *from < offset);
        ReadPosition { offset, last_epoch: before.map(|(epoch, _)| *epoch) }
    }

    /// Whether the broker may be a stale leader: the reader has seen a later epoch, or knows none.
    pub(super) fn is_ahead_of(&self, diverging: &Diverging) -> bool {
        self.0.last().is_none_or(|(last, _)| *last > diverging.leader_epoch)
    }

    /// Returns the offset up to which a diverging log may be equal to what was read, exclusive.
    ///
    /// The log has no records of leader epochs after the one that the broker found. Where the first of them starts is known only if
    /// an earlier one is known too. A reader that continues at a committed offset knows the last one alone: it goes back to where the
    /// leader epoch that was found starts. Both logs are equal up to there if both have that leader epoch.
    pub(super) fn divergence_point(&self, diverging: &Diverging) -> Offset {
        let known = self.0.partition_point(|(epoch, _)| diverging.epoch.is_some_and(|found| *epoch <= found));
        if known == 0 {
            return diverging.epoch_start;
        }
        self.0.get(known).map_or(diverging.end, |(_, own_end)| diverging.end.min(*own_end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_history(of: &[(u32, u64)]) -> EpochHistory {
        let mut history = EpochHistory::default();
        of.iter().for_each(|(epoch, from)| history.record_epoch(LeaderEpoch(*epoch), Offset(*from)));
        history
    }

    fn test_diverging(epoch: Option<u32>, epoch_start: u64, end: u64) -> Diverging {
        let (epoch, epoch_start, end) = (epoch.map(LeaderEpoch), Offset(epoch_start), Offset(end));
        let leader_epoch = LeaderEpoch(9);
        Diverging { leader_epoch, epoch, epoch_start, end, log_start: Offset(0), high_watermark: end }
    }

    fn divergence(history: &EpochHistory, epoch: Option<u32>, epoch_start: u64, end: u64) -> Offset {
        history.divergence_point(&test_diverging(epoch, epoch_start, end))
    }

    #[test]
    fn it_knows_the_leader_epoch_of_the_record_before() {
        let history = test_history(&[(1, 0), (1, 5), (4, 10), (6, 20)]);
        let epoch = |offset| history.position_at(Offset(offset)).last_epoch.map(|epoch| epoch.0);
        assert_eq!([0, 1, 10, 11, 20, 99].map(epoch), [None, Some(1), Some(1), Some(4), Some(4), Some(6)]);
    }

    #[test]
    fn a_log_that_lacks_a_leader_epoch_diverges_before_it() {
        let history = test_history(&[(1, 0), (4, 10), (6, 20)]);
        assert_eq!(divergence(&history, Some(6), 20, 25), Offset(25), "the last epoch was truncated");
        assert_eq!(divergence(&history, Some(4), 10, 15), Offset(15));
        assert_eq!(
            divergence(&history, Some(5), 15, 35),
            Offset(20),
            "the log has more records of an epoch than were read"
        );
        assert_eq!(divergence(&history, Some(3), 8, 12), Offset(10));
        assert_eq!(divergence(&history, None, 7, 7), Offset(7));
    }

    /// A restarted member knows only its last record's epoch, and must rewind past all divergent records.
    #[test]
    fn a_restarted_member_skips_no_record_after_an_unclean_election() {
        // It has read leader epoch 5 from offset 10 and 6 from offset 20 on. The new leader has neither 6 nor its records.
        let mut history =
            EpochHistory::of(ReadPosition { offset: Offset(30), last_epoch: Some(LeaderEpoch(6)) });
        assert_eq!(divergence(&history, Some(5), 10, 29), Offset(10), "20 to 28 differ too");
        assert_eq!(divergence(&history, Some(6), 20, 25), Offset(25), "the last epoch was truncated");
        history.record_epoch(LeaderEpoch(7), Offset(30));
        assert_eq!(divergence(&history, Some(6), 20, 33), Offset(30), "it knows where 7 starts");
        assert_eq!(divergence(&history, Some(5), 10, 33), Offset(10));
    }

    /// A broker that was restored from a backup starts again at an earlier leader epoch.
    #[test]
    fn a_leader_of_an_earlier_epoch_may_be_deposed() {
        let is_ahead =
            |epoch| test_history(&[(4, 0), (epoch, 10)]).is_ahead_of(&test_diverging(Some(5), 5, 9));
        assert_eq!([8, 9, 10].map(is_ahead), [false, false, true]);
        assert!(EpochHistory::default().is_ahead_of(&test_diverging(None, 7, 7)));
    }

    #[test]
    fn a_reader_that_forgot_leader_epochs_goes_back_further() {
        let mut history = EpochHistory::default();
        (0..=EPOCHS_MAX as u32)
            .for_each(|epoch| history.record_epoch(LeaderEpoch(2 * epoch), Offset(10 * u64::from(epoch))));
        assert_eq!(divergence(&history, Some(1), 5, 600), Offset(5), "leader epoch 0 is forgotten");
        assert_eq!(divergence(&history, Some(3), 15, 600), Offset(20));
    }

    #[test]
    fn a_reader_that_continues_knows_the_last_leader_epoch_only() {
        let reached = ReadPosition { offset: Offset(30), last_epoch: Some(LeaderEpoch(6)) };
        let mut history = EpochHistory::of(reached);
        assert_eq!(history.position_at(Offset(30)), reached);
        history.record_epoch(LeaderEpoch(7), Offset(30));
        history.truncate_at(Offset(30));
        assert_eq!(history.position_at(Offset(30)), reached);
        history.truncate_at(Offset(12));
        assert_eq!(history.position_at(Offset(12)), ReadPosition::from(Offset(12)));
        let beginning = ReadPosition { offset: Offset(0), last_epoch: Some(LeaderEpoch(6)) };
        assert_eq!(EpochHistory::of(beginning).position_at(Offset(0)), ReadPosition::from(Offset(0)));
    }
}
