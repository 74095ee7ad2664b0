//! The facts about logs and their readers that a broker reports to a group's coordinator. The coordinator reads no log itself.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{Offset, Timestamp, TopicPartition};

use super::error::Result;
use super::records::Record;
use super::{GroupUpdate, Groups};

/// A fact about the partitions that a group reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogReport {
    /// A member is about to fetch its offsets for these partitions.
    Assigned {
        /// The partitions, with their logs.
        logs: Vec<(TopicPartition, LogBounds)>,
        /// The member's session timeout.
        session: Duration,
        /// Whether a committed offset that was deleted moves to the log start.
        resumes_at_log_start: bool,
    },
    /// An operator or a new member has chosen these positions, or is about to.
    Chosen(Vec<(TopicPartition, Offset, LogBounds)>),
    /// A consumer of the group reads from an offset after which the log lacks records.
    Read {
        partition: TopicPartition,
        /// The consumer's position.
        from: Offset,
        log: LogBounds,
    },
    /// A member without a committed offset has started at the ends of these partitions, after offsets that the group needs.
    Skipped(Vec<(TopicPartition, Range<Offset>)>),
}

/// The offsets that a partition's log has and lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// The log start offset.
    pub start: Offset,
    /// The high watermark.
    pub end: Offset,
    /// Compaction may have removed tombstones below this offset.
    pub tombstones_to: Offset,
    /// Whether the log has had a transaction.
    pub has_transactions: bool,
    /// The time since the first record after the group's stored start was appended; `None` without such a record.
    pub first_record_age: Option<Duration>,
}

impl Groups {
    pub(super) fn on_log_report(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        report: LogReport,
    ) -> Result<Vec<Record>> {
        self.existing_group(group)?;
        let mut change = GroupUpdate::of(self, group, now);
        match report {
            LogReport::Assigned { logs, session, resumes_at_log_start } => {
                for (partition, log) in logs {
                    change.on_assigned(partition, log, session, resumes_at_log_start);
                }
            }
            LogReport::Chosen(logs) => {
                for (partition, target, log) in logs {
                    change.on_position_chosen(partition, target, log);
                }
            }
            LogReport::Read { partition, from, log } => change.on_read(partition, from, log),
            LogReport::Skipped(skipped) => {
                for (partition, offsets) in skipped {
                    change.on_skipped(partition, offsets);
                }
            }
        }
        Ok(change.finish())
    }
}
