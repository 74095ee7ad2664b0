//! Counts a topic's records, and describes the problems of its partitions.

use quire_client::{BrokerId, PartitionDescription, ReplicaLog, TopicDescription};

use crate::advice;
use crate::output::{self, counted, thousands};

/// A note about a partition that is not in its normal state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remark {
    /// The partition is unavailable, or a replica is not in sync.
    Problem(String),
    /// The partition is moving to other brokers.
    Reassignment(String),
}

/// Returns the most important remark about a partition.
pub fn remark(partition: &PartitionDescription) -> Option<Remark> {
    let out_of_sync = partition.replicas.iter().filter(|id| !partition.in_sync_replicas.contains(id));
    let behind = out_of_sync.map(|id| describe_lag(partition, *id)).collect::<Vec<_>>().join(", ");
    Some(match &partition.error {
        Some(error) => Remark::Problem(error.to_string()),
        None if partition.leader.is_none() => Remark::Problem("no leader".to_owned()),
        None if partition.is_recovering => {
            Remark::Problem("records may be lost: no replica has followed its leader yet".to_owned())
        }
        None if is_moving(partition) => {
            let (adding, removing) = (&partition.adding_replicas, &partition.removing_replicas);
            let moves = format!("adding {}, removing {}", output::list(adding), output::list(removing));
            Remark::Reassignment(if behind.is_empty() { moves } else { format!("{moves}: {behind}") })
        }
        None if !behind.is_empty() => Remark::Problem(behind),
        None => return None,
    })
}

/// Warns of leaders and ISR members that did not respond. Without a quorum, metadata never shows their loss.
pub fn unresponsive_warning(topic: &TopicDescription) -> Option<String> {
    let is_doubtful = |partition: &&PartitionDescription| {
        let has_answered = |id: &BrokerId| partition.logs.iter().any(|log| log.broker == *id);
        partition.leader.is_some() && !partition.in_sync_replicas.iter().all(has_answered)
    };
    let doubtful = topic.partitions.iter().filter(is_doubtful).count() as u64;
    let partitions = counted(doubtful, "partition");
    (doubtful > 0).then(|| {
        format!(
            "leaders or in-sync replicas of {partitions} do not answer, so this view may be old: {}",
            advice!("cluster status")
        )
    })
}

/// Counts the partitions with a replica that is not in sync.
pub fn count_under_replicated(topic: &TopicDescription) -> u64 {
    topic.partitions.iter().filter(|it| it.in_sync_replicas.len() < it.replicas.len()).count() as u64
}

/// Counts the partitions without a leader.
pub fn count_offline(topic: &TopicDescription) -> u64 {
    topic.partitions.iter().filter(|partition| partition.leader.is_none()).count() as u64
}

/// Counts the offsets of the partitions whose leaders responded.
pub fn total_offsets(topic: &TopicDescription) -> u64 {
    let known = topic.partitions.iter().filter(|partition| has_known_offsets(partition));
    known.map(|partition| partition.high_watermark.since(partition.log_start)).sum()
}

/// Whether the partition's offsets and size are known. Only its leader reports them.
pub fn has_known_offsets(partition: &PartitionDescription) -> bool {
    partition.leader.is_some_and(|leader| partition.error.is_none() || open_log(partition, leader).is_some())
}

/// Returns a replica's log if its offsets are known. A broker reports zeros with an error for a log that it has not opened.
pub fn open_log(partition: &PartitionDescription, broker: BrokerId) -> Option<&ReplicaLog> {
    let log = partition.logs.iter().find(|log| log.broker == broker)?;
    (log.error.is_none() || log.log_end.0 > 0 || log.size_bytes > 0).then_some(log)
}

/// Returns how many offsets a replica is behind its leader, if the offsets of both are known.
pub fn replica_lag(partition: &PartitionDescription, broker: BrokerId) -> Option<u64> {
    open_log(partition, partition.leader?).and(open_log(partition, broker)).and(partition.behind(broker))
}

/// Returns whether every partition's record count is known.
pub fn is_count_known(topic: &TopicDescription) -> bool {
    topic.partitions.iter().all(has_known_offsets)
}

/// Formats `at most 78,504 records`. Brokers report only offsets, which also count transaction markers, aborted records,
/// and records that compaction or an unclean election has removed.
pub fn record_count(topic: &TopicDescription) -> String {
    match (is_count_known(topic), total_offsets(topic)) {
        (true, 0) => counted(0, "record"),
        (true, offsets) => format!("at most {}", counted(offsets, "record")),
        (false, 0) => "unknown number of records".to_owned(),
        (false, offsets) => format!("at least {}", counted(offsets, "offset")),
    }
}

/// Formats the number of offsets for a table, with `+` if some partitions are missing. Returns `None` if nothing is known.
pub fn offset_count_cell(topic: &TopicDescription) -> Option<String> {
    match (is_count_known(topic), total_offsets(topic)) {
        (true, offsets) => Some(thousands(offsets)),
        (false, 0) => None,
        (false, offsets) => Some(format!("{}+", thousands(offsets))),
    }
}

/// Whether a partition is being reassigned.
pub fn is_moving(partition: &PartitionDescription) -> bool {
    !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty()
}

fn describe_lag(partition: &PartitionDescription, broker: BrokerId) -> String {
    match replica_lag(partition, broker) {
        Some(records) => format!("broker {broker} is {} behind", thousands(records)),
        None if partition.logs.iter().any(|log| log.broker == broker) => {
            format!("the replica of broker {broker} is unavailable")
        }
        None => format!("broker {broker} does not answer"),
    }
}
