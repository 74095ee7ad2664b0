//! Rebuilds the metadata after all brokers but one were lost.
//!
//! The survivor's metadata may lack the last decisions of the lost controllers. Numbers that must never be
//! reused (epochs, broker ids, producer ids) therefore skip a range that those controllers may have used.

use std::sync::Arc;

use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, is_internal_topic, limits};

use crate::controller::image::doubtful_epochs::DoubtfulEpochs;
use crate::controller::image::marks::BrokerMarks;
use crate::controller::image::origin::EPOCHS_SKIPPED;
use crate::controller::image::settings::requested_value_key;
use crate::controller::image::{Broker, BrokerState, Image, Partition, Topic};

const BROKER_IDS_SKIPPED: u32 = 10;
const MIN_ISR_KEY: &str = "min.insync.replicas";

/// The recovered single-broker cluster, and a report of the losses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The metadata that the cluster starts with.
    pub image: Image,
    /// The brokers that are removed.
    pub removed: Vec<Broker>,
    /// The losses of each topic, ordered by name.
    pub topics: Vec<RecoveredTopic>,
}

/// A topic of the recovered cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredTopic {
    /// The topic's name.
    pub name: Arc<str>,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// Partitions whose replica here was not in sync: acknowledged records may be lost.
    pub behind: Vec<PartitionIndex>,
    /// Partitions without a replica here: they start again, empty.
    pub lost: Vec<PartitionIndex>,
    /// How many replicas the topic had.
    pub replicas: u32,
    /// Its previous `min.insync.replicas`, if that had to be lowered to 1.
    pub min_in_sync: Option<u32>,
}

/// The cluster with `survivor` as its only broker; `None` if `survivor` is not one of its brokers.
pub fn recover_from_survivor(image: &Image, survivor: BrokerId) -> Option<Recovery> {
    let known = image.broker(survivor)?;
    let mut recovered = image.clone();
    let removed: Vec<Broker> = image.brokers().filter(|broker| broker.id != survivor).cloned().collect();
    let broker = Broker {
        epoch: known.epoch + u64::from(EPOCHS_SKIPPED),
        // The broker registers when it starts.
        state: BrokerState::Unfenced,
        ..known.clone()
    };
    recovered.brokers = [(survivor, broker)].collect_map();
    recovered.marks = BrokerMarks::default();
    let next = recovered.next_broker.0;
    recovered.next_broker = BrokerId(next.saturating_add(BROKER_IDS_SKIPPED));
    let skipped = (next..recovered.next_broker.0).map(BrokerId);
    recovered.removed_brokers.extend(removed.iter().map(|broker| broker.id).chain(skipped));
    recovered.next_producer_id =
        recovered.next_producer_id().saturating_add(u64::from(EPOCHS_SKIPPED) * limits::PRODUCER_ID_BLOCK);
    for topic in image.deleted_topics() {
        for broker in topic.unconfirmed.iter().filter(|broker| **broker != survivor) {
            recovered.confirm_deletion(topic.id, *broker);
        }
    }
    let mut topics = Vec::new();
    for topic in image.replicated_topics() {
        let (topic, report) = recover_topic(topic, survivor);
        topics.extend(topic.soft_deletion.is_none().then_some(report));
        recovered.topics.insert(topic);
    }
    recovered.recover_archive();
    Some(Recovery { image: recovered, removed, topics })
}

fn recover_topic(before: &Topic, survivor: BrokerId) -> (Topic, RecoveredTopic) {
    let mut topic = before.clone();
    let of_state = |is_it: &dyn Fn(&Partition) -> bool| {
        let found = before.partitions.iter().filter(|partition| is_it(partition));
        found.map(|partition| partition.index).collect::<Vec<_>>()
    };
    let is_here = |partition: &Partition| partition.replicas.contains(&survivor);
    let lost = of_state(&|partition| !is_here(partition));
    let behind = of_state(&|partition| is_here(partition) && !has_all_acked_records(partition, survivor));
    for partition in &before.partitions {
        topic.partitions.set(make_sole_leader(
            partition,
            survivor,
            has_all_acked_records(partition, survivor),
        ));
    }
    topic.replicas = 1;
    // The survivor's metadata may be older than its logs, so its keys are checked again.
    if let Some(keys) = topic.keys.as_mut().map(Arc::make_mut).filter(|keys| !keys.layout.hashes.is_empty()) {
        keys.unscanned = before.partitions.iter().map(|partition| partition.index).collect_set();
    }
    // No files are expected for partitions that had no replica here.
    topic.held.retain(|broker, _| *broker == survivor);
    if let Some(held) = topic.held.get_mut(&survivor) {
        let never_had = lost.iter().copied().filter(|index| index.0 < held.partitions).collect_set();
        held.missing.extend(never_had);
    }

    // Only the cluster's size caps the replica count and the minimum, so both return as brokers join.
    // Internal topics need no notes for that.
    let is_internal = is_internal_topic(&before.name);
    if before.replicas > 1 && !is_internal {
        topic.notes.set_uncapped_replicas(Some(before.pending_replicas().unwrap_or(before.replicas)));
    }
    let min_in_sync = Some(before.config.min_insync_replicas).filter(|min| *min > 1);
    if let Some(min) = min_in_sync {
        if is_internal {
            topic.overrides.remove(MIN_ISR_KEY);
        } else {
            let requested =
                before.requested_value(MIN_ISR_KEY).map_or_else(|| min.to_string(), str::to_owned);
            topic.notes.inert.insert(requested_value_key(MIN_ISR_KEY), requested);
            topic.overrides.insert(MIN_ISR_KEY.to_owned(), "1".to_owned());
        }
        let config = TopicConfig::with_overrides(&topic.overrides);
        topic.config =
            Arc::new(config.expect("the settings were accepted, and one replica is always enough"));
    }
    let report = RecoveredTopic {
        name: before.name.clone(),
        partitions: before.partitions.len() as u32,
        behind,
        lost,
        replicas: before.replicas,
        min_in_sync,
    };
    (topic, report)
}

fn has_all_acked_records(partition: &Partition, broker: BrokerId) -> bool {
    partition.in_sync.contains(&broker) || partition.eligible.contains(&broker)
}

fn make_sole_leader(before: &Partition, survivor: BrokerId, is_complete: bool) -> Partition {
    let mut after = Partition {
        index: before.index,
        replicas: vec![survivor],
        leader: Some(survivor),
        leader_epoch: before.leader_epoch,
        partition_epoch: before.partition_epoch.saturating_add(EPOCHS_SKIPPED),
        in_sync: vec![survivor],
        eligible: Vec::new(),
        adding: Vec::new(),
        removing: Vec::new(),
        original: Vec::new(),
        is_recovering: !is_complete || before.is_recovering,
        suspects: Vec::new(),
        unclean_epoch: before.unclean_epoch,
        witnesses: Vec::new(),
        doubtful: DoubtfulEpochs::default(),
    };
    after.leader_epoch.0 = before.leader_epoch.0.saturating_add(EPOCHS_SKIPPED);
    if !is_complete {
        after.unclean_epoch = Some(after.leader_epoch);
    }
    after
}
