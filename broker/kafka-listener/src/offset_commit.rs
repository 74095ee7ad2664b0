//! OffsetCommit and OffsetFetch.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::Image;
use quire_engine::group::CoordinatorError;
use quire_engine::group::records::CommittedOffset;
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, Fetcher, OffsetChange, OffsetToCommit, Request, Response,
};
use quire_handlers::authorized::{ToConsume, ToDescribe};
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use uuid::Uuid;

use super::classic_group::{GroupError, member_identity, send_to_group};
use super::client::Client;
use super::concurrently::concurrently;
use super::metadata::str_bytes;
use super::partitions::{self, topic_partition};
use super::{deleted_assignment, errors};

/// The first version of OffsetCommit and OffsetFetch with topic ids.
const TOPIC_ID_VERSION: i16 = 10;
/// The first OffsetFetch version with `UNSTABLE_OFFSET_COMMIT`.
const UNSTABLE_VERSION: i16 = 7;
/// librdkafka's `OFFSET_STORED`. If its assignment changes during a fetch, it starts an unstable partition at the offset in the response.
/// With this value it fetches again; with −1 it would apply `auto.offset.reset`.
const FETCH_AGAIN_OFFSET: i64 = -1000;
/// The first OffsetFetch version with a top-level error code, and the first with several groups.
const TOP_LEVEL_ERROR_VERSION: i16 = 2;
const MULTI_GROUP_VERSION: i16 = 8;
/// The first OffsetCommit version whose clients handle GROUP_ID_NOT_FOUND.
const GROUP_NOT_FOUND_VERSION: i16 = 9;
/// The default client id of Java's `Admin`, which `kafka-consumer-groups` uses, begins with this.
const ADMIN_CLIENT_PREFIX: &str = "adminclient-";

/// A group's committed offsets. `None` stands for one that an open transaction can replace.
type FetchedOffsets = BTreeMap<TopicPartition, Option<CommittedOffset>>;

/// Commits offsets, one result each. An offset may move back, so that a consumer resumes where it seeked.
pub(super) async fn commit(
    client: &Client,
    client_id: &str,
    request: OffsetCommitRequest,
    version: i16,
) -> OffsetCommitResponse {
    let image = client.caller.image();
    let mut offsets = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let id = (version >= TOPIC_ID_VERSION).then_some(topic.topic_id);
        let found =
            partitions::authorize_either::<ToConsume>(client, &topic.name, id).map(|topic| topic.id());
        let mut results = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let checked = found.and_then(|topic| to_offset_commit(&image, topic, &partition));
            results.push((partition.partition_index, checked.as_ref().err().copied(), checked.is_ok()));
            offsets.extend(checked);
        }
        topics.push((topic.name, topic.topic_id, results));
    }
    let is_memberless = request.generation_id_or_member_epoch < 0 && request.member_id.is_empty();
    if is_memberless && client_id.starts_with(ADMIN_CLIENT_PREFIX) {
        offsets
            .iter_mut()
            .filter(|it| it.change == OffsetChange::Set)
            .for_each(|it| it.change = OffsetChange::Reset);
    }
    let generation = request.generation_id_or_member_epoch;
    let member =
        || member_identity(client, &request.member_id, generation, request.group_instance_id.as_ref());
    let commit = Commit {
        group: request.group_id.as_str().into(),
        sender: (!is_memberless).then(member),
        offsets,
        may_rewind: true,
        principal: client.caller.principal.as_str().into(),
    };
    // Kafka ignores the member id of a commit without a generation while the group has no members.
    let without_member =
        (generation < 0 && !is_memberless).then(|| Commit { sender: None, ..commit.clone() });
    let mut response = send_to_group(client, &request.group_id, Request::Commit(commit)).await;
    if let Some(commit) = without_member
        && let Err(GroupError::Rejected(
            CoordinatorError::UnknownMember { .. } | CoordinatorError::UnknownGroup { .. },
        )) = response
    {
        response = send_to_group(client, &request.group_id, Request::Commit(commit)).await;
    }
    let outcomes = match response {
        Ok(Response::Commit(outcomes)) => Ok(outcomes),
        Ok(_) => Err(errors::UNKNOWN_SERVER_ERROR),
        Err(GroupError::Rejected(CoordinatorError::UnknownGroup { .. }))
            if version < GROUP_NOT_FOUND_VERSION =>
        {
            Err(errors::ILLEGAL_GENERATION)
        }
        Err(rejected) => Err(rejected.error_code()),
    };
    // The outcomes are in request order.
    let mut numbers = outcomes
        .as_ref()
        .map_err(|code| *code)
        .map(|outcomes| outcomes.iter().map(|(_, outcome)| error_code(*outcome)));
    let topics = topics.into_iter().map(|(name, id, results)| {
        let results = results.into_iter().map(|(index, rejection, was_sent)| {
            let error_code = match (&mut numbers, was_sent) {
                (Err(errors::GROUP_AUTHORIZATION_FAILED), _) => errors::GROUP_AUTHORIZATION_FAILED,
                (_, false) => rejection.unwrap_or(errors::UNKNOWN_SERVER_ERROR),
                (Ok(numbers), true) => numbers.next().unwrap_or(errors::UNKNOWN_SERVER_ERROR),
                (Err(error_code), true) => *error_code,
            };
            OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(error_code)
        });
        let results = results.collect();
        OffsetCommitResponseTopic::default().with_name(name).with_topic_id(id).with_partitions(results)
    });
    let mut response = OffsetCommitResponse::default().with_topics(topics.collect());

    if !is_memberless && outcomes.is_ok() {
        deleted_assignment::acknowledge(client, &request.group_id, &request.member_id, &mut response).await;
    }
    response
}

/// Converts a partition's commit.
///
/// A leader epoch that the partition has not reached was copied from another cluster, and is dropped.
/// Consumers would wait for a leader of that epoch, or treat the log as truncated.
pub(super) fn to_offset_commit(
    image: &Image,
    topic: TopicId,
    request: &OffsetCommitRequestPartition,
) -> Result<OffsetToCommit, i16> {
    let partition = TopicPartition { topic, partition: PartitionIndex(request.partition_index as u32) };
    let offset = u64::try_from(request.committed_offset).ok();
    let reached = image.partition(partition).ok_or(errors::UNKNOWN_TOPIC_OR_PARTITION)?.leader_epoch;
    let is_reached = |epoch: &LeaderEpoch| *epoch <= reached;
    Ok(OffsetToCommit {
        partition,
        offset: offset.map_or(Offset::ZERO, Offset),
        leader_epoch: u32::try_from(request.committed_leader_epoch).ok().map(LeaderEpoch).filter(is_reached),
        metadata: request.committed_metadata.as_deref().unwrap_or_default().into(),
        change: if offset.is_some() {
            OffsetChange::Set
        } else {
            OffsetChange::SetNegative(request.committed_offset)
        },
    })
}

pub(super) fn error_code(outcome: CommitOutcome) -> i16 {
    match outcome {
        CommitOutcome::Accepted | CommitOutcome::Rewound { .. } => errors::NONE,
        CommitOutcome::UnknownPartition => errors::UNKNOWN_TOPIC_OR_PARTITION,
        CommitOutcome::MetadataTooLong => errors::OFFSET_METADATA_TOO_LARGE,
        CommitOutcome::OffsetTooLarge | CommitOutcome::Behind { .. } => errors::INVALID_REQUEST,
        CommitOutcome::NotOwned => errors::ILLEGAL_GENERATION,
        CommitOutcome::TooMany => errors::INVALID_COMMIT_OFFSET_SIZE,
    }
}

/// Decodes OffsetCommit version 1, from old sarama, with a timestamp per offset. The schema check has passed.
pub(super) fn decode_v1(mut body: Bytes) -> Option<OffsetCommitRequest> {
    let group = GroupId(take_text(&mut body)??);
    let generation = body.try_get_i32().ok()?;
    let member = take_text(&mut body)??;
    let mut topics = Vec::new();
    for _ in 0..body.try_get_i32().ok()? {
        let name = TopicName(take_text(&mut body)??);
        let mut partitions = Vec::new();
        for _ in 0..body.try_get_i32().ok()? {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(body.try_get_i32().ok()?)
                .with_committed_offset(body.try_get_i64().ok()?);
            let _time = body.try_get_i64().ok()?;
            partitions.push(partition.with_committed_metadata(take_text(&mut body)?));
        }
        topics.push(OffsetCommitRequestTopic::default().with_name(name).with_partitions(partitions));
    }
    Some(
        OffsetCommitRequest::default()
            .with_group_id(group)
            .with_generation_id_or_member_epoch(generation)
            .with_member_id(member)
            .with_topics(topics),
    )
}

/// Returns `None` if the string is truncated, `Some(None)` for null.
fn take_text(body: &mut Bytes) -> Option<Option<StrBytes>> {
    match usize::try_from(body.try_get_i16().ok()?) {
        Ok(length) if length <= body.len() => StrBytes::from_utf8(body.split_to(length)).ok().map(Some),
        Ok(_) => None,
        Err(_) => Some(None),
    }
}

/// Returns committed offsets. A partition without one gets −1, whether it exists or not.
pub(super) async fn fetch(
    client: &Client,
    client_id: &str,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    let fetcher = Fetcher {
        member: None,
        principal: client.caller.principal.as_str().into(),
        client: client_id.into(),
        host: client.address.ip().to_string().into(),
    };
    let require_stable = request.require_stable;
    if version >= MULTI_GROUP_VERSION {
        // Drop duplicates, or a short request could cause a very long response.
        let mut seen = BTreeSet::new();
        let groups = request.groups.into_iter().filter(|group| seen.insert(group.group_id.clone())).collect();
        let fetch = |group| fetch_as_member(client, fetcher.clone(), group, require_stable, version);
        let groups = concurrently(groups, fetch).await;
        return OffsetFetchResponse::default().with_groups(groups);
    }
    let named = |topic: OffsetFetchRequestTopic| {
        OffsetFetchRequestTopics::default()
            .with_name(topic.name)
            .with_partition_indexes(topic.partition_indexes)
    };
    let topics = request.topics.map(|topics| topics.into_iter().map(named).collect());
    let group = fetch_group_offsets(client, fetcher, request.group_id, topics, require_stable, version).await;
    // Versions without a top-level error code repeat it in each partition.
    let in_each = if version < TOP_LEVEL_ERROR_VERSION { group.error_code } else { errors::NONE };
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let error_code = if in_each == errors::NONE { partition.error_code } else { in_each };
            OffsetFetchResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_metadata(partition.metadata)
                .with_error_code(error_code)
        });
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    let error = if version < TOP_LEVEL_ERROR_VERSION { errors::NONE } else { group.error_code };
    OffsetFetchResponse::default().with_topics(topics.collect()).with_error_code(error)
}

/// Members of the consumer protocol send their id and epoch, from version 9 on.
async fn fetch_as_member(
    client: &Client,
    mut fetcher: Fetcher,
    request: OffsetFetchRequestGroup,
    require_stable: bool,
    version: i16,
) -> OffsetFetchResponseGroup {
    let member = request.member_id.unwrap_or_default();
    if !member.is_empty() || request.member_epoch >= 0 {
        let sender = member_identity(client, &member, request.member_epoch, None);
        fetcher.member = Some(sender.member.clone());
        let check = Request::CheckMember { group: request.group_id.as_str().into(), sender };
        if let Err(rejected) = send_to_group(client, &request.group_id, check).await {
            return failed_fetch(
                request.group_id,
                request.topics.into_iter().flatten(),
                rejected.error_code(),
                version,
            );
        }
    }
    fetch_group_offsets(client, fetcher, request.group_id, request.topics, require_stable, version).await
}

async fn fetch_group_offsets(
    client: &Client,
    fetcher: Fetcher,
    group: GroupId,
    mut topics: Option<Vec<OffsetFetchRequestTopics>>,
    require_stable: bool,
    version: i16,
) -> OffsetFetchResponseGroup {
    let mut seen = BTreeMap::new();
    for topic in topics.iter_mut().flatten() {
        let indexes = seen.entry((topic.name.clone(), topic.topic_id)).or_insert_with(BTreeSet::new);
        topic.partition_indexes.retain(|index| indexes.insert(*index));
    }
    let found = |topic: &OffsetFetchRequestTopics| {
        let id = (version >= TOPIC_ID_VERSION).then_some(topic.topic_id);
        partitions::authorize_either::<ToDescribe>(client, &topic.name, id).map(|topic| topic.id())
    };
    let request =
        topics.map(|topics| topics.into_iter().map(|topic| (found(&topic), topic)).collect::<Vec<_>>());
    let wanted = request.as_ref().map(|topics| {
        let known = topics.iter().filter_map(|(found, topic)| Some((found.ok()?, &topic.partition_indexes)));
        known
            .flat_map(|(topic, indexes)| indexes.iter().map(move |index| topic_partition(topic, *index)))
            .collect()
    });
    let fetch = FetchOffsets { group: group.as_str().into(), partitions: wanted, fetcher: Some(fetcher) };
    let fetch =
        if require_stable { Request::FetchStableOffsets(fetch) } else { Request::FetchOffsets(fetch) };
    let stable = |(id, committed)| (id, Some(committed));
    let (committed, error) = match send_to_group(client, &group, fetch).await {
        Ok(Response::Offsets(offsets)) => (offsets.into_iter().map(stable).collect_map(), errors::NONE),
        Ok(Response::StableOffsets { offsets, unstable }) => {
            let unstable = unstable.into_iter().map(|id| (id, None));
            (offsets.into_iter().map(stable).chain(unstable).collect_map(), errors::NONE)
        }
        Ok(_) => (BTreeMap::new(), errors::UNKNOWN_SERVER_ERROR),
        Err(rejected) => (BTreeMap::new(), rejected.error_code()),
    };
    if error != errors::NONE && version >= TOP_LEVEL_ERROR_VERSION {
        return failed_fetch(group, request.into_iter().flatten().map(|(_, topic)| topic), error, version);
    }
    let topics = match request {
        Some(topics) => {
            topics.into_iter().map(|(found, topic)| topic_response(found, topic, &committed)).collect()
        }
        None => offsets_by_topic(client, &committed),
    };
    OffsetFetchResponseGroup::default().with_group_id(group).with_topics(topics).with_error_code(error)
}

/// Returns the response for a group whose fetch has failed.
///
/// After `NOT_COORDINATOR` and `COORDINATOR_NOT_AVAILABLE`, librdkafka looks for the coordinator, but never fetches these offsets again,
/// and so never reads their partitions. It does repeat a fetch that has an unstable partition, so the response lists each partition as
/// unstable. Other clients act on the group's error alone.
fn failed_fetch(
    group: GroupId,
    topics: impl Iterator<Item = OffsetFetchRequestTopics>,
    error: i16,
    version: i16,
) -> OffsetFetchResponseGroup {
    let failed = OffsetFetchResponseGroup::default().with_group_id(group).with_error_code(error);
    let is_temporary = matches!(
        error,
        errors::NOT_COORDINATOR | errors::COORDINATOR_NOT_AVAILABLE | errors::COORDINATOR_LOAD_IN_PROGRESS
    );
    if !is_temporary || version < UNSTABLE_VERSION {
        return failed;
    }

    let unstable =
        |index: &i32| partition_response(*index, Some(&None)).with_committed_offset(FETCH_AGAIN_OFFSET);
    let topics = topics.map(|topic| {
        OffsetFetchResponseTopics::default()
            .with_partitions(topic.partition_indexes.iter().map(unstable).collect())
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
    });
    failed.with_topics(topics.collect())
}

fn topic_response(
    found: Result<TopicId, i16>,
    request: OffsetFetchRequestTopics,
    committed: &FetchedOffsets,
) -> OffsetFetchResponseTopics {
    let partitions = request.partition_indexes.iter().map(|index| {
        let known = found.ok().and_then(|topic| committed.get(&topic_partition(topic, *index)));
        let response = partition_response(*index, known);
        match found {
            // A deleted topic has no offset, which is not an error.
            Err(errors::UNKNOWN_TOPIC_OR_PARTITION) | Ok(_) => response,
            Err(error_code) => response.with_error_code(error_code),
        }
    });
    OffsetFetchResponseTopics::default()
        .with_partitions(partitions.collect())
        .with_name(request.name)
        .with_topic_id(request.topic_id)
}

/// Groups all committed offsets by topic.
fn offsets_by_topic(client: &Client, committed: &FetchedOffsets) -> Vec<OffsetFetchResponseTopics> {
    let image = client.caller.image();
    let mut topics: Vec<OffsetFetchResponseTopics> = Vec::new();
    let mut last = None;
    for (id, committed) in committed {
        let Some(topic) = image.topic(id.topic) else { continue };
        if last.replace(id.topic) != Some(id.topic) {
            let named = OffsetFetchResponseTopics::default().with_name(TopicName(str_bytes(&topic.name)));
            topics.push(named.with_topic_id(Uuid::from_bytes(topic.public_id().0)));
        }
        if let Some(topic) = topics.last_mut() {
            topic.partitions.push(partition_response(id.partition.0 as i32, Some(committed)));
        }
    }
    topics
}

fn partition_response(
    index: i32,
    fetched: Option<&Option<CommittedOffset>>,
) -> OffsetFetchResponsePartitions {
    let error_code =
        if matches!(fetched, Some(None)) { errors::UNSTABLE_OFFSET_COMMIT } else { errors::NONE };
    let committed = fetched.and_then(Option::as_ref);
    let epoch = committed.and_then(|committed| committed.leader_epoch);
    OffsetFetchResponsePartitions::default()
        .with_partition_index(index)
        .with_error_code(error_code)
        .with_committed_offset(committed.map_or(-1, CommittedOffset::signed))
        .with_committed_leader_epoch(epoch.map_or(-1, |epoch| epoch.0 as i32))
        .with_metadata(Some(str_bytes(committed.map_or("", |committed| &committed.metadata))))
}
