//! Messages about dead letters and retries.

use bytes::Bytes;
use quire_handlers::caller::Caller;
use quire_handlers::dead_letters::{self, PoolFailures};
use quire_protocol::batch::{Header, Record};
use quire_protocol::dead_letter::ERROR_BYTES_MAX;
use quire_protocol::quota::QuotaKind;
use quire_protocol::rpc::control;
use quire_protocol::{Offset, PartitionIndex, Timestamp};
use quire_services::share::letter_batch::{FailedRecord, Original, Provenance};
use quire_shard::error::Result;

use crate::session::Session;

pub(super) async fn write(
    session: &Session,
    request: control::WriteDeadLettersRequest,
) -> Result<control::WriteDeadLettersResponse> {
    // The client chooses the bytes, as a producer does.
    let bytes = prost::Message::encoded_len(&request);
    session.create_throttle(QuotaKind::ProduceBytes).wait_for_turn(bytes).await;

    let failures = PoolFailures {
        group: request.group,
        letter_topic: Some(request.dead_letter_topic).filter(|name| !name.is_empty()),
        topic: request.topic,
        partition: PartitionIndex(request.partition),
        records: request.records.into_iter().map(decode_record).collect(),
    };
    let (topic, written) = dead_letters::write(&session.caller, failures).await?;
    Ok(control::WriteDeadLettersResponse { dead_letter_topic: topic.to_string(), written: written as u32 })
}

pub(super) async fn prepare_retries(
    caller: &Caller,
    request: control::PrepareRetriesRequest,
) -> Result<control::PrepareRetriesResponse> {
    dead_letters::prepare_retries(caller, request.group, request.origins, request.validate_only).await?;
    Ok(control::PrepareRetriesResponse {})
}

fn decode_record(failed: control::FailedRecord) -> FailedRecord {
    let decode_header =
        |header: control::RecordHeader| Header { key: header.name, value: header.value.map(Bytes::from) };
    let record = Record {
        key: failed.key.map(Bytes::from),
        value: failed.value.map(Bytes::from),
        timestamp: Some(Timestamp(failed.timestamp)),
        headers: failed.headers.into_iter().map(decode_header).collect(),
    };
    FailedRecord {
        offset: Offset(failed.offset),
        deliveries: failed.attempts,
        cause: failed.error[..failed.error.floor_char_boundary(ERROR_BYTES_MAX)].into(),
        original: Some(Original { record, is_whole: !failed.is_too_large, provenance: Provenance::Pool }),
    }
}
