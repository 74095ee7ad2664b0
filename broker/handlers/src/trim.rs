//! Deletes records before an offset. As with retention, the log start moves on the leader, then on followers.
//!
//! In an archived topic, the controller first commits the start in the archive's head. That needs no bucket.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller;
use quire_host::metadata_log::ProposeError;
use quire_peers::replication::log_starts::wait_for_log_starts;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, limits};
use quire_services::audit::Event;
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use tokio::time::{Instant, timeout};

use super::access::{self, Operation};
use super::audit::{self, PendingChange};
use super::caller::Caller;
use super::internal_topics::{self, TopicChange};
use super::{leadership, mirrors, offsets};

/// The longest wait for the leader's log, and again for the followers.
const WAIT_TIME_MAX: Duration = Duration::from_secs(limits::MESSAGE_TIME_MAX.as_secs() / 2);

/// Which records to delete.
pub struct TrimRequest {
    pub topic: TopicId,
    pub before: Vec<(PartitionIndex, TrimPoint)>,
    pub validate_only: bool,
    /// How long to wait until the in-sync followers have deleted the records too; `None` does not wait.
    pub follower_timeout: Option<Duration>,
}

/// The first record to keep.
#[derive(Debug, Clone, Copy)]
pub enum TrimPoint {
    Offset(Offset),
    HighWatermark,
}

/// Returns the new log starts after the deletion; partitions fail independently. With `validate_only`
/// nothing is deleted. Fails if the topic is unknown or internal, or the caller may not delete it.
pub async fn trim(caller: &Caller, request: TrimRequest) -> Result<Vec<Result<Offset, RequestError>>> {
    let topic = request.topic;
    let image = caller.image();
    let Some(known) = image.topic(topic) else {
        return Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {topic}")));
    };
    access::authorize_by_id(caller, &image, Operation::Delete, known)?;
    internal_topics::check(caller, &known.name, TopicChange::Trim)?;
    mirrors::check_writable(known)?;
    known.check_trim().map_err(ProposeError::Refused)?;
    reject_duplicates(&request.before)?;
    if !request.validate_only {
        let partitions = request.before.len();
        tracing::info!(topic = %known.name, partitions, principal = caller.principal, "deleting records on request");
    }
    let mut found = Vec::with_capacity(request.before.len());
    let arrived_at = Instant::now();
    for (partition, before) in &request.before {
        let id = TopicPartition { topic, partition: *partition };
        // Only native requests wait for the lease. Kafka's clients, which set a follower timeout, retry instead.
        if request.follower_timeout.is_none() {
            leadership::wait_for_lease(caller, id, arrived_at).await;
        }
        found.push(find_new_log_start(caller, id, *before));
    }
    // The offsets are resolved first, so that records which arrive during the wait stay.
    let deletes_records = found.iter().flatten().any(|(partition, to)| *to > partition.log_start());
    if deletes_records && !request.validate_only && image.is_archived(known) {
        let time = request.follower_timeout.map_or(WAIT_TIME_MAX, |time| time / 2);
        caller.context.features.archive.wait_for_point(time).await;
        for found in &mut found {
            if let Ok((partition, to)) = found {
                *found = find_new_log_start(caller, partition.id(), TrimPoint::Offset(*to));
            }
        }
    }
    let trimmed = found.into_iter().map(async |found| match found {
        Ok((_, to)) if request.validate_only => Ok(to),
        Ok((handle, to)) => {
            let change = PendingChange::begin(caller, || {
                let event = Event::change("topic.trim").on(&known.name);
                event.with_detail("partition", handle.id().partition.0).with_detail("before", to.0)
            });
            change.finish(delete_before(caller, &handle, to).await)
        }
        Err(error) => Err(error),
    });
    let mut starts = join_all(trimmed).await;
    if let Some(time) = request.follower_timeout {
        wait_for_followers(caller, &request, &mut starts, time.min(WAIT_TIME_MAX)).await;
    }
    Ok(starts)
}

/// Fails the partitions in which an in-sync follower still has the records after `time`: they would return if it became the leader.
async fn wait_for_followers(
    caller: &Caller,
    request: &TrimRequest,
    starts: &mut [Result<Offset>],
    time: Duration,
) {
    let partitions = || request.before.iter().map(|(partition, _)| *partition);
    let trimmed = partitions()
        .zip(starts.iter())
        .filter_map(|(partition, start)| Some((partition, *start.as_ref().ok()?)));
    let trimmed = Vec::from_iter(trimmed);
    let deadline = Instant::now() + time;
    let peers = &caller.context.cluster.peers;
    let metadata = &*caller.context.metadata;
    let late = wait_for_log_starts(peers, metadata, request.topic, &trimmed, deadline).await;
    for (_, start) in partitions().zip(starts).filter(|(partition, _)| late.contains(partition)) {
        let message = "the leader has deleted the records, but an in-sync follower has not yet";
        *start = Err(RequestError::new(ErrorCode::TimedOut, message));
    }
}

fn reject_duplicates(partitions: &[(PartitionIndex, TrimPoint)]) -> Result<()> {
    let mut named = BTreeSet::new();
    match partitions.iter().find(|(partition, _)| !named.insert(partition)) {
        Some((partition, _)) => {
            let message = format!("partition {partition} is named twice");
            Err(RequestError::new(ErrorCode::InvalidRequest, message))
        }
        None => Ok(()),
    }
}

fn find_new_log_start(
    caller: &Caller,
    id: TopicPartition,
    before: TrimPoint,
) -> Result<(PartitionHandle, Offset)> {
    let partition = caller.context.partitions.leader_replica(id)?;
    offsets::check_end_current(caller, &partition)?;
    leadership::check_not_cut_off(caller, &partition)?;
    if !partition.config().cleanup.deletes() {
        let message = "the topic is compacted: its old records are the last ones of their keys";
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }
    let reader = partition.reader();
    let before = match before {
        TrimPoint::Offset(offset) => offset,
        TrimPoint::HighWatermark => reader.high_watermark(),
    };
    if before > reader.high_watermark() {
        return Err(RequestError::out_of_range(before, partition.log_start(), reader.high_watermark()));
    }
    // The records of a transaction stay until its marker is committed.
    let to = before.min(reader.last_stable_offset()).max(partition.log_start());
    Ok((partition, to))
}

/// Returns the resulting log start.
async fn delete_before(caller: &Caller, partition: &PartitionHandle, to: Offset) -> Result<Offset> {
    let image = caller.image();
    let id = partition.id();
    let role = partition.role();
    if role.is_leading && image.topic(id.topic).is_some_and(|topic| image.is_archived(topic)) {
        let request = controller::Request::TrimArchive { partition: id, leader_epoch: role.leader_epoch, to };
        audit::propose(caller, request).await?;
    }
    timeout(WAIT_TIME_MAX, partition.trim(to)).await.unwrap_or_else(|_| {
        let message = "the records are not deleted yet: the log is busy, or its disk does not answer";
        Err(RequestError::new(ErrorCode::TimedOut, message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_partitions_are_rejected() {
        let named = |partitions: &[u32]| {
            let request: Vec<_> = partitions
                .iter()
                .map(|partition| (PartitionIndex(*partition), TrimPoint::HighWatermark))
                .collect();
            reject_duplicates(&request).is_ok()
        };
        assert!(named(&[]) && named(&[2, 0, 1]) && !named(&[2, 0, 2]));
    }
}
