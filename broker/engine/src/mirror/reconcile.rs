//! Compares a source's topics with this cluster's, by id.
//!
//! A topic is deleted here only if the same cluster reports its id as deleted. Its absence proves nothing, because a lost permission or
//! a broker with outdated metadata looks the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, Timestamp, TopicId, command, sentence};

use crate::controller::image::mirrors::{MirrorState, TopicMirror};
use crate::controller::image::{Image, Topic};

/// A source's topics at one moment.
#[derive(Debug, Clone, Default)]
pub struct SourceTopics {
    /// The name of the source's section.
    pub source: String,
    /// The id of the cluster that has responded.
    pub cluster_id: String,
    /// The topics that can be mirrored, with their ids if the source has any.
    pub listed: BTreeMap<String, Option<TopicId>>,
    /// Empty unless the source is Quire.
    pub report: TopicReport,
}

/// The facts that Kafka's protocol lacks.
#[derive(Debug, Clone, Default)]
pub struct TopicReport {
    /// The source's ids of deleted topics.
    pub deleted: BTreeSet<TopicId>,
    /// The source's copies of this cluster's topics, by the public id of the original.
    pub copies: BTreeMap<TopicId, Vec<ReportedCopy>>,
    /// The prefixes by which the source followed this cluster until a promotion.
    pub promoted_prefixes: Vec<String>,
    /// Whether the source has topics that its user may not describe; `None` if it does not say.
    pub has_hidden_topics: Option<bool>,
    /// The earlier partition counts of the copied topics that have grown, by the source's id.
    pub earlier_counts: BTreeMap<TopicId, Vec<u32>>,
}

/// A topic that the source has copied from this cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReportedCopy {
    /// Its id there.
    pub id: TopicId,
    /// When it began to copy.
    pub started_at: Timestamp,
    /// Whether it was promoted.
    pub is_writable: bool,
    /// Whether it was deleted, purged or renamed.
    pub is_deleted: bool,
}

/// How a followed topic of the source gets its mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addition {
    /// By a new copy.
    Create,
    /// This local topic continues.
    Undelete(TopicId),
}

/// Why a promotion would not give the applications the source's topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    /// No topic has its name here.
    Missing,
    /// Another topic has its name here.
    NameTaken,
    /// The source's topic continues the one here, which has not returned.
    NotReturned,
    /// The source had copied the topic, and no longer lists it.
    Outlived,
}

impl SourceTopics {
    /// Returns the source's ids of the topics that are copied or are about to be.
    pub fn copied_ids(&self, image: &Image) -> BTreeSet<TopicId> {
        let mirrors = self.mirrors(image).filter_map(|topic| topic.mirror.as_ref()?.topic_id);
        let is_free =
            |name: &str| image.topic_named(name).is_none_or(|topic| image.followed_mirror(topic).is_some());
        let coming = self.listed.iter().filter(|(name, _)| self.is_followed(image, name) && is_free(name));
        mirrors.chain(coming.filter_map(|(_, id)| *id)).collect_set()
    }

    /// Returns the followed mirrors whose topics the source has deleted. One that an operator has undeleted here stays.
    pub fn deletions(&self, image: &Image) -> Vec<Arc<Topic>> {
        // The report may come from a broker that has not applied an undeletion yet.
        let listed = self.listed.values().flatten().collect_set();
        let is_due = |mirror: &TopicMirror| {
            mirror.topic_id.is_some_and(|id| self.report.deleted.contains(&id) && !listed.contains(&id))
                && !mirror.was_deleted_with_source()
        };
        self.mirrors(image)
            .filter(|topic| image.followed_mirror(topic).is_some_and(is_due))
            .cloned()
            .collect()
    }

    /// Returns the followed topics that can get a running mirror. `image` must have the [`SourceTopics::deletions`].
    pub fn additions(&self, image: &Image) -> Vec<(String, Addition)> {
        let paused = image.soft_deleted_topics().chain(image.mirrored_topics()).filter_map(|topic| {
            let mirror = image.followed_mirror(topic).filter(|mirror| self.is_source_of(mirror))?;
            let can_continue = match topic.soft_deletion {
                Some(_) => mirror.was_deleted_with_source() && image.topic_named(&topic.name).is_none(),
                None => mirror.halts().any(|(_, halt)| halt.kind.is_deletion()),
            };
            can_continue.then_some((mirror.topic_id?, topic.id))
        });
        let paused = paused.collect_map();

        let followed = self.originals().filter(|(name, id)| {
            self.is_followed(image, name) && id.is_none_or(|id| !image.was_promoted(id))
        });
        let additions = followed.filter_map(|(name, id)| match id.and_then(|id| paused.get(&id)) {
            Some(local) => Some((name.clone(), Addition::Undelete(*local))),
            None => image.topic_named(name).is_none().then(|| (name.clone(), Addition::Create)),
        });
        additions.collect()
    }

    /// Returns the topics that are not copied, whether or not they are selected. A mirror that has halted reports itself.
    pub fn omissions(&self, image: &Image) -> BTreeMap<String, Omission> {
        let listed = self.originals().filter_map(|(name, id)| {
            let Some(topic) = image.topic_named(name) else {
                // A topic that was promoted and then purged must not be copied again.
                let is_missing = id.is_none_or(|id| !image.was_promoted(id));
                return is_missing.then(|| (name.clone(), Omission::Missing));
            };
            let mirror = topic.mirror.as_deref().filter(|mirror| *mirror.cluster_id == *self.cluster_id);
            let omission = match mirror {
                Some(mirror) if mirror.state != MirrorState::Writable => return None,
                _ if self.successors(topic).any(|copy| Some(copy.id) == id) => Omission::NotReturned,
                Some(mirror) if mirror.topic_id == id => return None,
                _ => Omission::NameTaken,
            };
            Some((name.clone(), omission))
        });

        let outlived = image.topics().filter(|topic| {
            topic.active_mirror().is_none()
                && !self.listed.contains_key(&*topic.name)
                && (self.may_have_taken_over(image, topic) || self.has_deleted_successor(topic))
        });
        listed.chain(outlived.map(|topic| (topic.name.to_string(), Omission::Outlived))).collect_map()
    }

    /// Whether the source has promoted its copy of this writable topic, and has then deleted it.
    pub fn has_deleted_successor(&self, topic: &Topic) -> bool {
        topic.active_mirror().is_none()
            && self.successors(topic).next().is_some()
            && self.copies_of(topic).all(|copy| copy.is_deleted)
    }

    /// Returns the prefixes of the selections, and those of earlier starts while one of their topics is being copied.
    pub fn selected_prefixes<'a>(&'a self, image: &'a Image) -> BTreeSet<&'a str> {
        let selections =
            image.followed_selections().filter(|selection| selection.is_of(&self.source, &self.cluster_id));
        let started = self.mirrors(image).filter_map(|topic| topic.started_prefix());
        selections.map(|selection| &*selection.prefix).chain(started).collect_set()
    }

    /// Whether this cluster stands in for the source: it follows it, or has returned to it. Other clusters may have topics of their own
    /// under the source's names.
    pub fn has_standby(&self, image: &Image) -> bool {
        image.followed_selections().any(|selection| selection.is_of(&self.source, &self.cluster_id))
            || self.mirrors(image).flat_map(|topic| &topic.mirror).any(|mirror| mirror.has_returned)
    }

    /// Whether the source had copied this topic, and does not report that it deleted the copy before any promotion. A standby does
    /// that if the topic is deleted here, and undeleted just before the failover.
    fn may_have_taken_over(&self, image: &Image, topic: &Topic) -> bool {
        let was_never_promoted = self.copies_of(topic).next().is_some()
            && self.copies_of(topic).all(|copy| copy.is_deleted && !copy.is_writable);
        image.was_copied_by(topic, &self.cluster_id) && !was_never_promoted
    }

    /// The listed topics, without deleted ones and without the source's mirrors of this cluster.
    fn originals(&self) -> impl Iterator<Item = (&String, Option<TopicId>)> {
        let mirrors =
            self.report.copies.values().flatten().filter(|copy| !copy.is_writable).map(|copy| copy.id);
        let skipped = mirrors.chain(self.report.deleted.iter().copied()).collect_set();
        self.listed
            .iter()
            .map(|(name, id)| (name, *id))
            .filter(move |(_, id)| id.is_none_or(|id| !skipped.contains(&id)))
    }

    /// The source's promoted copies of a topic, unless the topic has returned to them and was promoted here since.
    fn successors(&self, topic: &Topic) -> impl Iterator<Item = &ReportedCopy> {
        let own = topic.mirror.as_deref().filter(|mirror| mirror.has_returned);
        self.copies_of(topic).filter(move |copy| {
            copy.is_writable
                && !own.is_some_and(|own| own.topic_id == Some(copy.id) && own.started_at > copy.started_at)
        })
    }

    fn copies_of(&self, topic: &Topic) -> impl Iterator<Item = &ReportedCopy> {
        self.report.copies.get(&topic.public_id()).into_iter().flatten()
    }

    fn mirrors<'a>(&'a self, image: &'a Image) -> impl Iterator<Item = &'a Arc<Topic>> {
        image
            .mirrored_topics()
            .filter(|topic| topic.mirror.as_ref().is_some_and(|mirror| self.is_source_of(mirror)))
    }

    fn is_source_of(&self, mirror: &TopicMirror) -> bool {
        *mirror.source == *self.source && *mirror.cluster_id == *self.cluster_id
    }

    fn is_followed(&self, image: &Image, name: &str) -> bool {
        image.selection_of(&self.source, &self.cluster_id, name).is_some()
    }
}

impl Omission {
    /// Returns the sentence for operators, with the remedy.
    pub fn describe(self, source: &str, topic: &str) -> Sentence {
        match self {
            Omission::Missing => sentence!(
                "\"{source}\" has the topic \"{topic}\", which is not mirrored: {}",
                command!("mirror start {} {}", source, topic)
            ),
            Omission::NameTaken => sentence!(
                "the topic \"{topic}\" of \"{source}\" was not copied, because another topic has its name here: save and delete that one"
            ),
            Omission::NotReturned => sentence!(
                "\"{topic}\" is stale, because \"{source}\" has taken it over: {}",
                command!("mirror return {} {} --save lost", source, topic)
            ),
            Omission::Outlived => sentence!(
                "\"{topic}\" may be stale, because \"{source}\" had copied it and no longer lists it: if it was deleted there, delete it \
                 here too"
            ),
        }
    }
}
