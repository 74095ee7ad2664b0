//! Encodes the response to a share fetch.

use std::collections::BTreeMap;

use bytes::Bytes;
use quire_handlers::caller::Caller;
use quire_handlers::share::{Fetched, FetchedPartition, ShareSession};
use quire_protocol::batch::BatchHeader;
use quire_protocol::rpc::control::{AcquiredRecords, ShareFetchPartition, ShareFetchResponse, ShareSettings};
use quire_protocol::{ErrorCode, TopicPartition, limits};
use quire_shard::error::RequestError;

/// The most bytes of batches that a client keeps for one session.
const KEPT_BYTES_MAX: usize = limits::BATCH_BYTES_MAX;

/// The batches that the client keeps, by partition. A member with few workers takes a large batch in many fetches, and receives it once.
#[derive(Default)]
pub(super) struct KeptBatches {
    /// A header includes the offsets and the checksum, so it differs after a compaction or a truncation.
    batches: BTreeMap<TopicPartition, BatchHeader>,
    bytes: usize,
    /// Whether the next response must make the client drop its batches.
    is_cleared: bool,
}

/// Returns the response, and the batches that follow it.
pub(super) fn encode_response(
    caller: &Caller,
    group: &str,
    partitions: Vec<FetchedPartition>,
    kept: &mut KeptBatches,
) -> (ShareFetchResponse, Vec<Bytes>) {
    let mut response = ShareFetchResponse {
        settings: Some(encode_settings(caller, group)),
        drops_kept_batches: std::mem::take(&mut kept.is_cleared),
        ..ShareFetchResponse::default()
    };
    let mut sent = Vec::new();
    for FetchedPartition { id, error, batches, acquired, leader_epoch } in partitions {
        let mut encoded = ShareFetchPartition {
            topic_id: id.topic.as_bytes().to_vec(),
            partition: id.partition.0,
            leader_epoch: leader_epoch.0,
            error: error.map(|error| error.into_request_error(caller, id).into()),
            ..ShareFetchPartition::default()
        };
        if let (Some(first), Some(last), Some(last_range)) =
            (batches.first(), batches.last(), acquired.last())
        {
            encoded.starts_with_kept_batch =
                kept.take(id).is_some_and(|kept| Some(kept) == BatchHeader::parse(first).ok());
            let with_more_records =
                BatchHeader::parse(last).ok().filter(|batch| batch.last_offset() >= last_range.end);
            encoded.keeps_last_batch = with_more_records.is_some_and(|batch| kept.try_insert(id, batch));
        }

        let new_batches = &batches[usize::from(encoded.starts_with_kept_batch)..];
        encoded.batch_lengths = new_batches.iter().map(|batch| batch.len() as u32).collect();
        sent.extend_from_slice(new_batches);
        for range in acquired {
            let (deliveries, lost) = (range.deliveries.into(), range.lost.into());
            encoded.acquired.push(AcquiredRecords {
                first: range.first.0,
                end: range.end.0,
                deliveries,
                lost,
            });
        }
        response.partitions.push(encoded);
    }
    (response, sent)
}

pub(super) fn encode_settings(caller: &Caller, group: &str) -> ShareSettings {
    let config = caller.image().group_config(group).share;
    ShareSettings {
        lock_duration_ms: config.lock_duration.as_millis() as u32,
        delivery_limit: config.delivery_limit.into(),
        can_renew: config.can_renew,
        has_dead_letter_topic: config.dead_letter_topic.is_some(),
    }
}

/// Returns a fetch that sends the member to other brokers, if this broker is cut off and may have lost partitions of the session.
pub(super) fn cut_off_errors(caller: &Caller, session: &ShareSession) -> Option<Fetched<'static>> {
    let mut fetched = Fetched::default();
    for id in session.cut_off_partitions(caller) {
        let message = format!("broker {} is cut off from the cluster", caller.context.identity.broker);
        let error = Some(RequestError::new(ErrorCode::NotLeader, message).into());
        fetched.partitions.push(FetchedPartition { error, ..FetchedPartition::empty(id) });
    }
    (!fetched.partitions.is_empty()).then_some(fetched)
}

impl KeptBatches {
    pub(super) fn clear(&mut self) {
        *self = KeptBatches { is_cleared: true, ..KeptBatches::default() };
    }

    fn take(&mut self, id: TopicPartition) -> Option<BatchHeader> {
        self.batches.remove(&id).inspect(|batch| self.bytes -= batch.len)
    }

    /// Returns `false` if the client has no room for the batch.
    fn try_insert(&mut self, id: TopicPartition, batch: BatchHeader) -> bool {
        if self.bytes + batch.len > KEPT_BYTES_MAX {
            return false;
        }
        self.bytes += batch.len;
        let replaced = self.batches.insert(id, batch);
        assert!(replaced.is_none(), "a partition's batch is taken before the next is kept");
        true
    }
}
