//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: Kafka's consumer protocol (KIP-848), in which the coordinator assigns
//! the partitions. Its members share groups with native ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, TopicName, consumer_group_describe_response as described,
    consumer_group_heartbeat_request as requested, consumer_group_heartbeat_response as assigned,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::Image;
use quire_engine::group::description::{
    GroupDescription, GroupState, GroupSummary, MemberDescription, MemberState,
};
use quire_engine::group::records::{MemberKind, Protocol};
use quire_engine::group::request::{Heartbeat, HeartbeatResponse, PatternMatches};
use quire_engine::group::{Assignor, CoordinatorError, Generation, Partitions};
use quire_engine::group_config::MemberTiming;
use quire_handlers::consumer_group::{self, HeartbeatError};
use quire_handlers::describe::topic_by_name;
use quire_handlers::groups::{self, AuthorizedGroup, GroupAction};
use quire_handlers::share;
use quire_protocol::{CollectBTree, TopicId, limits};

use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, Failure, RequestKind};
use super::metadata::{str_bytes, topic_uuid};
use super::operations;
use super::partitions::topic_partition;

/// librdkafka uses the interval as the heartbeat's timeout, and then closes the connection with the commits that are in flight.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// From this version on, a member chooses its own id.
const OWN_MEMBER_ID_VERSION: i16 = 1;
const FENCED_MEMBER_EPOCH: i16 = 110;
const UNRELEASED_INSTANCE_ID: i16 = 111;
const UNSUPPORTED_ASSIGNOR: i16 = 112;
const INVALID_REGULAR_EXPRESSION: i16 = 128;
const MEMBER_TYPE_CLASSIC: i8 = 0;
const MEMBER_TYPE_CONSUMER: i8 = 1;
/// Kafka's name for [`Assignor::Sticky`].
const UNIFORM: &str = "uniform";
pub(super) const IS_SHARE_GROUP: &str =
    "this is a share group: use kafka-share-groups, or ShareGroupDescribe";

pub(super) async fn heartbeat(
    client: &Client,
    client_id: &str,
    request: ConsumerGroupHeartbeatRequest,
    version: i16,
) -> ConsumerGroupHeartbeatResponse {
    let timing = client.caller.image().group_config(&request.group_id).consumer_timing;
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let handling = async {
        let heartbeat = check_required_fields(&request, version)
            .and_then(|()| decode_heartbeat(client, client_id, &request, timing))
            .map_err(|invalid| missing_permission(client, &request.group_id, topics).unwrap_or(invalid))?;
        send_heartbeat(client, heartbeat).await
    };
    let empty = ConsumerGroupHeartbeatResponse::default();
    match handling.await {
        Ok(Some(response)) => encode_response(&client.caller.image(), &response, timing),
        Ok(None) => empty.with_member_id(Some(request.member_id)).with_member_epoch(request.member_epoch),
        Err(failure) => {
            empty.with_error_code(failure.error_code).with_error_message(Some(failure.message.into()))
        }
    }
}

/// Returns `None` if the member left.
pub(super) async fn send_heartbeat(
    client: &Client,
    heartbeat: Heartbeat,
) -> Result<Option<HeartbeatResponse>, Failure> {
    client
        .check_coordinator_known(&heartbeat.group)
        .map_err(|error| Failure::new(errors::NOT_COORDINATOR, error.message))?;
    let epoch = heartbeat.epoch;
    let result = match heartbeat.kind {
        MemberKind::Share => {
            share::heartbeat(&client.caller, heartbeat, share::MemberSettings::default()).await
        }
        MemberKind::Consumer | MemberKind::Native => {
            consumer_group::heartbeat(&client.caller, heartbeat).await
        }
    };
    result.map_err(|error| failure(&error, epoch))
}

/// Kafka reports a missing permission before an invalid field.
pub(super) fn missing_permission(client: &Client, group: &str, topics: &[TopicName]) -> Option<Failure> {
    if let Err(error) = AuthorizedGroup::authorize(&client.caller, GroupAction::Join, group) {
        return Some(Failure::new(errors::GROUP_AUTHORIZATION_FAILED, error.message));
    }
    let image = client.caller.image();
    topics.iter().find_map(|name| topic_by_name(&client.caller, &image, name).err()).map(Failure::from)
}

fn check_required_fields(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Result<(), Failure> {
    let joins = Generation(request.member_epoch) == Generation::JOIN_EPOCH;
    let problem = if request.group_id.trim().is_empty() {
        "the group id is empty: set group.id"
    } else if request.member_id.trim().is_empty() && (!joins || version >= OWN_MEMBER_ID_VERSION) {
        "the member id is empty: the client must choose one"
    } else if joins && request.rebalance_timeout_ms == -1 {
        "a member that joins must send its rebalance timeout"
    } else if joins && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
        "a member that joins must send an empty list of partitions"
    } else if joins && request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
        "a member that joins must send topic names or a pattern"
    } else {
        return Ok(());
    };
    Err(Failure::new(errors::INVALID_REQUEST, problem))
}

fn decode_heartbeat(
    client: &Client,
    client_id: &str,
    request: &ConsumerGroupHeartbeatRequest,
    timing: MemberTiming,
) -> Result<Heartbeat, Failure> {
    let text = |text: &StrBytes| Arc::<str>::from(text.as_str());
    let assignor = match request.server_assignor.as_deref() {
        None => None,
        Some(UNIFORM) => Some(Assignor::Sticky),
        Some("range") => Some(Assignor::Range),
        Some(_) => {
            let message = "unknown assignor: set group.remote.assignor to uniform or range";
            return Err(Failure::new(UNSUPPORTED_ASSIGNOR, message));
        }
    };
    let names = request.subscribed_topic_names.as_ref();
    let pattern = request.subscribed_topic_regex.as_ref();
    Ok(Heartbeat {
        group: text(&request.group_id),
        member: text(&request.member_id),
        epoch: Generation(request.member_epoch),
        principal: client.caller.principal.as_str().into(),
        instance: request.instance_id.as_ref().map(text),
        rack: request.rack_id.as_ref().map(text),
        client: client_id.into(),
        host: client.address.ip().to_string().into(),
        session: Some(timing.session),
        interval: Some(timing.heartbeat),
        rebalance: u64::try_from(request.rebalance_timeout_ms).ok().map(Duration::from_millis),
        topics: names.map(|names| names.iter().map(|name| text(name)).collect()),
        // One fetch reads any number of partitions.
        reads_max: Some(limits::GROUP_PARTITIONS_MAX as u32),
        has_own_offsets: false,
        assignor,
        owned: request
            .topic_partitions
            .as_deref()
            .map(|owned| decode_partitions(&client.caller.image(), owned)),
        seen: None,
        kind: MemberKind::Consumer,
        grace: None,
        pattern: pattern.map(|source| PatternMatches { source: text(source), topics: Arc::default() }),
    })
}

/// A member still owns the partitions that it got before their topic was renamed, so both ids count.
fn decode_partitions(image: &Image, topics: &[requested::TopicPartitions]) -> Partitions {
    let ids = topics.iter().flat_map(|topic| {
        let id = image.stored_id(TopicId(topic.topic_id.into_bytes()));
        topic.partitions.iter().map(move |index| topic_partition(id, *index))
    });
    ids.collect_set()
}

fn encode_response(
    image: &Image,
    response: &HeartbeatResponse,
    timing: MemberTiming,
) -> ConsumerGroupHeartbeatResponse {
    let assignment = response.assignment.as_ref().map(|partitions| {
        let topics = by_topic(partitions).into_iter().map(|(topic, indexes)| {
            assigned::TopicPartitions::default()
                .with_topic_id(topic_uuid(image, topic))
                .with_partitions(indexes)
        });
        assigned::Assignment::default().with_topic_partitions(topics.collect())
    });
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(str_bytes(&response.member)))
        .with_member_epoch(response.epoch.0)
        .with_heartbeat_interval_ms(
            response.interval.max(HEARTBEAT_INTERVAL_MIN).min(timing.heartbeat).as_millis() as i32,
        )
        .with_assignment(assignment)
}

fn failure(error: &HeartbeatError, epoch: Generation) -> Failure {
    let error_code = match error {
        HeartbeatError::GroupDenied(_) => errors::GROUP_AUTHORIZATION_FAILED,
        HeartbeatError::TopicDenied(_) => errors::TOPIC_AUTHORIZATION_FAILED,
        HeartbeatError::Settings(cause) if cause.code.is_retriable() => errors::COORDINATOR_NOT_AVAILABLE,
        HeartbeatError::Settings(_) => errors::INVALID_REQUEST,
        HeartbeatError::Pattern(_) => INVALID_REGULAR_EXPRESSION,
        HeartbeatError::Rejected(rejection) => match rejection {
            CoordinatorError::FencedMemberEpoch { .. } => FENCED_MEMBER_EPOCH,
            CoordinatorError::InstanceInUse { .. } if epoch == Generation::JOIN_EPOCH => {
                UNRELEASED_INSTANCE_ID
            }
            CoordinatorError::OtherProtocol { .. } => errors::GROUP_ID_NOT_FOUND,
            other => errors::group_error_code(other),
        },
    };
    Failure::new(error_code, error.to_string())
}

/// Handles ConsumerGroupDescribe, with one result for each distinct group.
pub(super) async fn describe(
    client: &Client,
    mut request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut seen = BTreeSet::new();
    request.group_ids.retain(|group| seen.insert(group.clone()));
    let with_operations = request.include_authorized_operations;
    let results = concurrently(request.group_ids, |group| async move {
        let describing = async {
            client.check_coordinator_known(&group)?;
            groups::describe_members(&client.caller, &group).await
        };
        let failed = |error_code, message: String| {
            described::DescribedGroup::default()
                .with_error_code(error_code)
                .with_error_message(Some(message.into()))
        };
        let mut response = match describing.await {
            Ok(description) if is_consumer_group(&description.summary) => {
                match may_describe_assignments(client, &description) {
                    true => encode_group(&client.caller.image(), &description),
                    false => failed(
                        errors::TOPIC_AUTHORIZATION_FAILED,
                        "no permission to describe a topic of the group".to_owned(),
                    ),
                }
            }
            Ok(description) if description.summary.protocol == Protocol::Share => {
                failed(errors::GROUP_ID_NOT_FOUND, IS_SHARE_GROUP.to_owned())
            }
            // Clients send DescribeGroups after this error.
            Ok(_) => {
                failed(errors::GROUP_ID_NOT_FOUND, "this is a classic group: use DescribeGroups".to_owned())
            }
            Err(error) => failed(errors::error_code(error.code, RequestKind::Group), error.message.into()),
        };
        if with_operations && response.error_code == errors::NONE {
            response.authorized_operations =
                operations::allowed_on_group(client, &client.caller.image(), &group);
        }
        response.with_group_id(group)
    });
    ConsumerGroupDescribeResponse::default().with_groups(results.await)
}

pub(super) fn may_describe_assignments(client: &Client, group: &GroupDescription) -> bool {
    let image = client.caller.image();
    let partitions = group.members.iter().flat_map(|member| &held_partitions(member) | &member.target);
    let topics = partitions.map(|id| id.topic).collect_set();
    topics
        .into_iter()
        .filter_map(|id| image.topic(id))
        .all(|topic| topic_by_name(&client.caller, &image, &topic.name).is_ok())
}

/// Returns whether a group has Kafka's type `consumer`. A group that has offsets but never had a member is classic.
pub(super) fn is_consumer_group(group: &GroupSummary) -> bool {
    group.protocol == Protocol::Native && group.generation != Generation::JOIN_EPOCH
}

/// Kafka's state `Assigning` does not occur, because each generation gets its assignment at once.
pub(super) fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::Rebalancing => "Reconciling",
        GroupState::Stable => "Stable",
    }
}

fn encode_group(image: &Image, group: &GroupDescription) -> described::DescribedGroup {
    let assignor = if group.assignor == Assignor::Sticky { UNIFORM } else { group.assignor.name() };
    described::DescribedGroup::default()
        .with_group_state(state_name(group.summary.state).into())
        .with_group_epoch(group.summary.generation.0)
        .with_assignment_epoch(group.summary.generation.0)
        .with_assignor_name(assignor.into())
        .with_members(group.members.iter().map(|member| encode_member(image, member)).collect())
}

fn encode_member(image: &Image, member: &MemberDescription) -> described::Member {
    let record = &member.record;
    // Kafka reports a member without a pattern as having the empty one.
    let pattern = record.pattern.as_ref().map_or("", |pattern| &pattern.source);

    described::Member::default()
        .with_member_id(str_bytes(&member.member))
        .with_instance_id(record.instance.as_deref().map(str_bytes))
        .with_rack_id(record.rack.as_deref().map(str_bytes))
        .with_member_epoch(member.epoch.0)
        .with_client_id(str_bytes(&record.client))
        .with_client_host(format!("/{}", record.host).into())
        .with_subscribed_topic_names(
            record.named_topics().iter().map(|name| TopicName(str_bytes(name))).collect(),
        )
        .with_subscribed_topic_regex(Some(str_bytes(pattern)))
        .with_assignment(encode_assignment(image, &held_partitions(member)))
        .with_target_assignment(encode_assignment(image, &member.target))
        .with_member_type(if member.classic.is_some() { MEMBER_TYPE_CLASSIC } else { MEMBER_TYPE_CONSUMER })
}

/// Kafka also lists the partitions that no other member can get yet.
fn held_partitions(member: &MemberDescription) -> Partitions {
    match &member.state {
        MemberState::Revoking { partitions, .. } => &member.assigned | partitions,
        MemberState::Away => member.target.clone(),
        _ => member.assigned.clone(),
    }
}

fn encode_assignment(image: &Image, partitions: &Partitions) -> described::Assignment {
    let topics = by_topic(partitions).into_iter().filter_map(|(topic, indexes)| {
        let encoded = described::TopicPartitions::default()
            .with_topic_id(topic_uuid(image, topic))
            .with_partitions(indexes);
        Some(encoded.with_topic_name(TopicName(str_bytes(&image.topic(topic)?.name))))
    });
    described::Assignment::default().with_topic_partitions(topics.collect())
}

pub(super) fn by_topic(partitions: &Partitions) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for id in partitions {
        topics.entry(id.topic).or_default().push(id.partition.0 as i32);
    }
    topics
}
