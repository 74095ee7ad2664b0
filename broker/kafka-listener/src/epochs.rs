//! OffsetForLeaderEpoch: a leader epoch's end offset. Consumers need it to find truncation after elections.

use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use quire_handlers::offsets::look_up_all;
use quire_protocol::LeaderEpoch;

use super::client::Client;
use super::errors::{self, RequestKind};
use super::partitions;

pub(super) async fn epoch_end_offsets(
    client: &Client,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let (mut lookups, mut topics) = (Vec::new(), Vec::new());
    for topic in request.topics {
        let found = partitions::authorize_describe(client, &topic.topic);
        topics.push((topic.topic, topic.partitions.len()));
        lookups.extend(topic.partitions.into_iter().map(|request| (found, request)));
    }
    let ends = look_up_all(lookups, |(found, request)| async move {
        let find = async {
            let led =
                partitions::led_partition(client, found?, request.partition, request.current_leader_epoch)?;
            let Ok(epoch) = request.leader_epoch.try_into() else { return Ok(None) };
            led.epoch_end(LeaderEpoch(epoch))
                .await
                .map_err(|error| errors::error_code(error.code, RequestKind::Offsets))
        };
        let response = EpochEndOffset::default().with_partition(request.partition);
        match find.await {
            Ok(Some((epoch, end))) => {
                response.with_leader_epoch(epoch.0 as i32).with_end_offset(end.0 as i64)
            }
            Ok(None) => response,
            Err(error_code) => response.with_error_code(error_code),
        }
    });
    let mut ends = ends.await.into_iter();
    let topics = topics.into_iter().map(|(name, count)| {
        OffsetForLeaderTopicResult::default()
            .with_partitions(ends.by_ref().take(count).collect())
            .with_topic(name)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}
