//! The versions of OffsetCommit, OffsetFetch and TxnOffsetCommit that name topics by id, as far as `kafka-protocol` lacks them.
//!
//! Their partitions are those of the version before. Each request has passed its schema check.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetFetchRequest, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::{Decodable, StrBytes};
use quire_kafka::schema::{put_varint, tags_len};
use uuid::Uuid;

/// The first version of OffsetCommit and OffsetFetch with topic ids.
pub(super) const TOPIC_ID_VERSION: i16 = 10;
/// The first version of TxnOffsetCommit with topic ids.
pub(super) const TXN_TOPIC_ID_VERSION: i16 = 6;

pub(super) fn decode_commit(body: Bytes) -> Option<OffsetCommitRequest> {
    let topic = |fields: &mut FlexibleFields| {
        let topic = OffsetCommitRequestTopic::default()
            .with_topic_id(fields.read_uuid()?)
            .with_partitions(fields.read_structures(TOPIC_ID_VERSION - 1)?);
        fields.end(topic)
    };
    let mut fields = FlexibleFields(body);
    let request = OffsetCommitRequest::default()
        .with_group_id(fields.read_text()??.into())
        .with_generation_id_or_member_epoch(fields.read_int32()?)
        .with_member_id(fields.read_text()??)
        .with_group_instance_id(fields.read_text()?)
        .with_topics(fields.read_list(topic)??);
    fields.end_request(request)
}

pub(super) fn decode_fetch(body: Bytes) -> Option<OffsetFetchRequest> {
    let topic = |fields: &mut FlexibleFields| {
        let topic = OffsetFetchRequestTopics::default()
            .with_topic_id(fields.read_uuid()?)
            .with_partition_indexes(fields.read_list(FlexibleFields::read_int32)??);
        fields.end(topic)
    };
    let group = |fields: &mut FlexibleFields| {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(fields.read_text()??.into())
            .with_member_id(fields.read_text()?)
            .with_member_epoch(fields.read_int32()?)
            .with_topics(fields.read_list(topic)?);
        fields.end(group)
    };
    let mut fields = FlexibleFields(body);
    let request = OffsetFetchRequest::default()
        .with_groups(fields.read_list(group)??)
        .with_require_stable(fields.0.try_get_u8().ok()? != 0);
    fields.end_request(request)
}

/// Returns the request, and the id of each of its topics.
pub(super) fn decode_txn_commit(body: Bytes) -> Option<(TxnOffsetCommitRequest, Vec<Uuid>)> {
    let mut ids = Vec::new();
    let topic = |fields: &mut FlexibleFields| {
        ids.push(fields.read_uuid()?);
        let partitions = fields.read_structures(TXN_TOPIC_ID_VERSION - 1)?;
        fields.end(TxnOffsetCommitRequestTopic::default().with_partitions(partitions))
    };
    let mut fields = FlexibleFields(body);
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(fields.read_text()??.into())
        .with_group_id(fields.read_text()??.into())
        .with_producer_id(fields.0.try_get_i64().ok()?.into())
        .with_producer_epoch(fields.0.try_get_i16().ok()?)
        .with_generation_id(fields.read_int32()?)
        .with_member_id(fields.read_text()??)
        .with_group_instance_id(fields.read_text()?)
        .with_topics(fields.read_list(topic)??);
    fields.end_request((request, ids))
}

/// Encodes the response to a request with these topic ids.
pub(super) fn encode_txn_commit(bytes: &mut impl BufMut, response: &TxnOffsetCommitResponse, ids: &[Uuid]) {
    const NO_TAGS: u8 = 0;
    bytes.put_i32(response.throttle_time_ms);
    put_varint(bytes, ids.len() as u32 + 1);
    for (topic, id) in response.topics.iter().zip(ids) {
        bytes.put_slice(id.as_bytes());
        put_varint(bytes, topic.partitions.len() as u32 + 1);
        for partition in &topic.partitions {
            bytes.put_i32(partition.partition_index);
            bytes.put_i16(partition.error_code);
            bytes.put_u8(NO_TAGS);
        }
        bytes.put_u8(NO_TAGS);
    }
    bytes.put_u8(NO_TAGS);
}

/// The unread fields of a request. Reads return `None` if it is malformed, and `Some(None)` for null.
pub(super) struct FlexibleFields(pub(super) Bytes);

impl FlexibleFields {
    pub(super) fn read_int8(&mut self) -> Option<i8> {
        self.0.try_get_i8().ok()
    }

    pub(super) fn read_int32(&mut self) -> Option<i32> {
        self.0.try_get_i32().ok()
    }

    fn read_uuid(&mut self) -> Option<Uuid> {
        self.0.try_get_u128().ok().map(Uuid::from_u128)
    }

    pub(super) fn read_text(&mut self) -> Option<Option<StrBytes>> {
        let Some(length) = self.read_length()? else { return Some(None) };
        StrBytes::from_utf8(self.0.split_to(length)).ok().map(Some)
    }

    fn read_list<T>(&mut self, mut element: impl FnMut(&mut Self) -> Option<T>) -> Option<Option<Vec<T>>> {
        let Some(count) = self.read_length()? else { return Some(None) };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(element(self)?);
        }
        Some(Some(elements))
    }

    /// Reads a list of structures that have not changed since `version`.
    pub(super) fn read_structures<T: Decodable>(&mut self, version: i16) -> Option<Vec<T>> {
        self.read_list(|fields| T::decode(&mut fields.0, version).ok())?
    }

    /// Reads a length or a count, which is at most the number of unread bytes.
    fn read_length(&mut self) -> Option<Option<usize>> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.0.try_get_u8().ok()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return (value <= self.0.len() + 1).then_some(value.checked_sub(1));
            }
        }
        None
    }

    /// Skips the tagged fields at the end of a structure.
    fn end<T>(&mut self, structure: T) -> Option<T> {
        self.0.advance(tags_len(&self.0)?);
        Some(structure)
    }

    pub(super) fn end_request<T>(mut self, request: T) -> Option<T> {
        self.end(request).filter(|_| self.0.is_empty())
    }
}
