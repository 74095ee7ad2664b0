//! Messages that read the records of one key, and look up record ids.

use std::num::NonZeroU32;

use bytes::Bytes;
use quire_engine::controller::image::Topic;
use quire_handlers::caller::Caller;
use quire_handlers::keys::{self, KeyQuery};
use quire_handlers::{key_layouts, record_ids};
use quire_protocol::batch::{Header, RecordView};
use quire_protocol::key_hash::KeyHashes;
use quire_protocol::rpc::control::{
    FindIdsRequest, FindIdsResponse, FoundId, KeyRecord, PrepareKeysRequest, PrepareKeysResponse,
    ReadKeyRequest, ReadKeyResponse, RecordHeader, TopicKeys,
};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use quire_shard::error::RequestError;

use super::values::decode_topic_id;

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

pub(super) async fn find_ids(
    caller: &Caller,
    request: FindIdsRequest,
) -> Result<FindIdsResponse, RequestError> {
    let partition = TopicPartition {
        topic: decode_topic_id(&request.topic_id)?,
        partition: PartitionIndex(request.partition),
    };
    let ids = request.ids.into_iter().map(Bytes::from).collect();
    let offsets = record_ids::find(caller, partition, LeaderEpoch(request.leader_epoch), ids).await?;

    let encode = |(index, offset): (u32, Option<Offset>)| Some(FoundId { index, offset: offset?.0 });
    Ok(FindIdsResponse { found: (0..).zip(offsets).filter_map(encode).collect() })
}

pub(super) async fn prepare(
    caller: &Caller,
    request: PrepareKeysRequest,
) -> Result<PrepareKeysResponse, RequestError> {
    let topic = match KeyHashes::from_bits(request.hash).only() {
        Some(hash) => key_layouts::name_hash(caller, &request.topic, hash, request.is_default).await?,
        None => key_layouts::wait_for_layout(caller, &request.topic).await?,
    };
    let (topic_id, partitions) = (topic.id.as_bytes().to_vec(), topic.partitions.len() as u32);
    Ok(PrepareKeysResponse { topic_id, partitions, keys: Some(encode_topic_keys(&topic)) })
}

pub(super) fn encode_topic_keys(topic: &Topic) -> TopicKeys {
    let layout = topic.key_layout();
    TopicKeys {
        hashes: layout.map(|layout| layout.hashes.bits()),
        has_keys: layout.is_some_and(|layout| layout.has_keys),
        earlier_counts: layout.map(|layout| layout.earlier_counts.to_vec()).unwrap_or_default(),
        configured: topic.configured_key_hash().map_or(0, |hash| KeyHashes::from(hash).bits()),
    }
}
