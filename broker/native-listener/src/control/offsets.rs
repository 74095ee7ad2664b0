//! Messages about positions in partitions.

use quire_handlers::caller::Caller;
use quire_handlers::offsets::{FoundTimes, ListedOffset, OffsetFinder, OffsetSpec, look_up_all};
use quire_handlers::trim::{self, TrimRequest};
use quire_protocol::key_hash::KeyHash;
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::rpc::control::position::At;
use quire_protocol::rpc::control::{
    KeyHashCounts, ListOffsetsRequest, ListOffsetsResponse, PartitionOffset, PartitionTransaction,
    TrimTopicRequest, TrimTopicResponse, TrimmedPartition,
};
use quire_protocol::transaction::{IsolationLevel, OpenTransaction};
use quire_protocol::{Offset, PartitionIndex, TimeRange, Timestamp, limits};
use quire_shard::error::{RequestError, Result};

use super::values::decode_topic_id;

/// Looks up offsets in several partitions; a partition that fails does not fail the others.
pub(super) async fn list(caller: &Caller, request: ListOffsetsRequest) -> Result<ListOffsetsResponse> {
    let finder = OffsetFinder::open(caller, decode_topic_id(&request.topic_id)?)?;
    let isolation =
        if request.read_committed { IsolationLevel::ReadCommitted } else { IsolationLevel::ReadUncommitted };
    let finder = &finder;
    let with_ages = request.with_ages;
    let partitions = look_up_all(request.partitions, |wanted| async move {
        let index = PartitionIndex(wanted.partition);
        let position = wanted.position.unwrap_or_default();
        let at = position.at.map(decode_position);
        let ListedOffset { mut found, log_start, last_stable_offset, high_watermark } = match at {
            Some(at) => finder.find(index, at, isolation).await,
            None => RequestError::invalid("a position is missing").into(),
        };
        let mut times = FoundTimes::default();
        if let (Some(range), Some(at), Ok(first)) = (position.times, at, &found) {
            let range = TimeRange { from: range.from.map(Timestamp), until: range.until.map(Timestamp) };
            // Boxed, because a request has thousands of these futures, and most lookups are of a position only.
            match Box::pin(finder.find_times(index, range, at, *first, isolation)).await {
                Ok(found) => times = found,
                Err(error) => found = Err(error),
            }
        }
        let age_ms = match at {
            // A deleted record gets the age of the oldest remaining one.
            Some(OffsetSpec::Offset(offset)) if with_ages => {
                finder.age_ms(index, offset.max(log_start)).await
            }
            _ => None,
        };
        let open = if with_ages { finder.open_transactions(index) } else { Vec::new() };
        let open = open.into_iter().take(limits::LISTED_OPEN_TRANSACTIONS_MAX);
        PartitionOffset {
            partition: index.0,
            offset: found.as_ref().map_or(0, |found| found.offset.0),
            timestamp: found.as_ref().map_or(Timestamp::NONE, |found| found.timestamp).0,
            log_start_offset: log_start.0,
            high_watermark: high_watermark.0,
            last_stable_offset: (last_stable_offset < high_watermark).then_some(last_stable_offset.0),
            open_transactions: open.map(encode_transaction).collect(),
            age_ms,
            times_end: times.end.map(|end| end.0),
            has_deleted_times: times.has_deleted,
            key_hashes: position
                .with_key_hashes
                .then(|| finder.key_layout().as_ref().map(encode_key_counts))
                .flatten(),
            error: found.err().map(Into::into),
        }
    });
    let partitions = partitions.await;
    let may_be_outdated = partitions
        .iter()
        .any(|found| found.error.is_none() && finder.may_be_outdated(PartitionIndex(found.partition)));
    Ok(ListOffsetsResponse { partitions, may_be_outdated })
}

pub(super) async fn trim_topic(caller: &Caller, request: TrimTopicRequest) -> Result<TrimTopicResponse> {
    let before = request
        .partitions
        .iter()
        .map(|request| (PartitionIndex(request.partition), trim::TrimPoint::Offset(Offset(request.before))));
    let wanted = TrimRequest {
        topic: decode_topic_id(&request.topic_id)?,
        before: before.collect(),
        validate_only: request.validate_only,
        // The client asks the followers itself.
        follower_timeout: None,
    };
    let starts = trim::trim(caller, wanted).await?;
    let partitions = request
        .partitions
        .iter()
        .zip(starts)
        .map(|(request, start)| encode_trim_result(request.partition, start));
    Ok(TrimTopicResponse { partitions: partitions.collect() })
}

fn decode_position(at: At) -> OffsetSpec {
    match at {
        At::Beginning(_) => OffsetSpec::Beginning,
        At::End(_) => OffsetSpec::End,
        At::Offset(offset) => OffsetSpec::Offset(Offset(offset)),
        At::BeforeEnd(records) => OffsetSpec::BeforeEnd(records),
        At::Timestamp(timestamp) => OffsetSpec::Timestamp(Timestamp(timestamp)),
    }
}

fn encode_transaction((open, age_ms): (OpenTransaction, u64)) -> PartitionTransaction {
    PartitionTransaction {
        producer_id: open.producer.id.0,
        producer_epoch: open.producer.epoch.0.into(),
        first_offset: open.first_offset.0,
        age_ms,
    }
}

fn encode_trim_result(partition: u32, start: Result<Offset>) -> TrimmedPartition {
    match start {
        Ok(start) => TrimmedPartition { partition, log_start_offset: start.0, error: None },
        Err(error) => TrimmedPartition { partition, log_start_offset: 0, error: Some(error.into()) },
    }
}

/// Clients of 0.2.0 expect counts of a sample. These counts make them follow the layout.
fn encode_key_counts(layout: &KeyLayout) -> KeyHashCounts {
    const ENOUGH_KEYS: u32 = 64;
    let keys = if layout.has_keys { ENOUGH_KEYS } else { 0 };
    let fitting_after_growth = KeyHash::ALL.map(|hash| if layout.hashes.contains(hash) { keys } else { 0 });
    let fitting = if layout.earlier_counts.is_empty() { fitting_after_growth } else { [0; 3] };
    KeyHashCounts { keys, fitting: fitting.into(), fitting_after_growth: fitting_after_growth.into() }
}
