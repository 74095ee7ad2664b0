//! Decodes and encodes the messages of share groups whose newest versions `kafka-protocol` lacks.
//!
//! Each request has passed its schema check.

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use kafka_protocol::protocol::Decodable;

use crate::listeners::kafka::api::{EncodedResponse, RequestHeader};
use crate::listeners::kafka::writer::{ResponseWriter, put_text};

/// The first version of DescribeShareGroupOffsets that reports lag.
const LAG_VERSION: i16 = 1;

/// Both versions have the same fields.
pub(in crate::listeners::kafka) fn decode_describe_offsets(
    mut body: Bytes,
) -> Option<DescribeShareGroupOffsetsRequest> {
    DescribeShareGroupOffsetsRequest::decode(&mut body, 0).ok()
}

/// `lags` has one element for each partition, in the response's order.
pub(in crate::listeners::kafka) fn encode_describe_offsets(
    head: RequestHeader,
    response: &DescribeShareGroupOffsetsResponse,
    lags: &[i64],
) -> EncodedResponse<'static> {
    let (mut out, mut lags) = (ResponseWriter::new(head), lags.iter().copied());
    out.bytes.put_i32(response.throttle_time_ms);
    out.put_length(response.groups.len());
    for group in &response.groups {
        put_text(&mut out.bytes, Some(&group.group_id));
        out.put_length(group.topics.len());
        for topic in &group.topics {
            put_text(&mut out.bytes, Some(&topic.topic_name));
            out.bytes.put_slice(topic.topic_id.as_bytes());
            out.put_length(topic.partitions.len());
            for partition in &topic.partitions {
                out.bytes.put_i32(partition.partition_index);
                out.bytes.put_i64(partition.start_offset);
                out.bytes.put_i32(partition.leader_epoch);
                if head.version >= LAG_VERSION {
                    out.bytes.put_i64(lags.next().unwrap_or(-1));
                }
                out.put_error(partition.error_code);
                put_text(&mut out.bytes, partition.error_message.as_deref());
                out.put_empty_tags();
            }
            out.put_empty_tags();
        }
        out.put_error(group.error_code);
        put_text(&mut out.bytes, group.error_message.as_deref());
        out.put_empty_tags();
    }
    out.put_empty_tags();
    out.finish(None)
}
