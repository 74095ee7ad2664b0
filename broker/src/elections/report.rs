//! Reports this broker's unclean elections in the status, because automatic ones and those through Kafka's protocol show no plan.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_protocol::{BrokerId, LeaderEpoch, TRANSACTIONS_TOPIC, TopicPartition};
use quire_shard::metadata_log::Metadata;
use tokio::time::{Instant, sleep};

use crate::cluster::ClusterView;
use crate::findings::{Finding, HealthCheck};
use crate::shutdown::Stopping;

const REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The epoch of each partition's last unclean election, and when this broker saw it.
type Elections = BTreeMap<TopicPartition, (LeaderEpoch, Instant)>;

/// Follows the metadata until the broker stops.
pub(crate) async fn run(cluster: ClusterView, mut stopping: Stopping) {
    let mut images = cluster.metadata.changes();
    let mut image = images.borrow_and_update().clone();
    let mut elections = Elections::new();
    // The broker's own registration can cause an election.
    image.topics().for_each(|topic| note_elections(&mut elections, topic, cluster.broker));

    loop {
        elections.retain(|id, _| image.topic(id.topic).is_some());
        let finding = describe(&elections, &image, cluster.broker);
        cluster.findings.report(HealthCheck::UncleanElections, Vec::from_iter(finding));
        tokio::select! {
            Ok(()) = images.changed() => {}
            () = sleep(EXPIRY_INTERVAL) => {}
            () = stopping.wait_for_stop() => return,
        }

        let before = std::mem::replace(&mut image, images.borrow_and_update().clone());
        for topic in image.topic_changes(&before).filter_map(|change| change.after) {
            note_elections(&mut elections, topic, cluster.broker);
        }
    }
}

fn note_elections(elections: &mut Elections, topic: &Topic, broker: BrokerId) {
    for partition in topic.partitions.iter() {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        let epoch = partition.leader_epoch;
        let is_elected = partition.leader == Some(broker) && partition.unclean_epoch == Some(epoch);
        if is_elected && elections.get(&id).is_none_or(|(known, _)| *known < epoch) {
            tracing::warn!(topic = %topic.name, partition = %partition.index, "this broker leads after an unclean election");
            elections.insert(id, (epoch, Instant::now()));
        }
    }
}

/// The finding names no topic, because not every reader of the status may describe it.
fn describe(elections: &Elections, image: &Image, broker: BrokerId) -> Option<Finding> {
    let recent = elections.iter().filter(|(_, (_, seen_at))| seen_at.elapsed() < REPORTED_FOR);
    let topics = Vec::from_iter(recent.filter_map(|(id, _)| image.topic(id.topic)));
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
        summary: format!("broker {broker} was elected uncleanly in the last day"),
        detail,
        needs_action: false,
    })
}
