//! ShareGroupHeartbeat and ShareGroupDescribe.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName, share_group_describe_response as described,
    share_group_heartbeat_response as assigned,
};
use quire_engine::controller::Image;
use quire_engine::group::Generation;
use quire_engine::group::description::MemberDescription;
use quire_engine::group::records::Protocol;
use quire_engine::group::request::{Heartbeat, HeartbeatResponse};
use quire_handlers::{groups, share};
use quire_shard::error::RequestError;

use crate::client::Client;
use crate::concurrently::concurrently;
use crate::consumer_group::{
    by_topic, may_describe_assignments, missing_permission, send_heartbeat, state_name,
};
use crate::errors::{self, Failure, RequestKind};
use crate::metadata::{str_bytes, topic_uuid};
use crate::operations;

/// The name of Kafka's only assignor for share groups.
const ASSIGNOR: &str = "simple";

pub(crate) async fn heartbeat(
    client: &Client,
    client_id: &str,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let result = match check_required_fields(&request) {
        Ok(()) => send_heartbeat(client, decode_heartbeat(client, client_id, &request)).await,
        Err(invalid) => Err(missing_permission(client, &request.group_id, topics).unwrap_or(invalid)),
    };
    let empty = ShareGroupHeartbeatResponse::default();
    match result {
        Ok(Some(response)) => encode_response(&client.caller.image(), &response),
        Ok(None) => empty.with_member_id(Some(request.member_id)).with_member_epoch(request.member_epoch),
        Err(failure) => {
            empty.with_error_code(failure.error_code).with_error_message(Some(failure.message.into()))
        }
    }
}

fn check_required_fields(request: &ShareGroupHeartbeatRequest) -> Result<(), Failure> {
    let epoch = Generation(request.member_epoch);
    let problem = if request.group_id.trim().is_empty() {
        "the group id is empty: set group.id"
    } else if request.member_id.trim().is_empty() {
        "the member id is empty: the client must choose one"
    } else if epoch < Generation::LEAVE_EPOCH {
        "the member epoch must be at least -1"
    } else if epoch == Generation::JOIN_EPOCH
        && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty)
    {
        "a member that joins must send topic names"
    } else {
        return Ok(());
    };
    Err(Failure::new(errors::INVALID_REQUEST, problem))
}

fn decode_heartbeat(client: &Client, client_id: &str, request: &ShareGroupHeartbeatRequest) -> Heartbeat {
    let names = request.subscribed_topic_names.as_ref();
    Heartbeat {
        rack: request.rack_id.as_deref().map(Into::into),
        client: client_id.into(),
        topics: names.map(|names| names.iter().map(|name| name.as_str().into()).collect()),
        ..share::new_heartbeat(
            &client.caller,
            &request.group_id,
            &request.member_id,
            Generation(request.member_epoch),
        )
    }
}

fn encode_response(image: &Image, response: &HeartbeatResponse) -> ShareGroupHeartbeatResponse {
    let assignment = response.assignment.as_ref().map(|partitions| {
        let topics = by_topic(partitions).into_iter().map(|(topic, indexes)| {
            assigned::TopicPartitions::default()
                .with_topic_id(topic_uuid(image, topic))
                .with_partitions(indexes)
        });
        assigned::Assignment::default().with_topic_partitions(topics.collect())
    });
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(str_bytes(&response.member)))
        .with_member_epoch(response.epoch.0)
        .with_heartbeat_interval_ms(response.interval.as_millis() as i32)
        .with_assignment(assignment)
}

/// Handles ShareGroupDescribe, with one result for each distinct group.
pub(crate) async fn describe(
    client: &Client,
    mut request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut seen = BTreeSet::new();
    request.group_ids.retain(|group| seen.insert(group.clone()));
    let with_operations = request.include_authorized_operations;
    let results = concurrently(request.group_ids, |group| async move {
        let response =
            match describe_group(client, &group).await {
                Ok(found) if with_operations => found.with_authorized_operations(
                    operations::allowed_on_group(client, &client.caller.image(), &group),
                ),
                Ok(found) => found,
                Err(failure) => described::DescribedGroup::default()
                    .with_error_code(failure.error_code)
                    .with_error_message(Some(failure.message.into())),
            };
        response.with_group_id(group)
    });
    ShareGroupDescribeResponse::default().with_groups(results.await)
}

async fn describe_group(client: &Client, name: &str) -> Result<described::DescribedGroup, Failure> {
    let failure =
        |error: RequestError| Failure::new(errors::error_code(error.code, RequestKind::Group), error.message);
    client.check_coordinator_known(name).map_err(failure)?;
    let group = groups::describe_members(&client.caller, name).await.map_err(failure)?;
    if group.summary.protocol != Protocol::Share {
        return Err(Failure::new(errors::GROUP_ID_NOT_FOUND, format!("group {name:?} is not a share group")));
    }
    if !may_describe_assignments(client, &group) {
        return Err(Failure::new(
            errors::TOPIC_AUTHORIZATION_FAILED,
            "no permission to describe a topic of the group",
        ));
    }
    let image = client.caller.image();
    Ok(described::DescribedGroup::default()
        .with_group_state(state_name(group.summary.state).into())
        .with_group_epoch(group.summary.generation.0)
        .with_assignment_epoch(group.summary.generation.0)
        .with_assignor_name(ASSIGNOR.into())
        .with_members(group.members.iter().map(|member| encode_member(&image, member)).collect()))
}

fn encode_member(image: &Image, member: &MemberDescription) -> described::Member {
    let record = &member.record;
    let topics = by_topic(&member.assigned).into_iter().filter_map(|(topic, indexes)| {
        let encoded = described::TopicPartitions::default()
            .with_topic_id(topic_uuid(image, topic))
            .with_partitions(indexes);
        Some(encoded.with_topic_name(TopicName(str_bytes(&image.topic(topic)?.name))))
    });
    described::Member::default()
        .with_member_id(str_bytes(&member.member))
        .with_rack_id(record.rack.as_deref().map(str_bytes))
        .with_member_epoch(member.epoch.0)
        .with_client_id(str_bytes(&record.client))
        .with_client_host(format!("/{}", record.host).into())
        .with_subscribed_topic_names(record.topics.iter().map(|name| TopicName(str_bytes(name))).collect())
        .with_assignment(described::Assignment::default().with_topic_partitions(topics.collect()))
}
