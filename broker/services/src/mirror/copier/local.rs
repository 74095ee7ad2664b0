//! Runs a copy's steps on the local log.

use quire_base::tasks::blocking;
use quire_engine::controller::Request;
use quire_engine::mirror::{CopyWrite, WriteContent};
use quire_host::metadata_log::Metadata;
use quire_protocol::batch::{self, BatchHeader, Compression};
use quire_protocol::{LeaderEpoch, Offset, frame};
use quire_shard::error::RequestError;
use quire_shard::{CopyContent, CopyRequest, PartitionHandle, Permit};
use quire_storage::{NewBatch, Residency};

/// Returns the log end, and the header of the batch before it.
pub(super) async fn read_log_end(
    handle: PartitionHandle,
) -> Result<(Offset, Option<BatchHeader>), RequestError> {
    let reader = handle.reader().clone();
    let end = reader.end_offset();
    if end <= reader.log_start() {
        return Ok((end, None));
    }
    match blocking(move || reader.read(Offset(end.0 - 1), 1, end, Residency::Any)).await {
        Ok(slice) => {
            Ok((end, slice.frames.first().and_then(|it| BatchHeader::parse(&it[frame::HEADER_LEN..]).ok())))
        }
        Err(error) => Err(handle.read_failed(error).await),
    }
}

/// Returns the offset of the first frame of a transaction from `from` on, or else the log end.
pub(super) async fn find_transaction(handle: PartitionHandle, from: Offset) -> Result<Offset, RequestError> {
    let reader = handle.reader().clone();
    match blocking(move || reader.find_transaction(from)).await {
        Ok(offset) => Ok(offset),
        Err(error) => Err(handle.read_failed(error).await),
    }
}

/// Follows the source's log start.
pub(super) async fn trim(
    handle: PartitionHandle,
    metadata: impl Metadata,
    leader_epoch: LeaderEpoch,
    to: Offset,
) -> Result<(), RequestError> {
    if handle.is_trimmed_by_archive() {
        metadata.propose(Request::TrimArchive { partition: handle.id(), leader_epoch, to }).await?;
        return Ok(());
    }
    let mut changes = handle.changes();
    tokio::select! {
        trimmed = handle.trim(to) => trimmed.map(drop),
        // The shard would wait for the head from then on.
        _ = changes.wait_for(|_| handle.is_trimmed_by_archive()) => Ok(()),
    }
}

/// Appends, and waits until the previous write is committed. So the next fetch overlaps this write's sync and replication, and the
/// leader never runs away from its followers.
pub(super) async fn write(
    handle: PartitionHandle,
    leader_epoch: LeaderEpoch,
    permit: Permit,
    CopyWrite { expected_end, content }: CopyWrite,
) -> Result<(), RequestError> {
    let content = match content {
        WriteContent::Batches(batches) => CopyContent::Batches(
            with_lowest_timestamps(
                batches.into_iter().map(|(header, bytes)| NewBatch { header, bytes }).collect(),
            )
            .await,
        ),
        WriteContent::SkipTo(to) => CopyContent::SkipTo { to },
        WriteContent::Bridge(to) => CopyContent::Bridge { to },
        WriteContent::AbortOpenTransactions => CopyContent::AbortOpenTransactions,
    };
    handle.copy(CopyRequest { leader_epoch, expected_end, content, permit }).await?;
    let is_deposed = || !handle.role().is_leading || handle.leader_epoch() != leader_epoch;
    // The handle keeps the sender alive.
    let _ = handle
        .changes()
        .wait_for(|it| it.high_watermark >= expected_end || it.is_closed || is_deposed())
        .await;
    Ok(())
}

/// Finds the lowest timestamps of compressed batches, because the log does not decompress records on the shard's thread.
async fn with_lowest_timestamps(mut batches: Vec<NewBatch>) -> Vec<NewBatch> {
    if batches.iter().all(|batch| batch.header.compression == Compression::None) {
        return batches;
    }
    blocking(move || {
        for NewBatch { header, bytes } in &mut batches {
            header.min_timestamp = Some(batch::lowest_timestamp(header, bytes));
        }
        batches
    })
    .await
}
