//! ListGroups, DescribeGroups, DeleteGroups and OffsetDelete. DescribeGroups shows groups of type `consumer` as classic
//! ones, so that older tools and monitors see them too.

use std::collections::BTreeSet;

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
    ListGroupsRequest, ListGroupsResponse, OffsetDeleteRequest, OffsetDeleteResponse,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::Image;
use quire_engine::group::CoordinatorError;
use quire_engine::group::classic::subscription::CONSUMER_PROTOCOL_TYPE;
use quire_engine::group::description::{GroupDescription, GroupState, GroupSummary};
use quire_engine::group::records::{Generation, Phase, Protocol};
use quire_engine::group::request::{DeleteOffsets, DeleteOutcome, Request, Response};
use quire_handlers::groups;
use quire_protocol::{CollectBTree, ErrorCode};
use quire_shard::error::RequestError;

use super::classic_group::{GroupError, send_to_group};
use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, RequestKind};
use super::metadata::str_bytes;
use super::partitions::{self, topic_partition};
use super::{consumer_group, consumer_protocol, operations};

/// From this version of ListGroups on, groups have a type, and clients know the states of each type.
const GROUP_TYPE_VERSION: i16 = 5;
/// From this version on, an unknown group is an error, and errors have a message.
const GROUP_NOT_FOUND_VERSION: i16 = 6;
const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;

/// Lists the groups that this broker coordinates.
pub(super) async fn list(client: &Client, request: &ListGroupsRequest, version: i16) -> ListGroupsResponse {
    let (groups, loading) = groups::list(&client.caller).await;
    let lowered = |filter: &[StrBytes]| filter.iter().map(|word| word.to_ascii_lowercase()).collect_set();
    let states = lowered(&request.states_filter);
    let types = lowered(&request.types_filter);
    let passes = |filter: &BTreeSet<String>, word: &str| {
        filter.is_empty() || filter.contains(&word.to_ascii_lowercase())
    };
    let listed = groups.iter().filter_map(|group| {
        let (group_type, state) =
            match version >= GROUP_TYPE_VERSION && consumer_group::is_consumer_group(group) {
                true => ("consumer", consumer_group::state_name(group.state)),
                false if group.protocol == Protocol::Share => ("share", group_state_name(group)),
                false => ("classic", group_state_name(group)),
            };
        (passes(&types, group_type) && passes(&states, state)).then(|| {
            ListedGroup::default()
                .with_group_id(GroupId(str_bytes(&group.group)))
                .with_protocol_type(str_bytes(protocol_type(group)))
                .with_group_state(state.into())
                .with_group_type(group_type.into())
        })
    });
    let error = if loading.is_empty() { errors::NONE } else { errors::COORDINATOR_LOAD_IN_PROGRESS };
    ListGroupsResponse::default().with_error_code(error).with_groups(listed.collect())
}

/// Handles DescribeGroups, with one result for each distinct group.
pub(super) async fn describe(
    client: &Client,
    mut request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    let mut seen = BTreeSet::new();
    request.groups.retain(|group| seen.insert(group.clone()));
    let with_operations = request.include_authorized_operations;
    let results = concurrently(request.groups, |group| async move {
        let mut response = DescribedGroup::default();
        let describing = async {
            client.check_coordinator_known(&group)?;
            let description = groups::describe_members(&client.caller, &group).await?;
            match description.summary.protocol {
                Protocol::Share => {
                    Err(RequestError::new(ErrorCode::UnknownGroup, consumer_group::IS_SHARE_GROUP))
                }
                _ => Ok(description),
            }
        };
        match describing.await {
            Ok(description) => response = encode_group(&client.caller.image(), &description),
            Err(error) => {
                let is_unknown = error.code == ErrorCode::UnknownGroup;
                if is_unknown {
                    response.group_state = "Dead".into();
                }
                if !is_unknown || version >= GROUP_NOT_FOUND_VERSION {
                    response.error_code = errors::error_code(error.code, RequestKind::Group);
                }
                response.error_message =
                    (version >= GROUP_NOT_FOUND_VERSION).then(|| String::from(error.message).into());
            }
        }
        if with_operations && response.error_code == errors::NONE {
            response.authorized_operations =
                operations::allowed_on_group(client, &client.caller.image(), &group);
        }
        response.with_group_id(group)
    });
    DescribeGroupsResponse::default().with_groups(results.await)
}

/// While a classic group rebalances it has no protocol, and its members have no assignment.
fn encode_group(image: &Image, group: &GroupDescription) -> DescribedGroup {
    let is_stable = group.summary.state == GroupState::Stable;
    let members = group.members.iter().map(|member| {
        let (metadata, assignment) = match &member.classic {
            None => (
                consumer_protocol::encode_subscription(member),
                consumer_protocol::encode_assignment(image, member),
            ),
            Some(classic) if is_stable => (classic.metadata.clone(), classic.assignment.clone()),
            Some(_) => Default::default(),
        };
        DescribedGroupMember::default()
            .with_member_id(str_bytes(&member.member))
            .with_group_instance_id(member.record.instance.as_deref().map(str_bytes))
            .with_client_id(str_bytes(&member.record.client))
            .with_client_host(format!("/{}", member.record.host).into())
            .with_member_metadata(metadata)
            .with_member_assignment(assignment)
    });
    let protocol = match &group.summary.protocol {
        Protocol::Native if !group.members.is_empty() => group.assignor.name(),
        Protocol::Classic(classic) if is_stable => &classic.protocol,
        _ => "",
    };
    DescribedGroup::default()
        .with_group_state(group_state_name(&group.summary).into())
        .with_protocol_type(str_bytes(protocol_type(&group.summary)))
        .with_protocol_data(str_bytes(protocol))
        .with_members(members.collect())
}

fn group_state_name(group: &GroupSummary) -> &'static str {
    match (group.state, &group.protocol) {
        (GroupState::Empty, _) => "Empty",
        (GroupState::Stable, _) => "Stable",
        (GroupState::Rebalancing, Protocol::Classic(classic)) if classic.phase == Phase::Joining => {
            "PreparingRebalance"
        }
        (GroupState::Rebalancing, _) => "CompletingRebalance",
    }
}

/// A group that has offsets but never had a member has no protocol type.
fn protocol_type(group: &GroupSummary) -> &str {
    match &group.protocol {
        Protocol::Classic(classic) => &classic.protocol_type,
        Protocol::Native if group.generation == Generation::JOIN_EPOCH => "",
        Protocol::Native => CONSUMER_PROTOCOL_TYPE,
        Protocol::Share => "share",
    }
}

/// Handles DeleteGroups, with one result for each distinct group.
pub(super) async fn delete(client: &Client, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let groups = Vec::from_iter(request.groups_names.collect_set());
    let results = concurrently(groups, |group| async move {
        let deleting = async {
            client.check_coordinator_known(&group)?;
            groups::delete(&client.caller, &group).await
        };
        let rejected = deleting.await.err();
        let error_code =
            rejected.map_or(errors::NONE, |error| errors::error_code(error.code, RequestKind::Group));
        DeletableGroupResult::default().with_group_id(group).with_error_code(error_code)
    });
    DeleteGroupsResponse::default().with_results(results.await)
}

/// Removes committed offsets, except those of topics that members subscribe to.
pub(super) async fn delete_offsets(client: &Client, message: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let image = client.caller.image();
    let mut topics = Vec::new();
    for topic in message.topics {
        let found = partitions::authorize_consume(client, &topic.name).map(|topic| topic.id());
        let find = |index| {
            Some(topic_partition(found?, index))
                .filter(|id| image.partition(*id).is_some())
                .ok_or(errors::UNKNOWN_TOPIC_OR_PARTITION)
        };
        let ids: Vec<_> =
            topic.partitions.iter().map(|one| (one.partition_index, find(one.partition_index))).collect();
        topics.push((topic.name, ids));
    }
    let partitions = topics.iter().flat_map(|(_, ids)| ids).filter_map(|(_, id)| id.ok()).collect();
    let request =
        Request::DeleteOffsets(DeleteOffsets { group: message.group_id.as_str().into(), partitions });
    let failed = |error_code| OffsetDeleteResponse::default().with_error_code(error_code);
    let outcomes = match send_to_group(client, &message.group_id, request).await {
        Ok(Response::OffsetsDeleted(outcomes)) => outcomes.collect_map(),
        Ok(_) => return failed(errors::UNKNOWN_SERVER_ERROR),
        Err(GroupError::Rejected(CoordinatorError::GroupNotEmpty { .. })) => {
            return failed(errors::NON_EMPTY_GROUP);
        }
        Err(rejected) => return failed(rejected.error_code()),
    };
    let topics = topics.into_iter().map(|(name, ids)| {
        let results = ids.into_iter().map(|(index, id)| {
            let error_code = match id.map(|id| outcomes.get(&id)) {
                Ok(Some(DeleteOutcome::Deleted)) => errors::NONE,
                Ok(Some(DeleteOutcome::Subscribed)) => GROUP_SUBSCRIBED_TO_TOPIC,
                Ok(None) => errors::UNKNOWN_SERVER_ERROR,
                Err(error_code) => error_code,
            };
            OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(error_code)
        });
        OffsetDeleteResponseTopic::default().with_name(name).with_partitions(results.collect())
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}
