//! Parses a Produce request without copying its records: batches are modified in place in the receive buffer.
//!
//! No other request is as frequent, so this parser checks the request in the same pass. Its limits are those of the schema check.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use quire_kafka::schema::{self, Allowance};
use quire_protocol::batch::Numbering;
use quire_protocol::{Offset, TopicPartition};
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
    /// The batches have no memory permit yet.
    pub topics: Vec<TopicWrites>,
}

/// A topic of a request, and its partitions.
pub(crate) type TopicWrites = (ProduceTarget, Vec<PartitionWrite>);

/// A topic as the request names it: one of the two is empty.
#[derive(Debug, Clone, Default)]
pub struct ProduceTarget {
    pub name: TopicName,
    pub id: Uuid,
}

/// One partition's batch, from its arrival to its response.
#[derive(Default)]
pub(crate) struct PartitionWrite {
    pub index: i32,
    /// The records and their memory, until they are checked.
    pub bytes: BytesMut,
    pub(super) memory: Permit,
    /// Why the batch was rejected. A checked batch without a rejection is queued at its shard.
    pub(super) rejection: Option<Rejection>,
    /// The partition, if the client may write to its topic.
    pub(super) id: Option<TopicPartition>,
    /// The producer and sequence number, if the batch is idempotent.
    pub(super) numbering: Option<Numbering>,
    pub(super) checked: CheckedBatch,
}

/// The facts about a batch and its partition that the response needs.
#[derive(Clone, Copy, Default)]
pub(super) struct CheckedBatch {
    /// Whether the topic uses `LogAppendTime`.
    pub(super) has_append_time: bool,
    pub(super) is_transactional: bool,
    /// Whether a gap only means that a rejected batch has not been sent again yet.
    pub(super) is_behind_rejected: bool,
    pub(super) log_start: Offset,
}

impl Hash for ProduceTarget {
    /// Writes once, because SipHash pays for each write.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(if self.id.is_nil() { self.name.as_bytes() } else { self.id.as_bytes() });
    }
}

/// The error says why the request is malformed.
pub(crate) fn parse(body: BytesMut, version: i16) -> Result<ParsedProduce, &'static str> {
    let mut fields = FieldReader {
        allowance: Allowance::of_request(body.len()),
        body,
        at: 0,
        is_flexible: version >= schemas::PRODUCE.flexible_from,
        fault: "a field is cut short or invalid",
    };
    read_request(&mut fields, version).ok_or(fields.fault)
}

fn read_request(fields: &mut FieldReader, version: i16) -> Option<ParsedProduce> {
    let transactional_id = fields.read_text()?.filter(|id| !id.is_empty()).map(Arc::from);
    let acks = i16::from_be_bytes(fields.read_array()?);
    let timeout_ms = i32::from_be_bytes(fields.read_array()?);

    let topic_count = fields.read_count::<TopicProduceData>()?;
    let mut topics = Vec::with_capacity(topic_count);
    for _ in 0..topic_count {
        let mut target = ProduceTarget::default();
        if version >= TOPIC_ID_VERSION {
            target.id = Uuid::from_bytes(fields.read_array()?);
        } else {
            // Copy the name: the response needs it, but the buffer is freed once the records are written.
            target.name = TopicName(fields.read_text()??.into_owned().into());
        }

        let partition_count = fields.read_count::<PartitionProduceData>()?;
        let mut writes = Vec::with_capacity(partition_count);
        for _ in 0..partition_count {
            let index = i32::from_be_bytes(fields.read_array()?);
            writes.push(PartitionWrite { index, bytes: fields.read_records()?, ..PartitionWrite::default() });
            fields.skip_tags()?;
        }
        fields.skip_tags()?;
        topics.push((target, writes));
    }
    fields.skip_tags()?;
    Some(ParsedProduce { transactional_id, acks, timeout_ms, topics })
}

/// Each method returns `None` for a malformed request. An inner `None` is null.
struct FieldReader {
    body: BytesMut,
    /// The position of the next field in `body`.
    at: usize,
    is_flexible: bool,
    allowance: Allowance,
    /// Why a method has returned `None`.
    fault: &'static str,
}

impl FieldReader {
    fn read_count<T>(&mut self) -> Option<usize> {
        let count = self.read_length()??;
        if count > self.body.len() - self.at {
            return None;
        }
        if !self.allowance.admits_list::<T>(count) {
            self.fault = "it names too many topics and partitions";
            return None;
        }
        Some(count)
    }

    /// Replaces invalid UTF-8, as Kafka does.
    fn read_text(&mut self) -> Option<Option<Cow<'_, str>>> {
        let len = match self.is_flexible {
            true => self.read_length()?,
            false => i16::from_be_bytes(self.read_array()?).try_into().ok(),
        };
        let Some(len) = len else { return Some(None) };
        let bytes = self.body[self.at..].get(..len)?;
        self.at += len;
        if let Ok(text) = str::from_utf8(bytes) {
            return Some(Some(text.into()));
        }

        // Kafka accepts no longer string, and the replacement can triple its length.
        let len_max = i16::MAX as usize;
        if len > len_max {
            return None;
        }
        let text = String::from_utf8_lossy(bytes);
        (self.is_flexible || text.len() <= len_max).then_some(Some(text))
    }

    /// Null records are empty.
    fn read_records(&mut self) -> Option<BytesMut> {
        let len = self.read_length()?.unwrap_or(0);
        self.body.advance(std::mem::take(&mut self.at));
        (len <= self.body.len()).then(|| self.body.split_to(len))
    }

    /// Reads the length of a list or of bytes.
    fn read_length(&mut self) -> Option<Option<usize>> {
        if !self.is_flexible {
            return Some(i32::from_be_bytes(self.read_array()?).try_into().ok());
        }
        let mut value = 0_usize;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.read_array()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value.checked_sub(1));
            }
        }
        None
    }

    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.body[self.at..].first_chunk()?;
        self.at += N;
        Some(bytes)
    }

    fn skip_tags(&mut self) -> Option<()> {
        if self.is_flexible {
            self.at += schema::tags_len(&self.body[self.at..])?;
        }
        Some(())
    }
}
