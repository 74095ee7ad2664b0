//! Deletes records before an offset. As with retention, the log start moves on the leader, then on followers.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, limits};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::internal_topics::{self, TopicChange};
use super::offsets;
use crate::audit::Event;
use crate::error::{RequestError, Result};
use crate::shard::PartitionHandle;

/// Which records to delete.
pub(crate) struct TrimRequest {
    pub(crate) topic: TopicId,
    pub(crate) before: Vec<(PartitionIndex, TrimPoint)>,
    pub(crate) validate_only: bool,
}

/// The first record to keep.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TrimPoint {
    Offset(Offset),
    HighWatermark,
}

/// Returns the new log starts after the local deletion; partitions fail independently. With `validate_only`
/// nothing is deleted. Fails if the topic is unknown or internal, or the caller may not delete it.
pub(crate) async fn trim(caller: &Caller, request: TrimRequest) -> Result<Vec<Result<Offset, RequestError>>> {
    let topic = request.topic;
    let image = caller.image();
    let Some(known) = image.topic(topic) else {
        return Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {topic}")));
    };
    access::authorize(caller, Operation::Delete, Resource::Topic(&known.name))?;
    internal_topics::check(caller, &known.name, TopicChange::Trim)?;
    reject_duplicates(&request.before)?;
    if !request.validate_only {
        let partitions = request.before.len();
        tracing::info!(topic = %known.name, partitions, principal = caller.principal, "deleting records on request");
    }
    let mut found = Vec::with_capacity(request.before.len());
    // Sequential, because each lookup may read a batch from disk. The deletions then run concurrently.
    for (partition, before) in request.before {
        let id = TopicPartition { topic, partition };
        found.push(find_new_log_start(caller, id, before).await);
    }
    let trimmed = found.into_iter().map(async |found| match found {
        Ok((_, to)) if request.validate_only => Ok(to),
        Ok((handle, to)) => {
            let change = PendingChange::begin(caller, || {
                let event = Event::change("topic.trim").on(&known.name);
                event.detail("partition", handle.id().partition.0).detail("before", to.0)
            });
            change.finish(delete_before(&handle, to).await)
        }
        Err(error) => Err(error),
    });
    Ok(join_all(trimmed).await)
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

async fn find_new_log_start(
    caller: &Caller,
    id: TopicPartition,
    before: TrimPoint,
) -> Result<(PartitionHandle, Offset)> {
    let partition = caller.context.partitions.leader_replica(id)?;
    offsets::check_end_known(&partition)?;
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
        return Err(RequestError::out_of_range(before, reader.log_start(), reader.high_watermark()));
    }
    // The records of a transaction stay until its marker is committed.
    let to = batch_start(caller, &partition, before.min(reader.last_stable_offset())).await?;
    Ok((partition, to))
}

/// Returns the resulting log start.
async fn delete_before(partition: &PartitionHandle, to: Offset) -> Result<Offset> {
    timeout(limits::MESSAGE_TIME_MAX / 2, partition.trim(to)).await.unwrap_or_else(|_| {
        let message = "the records are not deleted yet: the log is busy, or its disk does not answer";
        Err(RequestError::new(ErrorCode::TimedOut, message))
    })
}

/// Returns the base offset of `offset`'s batch. A new replica cannot copy a log that starts inside a batch.
async fn batch_start(caller: &Caller, partition: &PartitionHandle, offset: Offset) -> Result<Offset> {
    let reader = partition.reader();
    let (log_start, high_watermark) = (reader.log_start(), reader.high_watermark());
    if offset <= log_start || offset >= high_watermark {
        return Ok(offset.max(log_start).min(high_watermark));
    }
    let frame = offsets::frame_header_at(caller, partition, offset).await?;
    // If compaction left a gap, the next batch starts after the offset.
    Ok(frame.map_or(offset, |frame| frame.base_offset.min(offset)).max(log_start))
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
