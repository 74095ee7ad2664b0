//! OffsetForLeaderEpoch: the end offset of a leader epoch. Consumers use it to detect truncation after a
//! leader change.

use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use quire_protocol::LeaderEpoch;

use super::client::Client;
use super::partitions;

pub(super) fn ends(client: &Client, asked: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
    let topics = asked.topics.into_iter().map(|topic| {
        let found = partitions::consumable(client, &topic.topic);
        let ends = topic.partitions.iter().map(|asked| {
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            let led = found.and_then(|topic| {
                partitions::led(client, topic, asked.partition, asked.current_leader_epoch)
            });
            match led.map(|led| led.epoch_end(LeaderEpoch(asked.leader_epoch.try_into().ok()?))) {
                Ok(Some((epoch, end))) => {
                    answer.with_leader_epoch(epoch.0 as i32).with_end_offset(end.0 as i64)
                }
                Ok(None) => answer,
                Err(number) => answer.with_error_code(number),
            }
        });
        OffsetForLeaderTopicResult::default().with_partitions(ends.collect()).with_topic(topic.topic)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}
