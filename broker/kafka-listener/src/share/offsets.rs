//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    TopicName,
};
use quire_engine::group::request::{Request, Response};
use quire_engine::group::{CoordinatorError, ShareRequest, ShareResponse};
use quire_handlers::groups::set_up_share_group;
use quire_handlers::share::offsets;
use quire_protocol::{CollectBTree, Offset, TopicId};
use uuid::Uuid;

use crate::classic_group::{GroupError, send_to_group};
use crate::client::Client;
use crate::concurrently::concurrently;
use crate::errors::{self, Failure};
use crate::metadata::{str_bytes, topic_uuid};
use crate::partitions::{authorize_consume, authorize_describe, topic_partition};

/// The start offset and lag of a partition without state. A reset to it removes the state.
const NO_OFFSET: i64 = -1;

/// Returns one result for each distinct group.
pub(crate) async fn describe(
    client: &Client,
    mut request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut seen = BTreeSet::new();
    request.groups.retain(|group| seen.insert(group.group_id.clone()));
    let results = concurrently(request.groups, |request| async move {
        let mut group =
            DescribeShareGroupOffsetsResponseGroup::default().with_group_id(request.group_id.clone());
        match describe_group(client, request).await {
            Ok(topics) => group.topics = topics,
            Err(failure) => {
                (group.error_code, group.error_message) = Failure::code_and_message(Some(failure))
            }
        }
        group
    });
    DescribeShareGroupOffsetsResponse::default().with_groups(results.await)
}

/// As in Kafka, an unknown group, topic or partition has no offset, which is not an error.
async fn describe_group(
    client: &Client,
    request: DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, Failure> {
    let group = request.group_id.as_str().into();
    let ShareResponse::Offsets(states) = send_share_request(client, ShareRequest::Offsets { group }).await?
    else {
        return Err(unexpected_response());
    };
    let image = client.caller.image();
    let wanted: Vec<(TopicName, Vec<i32>)> = match request.topics {
        Some(topics) => topics.into_iter().map(|topic| (topic.topic_name, topic.partitions)).collect(),
        None => states
            .chunk_by(|a, b| a.0.topic == b.0.topic)
            .filter_map(|states| {
                let name = TopicName(str_bytes(&image.topic(states[0].0.topic)?.name));
                Some((name, states.iter().map(|(id, _)| id.partition.0 as i32).collect()))
            })
            .collect(),
    };
    let states = states.collect_map();
    let measured = offsets::measure_lags(&client.caller, &states).await;
    let mut topics = Vec::new();
    for (name, indexes) in wanted {
        let found = authorize_describe(client, &name).map(|topic| topic.id());
        let refusal = found.err().filter(|code| *code != errors::UNKNOWN_TOPIC_OR_PARTITION);
        let partitions = indexes.into_iter().map(|index| {
            let id = found.ok().map(|topic| topic_partition(topic, index));
            let stored = id.and_then(|id| states.get(&id));
            DescribeShareGroupOffsetsResponsePartition::default()
                .with_partition_index(index)
                .with_start_offset(stored.map_or(NO_OFFSET, |it| it.state.start.0 as i64))
                .with_leader_epoch(stored.map_or(0, |it| it.leader_epoch.0 as i32))
                .with_lag(id.and_then(|id| measured.get(&id)).map_or(NO_OFFSET, |lag| *lag as i64))
                .with_error_code(refusal.unwrap_or(errors::NONE))
        });
        let topic = DescribeShareGroupOffsetsResponseTopic::default().with_partitions(partitions.collect());
        topics.push(topic.with_topic_name(name).with_topic_id(uuid_or_nil(client, found)));
    }
    Ok(topics)
}

/// Sets the start offsets of a group without members, and creates the group if it does not exist.
pub(crate) async fn alter(
    client: &Client,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut response = AlterShareGroupOffsetsResponse::default();
    match alter_topics(client, request).await {
        Ok(topics) => response.responses = topics,
        Err(failure) => {
            (response.error_code, response.error_message) = Failure::code_and_message(Some(failure))
        }
    }
    response
}

async fn alter_topics(
    client: &Client,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Failure> {
    let image = client.caller.image();
    let (mut topics, mut starts, mut forget) = (Vec::new(), Vec::new(), Vec::new());
    for topic in request.topics {
        let found = authorize_consume(client, &topic.topic_name).map(|topic| topic.id());
        let mut add = |index, start| {
            let id = topic_partition(found?, index);
            image.partition(id).ok_or(errors::UNKNOWN_TOPIC_OR_PARTITION)?;
            match start {
                NO_OFFSET => forget.push(id),
                0.. => starts.push((id, Offset(start as u64))),
                _ => return Err(errors::INVALID_REQUEST),
            }
            Ok(())
        };
        let partitions = topic.partitions.iter().map(|it| {
            AlterShareGroupOffsetsResponsePartition::default()
                .with_partition_index(it.partition_index)
                .with_error_code(add(it.partition_index, it.start_offset).err().unwrap_or(errors::NONE))
        });
        let result = AlterShareGroupOffsetsResponseTopic::default().with_partitions(partitions.collect());
        topics.push(result.with_topic_name(topic.topic_name).with_topic_id(uuid_or_nil(client, found)));
    }
    let (group, principal) = (request.group_id.as_str().into(), client.caller.principal.as_str().into());
    let epochs = offsets::current_epochs(&client.caller, &starts);
    if !starts.is_empty() {
        set_up_share_group(&client.caller, &request.group_id).await.map_err(|error| {
            Failure::new(errors::error_code(error.code, errors::RequestKind::Group), error.message)
        })?;
    }
    send_share_request(
        client,
        ShareRequest::Reset { group, starts, epochs, forget, is_partial_undo: false, principal },
    )
    .await?;
    Ok(topics)
}

/// Removes the states of whole topics from a group without members.
pub(crate) async fn delete(
    client: &Client,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let mut response = DeleteShareGroupOffsetsResponse::default();
    match delete_topics(client, request).await {
        Ok(topics) => response.responses = topics,
        Err(failure) => {
            (response.error_code, response.error_message) = Failure::code_and_message(Some(failure))
        }
    }
    response
}

async fn delete_topics(
    client: &Client,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Failure> {
    let found: Vec<_> = request
        .topics
        .iter()
        .map(|it| authorize_consume(client, &it.topic_name).map(|topic| topic.id()))
        .collect();
    let (group, topics) = (request.group_id.as_str().into(), found.iter().flatten().copied().collect());
    let ShareResponse::Deleted(deleted) =
        send_share_request(client, ShareRequest::DeleteOffsets { group, topics, allows_members: false })
            .await?
    else {
        return Err(unexpected_response());
    };
    let results = request.topics.into_iter().zip(found).map(|(topic, found)| {
        let result = DeleteShareGroupOffsetsResponseTopic::default().with_topic_name(topic.topic_name);
        match found {
            Ok(id) if deleted.contains(&id) => result.with_topic_id(uuid_or_nil(client, found)),
            Ok(_) => result
                .with_error_code(errors::UNKNOWN_TOPIC_OR_PARTITION)
                .with_error_message(Some("the group has no offsets in this topic".into())),
            Err(error_code) => result.with_error_code(error_code),
        }
    });
    Ok(results.collect())
}

async fn send_share_request(client: &Client, request: ShareRequest) -> Result<ShareResponse, Failure> {
    let group = request.group().clone();
    if group.is_empty() && !matches!(request, ShareRequest::Offsets { .. }) {
        return Err(Failure::new(errors::INVALID_GROUP_ID, "a share group needs a name"));
    }
    match send_to_group(client, &group, Request::Share(request)).await {
        Ok(Response::Share(response)) => Ok(response),
        Ok(_) => Err(unexpected_response()),
        Err(GroupError::NotAuthorized) => Err(Failure::new(
            errors::GROUP_AUTHORIZATION_FAILED,
            "this user lacks the permission on the group",
        )),
        Err(GroupError::Rejected(error @ CoordinatorError::GroupNotEmpty { .. })) => {
            Err(Failure::new(errors::NON_EMPTY_GROUP, error.to_string()))
        }
        Err(GroupError::Rejected(error)) => {
            Err(Failure::new(errors::group_error_code(&error), error.to_string()))
        }
    }
}

fn uuid_or_nil(client: &Client, found: Result<TopicId, i16>) -> Uuid {
    found.map_or(Uuid::nil(), |id| topic_uuid(&client.caller.image(), id))
}

fn unexpected_response() -> Failure {
    Failure::new(errors::UNKNOWN_SERVER_ERROR, "the coordinator sent the response to another request")
}
