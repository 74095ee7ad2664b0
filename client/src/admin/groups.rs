//! Lists, describes, resets and deletes consumer groups and share groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quire_protocol::acl::{Operation, ResourceType};
use quire_protocol::rpc::control::{self, position, request, response};
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, OFFSETS_TOPIC, Offset, PartitionIndex, Timestamp, TopicId,
    TopicPartition, group_name,
};
use tokio::time::timeout;

use super::each_broker::{PER_BROKER_TIMEOUT, with_broker_timeout};
use super::group_losses::{GroupLoss, decode_loss, decode_unknown_start};
use super::running_groups::{
    GroupPause, LastReset, PendingGroupChange, decode_last_reset, decode_pause, decode_pending_change,
};
use super::share_groups::{ShareGroupReport, decode_share_report};
use super::{Admin, TopicDescription, unexpected_response};
use crate::error::Error;
use crate::group::coordinator::{Coordinator, wrong_response_error};
use crate::group::{encode_offset, membership};
use crate::lookup::offsets::OffsetError;
use crate::metadata::TopicMetadata;

/// How long a request is retried while the coordinator moves or is unreachable.
const COORDINATOR_RETRY_TIME: Duration = Duration::from_secs(10);

/// The state of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// Partitions are being reassigned between members.
    Reconciling,
    /// Every member has its target assignment.
    Stable,
}

/// One group in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    /// The group's name.
    pub name: String,
    /// The group's state.
    pub state: GroupState,
    /// The group epoch, which grows when members or partitions change.
    pub generation: u32,
    /// How many members the group has.
    pub members: u32,
    /// The topics that its members subscribe to, or else that it has committed offsets of.
    pub topics: Vec<String>,
}

/// The result of listing groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    /// The groups, ordered by name.
    pub groups: Vec<GroupSummary>,
    /// Why the list may be incomplete: brokers that did not respond, and coordinators still loading.
    pub unknown: Vec<String>,
}

/// A consumer group with its members and committed offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group's name, state and topics.
    pub summary: GroupSummary,
    /// The broker that coordinates the group.
    pub coordinator: BrokerId,
    /// The name of the group's partition assignor.
    pub assignor: String,
    /// The protocol of the group's members: `native`, Kafka's `consumer`, `classic` or `share`, or `mixed` if they differ.
    pub protocol: String,
    /// The group's members, by id.
    pub members: Vec<GroupMember>,
    /// The group's committed offsets, or a share group's start offsets, by topic and partition.
    pub offsets: Vec<GroupOffset>,
    /// How long the group has been reconciling or empty.
    pub since: Option<Duration>,
}

/// A group, with what its coordinator reports beside the description.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group's description, with its members and committed offsets.
    pub description: GroupDescription,
    /// Partitions that its members subscribe to and that are unassigned, because no member can read more.
    pub unassigned: Vec<MemberPartition>,
    /// How long its offsets are kept after its last member left and after its last commit; `None`: as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// Members that its coordinator removed lately, the latest last. Empty after another broker became the coordinator.
    pub removed: Vec<RemovedMember>,
    /// Committed offsets that members moved back lately, the latest last. Empty after another broker became the coordinator.
    pub rewound: Vec<RewoundOffset>,
    /// The protocol and pattern of each member, by member id.
    pub member_details: BTreeMap<String, MemberDetails>,
    /// The partitions for which open transactions hold offsets of the group.
    pub pending: Vec<PendingOffset>,
    /// `None` unless the group is a share group.
    pub share: Option<ShareGroupReport>,
    /// Set while the group is paused.
    pub pause: Option<GroupPause>,
    /// Set until the members have followed a pause, a resumption or a live reset.
    pub pending_change: Option<PendingGroupChange>,
    /// The last reset, if the coordinator remembers one.
    pub last_reset: Option<LastReset>,
    /// The partitions whose new offsets no member had fetched when the last live reset ended, so that the members may still have their old
    /// positions. Empty after another broker became the coordinator.
    pub unfetched: Vec<MemberPartition>,
    /// The losses that have not been dismissed, by partition.
    pub losses: Vec<GroupLoss>,
    /// The partitions that had records when a Kafka consumer got them, and in which the group has not committed since. Each has the
    /// end of its log at that time: a consumer that restarts with `auto.offset.reset=latest` skips the records from there on.
    pub unknown_starts: BTreeMap<TopicPartition, Offset>,
    /// The ids of the live resets whose offsets the coordinator has written recently.
    pub(super) written_resets: Vec<u64>,
}

/// An offset that takes effect if its transaction commits. Until then, no member starts reading the partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingOffset {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The producer of the transaction.
    pub producer_id: u64,
}

/// The protocol and pattern of a group's member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDetails {
    /// `native`, or Kafka's `consumer`, `classic` or `share`.
    pub protocol: String,
    /// The regular expression that the member subscribes to. [`GroupMember::topics`] includes its matches.
    pub pattern: Option<String>,
    /// Whether the member reports that it [starts at stored offsets](crate::GroupConsumerBuilder::start_offsets). Kafka's clients do not
    /// report that.
    pub has_own_offsets: bool,
}

/// A committed offset that a member moved back, usually because the log did not contain it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RewoundOffset {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset that was committed before.
    pub from: Offset,
    /// The lower offset that replaced the earlier commit.
    pub to: Offset,
    /// How long ago the committed offset was moved back.
    pub ago: Duration,
}

/// A member that was removed from its group because it missed a deadline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedMember {
    /// The id of the removed member.
    pub id: String,
    /// How long ago the member was removed.
    pub ago: Duration,
    /// Whether it did not give up partitions in time. Otherwise its heartbeats stopped: its connection closed, or its session ended.
    pub kept_partitions: bool,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member's id.
    pub id: String,
    /// The member's instance id, if it is a static member.
    pub instance_id: Option<String>,
    /// The member's rack, if it reported one.
    pub rack: Option<String>,
    /// The client name that the member reported.
    pub client_name: String,
    /// Where the member connects from.
    pub host: String,
    /// The member epoch: the group generation that the member has reached.
    pub epoch: i32,
    /// The member's subscribed topics.
    pub topics: Vec<String>,
    /// The member's current assignment, including partitions that it must revoke.
    pub assigned: Vec<MemberPartition>,
    /// The member's target assignment.
    pub target: Vec<MemberPartition>,
    /// Target partitions that other members have not revoked yet, with their owners.
    pub awaited: Vec<(MemberPartition, String)>,
    /// Partitions that the member must revoke and still owns.
    pub revoking: Vec<MemberPartition>,
    /// How long the revocation has been pending.
    pub revoking_for: Option<Duration>,
    /// The time since the coordinator last received a heartbeat from it.
    pub silent_for: Option<Duration>,
    /// Whether it is a static member that left and may come back within its session.
    pub is_away: bool,
    /// How long the member may go without a heartbeat.
    pub session_timeout: Duration,
    /// How long the member may take to give up partitions.
    pub rebalance_timeout: Duration,
}

/// A member's partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberPartition {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
}

/// A group's committed offset for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// The next record to be processed.
    pub offset: Offset,
    /// When the offset was committed.
    pub committed_at: Timestamp,
}

/// A group's committed offset and lag in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupProgress {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// The member that reads it, as an index into [`GroupDescription::members`]. `None` in a share group.
    pub member: Option<usize>,
    /// The next record to be processed; `None` if nothing was committed.
    pub committed: Option<Offset>,
    /// When the offset was committed.
    pub committed_at: Option<Timestamp>,
    /// The log's offsets and the lag; `Err` if the leader did not return them.
    pub log: Result<ProgressLog, Error>,
}

/// The log that a group reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProgressLog {
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark.
    pub end: Offset,
    /// Records from the committed offset, or else the log start, to the end.
    pub lag: u64,
    /// The age of the oldest unprocessed record.
    pub behind: Option<Duration>,
    /// Time until retention may delete that record; zero if unprocessed records were deleted already.
    pub retention_in: Option<Duration>,
    /// Records that were removed before they were processed.
    pub lost: u64,
}

impl Admin {
    /// Lists the cluster's groups, by querying every coordinator.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn list_groups(&self) -> Result<Groups, Error> {
        Ok(self.list_groups_with_types().await?.0)
    }

    /// As [`Admin::list_groups`], with the names of those that are share groups.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn list_groups_with_types(&self) -> Result<(Groups, BTreeSet<String>), Error> {
        let mut groups = Groups::default();
        let listed = self.list_groups_by_coordinator(&mut groups.unknown).await?;
        let share_groups =
            listed.values().flatten().filter(|it| it.is_share_group).map(|it| it.group.clone()).collect_set();
        groups.groups.extend(listed.into_values().flatten().map(decode_summary));
        groups.groups.sort_by(|a, b| a.name.cmp(&b.name));
        Ok((groups, share_groups))
    }

    /// Returns the names of the groups with [losses](GroupReport::losses). It omits the groups of a coordinator that does not respond.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn list_groups_with_losses(&self) -> Result<BTreeSet<String>, Error> {
        let listed = self.list_groups_by_coordinator(&mut Vec::new()).await?;
        Ok(listed.into_values().flatten().filter(|it| it.has_losses).map(|it| it.group).collect_set())
    }

    /// Returns the groups of each coordinator that responds, and notes in `unknown` why some may be missing.
    pub(super) fn list_groups_by_coordinator<'a>(
        &'a self,
        unknown: &'a mut Vec<String>,
    ) -> BoxFuture<'a, Result<BTreeMap<BrokerId, Vec<control::GroupSummary>>, Error>> {
        Box::pin(async move {
            let mut groups = BTreeMap::new();
            let coordinators = self.list_coordinators(OFFSETS_TOPIC, unknown).await?;
            let mut asked: FuturesUnordered<_> = (coordinators.into_iter())
                .map(|id| async move {
                    let answer =
                        with_broker_timeout(self.client.metadata(), id, self.list_groups_at(id)).await;
                    (id, answer.unwrap_or_else(|after| Err(no_response_error(after))))
                })
                .collect();
            while let Some((broker, answer)) = asked.next().await {
                match answer {
                    Ok(answer) => {
                        groups.insert(broker, answer.groups);
                        if !answer.loading.is_empty() {
                            let why = "some of its groups are still being read, or wait for replicas";
                            unknown.push(format!("broker {broker}: {why}"));
                        }
                    }
                    Err(error) => unknown.push(format!("broker {broker}: {error}")),
                }
            }
            unknown.sort();
            Ok(groups)
        })
    }

    /// Returns the leaders of an internal topic, and notes leaderless partitions in `unknown`.
    pub(super) async fn list_coordinators(
        &self,
        name: &str,
        unknown: &mut Vec<String>,
    ) -> Result<BTreeSet<BrokerId>, Error> {
        // The audit log would record a refused description, although the user never asked for this topic.
        let check =
            self.check_acl(self.client.principal(), Operation::Describe, ResourceType::Topic, name).await;
        let described = match check {
            Ok(check) if !check.is_allowed => Err(Error::broker(ErrorCode::NotAuthorized, check.reason)),
            Err(error) if error.is_unreachable() => Err(error),
            _ => self.describe_topic_metadata(name).await,
        };
        let topic = match described {
            Ok(topic) => topic,
            // The topic is missing or not authorized, so any broker may be a coordinator. A fenced broker
            // cannot lead a new topic.
            Err(error) => {
                let is_new = error.code() == Some(ErrorCode::UnknownTopic);
                let mut brokers = self.client.metadata().describe_cluster().await?.brokers;
                brokers.retain(|broker| !is_new || broker.state() != control::BrokerState::Fenced);
                return Ok(brokers.iter().map(|broker| BrokerId(broker.id)).collect_set());
            }
        };
        let led = topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
        if led < topic.partitions.len() {
            let left = topic.partitions.len() - led;
            unknown.push(format!("{left} of {} partitions of {name} have no leader", topic.partitions.len()));
        }
        Ok(topic.partitions.iter().filter_map(|partition| partition.leader).collect_set())
    }

    async fn list_groups_at(&self, broker: BrokerId) -> Result<control::ListGroupsResponse, Error> {
        let connection = self.client.metadata().broker(broker).await?;
        match connection.rpc("list groups", request::Body::ListGroups(control::ListGroupsRequest {})).await? {
            response::Body::ListGroups(answer) => Ok(answer),
            _ => Err(unexpected_response(&connection, "list groups")),
        }
    }

    /// Returns a group's members, assignments and committed offsets.
    ///
    /// # Errors
    /// If there is no such group, or its coordinator is unreachable.
    pub async fn describe_group(&self, name: &str) -> Result<GroupDescription, Error> {
        Ok(self.group_report(name).await?.description)
    }

    /// As [`Admin::describe_group`], with its unassigned partitions and how long its offsets are kept.
    ///
    /// # Errors
    /// As [`Admin::describe_group`].
    pub async fn group_report(&self, name: &str) -> Result<GroupReport, Error> {
        let body = request::Body::DescribeGroup(control::DescribeGroupRequest { group: name.to_owned() });
        match self.call_coordinator(name, "describe group", body).await? {
            response::Body::DescribeGroup(answer) => decode_report(answer),
            _ => Err(wrong_response_error("describe group")),
        }
    }

    /// Returns a group's lag in each partition of the topics that it has committed or subscribes to.
    /// For a share group, see [`ShareGroupReport::subtract_finished`].
    ///
    /// # Errors
    /// If no broker is reachable. An unreachable leader fails only its own partitions.
    pub async fn group_progress(&self, group: &GroupDescription) -> Result<Vec<GroupProgress>, Error> {
        let mut progress = committed_or_assigned(group);
        let mut by_topic: BTreeMap<(TopicId, String), Vec<TopicPartition>> = BTreeMap::new();
        for known in progress.values() {
            by_topic.entry((known.id.topic, known.topic.clone())).or_default().push(known.id);
        }
        // A classic group's leader may have assigned no partition of a new topic yet.
        for name in &group.summary.topics {
            if !by_topic.keys().any(|(_, known)| known == name)
                && let Ok(topic) = self.client.metadata().topic(name).await
            {
                by_topic.insert((topic.id, name.clone()), Vec::new());
            }
        }

        for ((topic, name), mut ids) in by_topic {
            // Partitions without a commit or an owner have lag too.
            if let Ok(known) = self.client.metadata().topic(&name).await
                && known.id == topic
            {
                let all = (0..known.partitions()).map(|index| known.partition(PartitionIndex(index)));
                for id in all.filter(|id| !ids.contains(id)).collect::<Vec<_>>() {
                    progress.insert(id, unknown_progress(&name, id));
                    ids.push(id);
                }
            }
            let asked: Vec<_> = ids.iter().map(|id| (*id, progress[id].committed)).collect();
            for (id, log) in self.topic_progress(topic, &name, &asked).await {
                if let Some(known) = progress.get_mut(&id) {
                    known.log = log;
                }
            }
        }
        let mut progress: Vec<_> = progress.into_values().collect();
        progress.sort_by(|a, b| (&a.topic, a.id).cmp(&(&b.topic, b.id)));
        Ok(progress)
    }

    /// Sets a group's committed offsets, and deletes those in `forget`. The group must be empty.
    ///
    /// # Errors
    /// If no group can have the name, the group has members, or its coordinator is unreachable.
    pub async fn reset_group(
        &self,
        name: &str,
        offsets: &BTreeMap<TopicPartition, Offset>,
        forget: &BTreeSet<TopicPartition>,
    ) -> Result<(), Error> {
        self.send_reset(encode_reset(name, offsets, forget)).await
    }

    /// Like [`Admin::reset_group`], with offsets from the group's [last reset](crate::LastReset). The last reset keeps its
    /// other partitions, so that they can still be undone. This call itself cannot be undone.
    ///
    /// # Errors
    /// As [`Admin::reset_group`].
    pub async fn undo_part_of_group_reset(
        &self,
        name: &str,
        offsets: &BTreeMap<TopicPartition, Offset>,
        forget: &BTreeSet<TopicPartition>,
    ) -> Result<(), Error> {
        self.send_reset(control::ResetOffsetsRequest {
            is_partial_undo: true,
            ..encode_reset(name, offsets, forget)
        })
        .await
    }

    /// Sets the start offsets of an empty share group, and creates the group if it does not exist. All later records are delivered again.
    ///
    /// # Errors
    /// As [`Admin::reset_group`], and if the group is a consumer group.
    pub async fn reset_share_group(
        &self,
        name: &str,
        offsets: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), Error> {
        let reset = encode_reset(name, offsets, &BTreeSet::new());
        self.send_reset(control::ResetOffsetsRequest { is_share_group: true, ..reset }).await
    }

    async fn send_reset(&self, reset: control::ResetOffsetsRequest) -> Result<(), Error> {
        let name = &reset.group.clone();
        group_name::check(name).map_err(|error| Error::InvalidRequest(error.to_string()))?;
        let body = request::Body::ResetOffsets(reset);
        match self.call_coordinator(name, "reset offsets", body).await? {
            response::Body::ResetOffsets(_) => Ok(()),
            _ => Err(wrong_response_error("reset offsets")),
        }
    }

    /// Deletes an empty group and its committed offsets.
    ///
    /// # Errors
    /// If there is no such group, it has members, or its coordinator is unreachable.
    pub async fn delete_group(&self, name: &str) -> Result<(), Error> {
        let body = request::Body::DeleteGroup(control::DeleteGroupRequest { group: name.to_owned() });
        match self.call_coordinator(name, "delete group", body).await? {
            response::Body::DeleteGroup(_) => Ok(()),
            _ => Err(wrong_response_error("delete group")),
        }
    }

    /// Deletes a group's offsets in one topic. The group may have members that read other topics.
    ///
    /// # Errors
    /// If there is no such group, a member subscribes to the topic, or the coordinator is unreachable.
    pub async fn delete_group_offsets(&self, name: &str, topic: TopicId) -> Result<(), Error> {
        let request =
            control::DeleteOffsetsRequest { group: name.to_owned(), topic_id: topic.as_bytes().to_vec() };
        match self.call_coordinator(name, "delete offsets", request::Body::DeleteOffsets(request)).await? {
            response::Body::DeleteOffsets(_) => Ok(()),
            _ => Err(wrong_response_error("delete offsets")),
        }
    }

    pub(super) fn call_coordinator<'a>(
        &'a self,
        group: &'a str,
        what: &'static str,
        body: request::Body,
    ) -> BoxFuture<'a, Result<response::Body, Error>> {
        Box::pin(async move {
            let coordinator = Coordinator::new(self.client.clone(), group.to_owned());
            coordinator.send_with_retries(COORDINATOR_RETRY_TIME, what, body).await
        })
    }

    /// Returns the lag of these partitions of one topic, given their committed offsets.
    fn topic_progress<'a>(
        &'a self,
        topic: TopicId,
        name: &'a str,
        asked: &'a [(TopicPartition, Option<Offset>)],
    ) -> BoxFuture<'a, Vec<(TopicPartition, Result<ProgressLog, Error>)>> {
        Box::pin(async move {
            let failed = |error: Error| asked.iter().map(|(id, _)| (*id, Err(error.clone()))).collect();
            // Refreshes the leaders, because the caller is probably diagnosing a stall.
            let known = async {
                let known = self.client.metadata().topic(name).await?;
                self.client.metadata().refresh(&known).await
            };
            let known = match known.await {
                Ok(known) if known.id == topic => known,
                Ok(_) => return failed(topic_deleted_error(name)),
                Err(error) => return failed(error),
            };
            let retention = self.topic_retention(name).await;
            let mut by_leader: BTreeMap<Option<BrokerId>, Vec<_>> = BTreeMap::new();
            let mut logs = Vec::with_capacity(asked.len());
            for (id, committed) in asked {
                match known.leadership(id.partition) {
                    Some(led) => by_leader.entry(led.leader).or_default().push((*id, *committed)),
                    // A classic member keeps its assignment by name, also if the topic is created again with fewer partitions.
                    None => {
                        logs.push((*id, Err(OffsetError::UnknownPartition(id.partition).into_error(&known))))
                    }
                }
            }
            let mut answers: FuturesUnordered<_> = by_leader
                .into_iter()
                .map(|(leader, asked)| (Arc::clone(&known), leader, asked))
                .map(|(known, leader, asked)| async move {
                    if let Some(leader) = leader {
                        self.client.metadata().wait_for_lookup(leader).await;
                    }
                    let answer =
                        timeout(PER_BROKER_TIMEOUT, self.fetch_progress(&known, &asked, retention)).await;
                    match answer.unwrap_or_else(|_| Err(no_log_error())) {
                        Ok(logs) => logs,
                        Err(error) => asked
                            .iter()
                            .map(|(id, _)| (*id, Err(error_for_partition(&error, id.partition))))
                            .collect(),
                    }
                })
                .collect();
            while let Some(answered) = answers.next().await {
                logs.extend(answered);
            }
            logs
        })
    }

    async fn fetch_progress(
        &self,
        topic: &Arc<TopicMetadata>,
        asked: &[(TopicPartition, Option<Offset>)],
        retention: Option<Duration>,
    ) -> Result<Vec<(TopicPartition, Result<ProgressLog, Error>)>, Error> {
        let Some((first, _)) = asked.first() else { return Ok(Vec::new()) };
        let connection = self.client.metadata().leader(topic, first.partition).await?;
        let position = |(id, committed): &(TopicPartition, Option<Offset>)| control::PartitionPosition {
            partition: id.partition.0,
            position: Some(control::Position {
                // Only lookups by offset return ages. An offset before the log start gets the first record's.
                at: Some(position::At::Offset(committed.map_or(0, |offset| offset.0))),
                ..control::Position::default()
            }),
        };
        let body = request::Body::ListOffsets(control::ListOffsetsRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partitions: asked.iter().map(position).collect(),
            with_ages: true,
            read_committed: false,
        });
        let response::Body::ListOffsets(answer) = connection.rpc("list offsets", body).await? else {
            return Err(unexpected_response(&connection, "list offsets"));
        };
        let logs = answer.partitions.iter().zip(asked);
        Ok(logs
            .map(|(answer, (id, committed))| (*id, decode_progress_log(answer, *committed, retention)))
            .collect())
    }

    /// Returns the topic's `retention.ms`; `None` if it has none, or the lookup fails.
    async fn topic_retention(&self, name: &str) -> Option<Duration> {
        retention(&self.describe_topic_metadata(name).await.ok()?)
    }
}

fn encode_reset(
    name: &str,
    offsets: &BTreeMap<TopicPartition, Offset>,
    forget: &BTreeSet<TopicPartition>,
) -> control::ResetOffsetsRequest {
    control::ResetOffsetsRequest {
        group: name.to_owned(),
        offsets: offsets.iter().map(|(id, offset)| encode_offset(*id, (*offset).into())).collect(),
        forget: membership::encode_partitions(forget.iter().copied()),
        ..control::ResetOffsetsRequest::default()
    }
}

/// Returns the partitions that the group has committed or reads, without the state of their logs.
pub(super) fn committed_or_assigned(group: &GroupDescription) -> BTreeMap<TopicPartition, GroupProgress> {
    let mut progress: BTreeMap<TopicPartition, GroupProgress> = BTreeMap::new();
    for offset in &group.offsets {
        let known = progress.entry(offset.id).or_insert_with(|| unknown_progress(&offset.topic, offset.id));
        known.committed = Some(offset.offset);
        known.committed_at = Some(offset.committed_at);
    }
    for (index, member) in group.members.iter().enumerate() {
        for assigned in &member.assigned {
            let known =
                progress.entry(assigned.id).or_insert_with(|| unknown_progress(&assigned.topic, assigned.id));
            known.member = (group.protocol != "share").then_some(index);
        }
    }
    progress
}

/// Returns the topic's `retention.ms`, if it deletes records by age.
pub(super) fn retention(topic: &TopicDescription) -> Option<Duration> {
    let deletes = topic.config.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    let retention = topic.config.get("retention.ms").filter(|_| deletes)?;
    retention.parse().ok().map(Duration::from_millis)
}

pub(super) fn decode_progress_log(
    answer: &control::PartitionOffset,
    committed: Option<Offset>,
    retention: Option<Duration>,
) -> Result<ProgressLog, Error> {
    let log_start = Offset(answer.log_start_offset);
    let end = Offset(answer.high_watermark);
    if let Some(error) = answer.error.as_ref().filter(|error| error.code != 0)
        && error.error_code() != quire_protocol::ErrorCode::OffsetOutOfRange
    {
        return Err(crate::connection::broker_error(error, ""));
    }
    let from = committed.unwrap_or(log_start);
    let lost = log_start.since(from);
    let age = answer.age_ms.map(Duration::from_millis);
    let lag = end.since(from.max(log_start));
    let retention_in = match lost {
        0 => retention.zip(age).map(|(retention, age)| retention.saturating_sub(age)),
        _ => Some(Duration::ZERO),
    };
    let behind = age.filter(|_| lag > 0);
    let retention_in = retention_in.filter(|_| lag + lost > 0);
    Ok(ProgressLog { log_start, end, lag, behind, retention_in, lost })
}

pub(super) fn unknown_progress(topic: &str, id: TopicPartition) -> GroupProgress {
    GroupProgress {
        topic: topic.to_owned(),
        id,
        member: None,
        committed: None,
        committed_at: None,
        log: Err(no_log_error()),
    }
}

/// Returns the error of a request about several partitions, as that of one of them.
fn error_for_partition(error: &Error, partition: PartitionIndex) -> Error {
    match error.clone() {
        Error::NoLeader { topic, leader, .. } => Error::NoLeader { topic, partition, leader },
        other => other,
    }
}

pub(super) fn no_log_error() -> Error {
    let address = "the partition's leader".into();
    Error::TimedOut { address, what: "list offsets", after: PER_BROKER_TIMEOUT }
}

/// The caller puts the broker's id before this error.
fn no_response_error(after: Duration) -> Error {
    Error::TimedOut { address: "it".to_owned(), what: "list groups", after }
}

fn topic_deleted_error(name: &str) -> Error {
    let message = format!("topic \"{name}\" was deleted, and another one has its name");
    Error::broker(quire_protocol::ErrorCode::UnknownTopic, message)
}

fn decode_summary(group: control::GroupSummary) -> GroupSummary {
    GroupSummary {
        state: match group.state() {
            control::GroupState::Empty => GroupState::Empty,
            control::GroupState::Reconciling => GroupState::Reconciling,
            control::GroupState::Stable => GroupState::Stable,
        },
        name: group.group,
        generation: group.generation,
        members: group.members,
        topics: group.topics,
    }
}

pub(super) fn decode_report(answer: control::DescribeGroupResponse) -> Result<GroupReport, Error> {
    let mut group = answer.group.ok_or_else(|| wrong_response_error("describe group"))?;
    let pause = group.pause.take().map(decode_pause);
    let details = |member: &control::GroupMember| {
        let pattern = Some(member.pattern.clone()).filter(|pattern| !pattern.is_empty());
        let has_own_offsets = member.has_own_offsets;
        (member.member.clone(), MemberDetails { protocol: member.protocol.clone(), pattern, has_own_offsets })
    };
    let member_details = answer.members.iter().map(details).collect_map();
    let description = GroupDescription {
        summary: decode_summary(group),
        coordinator: BrokerId(answer.broker_id),
        assignor: answer.assignor,
        protocol: answer.protocol,
        members: answer.members.into_iter().map(decode_member).collect::<Result<_, Error>>()?,
        offsets: answer.offsets.into_iter().filter_map(decode_offset).collect(),
        since: answer.since_ms.map(Duration::from_millis),
    };
    Ok(GroupReport {
        description,
        unassigned: decode_partitions(&answer.unassigned)?,
        offsets_retention: answer
            .offsets_retention_ms
            .filter(|millis| *millis > 0)
            .map(Duration::from_millis),
        removed: answer.removed.into_iter().map(decode_removed_member).collect(),
        rewound: answer.rewound.into_iter().map(decode_rewound_offset).collect(),
        member_details,
        losses: answer.losses.iter().filter_map(decode_loss).collect(),
        unknown_starts: answer.unknown_starts.iter().filter_map(decode_unknown_start).collect_map(),
        pending: answer.pending.into_iter().map(decode_pending_offset).collect(),
        share: answer.share.map(decode_share_report),
        pause,
        pending_change: answer.hold.and_then(decode_pending_change),
        last_reset: answer.last_reset.map(decode_last_reset),
        unfetched: decode_partitions(&answer.unfetched)?,
        written_resets: answer.written_resets,
    })
}

fn decode_pending_offset(pending: control::PendingOffset) -> PendingOffset {
    let partition = PartitionIndex(pending.partition);
    let producer_id = pending.producer_id;
    PendingOffset { topic: pending.topic, partition, producer_id }
}

fn decode_rewound_offset(offset: control::RewoundOffset) -> RewoundOffset {
    RewoundOffset {
        topic: offset.topic,
        partition: PartitionIndex(offset.partition),
        from: Offset(offset.from),
        to: Offset(offset.to),
        ago: Duration::from_millis(offset.ago_ms),
    }
}

fn decode_removed_member(member: control::RemovedMember) -> RemovedMember {
    let ago = Duration::from_millis(member.ago_ms);
    RemovedMember { id: member.member, ago, kept_partitions: member.kept_partitions }
}

fn decode_member(member: control::GroupMember) -> Result<GroupMember, Error> {
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    let assigned = decode_partitions(&member.assigned)?;
    let awaited = member.awaited.into_iter().filter_map(|awaited| {
        let topic = TopicId::from_slice(&awaited.topic_id)?;
        let id = TopicPartition { topic, partition: PartitionIndex(awaited.partition) };
        Some((MemberPartition { topic: awaited.topic, id }, awaited.owner))
    });
    Ok(GroupMember {
        id: member.member,
        instance_id: text(member.instance_id),
        rack: text(member.rack),
        client_name: member.client_name,
        host: member.host,
        epoch: member.member_epoch,
        topics: member.topics,
        assigned,
        target: decode_partitions(&member.target)?,
        awaited: awaited.collect(),
        revoking: decode_partitions(&member.revoking)?,
        revoking_for: member.revoking_for_ms.map(Duration::from_millis),
        silent_for: member.silent_for_ms.map(Duration::from_millis),
        is_away: member.is_away,
        session_timeout: Duration::from_millis(member.session_timeout_ms.into()),
        rebalance_timeout: Duration::from_millis(member.rebalance_timeout_ms.into()),
    })
}

fn decode_partitions(sent: &[control::TopicPartitions]) -> Result<Vec<MemberPartition>, Error> {
    let sent = membership::decode_partitions(sent)?;
    Ok(sent.into_iter().map(|(id, topic)| MemberPartition { topic: topic.to_string(), id }).collect())
}

fn decode_offset(committed: control::CommittedOffset) -> Option<GroupOffset> {
    let topic = TopicId::from_slice(&committed.topic_id)?;
    Some(GroupOffset {
        topic: committed.topic,
        id: TopicPartition { topic, partition: PartitionIndex(committed.partition) },
        offset: Offset(committed.offset),
        committed_at: Timestamp(committed.committed_at),
    })
}
