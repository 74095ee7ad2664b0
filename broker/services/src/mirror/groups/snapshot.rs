//! Reads the offsets of this broker's groups at the source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::HaltKind;
use quire_engine::group::Groups;
use quire_engine::group::request::SourceOffset;
use quire_engine::mirror::{SourceIdentity, find_mismatch};
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::{
    GroupOffset, ResponseError, Source, SourceError, SourceGroup, SourceMetadata, explain,
};
use quire_peers::coordinator::topic::{ensure_offsets_topic, partition_of};
use quire_protocol::{
    CollectBTree, LeaderEpoch, OFFSETS_TOPIC, PartitionIndex, TopicId, TopicPartition, group_name,
};
use tokio::time::Instant;

use super::changes::OffsetsByGroup;
use super::{GroupCopier, LastRound};

/// Up to this product of groups and partitions, a promotion names each partition. Only then does Kafka report a group's first commit
/// while its transaction is open.
const NAMED_OFFSETS_MAX: usize = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Offsets that cannot be copied now are left to a later round.
    Follow,
    /// No later round follows.
    Promote,
    /// The offsets are those of the restore point to which a forced promotion goes back.
    GoBack,
}

/// The offsets of one round.
pub(super) struct Snapshot {
    pub(super) purpose: Purpose,
    pub(super) read_at: Instant,
    /// The partitions of the offsets topic that this broker led before the read.
    pub(super) led: BTreeMap<PartitionIndex, LeaderEpoch>,
    pub(super) topics: BTreeMap<TopicId, Arc<Topic>>,
    /// The partitions whose offsets mean the same in both clusters.
    pub(super) partitions: BTreeSet<TopicPartition>,
    /// `None` removes an offset that was copied earlier.
    pub(super) groups: OffsetsByGroup<Option<SourceOffset>>,
    /// Those of `groups` that are share groups.
    pub(super) share_groups: BTreeSet<Arc<str>>,
    /// Why the round is incomplete. Its other offsets are still written.
    pub(super) error: Option<String>,
    /// The groups that no later round will copy either.
    pub(super) warnings: Vec<String>,
}

type FetchedOffsets = Result<Vec<GroupOffset>, SourceError>;

impl GroupCopier {
    pub(super) async fn read(
        &self,
        source: &Source,
        topics: Vec<Arc<Topic>>,
        purpose: Purpose,
    ) -> Result<Snapshot, String> {
        let local = &self.mirrors.cluster.metadata;
        let coordinator_count =
            ensure_offsets_topic(local).await.map_err(|error| error.message)?.partitions.len();
        let read_at = Instant::now();
        let led = self.led_partitions(&local.image());
        // The source may deny this topic and log that, so only a promotion asks for it.
        let offsets_topic = (purpose == Purpose::Promote).then_some(OFFSETS_TOPIC);
        let names: Vec<_> =
            topics.iter().map(|it| &*it.name).chain(offsets_topic).map(str::to_owned).collect();
        let before = source.metadata(Some(&names)).await.map_err(|error| error.to_string())?;
        let mut partitions = matching_partitions(&topics, &before);
        // An operator may have set a share group's start offsets, so only those from before a return are removed.
        let mut stored = self.coordinators.inspect_all(Groups::copied_offsets).await.collect_map();
        let before_return = self.coordinators.inspect_all(Groups::offsets_before_return).await.collect_map();
        for (group, offsets) in &before_return {
            stored.entry(Arc::clone(group)).or_default().extend(offsets.clone());
        }
        stored.retain(|_, offsets| offsets.keys().any(|id| partitions.contains(id)));

        let listed = source.groups(&before).await;
        let mut groups = with_unlisted(listed.groups, &stored, &before);
        groups.retain(|it| led.contains_key(&partition_of(&it.name, coordinator_count)));
        let share_groups = Vec::from_iter(groups.extract_if(.., |it| it.is_share()));
        let starts = source.share_starts(&share_groups).await;
        let fetched = if purpose == Purpose::Promote && groups.len() * partitions.len() <= NAMED_OFFSETS_MAX {
            let all =
                topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.index.0)));
            let named: Vec<_> =
                all.filter_map(|(name, index)| Some(before.partition(name, index)?.0)).collect();
            source.group_offsets_of(&groups, &named).await
        } else {
            source.group_offsets(&groups).await
        };
        // A topic that was deleted meanwhile has lost its offsets at the source, and must keep them here.
        let after = source.metadata(Some(&names)).await.map_err(|error| error.to_string())?;
        partitions = &partitions & &matching_partitions(&topics, &after);

        let error = listed.failures.first().map(ToString::to_string).or_else(|| missing_coordinator(&before));
        let mut snapshot = Snapshot { read_at, led, partitions, error, ..Snapshot::new(purpose, topics) };
        snapshot.check_topics();
        snapshot.add_groups(best_responses(groups, fetched), &stored);
        snapshot.log_removals(&before_return);
        snapshot.share_groups = share_groups.iter().map(|group| group.name.as_str().into()).collect_set();
        snapshot.add_groups(best_responses(share_groups, starts), &OffsetsByGroup::new());
        Ok(snapshot)
    }

    pub(super) fn led_partitions(&self, image: &Image) -> BTreeMap<PartitionIndex, LeaderEpoch> {
        let partitions =
            image.topic_named(OFFSETS_TOPIC).into_iter().flat_map(|topic| topic.partitions.iter());
        partitions
            .filter(|it| it.leader == Some(self.mirrors.cluster.broker))
            .map(|it| (it.index, it.leader_epoch))
            .collect_map()
    }
}

impl Snapshot {
    /// Creates a snapshot without offsets.
    pub(super) fn new(purpose: Purpose, topics: Vec<Arc<Topic>>) -> Snapshot {
        Snapshot {
            purpose,
            read_at: Instant::now(),
            led: BTreeMap::new(),
            topics: topics.into_iter().map(|topic| (topic.id, topic)).collect_map(),
            partitions: BTreeSet::new(),
            groups: OffsetsByGroup::new(),
            share_groups: BTreeSet::new(),
            error: None,
            warnings: Vec::new(),
        }
    }

    pub(super) fn into_round(self) -> LastRound {
        LastRound { complete_at: Some(self.read_at), error: self.error, warnings: self.warnings }
    }

    /// Names the first of these topics, and counts the others.
    pub(super) fn name_topics(&self, ids: &BTreeSet<TopicId>) -> String {
        let first = ids.iter().map(|id| &*self.topics[id].name).min().unwrap_or_default();
        match ids.len() {
            0 | 1 => format!("\"{first}\""),
            2 => format!("\"{first}\" and 1 more topic"),
            count => format!("\"{first}\" and {} more topics", count - 1),
        }
    }

    /// Logs the offsets from before a return that the source lacks. An operator needs them if the standby had never got the group.
    fn log_removals(&self, before_return: &OffsetsByGroup) {
        for (group, offsets) in before_return {
            let is_removed = |id| self.groups.get(group).and_then(|offsets| offsets.get(id)) == Some(&None);
            let removed =
                Vec::from_iter(offsets.iter().filter(|(id, _)| is_removed(id)).map(|(id, old)| {
                    format!("{}-{}:{}", self.topics[&id.topic].name, id.partition, old.offset)
                }));
            if !removed.is_empty() {
                let offsets = removed.join(",");
                tracing::warn!(%group, offsets, "removing offsets from before the return, because the source lacks them");
            }
        }
    }

    /// Makes the round incomplete if it leaves out a partition that no halt accounts for.
    fn check_topics(&mut self) {
        for topic in self.topics.values() {
            let is_left_out = |partition| {
                let is_halted =
                    topic.mirror.as_ref().is_some_and(|it| it.partition(partition).halt.is_some());
                !self.partitions.contains(&TopicPartition { topic: topic.id, partition }) && !is_halted
            };
            if topic.partitions.iter().any(|it| is_left_out(it.index)) {
                self.error.get_or_insert(format!(
                    "the source does not list the topic that \"{}\" was copied from",
                    topic.name
                ));
            }
        }
    }

    fn add_groups(&mut self, fetched: BTreeMap<String, FetchedOffsets>, stored: &OffsetsByGroup) {
        let ids = self.topics.values().map(|topic| (topic.name.clone(), topic.id)).collect_map();
        for (group, fetched) in fetched {
            let fetched = match fetched {
                Ok(offsets) => offsets,
                Err(error) if error.code() == Some(ResponseError::GroupIdNotFound) => Vec::new(),
                Err(error) if error.code() == Some(ResponseError::GroupAuthorizationFailed) => {
                    self.warnings.push(format!(
                        "group {group:?} is not copied: the source's user may not describe it"
                    ));
                    continue;
                }
                Err(error) => {
                    self.error
                        .get_or_insert(format!("the offsets of group {group:?} cannot be read: {error}"));
                    continue;
                }
            };
            let known = stored.get(&*group).into_iter().flat_map(BTreeMap::keys);
            let mut offsets =
                known.filter(|id| self.partitions.contains(id)).map(|id| (*id, None)).collect_map();
            for GroupOffset { topic, index, offset, metadata } in fetched {
                let id =
                    ids.get(&topic).map(|id| TopicPartition { topic: *id, partition: PartitionIndex(index) });
                let Some(id) = id.filter(|id| self.partitions.contains(id)) else { continue };
                offsets.remove(&id);
                match offset {
                    Ok(offset) => {
                        _ = offsets.insert(id, Some(SourceOffset { offset, metadata: metadata.into() }))
                    }
                    Err(ResponseError::UnstableOffsetCommit) if self.purpose == Purpose::Follow => {}
                    Err(ResponseError::UnstableOffsetCommit) => {
                        self.error = Some(format!(
                            "group {group:?} has offsets for \"{topic}\" in an open transaction at the source"
                        ));
                    }
                    Err(code) => {
                        self.error =
                            Some(format!("the offsets of group {group:?} cannot be read: {}", explain(code)))
                    }
                }
            }
            match group_name::check_len(&group) {
                _ if offsets.is_empty() => {}
                Ok(()) => _ = self.groups.insert(group.into(), offsets),
                Err(error) => {
                    self.warnings.push(format!("group {:?} is not copied: {error}", format!("{group:.60}…")))
                }
            }
        }
    }
}

/// Returns the partitions for which the source still has the topic and the history that were copied.
fn matching_partitions(topics: &[Arc<Topic>], source: &SourceMetadata) -> BTreeSet<TopicPartition> {
    let mut partitions = BTreeSet::new();
    for topic in topics {
        let Some((mirror, found)) = topic.mirror.as_ref().zip(source.topics.get(&*topic.name)) else {
            continue;
        };
        let identity = SourceIdentity {
            cluster_id: &source.cluster_id,
            topic_id: found.id,
            is_missing: found.error != 0,
        };
        if find_mismatch(mirror, identity).is_some() {
            continue;
        }
        let matching = topic.partitions.iter().map(|it| it.index).filter(|index| {
            mirror.partition(*index).halt.as_ref().is_none_or(|halt| keeps_history(halt.kind))
        });
        partitions.extend(matching.map(|partition| TopicPartition { topic: topic.id, partition }));
    }
    partitions
}

/// Whether the copy of a halted partition is still a prefix of the source's log.
pub(super) fn keeps_history(kind: HaltKind) -> bool {
    matches!(kind, HaltKind::Trimmed | HaltKind::Compacted | HaltKind::InvalidBatch)
}

/// Adds the groups that were copied earlier and are not listed, once for each broker. A listing also lacks the groups whose coordinator
/// is moving or down, so only a coordinator's own response shows that a group was deleted.
fn with_unlisted(
    mut groups: Vec<SourceGroup>,
    stored: &OffsetsByGroup,
    source: &SourceMetadata,
) -> Vec<SourceGroup> {
    let listed = groups.iter().map(|group| group.name.clone()).collect_set();
    for name in stored.keys().filter(|name| !listed.contains(&***name)) {
        groups.extend(source.brokers.values().map(|broker| SourceGroup {
            name: name.to_string(),
            coordinator: broker.clone(),
            protocol_type: String::new(),
            state: None,
            kind: None,
        }));
    }
    groups
}

/// Keeps one response for each group, preferring that of its coordinator.
fn best_responses(
    groups: Vec<SourceGroup>,
    fetched: Vec<FetchedOffsets>,
) -> BTreeMap<String, FetchedOffsets> {
    let rank = |fetched: &FetchedOffsets| match fetched {
        Ok(offsets) => 2 + offsets.len(),
        Err(error) => usize::from(error.code().is_some_and(|code| code != ResponseError::NotCoordinator)),
    };
    let mut best = BTreeMap::new();
    for (group, fetched) in groups.into_iter().zip(fetched) {
        if best.get(&group.name).is_none_or(|known| rank(known) < rank(&fetched)) {
            best.insert(group.name, fetched);
        }
    }
    best
}

fn missing_coordinator(source: &SourceMetadata) -> Option<String> {
    let index = source.topics.get(OFFSETS_TOPIC)?.partitions.iter().position(|it| it.leader.is_none())?;
    Some(format!(
        "partition {index} of the source's {OFFSETS_TOPIC} has no leader, so its groups are unknown"
    ))
}
