//! A source's groups and their committed offsets. Each broker lists the groups that it coordinates, so no coordinator is looked up.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, GroupId, ListGroupsRequest, OffsetFetchRequest, OffsetFetchResponse,
    TopicName,
};
use quire_kafka::printable;
use quire_protocol::{CollectBTree, Offset, limits};

use super::offsets::group_by_topic;
use super::{
    NO_VALID_RESULT, ResponseError, Source, SourceError, SourceMetadata, SourcePartition, check_code,
    parse_offset, wire_name,
};
use crate::config::HostPort;

const REQUIRE_STABLE_VERSION: i16 = 7;
const SEVERAL_GROUPS_VERSION: i16 = 8;
/// The most groups that one round trip asks a coordinator about.
pub(super) const GROUPS_AT_ONCE: usize = 250;
/// The most partitions that it names for these groups together.
const PARTITIONS_AT_ONCE: usize = limits::KAFKA_REQUEST_ITEMS_MAX / 8;

/// The groups that the user may describe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceGroups {
    /// Sorted by name.
    pub groups: Vec<SourceGroup>,
    /// The reasons why groups may be missing.
    pub failures: Vec<SourceError>,
}

/// A group of the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceGroup {
    /// The group's id.
    pub name: String,
    /// The broker that listed the group.
    pub coordinator: HostPort,
    /// Such as `consumer` or `connect`; empty for a group that only stores offsets.
    pub protocol_type: String,
    /// Such as `Stable` or `Empty`, from Kafka 2.6 on.
    pub state: Option<String>,
    /// `classic`, `consumer`, `share` or `streams`, from Kafka 3.8 on.
    pub kind: Option<String>,
}

impl SourceGroup {
    pub fn is_share(&self) -> bool {
        self.protocol_type == "share"
    }
}

/// A group's commit for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition's number.
    pub index: u32,
    /// `UnstableOffsetCommit` while a transaction commits another offset, from Kafka 2.5 on.
    pub offset: Result<Offset, ResponseError>,
    /// The text that was committed with the offset.
    pub metadata: String,
}

/// One coordinator's results, by group.
pub(super) type GroupResults<T> = BTreeMap<String, Result<T, ResponseError>>;

impl Source {
    /// Asks every broker for its groups.
    pub async fn groups(&self, metadata: &SourceMetadata) -> SourceGroups {
        let build = |_: &mut i16| ListGroupsRequest::default();
        let calls: Vec<_> = metadata.brokers.values().map(|at| self.call(at, &build)).collect();
        let responses = join_all(calls).await;
        let mut all = SourceGroups::default();
        let word = |text: &str| Some(printable(text)).filter(|text| !text.is_empty());
        for (at, response) in metadata.brokers.values().zip(responses) {
            let listed = response.and_then(|response| {
                // A coordinator that is still loading some groups may list the others.
                all.groups.extend(response.groups.iter().map(|group| SourceGroup {
                    name: group.group_id.to_string(),
                    coordinator: at.clone(),
                    protocol_type: printable(&group.protocol_type),
                    state: word(&group.group_state),
                    kind: word(&group.group_type.to_ascii_lowercase()),
                }));
                self.broker(at).check("list groups", response.error_code)
            });
            all.failures.extend(listed.err());
        }
        all.groups.sort_by(|a, b| a.name.cmp(&b.name));
        all.groups.dedup_by(|a, b| a.name == b.name);
        all
    }

    /// Returns the commits of each group, in the groups' order, for all topics that the user may describe.
    pub async fn group_offsets(&self, groups: &[SourceGroup]) -> Vec<Result<Vec<GroupOffset>, SourceError>> {
        self.ask_coordinators(groups, GROUPS_AT_ONCE, |groups| self.fetch_offsets(groups, None)).await
    }

    /// Like [`Source::group_offsets`], for the start offsets of share groups.
    pub async fn share_starts(&self, groups: &[SourceGroup]) -> Vec<Result<Vec<GroupOffset>, SourceError>> {
        self.ask_coordinators(groups, GROUPS_AT_ONCE, |groups| self.fetch_share_starts(groups)).await
    }

    /// Like [`Source::group_offsets`], but names the partitions for each group. That costs more, but Kafka then also reports a
    /// partition whose first commit is in an open transaction.
    pub async fn group_offsets_of(
        &self,
        groups: &[SourceGroup],
        partitions: &[SourcePartition],
    ) -> Vec<Result<Vec<GroupOffset>, SourceError>> {
        let topics = group_by_topic(partitions.iter().map(|partition| (partition, partition.index as i32)));
        let at_once = (PARTITIONS_AT_ONCE / partitions.len().max(1)).clamp(1, GROUPS_AT_ONCE);
        self.ask_coordinators(groups, at_once, |groups| self.fetch_offsets(groups, Some(&topics))).await
    }

    /// Calls `ask` with up to `at_once` groups of one coordinator. Coordinators are asked concurrently, each until it is unreachable.
    pub(super) async fn ask_coordinators<
        T: Clone,
        F: Future<Output = Result<GroupResults<T>, SourceError>>,
    >(
        &self,
        groups: &[SourceGroup],
        at_once: usize,
        ask: impl Fn(Vec<SourceGroup>) -> F,
    ) -> Vec<Result<T, SourceError>> {
        let mut by_coordinator = BTreeMap::<_, Vec<_>>::new();
        groups.iter().zip(0..).for_each(|(group, position)| {
            by_coordinator.entry(&group.coordinator).or_default().push(position)
        });
        let ask = &ask;
        let calls = by_coordinator.into_values().map(|positions: Vec<usize>| async move {
            let mut results = Vec::new();
            let mut response = Ok(GroupResults::new());
            for chunk in positions.chunks(at_once) {
                if !matches!(response, Err(SourceError { is_unreachable: true, .. })) {
                    let asked = chunk.iter().map(|position| groups[*position].clone()).collect();
                    response = ask(asked).await;
                }
                results.extend(
                    chunk.iter().map(|position| (*position, self.result_of(&groups[*position], &response))),
                );
            }
            results
        });
        let results = join_all(Vec::from_iter(calls)).await.into_iter().flatten().collect_map();
        results.into_values().collect()
    }

    fn result_of<T: Clone>(
        &self,
        group: &SourceGroup,
        response: &Result<GroupResults<T>, SourceError>,
    ) -> Result<T, SourceError> {
        let result = response
            .as_ref()
            .map_err(Clone::clone)?
            .get(&group.name)
            .cloned()
            .unwrap_or(Err(NO_VALID_RESULT));
        result.map_err(|code| {
            self.broker(&group.coordinator).refusal(&format!("read group {}", printable(&group.name)), code)
        })
    }

    async fn fetch_share_starts(
        &self,
        groups: Vec<SourceGroup>,
    ) -> Result<GroupResults<Vec<GroupOffset>>, SourceError> {
        let asked = groups.iter().map(|group| {
            DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(wire_name(&group.name))
                .with_topics(None)
        });
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(asked.collect());
        let response = self.call(&groups[0].coordinator, &|_| request.clone()).await?;
        let results = response.groups.iter().map(|group| {
            let starts = group.topics.iter().flat_map(|topic| {
                let name = Arc::<str>::from(printable(&topic.topic_name));
                topic.partitions.iter().filter_map(move |it| {
                    Some(GroupOffset {
                        topic: Arc::clone(&name),
                        index: it.partition_index.try_into().ok()?,
                        offset: check_code(it.error_code)
                            .map(|()| parse_offset(it.start_offset))
                            .transpose()?,
                        metadata: String::new(),
                    })
                })
            });
            (
                group.group_id.to_string(),
                check_code(group.error_code).and_then(|()| sort_commits(starts.collect())),
            )
        });
        Ok(results.collect_map())
    }

    async fn fetch_offsets(
        &self,
        groups: Vec<SourceGroup>,
        topics: Option<&[(TopicName, Vec<i32>)]>,
    ) -> Result<GroupResults<Vec<GroupOffset>>, SourceError> {
        let build = |version: &mut i16| offset_requests(*version, &groups, topics);
        let (version, responses) = self.call_all(&groups[0].coordinator, &build).await?;
        Ok(parse_offsets(&groups, version, &responses))
    }
}

/// Before Kafka 3.0, each group needs its own request.
fn offset_requests(
    version: i16,
    groups: &[SourceGroup],
    topics: Option<&[(TopicName, Vec<i32>)]>,
) -> Vec<OffsetFetchRequest> {
    let request = OffsetFetchRequest::default().with_require_stable(version >= REQUIRE_STABLE_VERSION);
    let ids = groups.iter().map(|group| wire_name::<GroupId>(&group.name));
    let topics = || topics.map(|topics| topics.iter().cloned());
    if version < SEVERAL_GROUPS_VERSION {
        let topic = |(name, indexes)| {
            OffsetFetchRequestTopic::default().with_name(name).with_partition_indexes(indexes)
        };
        return ids
            .map(|id| {
                request.clone().with_group_id(id).with_topics(topics().map(|all| all.map(topic).collect()))
            })
            .collect();
    }
    let topic =
        |(name, indexes)| OffsetFetchRequestTopics::default().with_name(name).with_partition_indexes(indexes);
    let groups = ids.map(|id| {
        OffsetFetchRequestGroup::default()
            .with_group_id(id)
            .with_topics(topics().map(|all| all.map(topic).collect()))
    });
    vec![request.with_groups(groups.collect())]
}

/// Returns one group's result. The two forms of the response have the same fields in different types.
macro_rules! parse_commits {
    ($group:expr) => {{
        let mut commits = Vec::new();
        for topic in &$group.topics {
            let name = Arc::<str>::from(printable(&topic.name));
            commits.extend(topic.partitions.iter().filter_map(|commit| {
                Some(GroupOffset {
                    topic: Arc::clone(&name),
                    index: commit.partition_index.try_into().ok()?,
                    offset: check_code(commit.error_code)
                        .map(|()| parse_offset(commit.committed_offset))
                        .transpose()?,
                    metadata: commit.metadata.as_deref().unwrap_or_default().to_owned(),
                })
            }));
        }
        check_code($group.error_code).and_then(|()| sort_commits(commits))
    }};
}

fn parse_offsets(
    groups: &[SourceGroup],
    version: i16,
    responses: &[OffsetFetchResponse],
) -> GroupResults<Vec<GroupOffset>> {
    match version >= SEVERAL_GROUPS_VERSION {
        true => responses[0]
            .groups
            .iter()
            .map(|group| (group.group_id.to_string(), parse_commits!(group)))
            .collect_map(),
        false => groups
            .iter()
            .zip(responses)
            .map(|(group, response)| (group.name.clone(), parse_commits!(response)))
            .collect_map(),
    }
}

/// Fails if a partition has two commits.
fn sort_commits(mut commits: Vec<GroupOffset>) -> Result<Vec<GroupOffset>, ResponseError> {
    let order = |a: &GroupOffset, b: &GroupOffset| (&a.topic, a.index).cmp(&(&b.topic, b.index));
    commits.sort_by(order);
    commits.is_sorted_by(|a, b| order(a, b).is_lt()).then_some(commits).ok_or(NO_VALID_RESULT)
}
