//! Raises an event for this broker's unclean elections, because automatic ones and those through Kafka's protocol show no plan.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, LeaderEpoch, TRANSACTIONS_TOPIC, TopicPartition};

use crate::cluster::ClusterView;
use crate::findings::Finding;
use crate::health_checks::Check;
use crate::shutdown::Stopping;

/// The epoch of each partition's last unclean election.
type Elections = BTreeMap<TopicPartition, LeaderEpoch>;

/// Follows the metadata until the broker stops. `before` precedes the broker's registration, which can cause an election.
pub(crate) async fn run(cluster: ClusterView, mut before: Arc<Image>, mut stopping: Stopping) {
    let mut images = cluster.metadata.changes();
    let mut elections = Elections::new();

    loop {
        let image = images.borrow_and_update().clone();
        let mut has_new = false;
        for topic in image.topic_changes(&before).filter_map(|change| change.after) {
            has_new |= note_elections(&mut elections, &before, topic, cluster.broker);
        }
        if has_new && let Some(finding) = describe(&elections, &image, cluster.broker) {
            cluster.findings.raise(finding.into_event(cluster.broker));
        }
        elections.retain(|id, _| image.topic(id.topic).is_some());
        before = image;

        tokio::select! {
            Ok(()) = images.changed() => {}
            () = stopping.wait_for_stop() => return,
        }
    }
}

/// Returns whether there was a new election.
fn note_elections(elections: &mut Elections, before: &Image, topic: &Topic, broker: BrokerId) -> bool {
    let mut has_new = false;
    for partition in topic.partitions.iter() {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        let epoch = partition.leader_epoch;
        let is_elected = partition.leader == Some(broker) && partition.unclean_epoch == Some(epoch);
        // A standalone broker keeps its leader epochs when it restarts.
        let is_known = || before.partition(id).is_some_and(|earlier| earlier.unclean_epoch == Some(epoch));
        if is_elected && !is_known() && elections.get(&id).is_none_or(|known| *known < epoch) {
            tracing::warn!(topic = %topic.name, partition = %partition.index, "this broker leads after an unclean election");
            elections.insert(id, epoch);
            has_new = true;
        }
    }
    has_new
}

/// The finding names no topic, because not every reader of the status may describe it.
fn describe(elections: &Elections, image: &Image, broker: BrokerId) -> Option<Finding> {
    let topics = Vec::from_iter(elections.keys().filter_map(|id| image.topic(id.topic)));
    if topics.is_empty() {
        return None;
    }

    let mut detail =
        format!("{} of its partitions may lack acknowledged records, and its log names them", topics.len());
    if image.topic_named(TRANSACTIONS_TOPIC).is_some() {
        detail += "; transactions may be partial, also on a standby and in later restore points";
    }
    if topics.iter().any(|topic| topic.config.cleanup.compacts()) {
        detail += "; a compacted topic may have an earlier value of a key, or none";
    }
    if topics.iter().any(|topic| image.is_archived(topic)) {
        detail += "; an archived topic may store a producer's retry twice";
    }
    Some(Finding {
        summary: format!("broker {broker} was elected uncleanly"),
        detail: detail.into(),
        check: Check::UncleanElection,
    })
}
