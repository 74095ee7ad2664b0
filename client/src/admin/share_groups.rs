//! The state that share groups have beside members and offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::rpc::control;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, TopicPartition};

use super::GroupProgress;

/// A share group's settings, and its records in flight.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareGroupReport {
    /// The partitions that have a start offset.
    pub partitions: BTreeMap<TopicPartition, ShareProgress>,
    /// How long a member may hold a record without renewing its lock.
    pub lock_duration: Duration,
    /// How often a record is attempted at most.
    pub delivery_limit: u32,
    /// How many records of a partition may be delivered and unfinished.
    pub locks_max: u32,
    /// The topic that receives rejected records.
    pub dead_letter_topic: Option<String>,
    /// Whether the group skips the records that a topic has when the group first reads it.
    pub starts_at_end: bool,
    /// With `by_duration`, the group skips the records that are older than this when it first reads a partition.
    pub start_age: Option<Duration>,
    /// Whether the group reads only committed records.
    pub is_read_committed: bool,
}

/// The records after a share group's start offset in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareProgress {
    /// How many are finished.
    pub finished: u64,
    /// How many of the finished records the log still has; `None` without finished records, or if the broker did not report the number.
    pub finished_retained: Option<u64>,
    /// How many wait for their dead letters.
    pub rejected: u64,
    /// How many the members hold; `None` if no member has fetched lately, or the leader did not respond.
    pub acquired: Option<u64>,
    /// How many wait for the end of a back-off.
    pub postponed: u64,
    /// Whether the leader delivers no new record until an earlier one is finished.
    pub is_at_lock_limit: bool,
    /// The oldest unfinished record, if a member holds it.
    pub oldest: Option<HeldRecord>,
    /// Why the last dead letter was not appended.
    pub dead_letter_error: Option<String>,
    /// How many records have reached the delivery limit since the group's start or last reset.
    pub given_up: u64,
    /// How long ago the last of them did.
    pub given_up_ago: Option<Duration>,
    /// The start offset that `share.auto.offset.reset` chose. The group has skipped the records before it. `None` after a reset.
    pub initial_offset: Option<Offset>,
    /// The user that turned on copies in dead letters, if that user may not read the topic. The letters then have only headers.
    pub copies_refused_for: Option<String>,
}

/// A record that a member of a share group has acquired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The member's id.
    pub member: String,
    /// The time since the member acquired the record.
    pub held_for: Duration,
    /// How often the record has been delivered, including this time.
    pub deliveries: u32,
}

impl ShareGroupReport {
    /// Removes the records that will not be delivered from the lag and the lost records of a partition. Call it once for each result of
    /// [`Admin::group_progress`](super::Admin::group_progress), which counts all offsets after the start offset.
    pub fn subtract_finished(&self, progress: &mut GroupProgress) {
        let Ok(log) = &mut progress.log else { return };
        match self.partitions.get(&progress.id) {
            Some(ShareProgress { finished, finished_retained: Some(retained), .. }) => {
                log.lag = log.lag.saturating_sub(*retained);
                log.lost = log.lost.saturating_sub(finished.saturating_sub(*retained));
            }
            // Retention may have deleted finished records, which must not be subtracted twice.
            Some(partition) => log.lag = log.lag.saturating_sub(partition.finished.saturating_sub(log.lost)),
            None if self.starts_at_end => (log.lag, log.behind, log.retention_in) = (0, None, None),
            None => {}
        }
    }
}

pub(super) fn decode_share_report(report: control::ShareGroupReport) -> ShareGroupReport {
    ShareGroupReport {
        partitions: report.partitions.into_iter().filter_map(decode_progress).collect_map(),
        lock_duration: Duration::from_millis(report.lock_duration_ms),
        delivery_limit: report.delivery_limit,
        locks_max: report.locks_max,
        dead_letter_topic: report.dead_letter_topic,
        starts_at_end: report.starts_at_end,
        start_age: report.start_age_ms.map(Duration::from_millis),
        is_read_committed: report.is_read_committed,
    }
}

fn decode_progress(sent: control::ShareProgress) -> Option<(TopicPartition, ShareProgress)> {
    let id = TopicPartition {
        topic: TopicId::from_slice(&sent.topic_id)?,
        partition: PartitionIndex(sent.partition),
    };
    let progress = ShareProgress {
        finished: sent.finished,
        finished_retained: sent.finished_retained,
        rejected: sent.rejected,
        acquired: sent.acquired,
        postponed: sent.postponed,
        is_at_lock_limit: sent.is_at_lock_limit,
        oldest: sent.oldest.map(|held| HeldRecord {
            offset: Offset(held.offset),
            member: held.member,
            held_for: Duration::from_millis(held.held_for_ms),
            deliveries: held.deliveries,
        }),
        dead_letter_error: sent.dead_letter_error,
        given_up: sent.given_up,
        given_up_ago: sent.given_up_ago_ms.map(Duration::from_millis),
        initial_offset: sent.initial_offset.map(Offset),
        copies_refused_for: sent.copies_refused_for,
    };
    Some((id, progress))
}
