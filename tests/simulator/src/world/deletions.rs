//! An operator deletes, undeletes and purges the temporary topic, while producers write to it and groups read it.
//!
//! Deleted topics stay replicated, so all checks of logs apply to them. This file adds the checks of names and of groups' offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::topics::undeletion::{SetAside, Undelete};
use quire_engine::controller::{Image, Record, Request};
use quire_protocol::{LeaderEpoch, TopicId, TopicPartition};

use super::operators::topic_name;
use super::{SimEvent, World, topic_settings};
use crate::invariants::Violation;

/// Seeds from this one on have this scenario, and always have a group.
pub const FIRST_DELETION_SEED: u64 = 5 << 32;

/// No deleted topic expires by itself during a run.
const KEEP_TIME: Duration = Duration::from_secs(3600);
/// Each topic that stays makes the run slower.
const KEPT_TOPICS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// For each name: the topic that had it last, and the highest leader epoch that clients could see in its first partition.
    names: BTreeMap<Arc<str>, (TopicId, LeaderEpoch)>,
    renames: u32,
}

impl World {
    /// Takes one step. Requests can be lost or late, so any step may meet any state.
    pub(super) fn delete_or_undelete(&mut self) {
        if self.is_healing {
            return self.undelete_at_the_end();
        }
        let image = self.image().clone();
        let number = self.operator.topics.len();
        let name = topic_name(number);
        let deleted = Vec::from_iter(image.soft_deleted_topics().map(|topic| topic.id));
        let has_room = deleted.len() + (self.deletions.renames as usize) < KEPT_TOPICS_MAX;

        match (image.topic_named(&name), self.rng.pick(&deleted).copied(), self.rng.below(10)) {
            (_, Some(id), 0..=2) => self.undelete(id, name, has_room),
            (_, Some(id), 3) if has_room => {
                let other = self.next_other_name();
                self.undelete(id, other, false);
            }
            (_, Some(id), 3) => self.submit(Request::Deletion(DeletionRequest::Expire(vec![id]))),
            (_, Some(id), 4) => self.submit(Request::Deletion(DeletionRequest::Purge(vec![id]))),
            (Some(topic), _, 5) => self.submit(Request::Deletion(DeletionRequest::Purge(vec![topic.id]))),
            (Some(topic), _, _) => {
                let request =
                    DeletionRequest::SoftDelete { name, id: Some(topic.id), keep_for: KEEP_TIME, size: None };
                self.submit(Request::Deletion(request));
            }
            (None, ..) => {
                let config = topic_settings(&mut self.rng);
                self.submit_create_topic(number, config);
            }
        }
        let delay = self.rng.latency(Duration::from_millis(100), Duration::from_millis(900));
        self.schedule.after(delay, SimEvent::DeleteOrUndelete);
    }

    /// The groups must then continue at the offsets that they had before the deletion.
    fn undelete_at_the_end(&mut self) {
        let name = topic_name(self.operator.topics.len());
        let deleted = self.image().soft_deleted_topics().next().map(|topic| topic.id);
        if let Some(id) = deleted.filter(|_| self.image().topic_named(&name).is_none()) {
            self.undelete(id, name, false);
        }
    }

    fn undelete(&mut self, id: TopicId, name: String, may_set_aside: bool) {
        let is_taken = self.image().topic_named(&name).is_some();
        let set_aside =
            (may_set_aside && is_taken).then(|| SetAside { name: self.next_other_name(), is_forced: true });
        self.submit(Request::Deletion(DeletionRequest::Undelete(Undelete {
            id,
            name,
            set_aside,
            offsets: BTreeMap::new(),
        })));
    }

    fn next_other_name(&mut self) -> String {
        self.deletions.renames += 1;
        format!("topic-renamed-{}", self.deletions.renames)
    }

    /// Counts a committed record, and checks the origin of a new topic against the names that were ever used.
    pub(super) fn check_topic_record(&mut self, before: &Image, record: &Record) -> Result<(), Violation> {
        match record {
            Record::TopicSoftDeleted { .. } => self.coverage.soft_deletions += 1,
            Record::TopicUndeleted { .. } => self.coverage.undeletions += 1,
            Record::TopicRenamed { .. } => self.coverage.renames += 1,
            Record::TopicDeleted { id, .. } => self.coverage.purges += u64::from(before.is_soft_deleted(*id)),
            Record::TopicCreated { id, name, origin, partitions, .. } => {
                let earlier = self.deletions.names.get(name).map(|(_, epoch)| *epoch);
                let expected = if earlier.is_some() { Origin::Successor } else { Origin::New };
                let first_epoch = partitions[0].leader_epoch;
                if *origin != Some(expected) || Some(first_epoch) < earlier {
                    let what = format!(
                        "{name} is {origin:?} in leader epoch {first_epoch}, after a topic in epoch {earlier:?}"
                    );
                    return Err(Violation::Metadata { what });
                }
                self.deletions.names.insert(Arc::clone(name), (*id, first_epoch));
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a name's leader epoch never falls, because librdkafka would ignore the new leader.
    pub(super) fn check_epochs_of_names(&mut self) -> Result<(), Violation> {
        for topic in self.metadata.0.image().topics() {
            let epoch = topic.partitions.iter().next().expect("a topic has a partition").leader_epoch;
            let earlier = self.deletions.names.insert(Arc::clone(&topic.name), (topic.id, epoch));
            if let Some((id, earlier)) = earlier.filter(|(_, earlier)| *earlier > epoch) {
                let what = format!("{} has leader epoch {epoch}, after {earlier} in topic {id}", topic.name);
                return Err(Violation::Metadata { what });
            }
        }
        Ok(())
    }

    /// Checks that groups have lost offsets only in topics that can no longer be undeleted.
    pub(super) fn check_offsets_kept(&self) -> Result<(), Violation> {
        match self.group_log.forgotten_topics.iter().find_map(|id| self.image().replicated_topic(*id)) {
            Some(topic) if self.options.has_deletions => Err(Violation::Group {
                what: format!("a group has lost its offsets in {} ({})", topic.name, topic.id),
            }),
            _ => Ok(()),
        }
    }

    /// Whether the groups subscribe to the name that the partition's topic has now.
    pub(super) fn has_subscribed_name(&self, partition: TopicPartition) -> bool {
        self.image().topic(partition.topic).is_some_and(|topic| !topic.name.starts_with("topic-renamed-"))
    }
}
