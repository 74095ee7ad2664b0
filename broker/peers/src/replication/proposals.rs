//! Requests to the controller: ISR changes, and reports of replicas that may lack committed records.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::{ChangeInSync, Image, Request, Response};
use quire_engine::replication::{Handover, IsrProposal};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use quire_shard::{Assignment, Event, Outcome, Router};

/// Minimum time between two reports that one replica may lack committed records.
const SUSPECT_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Requests an ISR change, and sends the outcome to the shard.
pub(super) async fn propose_isr_change(
    metadata: Arc<dyn Metadata>,
    router: Router,
    broker: BrokerId,
    partition: TopicPartition,
    proposal: IsrProposal,
) {
    let IsrProposal { number, leader_epoch, partition_epoch, in_sync, handover } = proposal;
    if let Some(Handover { successor, log_end }) = handover {
        tracing::warn!(
            partition = metadata.image().partition_name(partition), %successor, %log_end,
            "a follower has more records than this restarted leader: asking the controller to elect it"
        );
    }
    tracing::debug!(%partition, ?in_sync, "requesting a change of the in-sync replicas");
    let request =
        ChangeInSync { partition, leader: broker, leader_epoch, partition_epoch, in_sync, handover };
    let outcome = match metadata.propose(Request::ChangeInSync(request)).await {
        Ok(Response::Partition { state, .. }) => {
            await_accepted(&*metadata, broker, partition, state.partition_epoch).await
        }
        Ok(_) => Outcome::Unknown,
        Err(error) => {
            tracing::debug!(%partition, %error, "the change of the in-sync replicas was refused, or its outcome is unknown");
            if is_outcome_unknown(&error) { Outcome::Unknown } else { Outcome::Refused }
        }
    };
    router.send_to(partition, Event::ProposalAnswered { partition, leader_epoch, number, outcome });
}

/// Waits until the image has an accepted change, and returns its membership. The response may be ahead of the
/// image, and an ISR is valid only together with the topic settings in the image.
async fn await_accepted(
    metadata: &dyn Metadata,
    broker: BrokerId,
    partition: TopicPartition,
    partition_epoch: u32,
) -> Outcome {
    let shows = |image: &Arc<Image>| {
        image.partition(partition).is_none_or(|known| known.partition_epoch >= partition_epoch)
    };
    let mut changes = metadata.changes();
    let Ok(image) = changes.wait_for(shows).await.map(|image| Arc::clone(&image)) else {
        return Outcome::Unknown;
    };
    match image.partition(partition) {
        Some(known) => Outcome::Accepted(Assignment::of(&image, known, broker, None).membership),
        None => Outcome::Unknown,
    }
}

/// Reports this broker's replica as suspect, retrying until the controller responds. Returns `partition` once
/// it may be reported again.
pub(super) async fn report_suspect(
    metadata: Arc<dyn Metadata>,
    broker: BrokerId,
    partition: TopicPartition,
    found_in: LeaderEpoch,
) -> TopicPartition {
    while send_suspect_report(&*metadata, broker, partition, found_in).await {
        tokio::time::sleep(SUSPECT_REPORT_INTERVAL).await;
    }
    tokio::time::sleep(SUSPECT_REPORT_INTERVAL).await;
    partition
}

/// Reports to the controller that a leader lacks committed records, once: the follower repeats it while that is so.
pub(super) async fn report_suspect_leader(
    metadata: Arc<dyn Metadata>,
    partition: TopicPartition,
    leader: BrokerId,
    leader_epoch: LeaderEpoch,
) {
    let Some(epoch) = metadata.image().broker(leader).map(|known| known.epoch) else { return };
    let leader_epoch = Some(leader_epoch);
    let request = Request::ReportSuspect { broker: leader, epoch, partition, leader_epoch, found_in: None };
    if let Err(error) = metadata.propose(request).await {
        let partition = metadata.image().partition_name(partition);
        tracing::warn!(
            partition, %leader, %error,
            "could not report to the controller that the leader lacks committed records; the report is repeated"
        );
    }
}

/// Reports to the controller that a replica may lack committed records. Returns whether to retry.
async fn send_suspect_report(
    metadata: &dyn Metadata,
    broker: BrokerId,
    partition: TopicPartition,
    found_in: LeaderEpoch,
) -> bool {
    let image = metadata.image();
    let is_counted = image.partition(partition).is_some_and(|known| known.relies_on_replica(broker));
    let Some(epoch) = image.broker(broker).map(|known| known.epoch).filter(|_| is_counted) else {
        return false;
    };
    let request =
        Request::ReportSuspect { broker, epoch, partition, leader_epoch: None, found_in: Some(found_in) };
    match metadata.propose(request).await {
        Ok(_) => false,
        Err(ProposeError::Refused(error)) => {
            tracing::debug!(partition = image.partition_name(partition), %error, "the controller rejected the report of a suspect replica");
            false
        }
        // The metadata log has already logged this permanent failure.
        Err(ProposeError::Failed { .. }) => true,
        Err(error) => {
            tracing::warn!(
                partition = image.partition_name(partition), %error,
                "the report of a suspect replica did not reach the controller; it is repeated"
            );
            true
        }
    }
}

/// Returns whether the change may have been applied despite the error.
fn is_outcome_unknown(error: &ProposeError) -> bool {
    !matches!(error, ProposeError::Refused(_) | ProposeError::DiskFull | ProposeError::Unavailable { .. })
}
