//! Converts the batches of `__consumer_offsets` to Kafka's format, for tools that read the topic. Records keep their offsets.
//!
//! | stored | Kafka's |
//! |---|---|
//! | a committed offset, or its tombstone | offset commit: key 1, value 3 |
//! | a classic group that is empty, or stable in its current generation | group metadata: key 2, value 3 |
//! | a group's tombstone | the tombstone of key 2 |
//! | any other record | a gap |
//!
//! Kafka's group metadata contains the members, which are separate records here. They come from the coordinator, which has
//! only those of the current generation. Earlier generations are gaps, as if they had been compacted. So is group
//! metadata that needs a coordinator that cannot load its log, or that exceeds the limit for its batch.
//!
//! The log never ends in a gap, because readers such as kminion wait for a record at its last offset. They get a placeholder
//! there: the tombstone of a group that does not exist. Every reader can decode that, and it changes no reader's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use quire_engine::controller::Image;
use quire_engine::group::description::{GroupDescription, MemberDescription};
use quire_engine::group::records::{ClassicProtocol, CommittedOffset, GroupRecord, Phase, Protocol, Record};
use quire_handlers::groups;
use quire_protocol::batch::{BatchHeader, RecordView, Records, replace_records};
use quire_protocol::{ErrorCode, Timestamp, TopicPartition, limits};
use quire_shard::error::{RequestError, Result};

use crate::client::Client;

const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
/// The last version without tagged fields, which every reader of the topic supports.
const VALUE_VERSION: i16 = 3;
const PLACEHOLDER_GROUP: &str = "__quire_placeholder";

/// The key and the value of a record in Kafka's format.
type Converted = (Vec<u8>, Option<Vec<u8>>);

/// Converts the batches of one partition for one response.
pub(super) struct OffsetsView<'a> {
    client: &'a Client,
    /// The current generation of the groups that were looked up; `None` if the group is deleted.
    current: BTreeMap<Arc<str>, Option<(i32, Protocol)>>,
}

impl<'a> OffsetsView<'a> {
    pub(super) fn new(client: &'a Client) -> OffsetsView<'a> {
        OffsetsView { client, current: BTreeMap::new() }
    }

    /// Fails if the batch is malformed, or the coordinator is needed and not available yet.
    pub(super) async fn convert(&mut self, batch: &Bytes, ends_log: bool) -> Result<Bytes> {
        let header = BatchHeader::parse(batch).map_err(malformed)?;
        let image = self.client.caller.image();
        let mut converted = Vec::<RecordView>::new();
        let stored: Vec<_> = Records::open(&header, batch).and_then(Iterator::collect).map_err(malformed)?;
        // A short group record expands to all members, and a batch can hold many such records.
        let mut room = limits::KAFKA_FETCH_BYTES_MAX;
        for RecordView { offset, timestamp, key, value, .. } in stored {
            // The no-op record has no counterpart, and neither have kinds that this release cannot decode.
            let record = match Record::decode(&key.unwrap_or_default(), value.as_deref()) {
                Ok(Record::Offset { group, partition, value }) => {
                    offset_record(&image, &group, partition, value)
                }
                Ok(Record::Group { group, value: None }) => Some((group_key(&group), None)),
                Ok(Record::Group { group, value: Some(record) }) => {
                    let value = self.group_value(&group, &record, timestamp, room).await?;
                    room = room.saturating_sub(value.as_ref().map_or(0, Vec::len));
                    value.map(|value| (group_key(&group), Some(value)))
                }
                _ => None,
            };
            converted.extend(record.map(|(key, value)| RecordView {
                offset,
                timestamp,
                key: Some(key.into()),
                value: value.map(Bytes::from),
                headers: Vec::new(),
            }));
        }
        if ends_log && converted.last().is_none_or(|last| last.offset < header.last_offset()) {
            converted.push(RecordView {
                offset: header.last_offset(),
                timestamp: header.max_timestamp,
                key: Some(group_key(PLACEHOLDER_GROUP).into()),
                value: None,
                headers: Vec::new(),
            });
        }
        Ok(replace_records(&header, batch, converted))
    }

    /// Returns `None` for a gap. The members' subscriptions and assignments may take `room` bytes.
    async fn group_value(
        &mut self,
        group: &Arc<str>,
        record: &GroupRecord,
        time: Timestamp,
        room: usize,
    ) -> Result<Option<Vec<u8>>> {
        let Protocol::Classic(classic @ ClassicProtocol { phase: Phase::Stable, .. }) = &record.protocol
        else {
            return Ok(None);
        };
        if record.empty_since.is_some() {
            return Ok(Some(encode_group(record, classic, time, &[])));
        }
        let is_current = |current: &Option<(i32, Protocol)>| {
            current.as_ref().is_some_and(|(generation, protocol)| {
                *generation == record.generation.0 && *protocol == record.protocol
            })
        };
        if self.current.get(group).is_some_and(|current| !is_current(current)) {
            return Ok(None);
        }
        let description = self.describe(group).await?;
        let current = description.as_ref().map(|it| (it.summary.generation.0, it.summary.protocol.clone()));
        let description = description.filter(|it| is_current(&current) && member_bytes(&it.members) <= room);
        self.current.insert(Arc::clone(group), current);
        Ok(description.map(|description| encode_group(record, classic, time, &description.members)))
    }

    async fn describe(&self, group: &str) -> Result<Option<Box<GroupDescription>>> {
        match groups::describe(&self.client.caller, group).await {
            Ok((_, description)) => Ok(Some(description)),
            Err(error) if matches!(error.code, ErrorCode::UnknownGroup | ErrorCode::NotAuthorized) => {
                Ok(None)
            }
            // The committed offsets stay readable while the coordinator cannot load them.
            Err(error) if error.code == ErrorCode::CorruptLog => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn malformed(error: impl std::fmt::Display) -> RequestError {
    RequestError::new(ErrorCode::CorruptLog, format!("a batch of the groups' topic cannot be read: {error}"))
}

/// Returns `None` for a deleted topic, because its name is unknown or belongs to another topic now.
fn offset_record(
    image: &Image,
    group: &str,
    partition: TopicPartition,
    committed: Option<CommittedOffset>,
) -> Option<Converted> {
    let mut key = OFFSET_KEY.to_be_bytes().to_vec();
    put_text(&mut key, Some(group));
    put_text(&mut key, Some(&image.topic(partition.topic)?.name));
    key.put_u32(partition.partition.0);
    let value = committed.map(|committed| {
        let mut value = VALUE_VERSION.to_be_bytes().to_vec();
        value.put_i64(committed.signed());
        value.put_i32(committed.leader_epoch.map_or(-1, |epoch| epoch.0 as i32));
        put_text(&mut value, Some(&committed.metadata));
        value.put_i64(committed.committed_at.0);
        value
    });
    Some((key, value))
}

fn group_key(group: &str) -> Vec<u8> {
    let mut key = GROUP_KEY.to_be_bytes().to_vec();
    put_text(&mut key, Some(group));
    key
}

fn member_bytes(members: &[MemberDescription]) -> usize {
    let classic = members.iter().filter_map(|member| member.classic.as_ref());
    classic.map(|classic| classic.metadata.len() + classic.assignment.len()).sum()
}

/// An empty group has neither a protocol nor a leader.
fn encode_group(
    record: &GroupRecord,
    classic: &ClassicProtocol,
    time: Timestamp,
    members: &[MemberDescription],
) -> Vec<u8> {
    let mut value = VALUE_VERSION.to_be_bytes().to_vec();
    put_text(&mut value, Some(&classic.protocol_type));
    value.put_i32(record.generation.0);
    for text in [&*classic.protocol, &*classic.leader] {
        put_text(&mut value, (!members.is_empty()).then_some(text));
    }
    value.put_i64(time.0);
    value.put_i32(members.len() as i32);
    for MemberDescription { member, record, classic, .. } in members {
        put_text(&mut value, Some(member));
        put_text(&mut value, record.instance.as_deref());
        put_text(&mut value, Some(&record.client));
        put_text(&mut value, Some(&format!("/{}", record.host)));
        value.put_i32(record.rebalance.as_millis() as i32);
        value.put_i32(record.session.as_millis() as i32);
        let classic = classic.clone().unwrap_or_default();
        for bytes in [classic.metadata, classic.assignment] {
            value.put_i32(bytes.len() as i32);
            value.put_slice(&bytes);
        }
    }
    value
}

fn put_text(bytes: &mut Vec<u8>, text: Option<&str>) {
    bytes.put_i16(text.map_or(-1, |text| text.len() as i16));
    bytes.put_slice(text.unwrap_or_default().as_bytes());
}
