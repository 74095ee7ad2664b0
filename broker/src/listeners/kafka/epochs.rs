//! OffsetForLeaderEpoch: where a leadership ended. After a change of leader, consumers check by it that the log has what they read.

use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use quire_engine::controller::image::Operation;
use quire_protocol::{LeaderEpoch, Offset};

use super::client::Client;
use super::partitions::{self, Named, partition};
use crate::shard::PartitionHandle;

/// Each partition is answered by itself.
pub(super) fn ends(client: &Client, asked: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
    let topics = asked.topics.into_iter().map(|topic| {
        let found = partitions::resolve(client, Named::Name(&topic.topic), Operation::Consume);
        let ends = topic.partitions.iter().map(|asked| {
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            let led = found.and_then(|id| {
                partitions::led(client, partition(id, asked.partition), asked.current_leader_epoch)
            });
            match led.map(|led| end_of(&led, asked.leader_epoch)) {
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

/// The last leadership not after this one, and its end; `None` for one that has not begun.
fn end_of(partition: &PartitionHandle, epoch: i32) -> Option<(LeaderEpoch, Offset)> {
    let current = partition.leader_epoch();
    let epoch = u32::try_from(epoch).ok().map(LeaderEpoch).filter(|epoch| *epoch <= current)?;
    // The end first: the epochs then include all that wrote before it.
    let log_end = partition.reader().end_offset();
    if epoch == current {
        return Some((epoch, log_end));
    }
    let epochs = partition.reader().epochs();
    // One whose records are all deleted ended no later than the first known one began.
    let before_all = (epoch, epochs.entries().first().map_or(log_end, |first| first.start_offset));
    Some(epochs.end_offset_for(epoch, log_end).unwrap_or(before_all))
}
