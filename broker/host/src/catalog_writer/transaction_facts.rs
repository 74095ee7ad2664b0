//! Collects the facts about transactions that a restore needs besides its point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_archive::catalog::Catalog;
use quire_engine::controller::Image;
use quire_protocol::cut::CutNotes;
use quire_protocol::{CollectBTree, Timestamp, TopicId};

/// The groups and mirrors that have used transactions.
#[derive(Default)]
pub struct TransactionFacts {
    /// The groups that have committed in a transaction; `None` until that is known. Coordinators report only the last hour.
    groups: Option<BTreeSet<Arc<str>>>,
    /// The last point at which each mirror had transactions, but no restore point of its source.
    torn_at: BTreeMap<TopicId, Timestamp>,
}

impl TransactionFacts {
    /// Continues from the stored catalog.
    pub(super) fn of(stored: &Catalog) -> TransactionFacts {
        let torn = stored.torn_topics.iter().filter_map(|id| Some((*id, stored.cut.as_ref()?.time_of(*id))));
        TransactionFacts { groups: stored.transactional_groups.clone(), torn_at: torn.collect_map() }
    }

    /// Adds the brokers' notes of a point that began at `time`, when the metadata were `image`.
    pub fn add(&mut self, image: &Image, time: Timestamp, notes: &[CutNotes]) {
        let groups = self.groups.get_or_insert_default();
        groups.retain(|group| notes.iter().any(|noted| noted.cut.groups.contains_key(group)));
        let committed = notes.iter().flat_map(|noted| &noted.links).flat_map(|report| &report.committed);
        groups.extend(committed.flat_map(|participants| &participants.groups).cloned());

        self.torn_at.retain(|id, _| image.topic(*id).is_some());
        for topic in image.mirrored_topics() {
            if let Some(point) = topic.mirror.as_ref().and_then(|mirror| mirror.point.as_ref()) {
                groups.extend(point.groups.keys().cloned());
            } else if notes.iter().any(|noted| noted.transactional.contains(&topic.id)) {
                self.torn_at.insert(topic.id, time);
            }
        }
    }

    /// Sets the facts that concern the catalog's point.
    pub(super) fn fill(&self, catalog: &mut Catalog) {
        let Some(cut) = &catalog.cut else { return };
        catalog.transactional_groups.clone_from(&self.groups);
        if let Some(groups) = &mut catalog.transactional_groups {
            groups.retain(|group| cut.groups.contains_key(group));
        }
        catalog.torn_topics = cut.topics();
        catalog.torn_topics.retain(|id| self.torn_at.get(id).is_some_and(|last| cut.time_of(*id) <= *last));
    }
}
