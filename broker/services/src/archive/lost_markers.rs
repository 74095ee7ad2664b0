//! Ends the transactions whose markers an unclean election has lost, with the outcome that the archive has.
//!
//! Only decided transactions are uploaded. So one that is open in the leader's log, and begins below the head's end, has lost its marker.

use std::time::Duration;

use quire_archive::inventory::objects_in;
use quire_archive::{ArchiveError, Bucket, load_footer, load_manifest};
use quire_base::log_throttle::LogThrottle;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::{OpenTransaction, TransactionNumber, TransactionOutcome};
use quire_protocol::{Offset, limits};
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use tokio::time::{sleep, timeout};

use super::Archive;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(archive: &Archive) {
    let failures = LogThrottle::default();
    loop {
        sleep(INTERVAL).await;
        let image = archive.cluster.metadata.image();
        let ids = image.archived_topics().flat_map(|topic| topic.partition_ids());
        let led = Vec::from_iter(ids.filter_map(|id| archive.partitions.leader_replica(id).ok()));
        for partition in led.iter().filter(|it| it.reader().has_transactions() && it.is_continuing_archive())
        {
            for open in partition.reader().open_transactions() {
                let ended =
                    timeout(limits::MESSAGE_TIME_MAX, end_if_archived(archive, partition, open)).await;
                if let Ok(Err(error)) = ended
                    && let Some(suppressed) = failures.try_log()
                {
                    tracing::warn!(%partition, %error, suppressed, "a transaction has lost its marker, and cannot be ended yet");
                }
            }
        }
    }
}

/// Returns the head if it has the first record of a transaction that this partition must end. A mirror gets its markers from the source.
pub fn head_with_outcome(partition: &PartitionHandle, first_offset: Offset) -> Option<ArchiveHead> {
    let head = partition.archive_head().filter(|head| (head.start..head.end).contains(&first_offset))?;
    (partition.mirror_state() == MirrorState::Writable).then(|| ArchiveHead::clone(&head))
}

async fn end_if_archived(
    archive: &Archive,
    partition: &PartitionHandle,
    open: OpenTransaction,
) -> Result<()> {
    let Some(head) = head_with_outcome(partition, open.first_offset) else { return Ok(()) };
    let outcome = archived_outcome(&**archive.bucket()?, &head, open).await;
    let outcome = outcome.map_err(|error| RequestError::unavailable(&error.to_string()))?;
    let producers = partition.producers(Some(open.producer.id)).await?;
    // The transaction may have been ended, and uploaded, since it was listed.
    let Some(known) = producers.first().filter(|known| known.open_since == Some(open.first_offset)) else {
        return Ok(());
    };
    // With this number, the marker takes none from a later transaction.
    let number = known.last_ended.map(TransactionNumber::next).unwrap_or_default();
    let marker = Marker { producer: ProducerIdentity { id: known.id, epoch: known.epoch }, number, outcome };
    partition.write_marker(marker, archive.clock.now().timestamp).await?;
    tracing::warn!(%partition, producer = %known.id, ?outcome, "ended a transaction that had lost its marker, as the archive has it");
    Ok(())
}

async fn archived_outcome(
    bucket: &dyn Bucket,
    head: &ArchiveHead,
    open: OpenTransaction,
) -> Result<TransactionOutcome, ArchiveError> {
    let first = open.first_offset..Offset(open.first_offset.0 + 1);
    let unlisted = || quire_archive::read::unlisted_error(head, first.clone());
    let manifest =
        load_manifest(bucket, head.manifest.as_ref().ok_or_else(unlisted)?, head.start..head.end).await?;
    let object = objects_in(bucket, &manifest, first.clone()).await?.pop().ok_or_else(unlisted)?;
    let footer = load_footer(bucket, &object).await?;
    let is_aborted = footer.aborted.iter().chain(&manifest.aborted).any(|aborted| {
        aborted.producer == open.producer.id
            && (aborted.first_offset..aborted.marker_offset).contains(&open.first_offset)
    });
    Ok(if is_aborted { TransactionOutcome::Abort } else { TransactionOutcome::Commit })
}
