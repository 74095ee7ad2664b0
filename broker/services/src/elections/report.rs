//! Logs this broker's unclean elections, because automatic ones and those through Kafka's protocol show no plan.

use std::sync::Arc;

use quire_cluster::cluster::ClusterView;
use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_host::metadata_log::Metadata;
use quire_node::findings::log_event;
use quire_node::shutdown::Stopping;
use quire_protocol::{BrokerId, TopicPartition};

/// Follows the metadata until the broker stops. `before` precedes the broker's registration, which can cause an election.
pub async fn run(cluster: ClusterView, mut before: Arc<Image>, mut stopping: Stopping) {
    let mut images = cluster.metadata.changes();

    loop {
        let image = images.borrow_and_update().clone();
        let mut has_new = false;
        for topic in image.topic_changes(&before).filter_map(|change| change.after) {
            has_new |= log_elections(&before, topic, cluster.broker);
        }
        if has_new {
            // The controller has stored the event with the election.
            log_event(&image.unclean_election_event(cluster.broker));
        }
        before = image;

        tokio::select! {
            Ok(()) = images.changed() => {}
            () = stopping.wait_for_stop() => return,
        }
    }
}

/// Returns whether there was a new election.
fn log_elections(before: &Image, topic: &Topic, broker: BrokerId) -> bool {
    let mut has_new = false;
    for partition in topic.partitions.iter() {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        let epoch = partition.leader_epoch;
        let is_elected = partition.leader == Some(broker) && partition.unclean_epoch == Some(epoch);
        // A standalone broker keeps its leader epochs when it restarts.
        let is_known = || before.partition(id).is_some_and(|earlier| earlier.unclean_epoch == Some(epoch));
        if is_elected && !is_known() {
            tracing::warn!(topic = %topic.name, partition = %partition.index, "this broker leads after an unclean election");
            has_new = true;
        }
    }
    has_new
}
