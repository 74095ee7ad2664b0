//! Stores the event of a follower that is about to drop records which may have been acknowledged.

use std::sync::Arc;

use quire_engine::controller::Request;
use quire_host::metadata_log::Metadata;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use quire_shard::{Event, Router};

/// The follower keeps its records until the event is stored, and repeats the request after a failure.
pub(super) async fn report(
    metadata: Arc<dyn Metadata>,
    router: Router,
    broker: BrokerId,
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
) {
    // The finding names no topic, because not every reader of the status may describe it.
    let finding = Finding {
        summary: format!("broker {broker} has dropped records that a restarted leader lacked"),
        detail: "if a broker was restored from an older copy, acknowledged records are lost; after a power loss, only records \
                 without an acknowledgement are; this broker's log names the partitions and the offsets"
            .into(),
        check: Check::RecordsDropped,
    };
    match metadata.propose(Request::StoreEvent(finding.into_event(broker))).await {
        Ok(_) => router.send_to(partition, Event::DropReported { partition, leader_epoch }),
        Err(error) => tracing::debug!(%error, "the event of dropped records is not stored yet"),
    }
}
