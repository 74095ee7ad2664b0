//! OffsetForLeaderEpoch: a leader epoch's end offset. Consumers need it to find truncation after elections.

use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use quire_protocol::LeaderEpoch;

use super::client::Client;
use super::partitions;

pub(super) fn epoch_end_offsets(
    client: &Client,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let found = partitions::authorize_describe(client, &topic.topic);
        let ends = topic.partitions.iter().map(|request| {
            let response = EpochEndOffset::default().with_partition(request.partition);
            let led = found.and_then(|topic| {
                partitions::led_partition(client, topic, request.partition, request.current_leader_epoch)
            });
            match led.map(|led| led.epoch_end(LeaderEpoch(request.leader_epoch.try_into().ok()?))) {
                Ok(Some((epoch, end))) => {
                    response.with_leader_epoch(epoch.0 as i32).with_end_offset(end.0 as i64)
                }
                Ok(None) => response,
                Err(error_code) => response.with_error_code(error_code),
            }
        });
        OffsetForLeaderTopicResult::default().with_partitions(ends.collect()).with_topic(topic.topic)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}
