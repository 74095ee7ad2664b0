//! Encodes a Fetch response around its batches, which remain slices of the log's memory maps.

use bytes::BufMut;
use kafka_protocol::messages::fetch_request::FetchTopic;
use quire_handlers::reading::ColdRead;

use super::part::PartitionRead;
use crate::api::{EncodedResponse, RequestHeader};
use crate::errors;
use crate::writer::ResponseWriter;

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
    out: ResponseWriter,
}

impl FetchEncoder {
    pub(super) fn new(
        head: RequestHeader,
        error: i16,
        session_id: i32,
        throttle_time_ms: i32,
    ) -> FetchEncoder {
        let mut out = ResponseWriter::new(head);
        out.bytes.put_i32(throttle_time_ms);
        if head.version >= TOP_LEVEL_ERROR_VERSION {
            out.bytes.put_i16(error);
            out.bytes.put_i32(session_id);
        }
        out.errors.add(error);
        FetchEncoder { version: head.version, out }
    }

    pub(super) fn encode_response<'a>(
        mut self,
        topics: &[FetchTopic],
        parts: Vec<Vec<PartitionRead<'_>>>,
        memory: Option<ColdRead<'a>>,
    ) -> EncodedResponse<'a> {
        self.out.put_length(topics.len());
        for (topic, parts) in topics.iter().zip(parts) {
            if self.version >= TOPIC_ID_VERSION {
                self.out.bytes.put_slice(topic.topic_id.as_bytes());
            } else {
                self.out.put_string(Some(topic.topic.as_str()));
            }
            self.out.put_length(parts.len());
            for part in parts {
                self.put_partition(part);
            }
            self.out.put_empty_tags();
        }
        self.out.put_endpoints_tag(TAG_NODE_ENDPOINTS);
        self.out.finish(memory)
    }

    fn put_partition(&mut self, part: PartitionRead<'_>) {
        self.out.bytes.put_i32(part.index);
        let error = match part.error {
            errors::KAFKA_STORAGE_ERROR if self.version < STORAGE_ERROR_VERSION => {
                errors::NOT_LEADER_OR_FOLLOWER
            }
            error => error,
        };
        self.out.put_error(error);
        self.out.bytes.put_i64(part.high_watermark);
        self.out.bytes.put_i64(part.last_stable_offset);
        if self.version >= 5 {
            self.out.bytes.put_i64(part.log_start);
        }
        match part.is_aborted_null && part.aborted.is_empty() {
            true if self.out.is_flexible => self.out.bytes.put_u8(0),
            true => self.out.bytes.put_i32(-1),
            false => self.out.put_length(part.aborted.len()),
        }
        for aborted in part.aborted.sorted() {
            self.out.bytes.put_u64(aborted.producer.0);
            self.out.bytes.put_u64(aborted.first_offset.0);
            self.out.put_empty_tags();
        }
        if self.version >= PREFERRED_REPLICA_VERSION {
            self.out.bytes.put_i32(part.preferred.map_or(-1, |broker| broker.0 as i32));
        }
        self.out.put_batches(part.batches);
        self.out.put_leader_tag(
            TAG_CURRENT_LEADER,
            part.new_leader.filter(|_| self.version >= LEADER_HINT_VERSION),
        );
    }
}
