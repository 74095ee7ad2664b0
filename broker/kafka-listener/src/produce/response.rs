//! Encodes a Produce response by hand, because `kafka-protocol` builds its lists first and then walks them twice.

use bytes::{BufMut, BytesMut};

use super::rejection::Rejection;
use super::request::{ProduceTarget, TOPIC_ID_VERSION};
use crate::addresses::NewLeader;
use crate::api::RequestHeader;
use crate::outcomes::ErrorCodes;
use crate::writer::ResponseWriter;

/// The first Produce version whose response has each of the fields named below.
const LOG_START_VERSION: i16 = 5;
const RECORD_ERRORS_VERSION: i16 = 8;
pub(super) const LEADER_HINT_VERSION: i16 = 10;
/// Tag numbers: in a partition, and in the top-level response.
const TAG_CURRENT_LEADER: u8 = 0;
const TAG_NODE_ENDPOINTS: u8 = 0;

/// The fields of one partition in a response.
pub(super) struct PartitionResponse {
    pub(super) error_code: i16,
    pub(super) base_offset: i64,
    pub(super) append_time_ms: i64,
    pub(super) log_start: i64,
    pub(super) invalid_records: Vec<u32>,
    pub(super) message: Option<String>,
    /// Must be `None` before [`LEADER_HINT_VERSION`].
    pub(super) new_leader: Option<NewLeader>,
}

impl From<Rejection> for PartitionResponse {
    fn from(rejection: Rejection) -> PartitionResponse {
        PartitionResponse {
            error_code: rejection.error_code,
            base_offset: -1,
            append_time_ms: -1,
            log_start: rejection.log_start.map_or(-1, |offset| offset.0 as i64),
            invalid_records: rejection.records,
            message: rejection.message,
            new_leader: None,
        }
    }
}

/// Encodes the response. `respond` returns the index and the fields of each partition, and is called in their order.
pub(super) fn encode<P>(
    head: RequestHeader,
    topics: &mut [(ProduceTarget, Vec<P>)],
    mut respond: impl FnMut(&ProduceTarget, &mut P) -> (i32, PartitionResponse),
    throttle_time_ms: i32,
) -> (BytesMut, ErrorCodes) {
    let mut out = ResponseWriter::new(head);
    out.put_length(topics.len());
    for (topic, partitions) in topics {
        match head.version >= TOPIC_ID_VERSION {
            true => out.bytes.put_slice(topic.id.as_bytes()),
            false => out.put_string(Some(topic.name.as_str())),
        }
        out.put_length(partitions.len());
        for partition in partitions {
            let (index, response) = respond(topic, partition);
            put_partition(&mut out, head.version, index, response);
        }
        out.put_empty_tags();
    }

    out.bytes.put_i32(throttle_time_ms);
    out.put_endpoints_tag(TAG_NODE_ENDPOINTS);
    out.finish_in_one_piece()
}

fn put_partition(out: &mut ResponseWriter, version: i16, index: i32, response: PartitionResponse) {
    // The fixed fields are joined first, because each write to the response checks its capacity and calls `memcpy`.
    let mut fixed = [0; 30];
    let mut rest = &mut fixed[..];
    rest.put_i32(index);
    rest.put_i16(response.error_code);
    rest.put_i64(response.base_offset);
    rest.put_i64(response.append_time_ms);
    if version >= LOG_START_VERSION {
        rest.put_i64(response.log_start);
    }
    let unused = rest.len();
    out.bytes.put_slice(&fixed[..fixed.len() - unused]);
    out.errors.add(response.error_code);

    if version >= RECORD_ERRORS_VERSION {
        out.put_length(response.invalid_records.len());
        for index in response.invalid_records {
            out.bytes.put_u32(index);
            out.put_string(None);
            out.put_empty_tags();
        }
        out.put_string(response.message.as_deref());
    }
    out.put_leader_tag(TAG_CURRENT_LEADER, response.new_leader);
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    };
    use kafka_protocol::messages::{BrokerId, ProduceResponse, TopicName};
    use uuid::Uuid;

    use super::*;
    use crate::addresses::Endpoint;
    use crate::api::{PRODUCE, find_api};

    #[test]
    fn every_version_has_the_bytes_of_the_generated_encoder() {
        let api = find_api(PRODUCE).expect("it is served");
        for version in api.since..=api.until {
            let head = RequestHeader { api, version, correlation: 9 };
            let target = ProduceTarget { name: TopicName("orders".into()), id: Uuid::from_u128(7) };
            let has_hint = version >= LEADER_HINT_VERSION;
            let endpoint = Endpoint { id: BrokerId(2), host: "b".into(), port: 9092, rack: Some("r".into()) };
            let appended = PartitionResponse {
                base_offset: 40,
                append_time_ms: 50,
                log_start: 30,
                ..Rejection::from(0_i16).into()
            };
            let rejected = PartitionResponse {
                new_leader: has_hint.then_some(NewLeader { endpoint, epoch: 3 }),
                ..Rejection {
                    error_code: 6,
                    message: Some("why".into()),
                    log_start: None,
                    records: vec![1, 4],
                }
                .into()
            };
            let partitions = vec![Some((0, appended)), Some((5, rejected))];
            let mut topics = [(target.clone(), partitions), (target.clone(), Vec::new())];
            let (ours, errors) =
                encode(head, &mut topics, |_, partition| partition.take().expect("it is asked for once"), 11);

            let appended = PartitionProduceResponse::default()
                .with_base_offset(40)
                .with_log_append_time_ms(50)
                .with_log_start_offset(30);
            let mut rejected = PartitionProduceResponse::default()
                .with_index(5)
                .with_error_code(6)
                .with_base_offset(-1)
                .with_record_errors(
                    [1, 4].map(|index| BatchIndexAndErrorMessage::default().with_batch_index(index)).into(),
                )
                .with_error_message(Some("why".into()));
            let mut theirs = ProduceResponse::default().with_throttle_time_ms(11);
            if has_hint {
                rejected.current_leader =
                    LeaderIdAndEpoch::default().with_leader_id(BrokerId(2)).with_leader_epoch(3);
                let endpoint =
                    NodeEndpoint::default().with_node_id(BrokerId(2)).with_host("b".into()).with_port(9092);
                theirs.node_endpoints.push(endpoint.with_rack(Some("r".into())));
            }
            let topic = TopicProduceResponse::default().with_name(target.name).with_topic_id(target.id);
            theirs.responses = vec![topic.clone().with_partition_responses(vec![appended, rejected]), topic];
            let theirs = head.encode(&theirs).expect("it is valid");
            assert_eq!(
                (vec![ours.freeze()], errors.0),
                (theirs.pieces, theirs.errors.0),
                "version {version}"
            );
        }
    }
}
