//! Finds the partitions that a change of the metadata concerns, so that the assigner visits no others.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::shared_map::Difference;
use quire_protocol::{BrokerId, PartitionIndex, TopicId, TopicPartition};

/// The inputs from which a broker derives the assignments of its replicas.
#[derive(Default)]
pub(crate) struct AppliedImage {
    pub(crate) image: Arc<Image>,
    pub(crate) registration: Option<u64>,
    /// The rate limit of each throttled local replica (bytes per second).
    pub(crate) throttles: Arc<BTreeMap<TopicPartition, u64>>,
}

impl AppliedImage {
    /// Returns the inputs that follow these.
    pub(crate) fn next(
        &self,
        broker: BrokerId,
        image: Arc<Image>,
        registration: Option<u64>,
    ) -> AppliedImage {
        let throttles =
            match image.brokers().eq(self.image.brokers()) && image.has_same_throttles(&self.image) {
                true => Arc::clone(&self.throttles),
                false => Arc::new(image.throttled_replicas(broker)),
            };
        AppliedImage { image, registration, throttles }
    }

    /// Whether an input of every assignment has changed.
    pub(crate) fn concerns_all_replicas(&self, before: &AppliedImage) -> bool {
        self.registration != before.registration
            || self.image.archive().is_some() != before.image.archive().is_some()
            || self.image.brokers().ne(before.image.brokers())
    }

    /// The partitions that were created, changed or deleted, or whose settings, mirror state, archive or throttle changed. Can have
    /// duplicates.
    pub(crate) fn changed_partitions(&self, broker: BrokerId, before: &AppliedImage) -> Vec<TopicPartition> {
        let mut changed: Vec<_> =
            self.image.topic_changes(&before.image).flat_map(|it| changed_in_topic(broker, &it)).collect();
        changed.extend(self.image.archive_changes(&before.image));
        if !Arc::ptr_eq(&self.throttles, &before.throttles) {
            let throttled = self.throttles.keys().chain(before.throttles.keys());
            changed.extend(throttled.filter(|id| self.throttles.get(id) != before.throttles.get(id)));
        }
        changed
    }
}

fn changed_in_topic(broker: BrokerId, change: &Difference<'_, TopicId, Arc<Topic>>) -> Vec<TopicPartition> {
    let id = |index: usize| TopicPartition { topic: *change.key, partition: PartitionIndex(index as u32) };
    match (change.before, change.after) {
        // The logs must be reported again if the metadata has forgotten them.
        (Some(before), Some(after))
            if before.config == after.config
                && before.requested_archive_policy() == after.requested_archive_policy()
                && before.mirror_state() == after.mirror_state()
                && (before.soft_deletion, &before.undeletion) == (after.soft_deletion, &after.undeletion)
                && (after.held.contains_key(&broker) || !before.held.contains_key(&broker)) =>
        {
            let limit =
                |topic: &Topic, id: &TopicPartition| topic.mirror.as_ref()?.stable_limit(id.partition);
            let mirrored = after.active_mirror().into_iter().flat_map(|_| after.partition_ids());
            let limited = mirrored.filter(|id| limit(before, id) != limit(after, id));
            before.partitions.diff(&after.partitions).map(|it| id(*it.key)).chain(limited).collect()
        }
        (before, after) => (0..after.or(before).map_or(0, |topic| topic.partitions.len())).map(id).collect(),
    }
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::{AlterTopic, CreateTopic, RegisterBroker, Request};

    use super::*;
    use crate::testing::SharedMetadata;
    use quire_host::metadata_log::Metadata;

    #[test]
    fn change_concerns_only_its_partitions() {
        let metadata = SharedMetadata::new();
        let broker = BrokerId(0);
        let mut before = AppliedImage::default();
        let registration = RegisterBroker {
            cluster_id: "c".into(),
            broker,
            incarnation: [1; 16],
            level: quire_engine::controller::Level::CURRENT,
            ..RegisterBroker::default()
        };
        let create =
            |name: &str, partitions| CreateTopic { name: name.into(), partitions, ..CreateTopic::default() };
        let alter = AlterTopic { name: "t".into(), ..AlterTopic::default() };
        let set_config = [("retention.ms".into(), "60000".into())].into();
        for (request, concerns_all, partitions) in [
            (Request::RegisterBroker(registration), true, 0..0),
            (Request::UnfenceBroker { broker, epoch: 1 }, true, 0..0),
            (Request::CreateTopic(create("other", 9)), false, 0..9),
            (Request::CreateTopic(create("t", 2)), false, 0..2),
            (Request::AlterTopic(AlterTopic { partitions: Some(3), ..alter.clone() }), false, 2..3),
            (Request::AlterTopic(AlterTopic { set_config, ..alter }), false, 0..3),
            (Request::AllocateProducerIds { broker, epoch: 1 }, false, 0..0),
            (Request::DeleteTopic { name: "t".into() }, false, 0..3),
        ] {
            metadata.apply_request(request).expect("the request is accepted");
            let now = before.next(broker, metadata.image(), Some(1));
            let changed =
                Vec::from_iter(now.changed_partitions(broker, &before).iter().map(|id| id.partition.0));
            assert_eq!(
                (now.concerns_all_replicas(&before), changed),
                (concerns_all, Vec::from_iter(partitions))
            );
            before = now;
        }
    }
}
