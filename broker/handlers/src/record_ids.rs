//! Looks up record ids, and checks that a topic can recognize the id of a record that is sent again.

use std::sync::Arc;

use bytes::Bytes;
use quire_engine::controller::image::keys::TopicKeys;
use quire_protocol::batch::BatchHeader;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition, command, limits, sentence};
use quire_shard::PartitionHandle;
use quire_shard::error::RequestError;

use super::access::{self, Operation};
use super::authorized::WritablePartition;
use super::caller::Caller;
use super::id_races::OpenAttempt;
use super::{keys, leadership};

/// A stream for a batch whose ids must be new. Its client searches the other partitions while the stream is open.
pub(super) struct IdStream<'a> {
    caller: &'a Caller,
    partition: TopicPartition,
    /// The facts about the topic's keys when the stream was opened.
    keys: Option<Arc<TopicKeys>>,
    attempt: OpenAttempt<'a>,
}

impl<'a> IdStream<'a> {
    /// Call it before the check of the client's placement, so that a change after that check is noticed.
    pub(super) fn open(caller: &'a Caller, partition: TopicPartition) -> IdStream<'a> {
        let attempt = caller.context.features.id_races.open(partition);
        IdStream { caller, partition, keys: keys_of(caller, partition), attempt }
    }

    /// Returns the token that the batch must hold until it is written. Fails with a retriable error if a concurrent sender of one of its
    /// ids could miss the batch.
    ///
    /// A later sender searches the partitions that the topic's layout allows. The layout must therefore have covered the batch since the
    /// stream was opened.
    pub(super) async fn admit(
        self,
        header: BatchHeader,
        batch: &[u8],
        has_changed_layout: bool,
    ) -> Result<Arc<()>, RequestError> {
        let token = self.attempt.admit(header, batch).await?;
        // Checked last: a search that follows a later change waits for the token.
        if has_changed_layout || keys_of(self.caller, self.partition) != self.keys {
            let message =
                "the partitioners that fit the topic's keys have changed since the client looked for the ids";
            return Err(RequestError::new(ErrorCode::NotLeader, message));
        }
        Ok(token)
    }
}

fn keys_of(caller: &Caller, partition: TopicPartition) -> Option<Arc<TopicKeys>> {
    caller.image().topic(partition.topic)?.keys.clone()
}

/// Returns for each id the offset of its first record. The permission to produce suffices, because a conflict reveals the same offsets.
pub async fn find(
    caller: &Caller,
    partition: TopicPartition,
    client_epoch: LeaderEpoch,
    ids: Vec<Bytes>,
) -> Result<Vec<Option<Offset>>, RequestError> {
    access::check_partition(caller, Operation::Write, partition)?;
    let (count_max, bytes_max) = (limits::NEW_IDS_RECORDS_MAX, limits::LOOKUP_KEY_BYTES_MAX);
    if ids.len() > count_max || ids.iter().any(|id| !(1..=bytes_max).contains(&id.len())) {
        return Err(RequestError::invalid(format!(
            "a lookup takes at most {count_max} ids of 1 to {bytes_max} bytes"
        )));
    }
    let handle = caller.context.partitions.leader_replica(partition)?;
    check_topic_keeps_ids(caller, &handle)?;
    leadership::wait_for_planned_changes(caller, &handle).await?;
    caller.context.features.id_races.settle(partition, &ids).await?;

    // The search includes uncommitted records, because the attempt whose response was lost may still be committed.
    let partition = WritablePartition::new(caller, handle);
    let look_up = move |handle: &PartitionHandle| handle.reader().first_offsets_of_ids(&ids, Offset::MAX);
    let offsets = partition.run_lookup(client_epoch, look_up).await?;

    let high_watermark = partition.handle.reader().high_watermark();
    if offsets.iter().flatten().any(|offset| *offset >= high_watermark) {
        return Err(RequestError::unavailable("a record with one of the ids is not committed yet"));
    }
    // A deposed leader may have replaced the records since the lookup.
    partition.check_current_leader(client_epoch)?;
    Ok(offsets)
}

/// Fails without a key index, or if compaction may remove a record at once. A repeat would then replace its key's newer value.
pub(super) fn check_topic_keeps_ids(
    caller: &Caller,
    partition: &PartitionHandle,
) -> Result<(), RequestError> {
    keys::check_index_enabled(caller, partition)?;
    match caller.image().topic(partition.id().topic) {
        Some(topic) if topic.config.cleanup.compacts() && topic.config.compaction_lag_min.is_zero() => {
            let name = &topic.name;
            let message = sentence!(
                "compaction can remove a record of \"{name}\" and its id at once; to keep them for a day: {}",
                command!("topic alter {} --config min.compaction.lag.ms=86400000", name)
            );
            Err(RequestError::new(ErrorCode::InvalidConfig, message))
        }
        _ => Ok(()),
    }
}
