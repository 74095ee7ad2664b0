//! Deleting a topic's records before an offset, because somebody asks for it. The leader's log start moves, and its followers'
//! with it, as with retention.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quire_engine::controller::image::Operation;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, limits};
use tokio::time::timeout;

use super::caller::Caller;
use super::{access, offsets, topics};
use crate::error::RequestError;
use crate::shard::PartitionHandle;

/// Which records to delete.
pub(crate) struct Trim {
    pub(crate) topic: TopicId,
    pub(crate) before: Vec<(PartitionIndex, Before)>,
    pub(crate) validate_only: bool,
}

/// The first record to keep.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Before {
    Offset(Offset),
    HighWatermark,
}

/// Answers each partition asked for, once its records are gone from this broker; one that fails does not fail the others. With
/// `validate_only` nothing is deleted, and the answer is where each log would start.
///
/// # Errors
/// If there is no such topic, the client may not manage it, or it is the brokers' own.
pub(crate) async fn trim(
    caller: &Caller,
    request: Trim,
) -> Result<Vec<Result<Offset, RequestError>>, RequestError> {
    let topic = request.topic;
    let image = caller.context.metadata.image();
    let Some(known) = image.topic(topic) else {
        return Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {topic}")));
    };
    access::authorize(caller, Operation::Manage, &known.name)?;
    topics::check_own(&known.name, "cannot be trimmed: committed offsets would be lost")?;
    check_named_once(&request.before)?;
    if !request.validate_only {
        let partitions = request.before.len();
        tracing::info!(topic = %known.name, partitions, principal = caller.principal, "deleting records on request");
    }
    let mut found = Vec::with_capacity(request.before.len());
    // One after another, because each may read a batch from disk. The logs then delete at the same time.
    for (partition, before) in request.before {
        let id = TopicPartition { topic, partition };
        found.push(find_start(caller, id, before).await);
    }
    let trimmed = found.into_iter().map(async |found| match found {
        Ok((_, to)) if request.validate_only => Ok(to),
        Ok((handle, to)) => delete_before(&handle, to).await,
        Err(error) => Err(error),
    });
    Ok(join_all(trimmed).await)
}

fn check_named_once(partitions: &[(PartitionIndex, Before)]) -> Result<(), RequestError> {
    let mut named = BTreeSet::new();
    match partitions.iter().find(|(partition, _)| !named.insert(partition)) {
        Some((partition, _)) => {
            let message = format!("partition {partition} is named twice");
            Err(RequestError::new(ErrorCode::InvalidRequest, message))
        }
        None => Ok(()),
    }
}

/// The partition, and where its log is to start.
async fn find_start(
    caller: &Caller,
    id: TopicPartition,
    before: Before,
) -> Result<(PartitionHandle, Offset), RequestError> {
    let partition = caller.context.partitions.find(id)?;
    offsets::end_is_known(&partition)?;
    if !partition.config().cleanup.deletes() {
        let message = "the topic is compacted: its old records are the last ones of their keys";
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }
    let reader = partition.reader();
    let before = match before {
        Before::Offset(offset) => offset,
        Before::HighWatermark => reader.high_watermark(),
    };
    if before > reader.high_watermark() {
        return Err(RequestError::out_of_range(before, reader.log_start(), reader.high_watermark()));
    }
    let to = batch_start(caller, &partition, before).await?;
    Ok((partition, to))
}

/// Gives the log start then.
async fn delete_before(partition: &PartitionHandle, to: Offset) -> Result<Offset, RequestError> {
    timeout(limits::MESSAGE_TIME_MAX / 2, partition.trim(to)).await.unwrap_or_else(|_| {
        let message = "the records are not deleted yet: the log is busy, or its disk does not answer";
        Err(RequestError::new(ErrorCode::TimedOut, message))
    })
}

/// Where the batch begins that holds this offset: a log starts with a whole batch, or it could not be copied to a new replica.
async fn batch_start(
    caller: &Caller,
    partition: &PartitionHandle,
    offset: Offset,
) -> Result<Offset, RequestError> {
    let reader = partition.reader();
    let (log_start, high_watermark) = (reader.log_start(), reader.high_watermark());
    if offset <= log_start || offset >= high_watermark {
        return Ok(offset.max(log_start).min(high_watermark));
    }
    let frame = offsets::frame_at(caller, partition, offset).await?;
    // Behind a gap that compaction left, the next batch is beyond the offset.
    Ok(frame.map_or(offset, |frame| frame.base_offset.min(offset)).max(log_start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_named_once() {
        let named = |partitions: &[u32]| {
            let asked: Vec<_> = partitions
                .iter()
                .map(|partition| (PartitionIndex(*partition), Before::HighWatermark))
                .collect();
            check_named_once(&asked).is_ok()
        };
        assert!(named(&[]) && named(&[2, 0, 1]) && !named(&[2, 0, 2]));
    }
}
