//! Lookups in the offsets that are only in the archive. They hold no thread and no permit while they wait for the bucket.

use std::ops::Range;
use std::sync::Arc;

use quire_archive::read::BlockFrames;
use quire_base::tasks::blocking;
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{LeaderEpoch, Offset, TimeRange, Timestamp};
use quire_services::archive::reader::{ArchivedLog, Candidate};
use quire_shard::PartitionHandle;
use quire_shard::error::Result;
use quire_storage::each_timestamp;
use quire_storage::epochs::EpochCache;

use super::frames::{StoredFrame, split_frames};
use super::visible::{CountBack, SKIPPED_BYTES_MAX, first_at_time, is_visible};
use crate::caller::Caller;

/// A block counts at least this much against a lookup's limit, because each takes a round trip (bytes).
const BLOCK_COST_MIN: usize = 256 * 1024;

/// Returns the offsets of a partition that are only in the archive, if there are any.
pub fn open(caller: &Caller, partition: &PartitionHandle) -> Option<ArchivedLog> {
    ArchivedLog::new(&caller.context.features.archive.reader, &caller.archive_blocks, partition)
}

/// Returns the offset and time of the first visible record from `from` on with this timestamp or a later one.
pub(crate) async fn offset_at_time(
    caller: &Caller,
    log: &ArchivedLog,
    mut from: Offset,
    time: Timestamp,
    isolation: IsolationLevel,
) -> Result<Option<(Offset, Timestamp)>> {
    while let Some((block, held)) = log.find_block(from, Some(time)).await? {
        let next = block.offsets().end;
        let end = log.end;
        let permit = caller.time_lookups.reserve_briefly().await;
        let search = move || {
            let _resources = (permit, held);
            visible_frames(&block, from..end, isolation)
                .iter()
                .find_map(|frame| first_at_time(frame, from, time))
        };
        match blocking(search).await {
            None => from = next,
            found => return Ok(found),
        }
    }
    Ok(None)
}

/// Lowers the end of `offsets` to the offset after their last record whose timestamp is in `times`. Aborted records count.
/// If the search fails or is cancelled, the offsets still include all those records.
pub(crate) async fn narrow_to_times(
    caller: &Caller,
    log: &ArchivedLog,
    times: TimeRange,
    offsets: &mut Range<Offset>,
) -> Result<()> {
    // This broker's metadata does not list the newest archived offsets yet.
    if log.head.end < offsets.end {
        return Ok(());
    }
    // The consumer must notice a trim that has passed the start meanwhile.
    offsets.start = offsets.start.max(log.head.start).min(offsets.end);

    while let Some(candidate) = log.last_candidate(times, offsets.clone()).await? {
        let (Candidate::Block { end } | Candidate::Unbounded { end }) = candidate;
        offsets.end = offsets.end.min(end);
        // A search of such objects would download as much as the consumer does.
        if matches!(candidate, Candidate::Unbounded { .. }) {
            return Ok(());
        }

        let Some((block, held)) = log.find_block(Offset(offsets.end.0 - 1), None).await? else {
            return Ok(());
        };
        let start = block.offsets().start.max(offsets.start);
        let searched = start..offsets.end;
        let permit = caller.time_lookups.reserve_briefly().await;
        let search = move || {
            let _resources = (permit, held);
            end_of_times(&block, times, &searched)
        };
        match blocking(search).await {
            Some(end) => {
                offsets.end = end;
                return Ok(());
            }
            None => offsets.end = start,
        }
    }
    offsets.end = offsets.start;
    Ok(())
}

/// Returns whether a record before the log start had this timestamp or a later one. `None` if the archive lacks some of the timestamps.
pub(crate) async fn has_deleted_since(
    caller: &Caller,
    partition: &PartitionHandle,
    time: Timestamp,
) -> Result<Option<bool>> {
    let log = open(caller, partition);
    let Some(head) = log.as_ref().map(|log| log.head.clone()).or_else(|| partition.archive_head()) else {
        return Ok(None);
    };
    let deleted = head.deleted;
    if deleted.end > Offset::ZERO && deleted.highest >= time {
        return Ok(Some(true));
    }
    if deleted.end >= partition.log_start() {
        return Ok(Some(false));
    }

    // A trim leaves its records in the listed objects, until those are dropped as a whole.
    let Some(mut log) = log else { return Ok(None) };
    if log.manifest().await?.listed_start() > deleted.end {
        return Ok(None);
    }
    log.end = head.start;
    let found = offset_at_time(caller, &log, deleted.end, time, IsolationLevel::ReadUncommitted).await?;
    Ok(Some(found.is_some_and(|(offset, _)| offset < head.start)))
}

/// Returns an upper bound on the timestamps of the archived records.
pub(crate) async fn max_timestamp(log: &ArchivedLog) -> Result<Option<Timestamp>> {
    let manifest = log.manifest().await?;
    let pages = manifest.pages.iter().map(|page| page.max_timestamp);
    Ok(pages.chain(manifest.objects.iter().map(|object| object.max_timestamp)).max())
}

/// Continues a count that has reached the local log start.
pub(crate) async fn count_back(
    log: &ArchivedLog,
    mut back: CountBack,
    isolation: IsolationLevel,
) -> Result<CountBack> {
    while back.should_continue()
        && let Some((block, _held)) = log.find_block(Offset(back.end.0 - 1), None).await?
    {
        let start = block.offsets().start.max(back.log_start);
        back.budget = back.budget.saturating_sub(block.memory_bytes().max(BLOCK_COST_MIN));
        let frames = visible_frames(&block, start..back.end, isolation);
        back.pass(start, frames.iter().flat_map(StoredFrame::record_spans).collect());
    }
    Ok(back)
}

/// Like [`super::VisibleLog::first_append`]. Without an isolation level, any batch counts.
pub(crate) async fn first_append(
    log: &ArchivedLog,
    mut from: Offset,
    isolation: Option<IsolationLevel>,
) -> Result<Option<(Offset, Timestamp)>> {
    let mut skipped = 0;
    while let Some((block, _held)) = log.find_block(from, None).await? {
        let first = match isolation.filter(|_| skipped <= SKIPPED_BYTES_MAX) {
            Some(isolation) => visible_frames(&block, from..log.end, isolation).into_iter().next(),
            None => split_frames(&block.read(from..log.end, 0, IsolationLevel::ReadUncommitted)).next(),
        };
        if let Some(frame) = first {
            return Ok(Some((frame.header.base_offset.max(from), frame.header.append_time)));
        }
        (from, skipped) = (block.offsets().end, skipped + block.memory_bytes().max(BLOCK_COST_MIN));
    }
    Ok(None)
}

/// Returns the partition's leader epochs, at least from `offset` on and from `epoch` on. It uses the bucket only if one of them is
/// older than the local log, so that live consumers survive an election during an outage.
pub(crate) async fn epochs_from(
    caller: &Caller,
    partition: &PartitionHandle,
    offset: Offset,
    epoch: Option<LeaderEpoch>,
) -> Result<Arc<EpochCache>> {
    let local = partition.reader().epochs();
    let Some(log) = open(caller, partition) else { return Ok(local) };
    let first = local.entries().first().copied();
    let ends_locally =
        |epoch| epoch >= log.head.leader_epoch || first.is_some_and(|first| first.epoch <= epoch);
    if offset >= log.end && epoch.is_none_or(ends_locally) {
        return Ok(local);
    }
    let mut epochs = Box::pin(log.manifest()).await?.epochs.clone();
    epochs.truncate(log.end);
    for entry in local.entries() {
        // An entry that is out of order lies below the local log start, where the archive has it.
        let _ = epochs.assign(entry.epoch, entry.start_offset);
    }
    epochs.forget_before(log.head.start);
    Ok(Arc::new(epochs))
}

fn end_of_times(block: &BlockFrames, times: TimeRange, offsets: &Range<Offset>) -> Option<Offset> {
    let mut end = None;
    // The end of `offsets` may lie inside a frame.
    let slice = block.read(offsets.start..block.offsets().end, usize::MAX, IsolationLevel::ReadUncommitted);
    for frame in split_frames(&slice) {
        each_timestamp(&frame.batch(), |offset, timestamp| {
            if offsets.contains(&offset) && times.contains(timestamp) {
                end = Some(Offset(offset.0 + 1));
            }
        });
    }
    end
}

fn visible_frames(
    block: &BlockFrames,
    offsets: Range<Offset>,
    isolation: IsolationLevel,
) -> Vec<StoredFrame> {
    // The block has emptied the aborted batches.
    let slice = block.read(offsets, usize::MAX, isolation);
    let aborted = AbortedTransactions::default();
    split_frames(&slice).filter(|frame| is_visible(frame, &aborted)).collect()
}
