//! Derives records per second from the offsets of successive samples.

use std::collections::VecDeque;
use std::time::Duration;

use quire_client::{Offset, Timestamp, TopicPartition};

use super::elapsed;
use super::history::Step;

/// A rate is the mean over this time, because consumers commit only every few seconds.
const WINDOW: Duration = Duration::from_secs(10);

/// A producer's or consumer's position in one partition.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub id: TopicPartition,
    pub offset: Offset,
    /// Offsets before this one do not count, because their records were skipped.
    pub counts_from: Offset,
}

/// The rate at which a set of positions advances.
#[derive(Default)]
pub struct Rate {
    /// Ordered by partition.
    positions: Vec<Position>,
    /// The count of records at the time of each sample in the window.
    totals: VecDeque<(Timestamp, u64)>,
}

impl Rate {
    /// Returns the records per second, once two successive samples have known positions. Partitions that are new, and offsets that
    /// move back, add nothing.
    pub fn update(&mut self, step: Step, positions: Option<Vec<Position>>) -> Option<f64> {
        if step.follows_gap || positions.is_none() {
            *self = Rate::default();
        }
        let mut positions = positions?;
        positions.sort_by_key(|position| position.id);
        let advance = |now: &Position| {
            let before = self.positions[self.positions.binary_search_by_key(&now.id, |it| it.id).ok()?];
            Some(now.offset.since(before.offset.max(now.counts_from)))
        };
        let total = self.totals.back().map_or(0, |(_, total)| *total);
        let total = positions.iter().filter_map(advance).fold(total, u64::wrapping_add);
        self.positions = positions;
        while self.totals.get(1).is_some_and(|(at, _)| elapsed(*at, step.at) >= WINDOW) {
            self.totals.pop_front();
        }
        let first = self.totals.front().copied();
        self.totals.push_back((step.at, total));
        first.map(|(at, before)| total.wrapping_sub(before) as f64 / elapsed(at, step.at).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use quire_client::{PartitionIndex, TopicId};

    use super::super::history::Timeline;
    use super::*;

    fn at(topic: u8, offset: u64) -> Option<Position> {
        let id = TopicPartition { topic: TopicId([topic; 16]), partition: PartitionIndex(0) };
        Some(Position { id, offset: Offset(offset), counts_from: Offset(0) })
    }

    fn rates(interval_s: i64, samples: &[Option<Position>]) -> Vec<Option<f64>> {
        let (mut timeline, mut rate) = (Timeline::default(), Rate::default());
        let update = |(round, position): (i64, &Option<Position>)| {
            let step = timeline.advance(Timestamp(round * interval_s * 1000), true);
            rate.update(step, position.map(|it| vec![it]))
        };
        (0..).zip(samples).map(update).collect()
    }

    #[test]
    fn a_rate_is_the_mean_of_ten_seconds() {
        let samples = [500, 600, 600, 600].map(|offset| at(1, offset));
        assert_eq!(rates(5, &samples), [None, Some(20.0), Some(10.0), Some(0.0)]);
    }

    #[test]
    fn a_recreated_topic_and_a_truncation_make_no_spike() {
        let samples = [at(1, 50), at(2, 9000), at(2, 9010), at(2, 20), at(2, 30)];
        assert_eq!(rates(10, &samples), [None, Some(0.0), Some(1.0), Some(0.0), Some(1.0)]);
    }

    #[test]
    fn no_rate_spans_a_missing_leader_or_a_gap() {
        assert_eq!(rates(10, &[at(1, 0), None, at(1, 9000), at(1, 9010)]), [None, None, None, Some(1.0)]);
        assert_eq!(rates(600, &[at(1, 0), at(1, 9000)]), [None, None]);
    }

    #[test]
    fn trimmed_records_do_not_count_as_processed() {
        let after_trim = at(1, 9010).map(|position| Position { counts_from: Offset(9000), ..position });
        assert_eq!(rates(10, &[at(1, 100), after_trim]), [None, Some(1.0)]);
    }
}
