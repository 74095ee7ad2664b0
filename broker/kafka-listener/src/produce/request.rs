//! Parses a Produce request without copying its records: batches are modified in place in the receive buffer.

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use kafka_protocol::messages::TopicName;
use quire_kafka::schema;
use quire_shard::Permit;
use uuid::Uuid;

use super::rejection::Rejection;
use crate::schemas;

/// From this version on topics are named by their id.
pub(super) const TOPIC_ID_VERSION: i16 = 13;

pub(crate) struct ParsedProduce {
    /// A null or empty id is `None`.
    pub transactional_id: Option<Arc<str>>,
    pub acks: i16,
    pub timeout_ms: i32,
    /// Each topic with its partitions' records, which have no memory permit yet.
    pub topics: Vec<(ProduceTarget, Vec<ReceivedBatch>)>,
}

/// A topic as the request names it: one of the two is empty.
#[derive(Debug, Clone, Default, Hash)]
pub struct ProduceTarget {
    pub name: TopicName,
    pub id: Uuid,
}

/// One partition's records, not checked yet.
#[derive(Default)]
pub(crate) struct ReceivedBatch {
    pub index: i32,
    pub bytes: BytesMut,
    pub(super) memory: Permit,
    /// Why the records were discarded as they arrived.
    pub(super) rejection: Option<Rejection>,
}

/// Returns `None` if the request is malformed. The schema check has bounded its counts.
pub(crate) fn parse(body: BytesMut, version: i16) -> Option<ParsedProduce> {
    let mut fields = FieldReader { rest: body, is_flexible: version >= schemas::PRODUCE.flexible_from };
    let id = fields.read_bytes(size_of::<i16>())?;
    let transactional_id = if id.is_empty() { None } else { Some(str::from_utf8(&id).ok()?.into()) };
    let acks = fields.rest.try_get_i16().ok()?;
    let timeout_ms = fields.rest.try_get_i32().ok()?;
    let mut topics = Vec::new();
    for _ in 0..fields.read_length(size_of::<i32>())? {
        let mut target = ProduceTarget::default();
        if version >= TOPIC_ID_VERSION {
            target.id = Uuid::from_u128(fields.rest.try_get_u128().ok()?);
        } else {
            // Copy the name: the response needs it, but the buffer is freed once the records are written.
            target.name =
                TopicName(String::from_utf8(fields.read_bytes(size_of::<i16>())?.to_vec()).ok()?.into());
        }
        let mut batches = Vec::new();
        for _ in 0..fields.read_length(size_of::<i32>())? {
            let index = fields.rest.try_get_i32().ok()?;
            let bytes = fields.read_bytes(size_of::<i32>())?;
            batches.push(ReceivedBatch { index, bytes, memory: Permit::default(), rejection: None });
            fields.skip_tags()?;
        }
        fields.skip_tags()?;
        topics.push((target, batches));
    }
    fields.skip_tags()?;
    Some(ParsedProduce { transactional_id, acks, timeout_ms, topics })
}

struct FieldReader {
    rest: BytesMut,
    is_flexible: bool,
}

impl FieldReader {
    /// Reads a length or count, which has `width` bytes in non-flexible versions. Null is 0.
    fn read_length(&mut self, width: usize) -> Option<usize> {
        if !self.is_flexible {
            let bytes = self.rest.get(..width)?;
            let is_null = bytes[0] >= 0x80;
            let length = self.rest.get_uint(width);
            return Some(if is_null { 0 } else { length as usize });
        }
        let mut value = 0_usize;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.rest.try_get_u8().ok()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value.saturating_sub(1));
            }
        }
        None
    }

    fn read_bytes(&mut self, width: usize) -> Option<BytesMut> {
        let length = self.read_length(width)?;
        (length <= self.rest.len()).then(|| self.rest.split_to(length))
    }

    fn skip_tags(&mut self) -> Option<()> {
        let length = if self.is_flexible { schema::tags_len(&self.rest)? } else { 0 };
        self.rest.advance(length);
        Some(())
    }
}
