//! A source's notes about the topics that other Quire clusters copy.
//!
//! A note outlives its topic. So a purge can name the standbys, and the source can report an id as deleted: it has a note and no topic.
//! A broker with outdated metadata has neither.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{CollectBTree, Timestamp, TopicId};

use super::MirrorChange;
use crate::controller::image::codec::{Codec, Decoded, message_codec};
use crate::controller::image::{Image, Topic};

/// Any reader of a topic can cause a note, so their number and size are limited.
const STANDBYS_MAX: usize = 8;

const TOPICS_AT_ONCE: usize = 8192;
/// The notes of deleted topics that are kept. Those of the oldest topics go first.
const DELETED_MAX: usize = 10_000;

/// A topic that other clusters have copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedTopic {
    /// The topic's name, in all clusters.
    pub name: Arc<str>,
    /// The [`CopyNote::client`] of each standby, by its cluster id.
    pub standbys: BTreeMap<String, String>,
    created_at: Timestamp,
}

/// Says that another cluster copies these topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyNote {
    /// That cluster's id.
    pub standby_id: String,
    /// The user and the address of its request.
    pub client: String,
    /// The topics' public ids.
    pub topics: BTreeSet<TopicId>,
}

impl Image {
    /// The topics that other clusters have copied, by public id. Deleted ones are included.
    pub fn copied_topics(&self) -> impl Iterator<Item = (&TopicId, &Arc<CopiedTopic>)> {
        self.copied_topics.iter()
    }

    /// The ids of the clusters that have copied the topic.
    pub fn standbys_of(&self, topic: &Topic) -> impl Iterator<Item = &String> {
        self.copied_topics.get(&topic.public_id()).into_iter().flat_map(|copied| copied.standbys.keys())
    }

    /// Whether the cluster of this id has copied the topic.
    pub fn was_copied_by(&self, topic: &Topic, cluster_id: &str) -> bool {
        self.copied_topics
            .get(&topic.public_id())
            .is_some_and(|copied| copied.standbys.contains_key(cluster_id))
    }

    /// Returns the name that a public id had, if its topic is known to be deleted or renamed.
    pub fn name_of_deleted(&self, public_id: TopicId) -> Option<&Arc<str>> {
        match self.replicated_topic(self.translate_id(public_id)) {
            Some(topic) => topic.soft_deletion.is_some().then_some(&topic.name),
            None => self.copied_topics.get(&public_id).map(|copied| &copied.name),
        }
    }

    /// A topic that returns copies its former standby. A purge must not advise erasing the topic there.
    pub(crate) fn forget_promoted_standby(&mut self, id: TopicId, change: &MirrorChange) {
        if matches!(change, MirrorChange::Returned(_))
            && let Some(topic) = self.topic(id).cloned()
            && let Some(mirror) = &topic.mirror
            && let Some(copied) = self.copied_topics.get(&topic.public_id())
        {
            let mut copied = CopiedTopic::clone(copied);
            copied.standbys.remove(&*mirror.cluster_id);
            self.copied_topics.insert(topic.public_id(), Arc::new(copied));
        }
    }

    pub(crate) fn apply_copy_note(&mut self, note: &CopyNote) {
        for id in &note.topics {
            let Some(topic) = self.topic(self.translate_id(*id)) else { continue };
            let mut standbys =
                self.copied_topics.get(id).map(|copied| copied.standbys.clone()).unwrap_or_default();
            standbys.insert(note.standby_id.clone(), note.client.clone());
            let copied = CopiedTopic { name: topic.name.clone(), standbys, created_at: topic.created_at };
            self.copied_topics.insert(*id, Arc::new(copied));
        }
        if self.copied_topics.len() <= DELETED_MAX {
            return;
        }

        let deleted =
            self.copied_topics().filter(|(id, _)| self.replicated_topic(self.translate_id(**id)).is_none());
        let by_age = deleted.map(|(id, copied)| (copied.created_at, *id)).collect_set();
        for (_, id) in by_age.iter().rev().skip(DELETED_MAX) {
            self.copied_topics.remove(id);
        }
    }
}

impl CopyNote {
    /// Returns the part of the note that the image lacks and that fits one record, if there is any.
    pub fn new_part(self, image: &Image) -> Option<CopyNote> {
        let has_room = |copied: &Arc<CopiedTopic>| {
            copied.standbys.len() < STANDBYS_MAX && !copied.standbys.contains_key(&self.standby_id)
        };
        let is_new = |id: &TopicId| {
            image.topic(image.translate_id(*id)).is_some() && image.copied_topics.get(id).is_none_or(has_room)
        };
        let topics = self.topics.iter().copied().filter(is_new).take(TOPICS_AT_ONCE).collect_set();
        (!topics.is_empty()).then_some(CopyNote { topics, ..self })
    }
}

message_codec! {
    CopyNote { standby_id, client, topics } <=> stored::CopiesNoted { standby_id, client, topic_ids: topics },
}

impl CopiedTopic {
    pub(crate) fn to_stored(&self, public_id: TopicId) -> stored::CopiedTopic {
        stored::CopiedTopic {
            public_id: public_id.0.to_vec(),
            name: self.name.to_string(),
            created_at: self.created_at.0,
            standbys: self.standbys.clone(),
        }
    }

    pub(crate) fn from_stored(stored: stored::CopiedTopic) -> Decoded<(TopicId, Arc<CopiedTopic>)> {
        let topic = CopiedTopic {
            name: stored.name.into(),
            standbys: stored.standbys,
            created_at: Timestamp(stored.created_at),
        };
        Ok((TopicId::from_proto(stored.public_id)?, Arc::new(topic)))
    }
}
