//! Counts the outstanding letters of dead-letter topics, for metrics.
//!
//! A topic is counted by the broker that coordinates its [group](quire_protocol::sent_letters). The group's name alone decides
//! which broker that is, so the group need not exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_peers::coordinator::Coordinators;
use quire_peers::peers::Peers;
use quire_protocol::dead_letter::TOPIC_SETTING;
use quire_protocol::sent_letters::{self, POOL_TOPIC_SUFFIX, SentLetters};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::{CollectBTree, OFFSETS_TOPIC, Offset, PartitionIndex, TopicPartition};

use super::leaders::{fetch_backlogs, log_offsets, positions_by_leader};

/// The outstanding letters of one topic.
#[derive(Debug)]
pub struct TopicLetters {
    pub topic: Arc<str>,
    /// `GROUP`, if only its name `GROUP.dead` marks the topic. Another broker may coordinate that group, so the rules check that it exists.
    pub group: Option<String>,
    /// Omits the partitions whose leaders do not respond.
    pub outstanding: u64,
}

/// Returns the topics that this broker counts, those with the most letters first.
pub(super) async fn count(
    coordinators: &Coordinators,
    peers: &Peers,
    image: &Image,
    is_controller: bool,
) -> Vec<TopicLetters> {
    let has_coordinators = image.topic_named(OFFSETS_TOPIC).is_some();
    if !has_coordinators && !is_controller {
        return Vec::new();
    }
    let has_setting = |topic: &Topic| is_on(&topic.notes.inert, TOPIC_SETTING);
    // A mirror's letters are retried at its source.
    let topics = image.topics().filter(|topic| {
        (has_setting(topic) || topic.name.ends_with(POOL_TOPIC_SUFFIX))
            && topic.mirror_state() != MirrorState::Copying
    });
    let lookups = Vec::from_iter(topics.map(|topic| async move {
        let sent = if has_coordinators { fetch_sent(coordinators, topic).await? } else { BTreeMap::new() };
        Some((topic, sent))
    }));
    let topics = Vec::from_iter(join_all(lookups).await.into_iter().flatten());

    // A position beyond the end costs the leader no read.
    let ends = topics.iter().flat_map(|(topic, _)| partitions_of(topic)).map(|id| (id, Offset::MAX));
    let ends = positions_by_leader(ends, image);
    let logs = fetch_backlogs(peers, ends).await.into_iter().flatten().collect_map();

    let none = SentLetters::default();
    let mut all = Vec::from_iter(topics.iter().filter_map(|(topic, sent)| {
        let counts = partitions_of(topic).filter_map(|id| {
            Some(sent.get(&id).unwrap_or(&none).outstanding(log_offsets(logs.get(&(id, Offset::MAX))?)))
        });
        let group = if has_setting(topic) { None } else { topic.name.strip_suffix(POOL_TOPIC_SUFFIX) };
        Some(TopicLetters {
            topic: Arc::clone(&topic.name),
            group: group.map(str::to_owned),
            outstanding: counts.reduce(u64::saturating_add)?,
        })
    }));
    all.sort_by_key(|letters| std::cmp::Reverse(letters.outstanding));
    all
}

/// Returns `None` if another broker coordinates the topic's group, or the coordinator is loading.
async fn fetch_sent(
    coordinators: &Coordinators,
    topic: &Topic,
) -> Option<BTreeMap<TopicPartition, SentLetters>> {
    let offsets = coordinators.offsets_of(&sent_letters::group_of(&topic.name)).await?;
    Some(
        offsets.iter().map(|(id, it)| (*id, SentLetters::from_commit(it.offset, &it.metadata))).collect_map(),
    )
}

fn partitions_of(topic: &Topic) -> impl Iterator<Item = TopicPartition> + use<> {
    let id = topic.id;
    (0..topic.partitions.len() as u32)
        .map(move |index| TopicPartition { topic: id, partition: PartitionIndex(index) })
}
