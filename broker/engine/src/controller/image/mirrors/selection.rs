//! The prefixes by which a standby follows the topics of its source.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{CollectBTree, TopicId};

use super::{HaltKind, MirrorState, TopicMirror};
use crate::controller::image::codec::{Codec, Decoded};
use crate::controller::image::{Image, Topic};

/// The topics of a source whose names have one prefix.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    /// The name of the source's section.
    pub source: Arc<str>,
    /// The source's cluster id.
    pub cluster_id: Arc<str>,
    /// Empty for all topics.
    pub prefix: Arc<str>,
    /// The replica count of new mirrors; `None` is the cluster's default.
    pub replicas: Option<u32>,
    /// Whether a promotion has ended the selection. It stays, so that the source's return takes it over.
    pub is_promoted: bool,
    /// The source's ids of the topics that were promoted while the selection goes on. They outlive the local topics.
    pub promoted_topics: BTreeSet<TopicId>,
}

impl Image {
    /// All selections, with the promoted ones.
    pub fn selections(&self) -> &[Selection] {
        &self.selections
    }

    /// The selections that this cluster follows.
    pub fn followed_selections(&self) -> impl Iterator<Item = &Selection> {
        self.selections.iter().filter(|selection| !selection.is_promoted)
    }

    /// Returns the narrowest followed selection that has this topic of a source.
    pub fn selection_of(&self, source: &str, cluster_id: &str, name: &str) -> Option<&Selection> {
        let matching = self
            .followed_selections()
            .filter(|selection| selection.is_of(source, cluster_id) && name.starts_with(&*selection.prefix));
        matching.max_by_key(|selection| selection.prefix.len())
    }

    /// Whether a followed topic of a source was promoted. Its applications run here, so its deletion must not bring the source's records
    /// back.
    pub fn was_promoted(&self, source_id: TopicId) -> bool {
        self.followed_selections().any(|selection| selection.promoted_topics.contains(&source_id))
    }

    /// Returns the topic's mirror, if it is deleted and undeleted with the source's topic.
    pub fn followed_mirror<'a>(&self, topic: &'a Topic) -> Option<&'a TopicMirror> {
        let mirror = topic.mirror.as_deref().filter(|mirror| mirror.state == MirrorState::Copying)?;
        self.selection_of(&mirror.source, &mirror.cluster_id, &topic.name).and(Some(mirror))
    }
}

impl TopicMirror {
    /// Whether the topic was deleted with the source's, and has not been copied since. An operator may have undeleted it.
    pub fn was_deleted_with_source(&self) -> bool {
        self.halts().any(|(_, halt)| halt.kind == HaltKind::DeletionFollowed)
    }
}

impl Selection {
    /// Whether the selection is for this cluster under this name.
    pub fn is_of(&self, source: &str, cluster_id: &str) -> bool {
        *self.source == *source && *self.cluster_id == *cluster_id
    }
}

impl Codec<stored::MirrorSelection> for Selection {
    fn to_proto(&self) -> stored::MirrorSelection {
        stored::MirrorSelection {
            source: self.source.to_string(),
            cluster_id: self.cluster_id.to_string(),
            prefix: self.prefix.to_string(),
            replicas: self.replicas,
            is_promoted: self.is_promoted,
            promoted_topic_ids: self.promoted_topics.to_proto(),
        }
    }

    fn from_proto(stored: stored::MirrorSelection) -> Decoded<Selection> {
        let promoted_topics = stored.promoted_topic_ids.iter().filter_map(|id| TopicId::from_slice(id));
        Ok(Selection {
            source: stored.source.into(),
            cluster_id: stored.cluster_id.into(),
            prefix: stored.prefix.into(),
            replicas: stored.replicas,
            is_promoted: stored.is_promoted,
            promoted_topics: promoted_topics.collect_set(),
        })
    }
}
