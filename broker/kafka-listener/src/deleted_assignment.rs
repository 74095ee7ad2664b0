//! Acknowledges a classic member's commit for an assigned partition that has been deleted.
//!
//! Kafka responds with UNKNOWN_TOPIC_OR_PARTITION, which is retriable. Java's consumer then repeats the commit for `max.poll.interval.ms`
//! before it rejoins (KAFKA-16235), and its whole group waits. No partition can take the offset, so it is discarded.

use kafka_protocol::messages::OffsetCommitResponse;
use quire_engine::group::classic::subscription;
use quire_engine::group::request::{Request, Response};

use super::classic_group::send_to_group;
use super::client::Client;
use super::errors;

/// Clears the errors of those partitions. The coordinator must have accepted the member's commit.
pub(super) async fn acknowledge(
    client: &Client,
    group: &str,
    member: &str,
    response: &mut OffsetCommitResponse,
) {
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    if !results.any(|result| result.error_code == errors::UNKNOWN_TOPIC_OR_PARTITION) {
        return;
    }
    // To a broker that lags, a new partition looks like a deleted one.
    if !client.caller.context.cluster.has_current_metadata() {
        return;
    }

    let described = send_to_group(client, group, Request::Describe { group: group.into() }).await;
    let Ok(Response::Description(group)) = described else { return };
    let sender = group.members.iter().find(|known| *known.member == *member);
    let Some(classic) = sender.and_then(|sender| sender.classic.as_ref()) else { return };
    let assigned = subscription::decode_named_partitions(&classic.assignment).unwrap_or_default();

    for topic in &mut response.topics {
        for result in &mut topic.partitions {
            let is_assigned = assigned.contains(&(topic.name.as_str(), result.partition_index));
            if is_assigned && result.error_code == errors::UNKNOWN_TOPIC_OR_PARTITION {
                result.error_code = errors::NONE;
            }
        }
    }
}
