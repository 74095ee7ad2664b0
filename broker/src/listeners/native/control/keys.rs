//! Messages that read the records of one key.

use std::num::NonZeroU32;

use quire_protocol::batch::{Header, RecordView};
use quire_protocol::rpc::control::{KeyRecord, ReadKeyRequest, ReadKeyResponse, RecordHeader};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use quire_shard::error::RequestError;

use super::values::decode_topic_id;
use crate::handlers::caller::Caller;
use crate::handlers::keys::{self, KeyQuery};

pub(super) async fn read(caller: &Caller, request: ReadKeyRequest) -> Result<ReadKeyResponse, RequestError> {
    let query = KeyQuery {
        partition: TopicPartition {
            topic: decode_topic_id(&request.topic_id)?,
            partition: PartitionIndex(request.partition),
        },
        leader_epoch: LeaderEpoch(request.leader_epoch),
        partition_count: NonZeroU32::new(request.partition_count),
        key: request.key,
        from: request.from.map(Offset),
    };
    let page = keys::read_key(caller, query).await?;
    Ok(ReadKeyResponse {
        records: page.records.into_iter().map(encode_record).collect(),
        large_record: page.large_record.map(|offset| offset.0),
        next: page.next.map(|offset| offset.0),
    })
}

fn encode_record(record: RecordView) -> KeyRecord {
    let encode_header =
        |header: Header| RecordHeader { name: header.key, value: header.value.map(Vec::from) };
    KeyRecord {
        offset: record.offset.0,
        timestamp: record.timestamp.0,
        value: record.value.map(Vec::from),
        headers: record.headers.into_iter().map(encode_header).collect(),
    }
}
