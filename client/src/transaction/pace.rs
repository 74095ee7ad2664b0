//! Makes a transform's transactions smaller after one has taken too long. Otherwise it would repeat the same records forever.
//!
//! The commit interval is checked between records, so the last record of such a transaction is the suspect. The next attempt commits
//! the records before it, and then gives it a transaction of its own. The commit itself can be the slow part too, as under a quota, so
//! the number of records is also halved.

use std::time::Duration;

use crate::consumer::{ConsumedRecord, RecordPosition};

#[derive(Debug)]
pub(super) struct Pace {
    transaction_timeout: Duration,
    poll_interval: Duration,
    records_max: u64,
    /// The suspects that have not committed yet; at most one in each partition.
    slow_records: Vec<RecordPosition>,
}

/// A transaction that was aborted.
#[derive(Debug)]
pub(super) struct AbortedRecords {
    pub count: u64,
    pub last: RecordPosition,
    /// The time from the start of its first record to the end of its last.
    pub handler_time: Duration,
    /// The same, to the result of the commit.
    pub total_time: Duration,
    /// Whether the cause was an unavailable broker, which can also have delayed the handler.
    pub is_by_outage: bool,
}

/// The setting that one record alone exceeds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ExceededSetting {
    pub name: &'static str,
    pub limit: Duration,
}

impl Pace {
    pub(super) fn new(transaction_timeout: Duration, poll_interval: Duration) -> Pace {
        Pace { transaction_timeout, poll_interval, records_max: u64::MAX, slow_records: Vec::new() }
    }

    pub(super) fn is_full(&self, records: u64) -> bool {
        records >= self.records_max
    }

    pub(super) fn needs_own_transaction(&self, record: &ConsumedRecord) -> bool {
        self.slow_records.iter().any(|slow| slow.offset == record.offset && *slow == record.position())
    }

    pub(super) fn on_commit(&mut self, records: u64, last: Option<&RecordPosition>) {
        self.slow_records.retain(|slow| Some(slow) != last);
        if self.is_full(records) {
            self.records_max = self.records_max.saturating_mul(2);
        }
    }

    /// Fails if the same record has taken too long twice, the second time alone.
    pub(super) fn on_abort(&mut self, aborted: &AbortedRecords) -> Result<(), ExceededSetting> {
        if self.exceeded_setting(aborted.total_time).is_none() {
            return Ok(());
        }
        let last = &aborted.last;
        let is_repeated = self.slow_records.contains(last);
        self.slow_records.retain(|slow| (&slow.topic, slow.partition) != (&last.topic, last.partition));
        self.slow_records.push(last.clone());
        self.records_max = (aborted.count / 2).max(1);

        match self.exceeded_setting(aborted.handler_time) {
            Some(setting) if is_repeated && aborted.count == 1 && !aborted.is_by_outage => Err(setting),
            _ => Ok(()),
        }
    }

    fn exceeded_setting(&self, time: Duration) -> Option<ExceededSetting> {
        let (name, limit) = match (time >= self.transaction_timeout, time >= self.poll_interval) {
            (true, true) => (
                "the producer's transaction timeout and the group's poll_interval",
                self.transaction_timeout.min(self.poll_interval),
            ),
            (true, false) => ("the producer's transaction timeout", self.transaction_timeout),
            (false, true) => ("the group's poll_interval", self.poll_interval),
            (false, false) => return None,
        };
        Some(ExceededSetting { name, limit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_record;

    const SECOND: Duration = Duration::from_secs(1);

    fn aborted(count: u64, last: u64, handler_seconds: u32, total_seconds: u32) -> AbortedRecords {
        AbortedRecords {
            count,
            last: test_record(0, last).position(),
            handler_time: handler_seconds * SECOND,
            total_time: total_seconds * SECOND,
            is_by_outage: false,
        }
    }

    #[test]
    fn quick_abort_changes_nothing() {
        let mut pace = Pace::new(60 * SECOND, 300 * SECOND);
        assert_eq!(pace.on_abort(&aborted(1000, 999, 1, 2)), Ok(()));
        assert!(!pace.is_full(1_000_000) && !pace.needs_own_transaction(&test_record(0, 999)));
    }

    #[test]
    fn slow_commit_halves_the_transactions_until_one_commits() {
        let mut pace = Pace::new(60 * SECOND, 300 * SECOND);
        assert_eq!(pace.on_abort(&aborted(1000, 999, 1, 70)), Ok(()));
        assert_eq!([499, 500].map(|records| pace.is_full(records)), [false, true]);
        pace.on_commit(500, None);
        assert_eq!([999, 1000].map(|records| pace.is_full(records)), [false, true]);
    }

    #[test]
    fn only_a_record_that_is_slow_again_and_alone_ends_the_transform() {
        let mut pace = Pace::new(60 * SECOND, 300 * SECOND);
        assert_eq!(pace.on_abort(&aborted(1, 7, 70, 70)), Ok(()));
        assert!(
            pace.needs_own_transaction(&test_record(0, 7)) && !pace.needs_own_transaction(&test_record(1, 7))
        );

        assert_eq!(pace.on_abort(&aborted(1, 7, 1, 70)), Ok(()), "the commit was slow");
        assert_eq!(pace.on_abort(&AbortedRecords { is_by_outage: true, ..aborted(1, 7, 70, 70) }), Ok(()));
        let other = AbortedRecords { last: test_record(1, 3).position(), ..aborted(1, 3, 70, 70) };
        assert_eq!(pace.on_abort(&other), Ok(()), "another partition has a slow record too");
        let exceeded = pace.on_abort(&aborted(1, 7, 70, 70)).expect_err("it is too slow");
        assert_eq!((exceeded.name, exceeded.limit), ("the producer's transaction timeout", 60 * SECOND));
    }
}
