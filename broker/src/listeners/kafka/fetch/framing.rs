//! Encodes a Fetch response around its batches, which remain slices of the log's memory maps.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::FetchTopic;

use super::part::PartitionRead;
use crate::handlers::reading::ColdRead;
use crate::kafka_wire::schema::put_varint;
use crate::listeners::kafka::addresses::{Endpoint, NewLeader};
use crate::listeners::kafka::api::{EncodedResponse, RequestHeader};
use crate::listeners::kafka::errors;
use crate::listeners::kafka::outcomes::ErrorCodes;

/// Batches shorter than this (bytes) are copied between the headers, which is cheaper than a separate slice.
const ZERO_COPY_BYTES_MIN: usize = 2048;
/// The maximum number of bytes copied for one response.
const COPIED_BYTES_MAX: usize = 256 * 1024;
/// Clients of earlier versions treat KAFKA_STORAGE_ERROR as fatal.
const STORAGE_ERROR_VERSION: i16 = 6;
/// The first Fetch version whose response has each of the fields named below.
const TOP_LEVEL_ERROR_VERSION: i16 = 7;
const PREFERRED_REPLICA_VERSION: i16 = 11;
pub(super) const TOPIC_ID_VERSION: i16 = 13;
const LEADER_HINT_VERSION: i16 = 16;
/// Tag numbers: in a partition, and in the top-level response.
const TAG_CURRENT_LEADER: u8 = 1;
const TAG_NODE_ENDPOINTS: u8 = 0;

pub(super) struct FetchEncoder {
    version: i16,
    is_flexible: bool,
    pieces: Vec<Bytes>,
    /// The encoded bytes that follow the last buffer in `pieces`.
    bytes: BytesMut,
    /// The total length of `pieces`.
    len: usize,
    copied: usize,
    errors: ErrorCodes,
    /// The endpoints of the leaders that errors refer to.
    endpoints: BTreeMap<i32, Endpoint>,
}

impl FetchEncoder {
    pub(super) fn new(
        head: RequestHeader,
        error: i16,
        session_id: i32,
        throttle_time_ms: i32,
    ) -> FetchEncoder {
        let mut bytes = head.start_response(1024);
        // Reserve the length field, which is filled in at the end.
        let length = bytes.split_to(4).freeze();
        bytes.put_i32(throttle_time_ms);
        if head.version >= TOP_LEVEL_ERROR_VERSION {
            bytes.put_i16(error);
            bytes.put_i32(session_id);
        }
        let (version, is_flexible) = (head.version, head.is_flexible());
        let mut errors = ErrorCodes::default();
        errors.add(error);
        FetchEncoder {
            errors,
            version,
            is_flexible,
            pieces: vec![length],
            bytes,
            len: 0,
            copied: 0,
            endpoints: BTreeMap::new(),
        }
    }

    pub(super) fn encode_response<'a>(
        mut self,
        topics: &[FetchTopic],
        parts: Vec<Vec<PartitionRead<'_>>>,
        memory: Option<ColdRead<'a>>,
    ) -> EncodedResponse<'a> {
        self.put_length(topics.len());
        for (topic, parts) in topics.iter().zip(parts) {
            if self.version >= TOPIC_ID_VERSION {
                self.bytes.put_slice(topic.topic_id.as_bytes());
            } else {
                match self.is_flexible {
                    true => self.put_length(topic.topic.len()),
                    false => self.bytes.put_i16(topic.topic.len() as i16),
                }
                self.bytes.put_slice(topic.topic.as_bytes());
            }
            self.put_length(parts.len());
            for part in parts {
                self.put_partition(part);
            }
            self.put_empty_tags();
        }
        self.put_endpoints();
        self.finish(memory)
    }

    fn put_partition(&mut self, part: PartitionRead<'_>) {
        self.bytes.put_i32(part.index);
        let error = match part.error {
            errors::KAFKA_STORAGE_ERROR if self.version < STORAGE_ERROR_VERSION => {
                errors::NOT_LEADER_OR_FOLLOWER
            }
            error => error,
        };
        self.bytes.put_i16(error);
        self.errors.add(error);
        self.bytes.put_i64(part.high_watermark);
        self.bytes.put_i64(part.last_stable_offset);
        if self.version >= 5 {
            self.bytes.put_i64(part.log_start);
        }
        match part.is_aborted_null && part.aborted.is_empty() {
            true if self.is_flexible => self.bytes.put_u8(0),
            true => self.bytes.put_i32(-1),
            false => self.put_length(part.aborted.len()),
        }
        for aborted in part.aborted.sorted() {
            self.bytes.put_u64(aborted.producer.0);
            self.bytes.put_u64(aborted.first_offset.0);
            self.put_empty_tags();
        }
        if self.version >= PREFERRED_REPLICA_VERSION {
            self.bytes.put_i32(part.preferred.map_or(-1, |broker| broker.0 as i32));
        }
        self.put_length(part.len);
        for batch in part.batches {
            if batch.len() < ZERO_COPY_BYTES_MIN && self.copied < COPIED_BYTES_MAX {
                self.copied += batch.len();
                self.bytes.put_slice(&batch);
            } else {
                self.push_batch(batch);
            }
        }
        match part.new_leader.filter(|_| self.version >= LEADER_HINT_VERSION) {
            Some(NewLeader { endpoint, epoch }) => {
                self.put_single_tag(
                    TAG_CURRENT_LEADER,
                    &[&endpoint.id.0.to_be_bytes()[..], &epoch.to_be_bytes(), &[0]].concat(),
                );
                self.endpoints.insert(endpoint.id.0, endpoint);
            }
            None => self.put_empty_tags(),
        }
    }

    fn put_endpoints(&mut self) {
        if self.endpoints.is_empty() {
            return self.put_empty_tags();
        }
        let mut field = BytesMut::new();
        put_varint(&mut field, self.endpoints.len() as u32 + 1);
        for Endpoint { id, host, port, rack } in self.endpoints.values() {
            field.put_i32(id.0);
            put_text(&mut field, Some(host));
            field.put_i32(*port);
            put_text(&mut field, rack.as_deref());
            field.put_u8(0);
        }
        self.put_single_tag(TAG_NODE_ENDPOINTS, &field);
    }

    fn put_single_tag(&mut self, tag: u8, field: &[u8]) {
        self.bytes.put_slice(&[1, tag]);
        put_varint(&mut self.bytes, field.len() as u32);
        self.bytes.put_slice(field);
    }

    fn push_batch(&mut self, batch: Bytes) {
        self.len += self.bytes.len() + batch.len();
        if !self.bytes.is_empty() {
            self.pieces.push(self.bytes.split().freeze());
        }
        self.pieces.push(batch);
    }

    fn finish<'a>(mut self, memory: Option<ColdRead<'a>>) -> EncodedResponse<'a> {
        let length = (self.len + self.bytes.len()) as i32;
        self.pieces[0] = Bytes::copy_from_slice(&length.to_be_bytes());
        self.pieces.push(self.bytes.freeze());
        EncodedResponse { pieces: self.pieces, errors: self.errors, cold_read: memory, control: None }
    }

    /// Writes the length of a byte string or an array.
    fn put_length(&mut self, length: usize) {
        match self.is_flexible {
            true => put_varint(&mut self.bytes, length as u32 + 1),
            false => self.bytes.put_i32(length as i32),
        }
    }

    fn put_empty_tags(&mut self) {
        if self.is_flexible {
            self.bytes.put_u8(0);
        }
    }
}

fn put_text(bytes: &mut BytesMut, text: Option<&str>) {
    put_varint(bytes, text.map_or(0, |text| text.len() as u32 + 1));
    bytes.put_slice(text.unwrap_or_default().as_bytes());
}
