//! How a topic came to its name, and the names that topics have given up.
//!
//! Kafka's clients keep positions and leader epochs by topic name. So groups and new topics depend on whether a name was used before.

use std::sync::Arc;

use quire_protocol::rpc::metadata::{self as stored, TopicOrigin};
use quire_protocol::{LeaderEpoch, PartitionIndex, Timestamp, TopicId, limits};

use super::codec::{Codec, Decoded, message_codec};
use super::features::Level;
use super::mirrors::MirrorState;
use super::records::DecodeError;
use super::{Image, Topic};
use crate::shared_map::SharedMap;

/// A restore and a recovery skip this many epochs, because the lost cluster may have used them.
pub const EPOCHS_SKIPPED: u32 = 1 << 16;

/// The image stores former names from this level on. Records below this level add no former name, because a log must give the same
/// image in every release.
const FORMER_NAMES_LEVEL: Level = Level(6);

/// How a topic came to its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// It was created under a name that no topic had before.
    New,
    /// It was created under the name of an earlier topic, whose positions clients may still have.
    Successor,
    /// It was undeleted.
    Undeleted,
    /// It was restored from the archive, with its records.
    Restored,
    /// It has become the mirror of its former standby.
    Returned,
}

/// A name that a purged, expired or renamed topic had. The entry stays when another topic takes the name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerName {
    /// The highest leader epoch of all partitions that had the name.
    pub leader_epoch: LeaderEpoch,
    /// The newest mirror that had the name.
    pub mirror: Option<FormerMirror>,
    /// Counts the names that were given up.
    number: u64,
}

/// A mirror that no longer exists. Its source asks for it during a return.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerMirror {
    /// The mirror's public id.
    pub id: TopicId,
    /// The source's cluster id.
    pub cluster_id: Arc<str>,
    /// The topic's id at the source.
    pub source_id: TopicId,
    /// When the mirror began to copy.
    pub started_at: Timestamp,
    /// Whether the mirror had become writable.
    pub was_promoted: bool,
}

/// The last [`limits::FORMER_NAMES_MAX`] names that were given up.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FormerNames {
    by_name: SharedMap<Arc<str>, Arc<FormerName>>,
    by_number: SharedMap<u64, Arc<str>>,
    last_number: u64,
}

impl Topic {
    /// Returns the stored origin. For a topic from before feature level 6, this function guesses.
    pub fn origin(&self) -> Origin {
        // A recovery skips as many epochs, so this holds only for a topic that has just been created.
        let has_skipped_epochs =
            self.partition(PartitionIndex(0)).is_some_and(|first| first.leader_epoch.0 >= EPOCHS_SKIPPED);
        match self.stored_origin {
            Some(origin) => origin,
            None if self.undeletion.is_some() => Origin::Undeleted,
            None if has_skipped_epochs => Origin::Restored,
            // A group that treats a new topic as a successor repeats records. The opposite mistake would skip some.
            None => Origin::Successor,
        }
    }

    /// Replaces a stored origin. A topic without a stored origin stays without one, because a log must give the same image in
    /// every release.
    pub(super) fn replace_origin(&mut self, origin: Origin) {
        self.stored_origin = self.stored_origin.and(Some(origin));
    }
}

impl Image {
    /// Returns the last leader epoch and mirror of the purged, expired or renamed topics that had this name.
    pub fn former_name(&self, name: &str) -> Option<&FormerName> {
        self.former_names.by_name.get(name).map(Arc::as_ref)
    }

    /// The remembered names, in alphabetical order.
    pub fn former_names(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Arc<FormerName>)> {
        self.former_names.by_name.iter()
    }

    /// Remembers the name of a topic that is removed or renamed.
    pub(super) fn remember_name(&mut self, topic: &Topic) {
        if self.supported_level() < FORMER_NAMES_LEVEL {
            return;
        }

        // A mirror that was promoted while the others still follow may be a trial.
        // Its removal must not delete the source's topic at a return.
        let is_trial = |mirror: &FormerMirror| {
            self.followed_selections().any(|selection| selection.promoted_topics.contains(&mirror.source_id))
        };
        let mirror = FormerMirror::of(topic).filter(|mirror| !is_trial(mirror));
        self.former_names.add(topic, mirror);
    }
}

impl FormerNames {
    fn add(&mut self, topic: &Topic, mirror: Option<FormerMirror>) {
        let earlier = self.by_name.get(&topic.name);
        let epochs = topic.partitions.iter().map(|partition| partition.leader_epoch);
        // A purge also removes the deleted topics with the name, which are older than the topic that a return asks for.
        let mirrors = earlier.and_then(|earlier| earlier.mirror.clone()).into_iter().chain(mirror);
        let name = FormerName {
            leader_epoch: epochs.chain(earlier.map(|earlier| earlier.leader_epoch)).max().unwrap_or_default(),
            mirror: mirrors.max_by_key(|mirror| mirror.started_at),
            number: self.last_number + 1,
        };
        self.insert(Arc::clone(&topic.name), name);
    }

    fn insert(&mut self, name: Arc<str>, former: FormerName) {
        let number = former.number;
        self.last_number = self.last_number.max(number);
        if let Some(replaced) = self.by_name.insert(Arc::clone(&name), Arc::new(former)) {
            self.by_number.remove(&replaced.number);
        }
        self.by_number.insert(number, name);

        let oldest = self.by_number.keys().next().copied();
        if self.by_name.len() > limits::FORMER_NAMES_MAX
            && let Some(name) = oldest.and_then(|number| self.by_number.remove(&number))
        {
            self.by_name.remove(&name);
        }
    }

    pub(super) fn to_stored(&self) -> Vec<stored::FormerName> {
        let names = self.by_name.iter().map(|(name, former)| stored::FormerName {
            name: name.to_string(),
            number: former.number,
            leader_epoch: former.leader_epoch.0,
            mirror: former.mirror.to_proto(),
        });
        names.collect()
    }

    pub(super) fn from_stored(stored: Vec<stored::FormerName>) -> Result<FormerNames, DecodeError> {
        let mut names = FormerNames::default();
        for stored::FormerName { name, number, leader_epoch, mirror } in stored {
            if number == u64::MAX {
                return Err(DecodeError::Field("number of a former name"));
            }
            let mirror = Codec::from_proto(mirror)?;
            names.insert(name.into(), FormerName { leader_epoch: LeaderEpoch(leader_epoch), mirror, number });
        }
        Ok(names)
    }
}

impl FormerMirror {
    fn of(topic: &Topic) -> Option<FormerMirror> {
        let mirror = topic.mirror.as_ref()?;
        Some(FormerMirror {
            id: topic.public_id(),
            cluster_id: Arc::clone(&mirror.cluster_id),
            source_id: mirror.topic_id?,
            started_at: mirror.started_at,
            was_promoted: mirror.state == MirrorState::Writable,
        })
    }
}

message_codec! {
    FormerMirror { id, cluster_id, source_id, started_at, was_promoted }
        <=> stored::FormerMirror { public_id: id, cluster_id, source_topic_id: source_id, started_at, was_promoted },
}

impl Codec<i32> for Option<Origin> {
    fn to_proto(&self) -> i32 {
        let stored = match self {
            None => TopicOrigin::Unknown,
            Some(Origin::New) => TopicOrigin::New,
            Some(Origin::Successor) => TopicOrigin::Successor,
            Some(Origin::Undeleted) => TopicOrigin::Undeleted,
            Some(Origin::Restored) => TopicOrigin::Restored,
            Some(Origin::Returned) => TopicOrigin::Returned,
        };
        stored.into()
    }

    /// An origin that a later release adds counts as unknown.
    fn from_proto(stored: i32) -> Decoded<Option<Origin>> {
        Ok(match TopicOrigin::try_from(stored).unwrap_or(TopicOrigin::Unknown) {
            TopicOrigin::Unknown => None,
            TopicOrigin::New => Some(Origin::New),
            TopicOrigin::Successor => Some(Origin::Successor),
            TopicOrigin::Undeleted => Some(Origin::Undeleted),
            TopicOrigin::Restored => Some(Origin::Restored),
            TopicOrigin::Returned => Some(Origin::Returned),
        })
    }
}
