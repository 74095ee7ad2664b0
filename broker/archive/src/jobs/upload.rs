//! Copies committed frames from the log into objects.

use futures_util::future::try_join_all;
use quire_protocol::Offset;
use quire_protocol::archive_job::UploadRange;
use quire_storage::Residency;

use super::draft::Draft;
use super::{JobContext, JobError, JobOutput, Result};
use crate::ObjectBuilder;

/// Adds a few objects at the head's end.
pub(super) async fn extend(mut draft: Draft<'_>, range: UploadRange) -> Result<JobOutput> {
    let JobContext { head, log, limits, .. } = draft.context;
    let (start, removed_to) = (log.log_start(), log.compaction_bounds().removed_to);
    if head.is_empty() {
        draft.restart_at(head.end.max(start));
    } else if start > head.end {
        return Err(JobError::Gap { end: head.end, start });
    } else if range.is_compacted
        && removed_to > head.end.max(draft.manifest.removed_to)
        && start <= head.start
    {
        // The log has dropped tombstones that the archive never got, so the archive may have values that they deleted.
        return replace(draft, range, Offset::MAX).await;
    }
    // The rest after whole objects waits for more records, because a small object costs as many requests as a large one.
    let whole = log.estimate_bytes_from(draft.manifest.end()) / range.object_bytes(&limits);
    // A job takes as many bytes in small objects as in full ones, because each job also stores a manifest and commits a head.
    let count_max = limits.objects_at_once * (limits.object_bytes / range.object_bytes(&limits)) as usize;
    let mut left = if whole == 0 { limits.objects_at_once } else { count_max.min(whole as usize) };
    while left > 0 && put_objects(&mut draft, range, left.min(limits.objects_at_once)).await? {
        left = left.saturating_sub(limits.objects_at_once);
    }

    let removed_since = log.compaction_bounds().removed_to > removed_to.max(head.end);
    match draft.manifest.end() > head.end && !removed_since {
        true => draft.store().await,
        false => Ok(JobOutput::default()),
    }
}

/// Replaces all objects at once. Parts from two states of compaction could hold a value and lack its tombstone.
pub(super) async fn replace(
    mut draft: Draft<'_>,
    range: UploadRange,
    stored_cut: Offset,
) -> Result<JobOutput> {
    let JobContext { head, log, limits, .. } = draft.context;
    let version = || (log.rewrite_count(), log.compaction_bounds());
    let before = version();
    let is_valid = || version() == before && before.1.compacted_to <= stored_cut;
    draft.restart_at(head.start);
    while is_valid() && put_objects(&mut draft, range, limits.objects_at_once).await? {}
    match is_valid() && draft.manifest.end() >= head.end {
        true => draft.store().await,
        false => Ok(JobOutput::default()),
    }
}

/// Puts up to `count` objects at the same time. Returns whether there was a frame.
async fn put_objects(draft: &mut Draft<'_>, range: UploadRange, count: usize) -> Result<bool> {
    let (bucket, mut puts) = (draft.context.bucket, Vec::new());
    while puts.len() < count {
        let from = draft.manifest.end();
        let object = read_object(&draft.context, from, range)?;
        if object.bytes() == 0 {
            break;
        }
        for epoch in object.epochs() {
            // Only the first frame can be out of order, if it starts before a trim; its epoch is then listed already.
            let _ = draft.manifest.epochs.assign(epoch.epoch, epoch.start_offset);
        }
        let name = draft.new_name(object.kind());
        let (parts, entry) = object.finish(name.clone());
        draft.manifest.objects.push(entry);
        puts.push(async move { bucket.put(&name, parts).await });
    }
    Ok(!try_join_all(puts).await?.is_empty())
}

/// Reads the frames of one object. It ends with a frame, never with a gap, because the head needs that frame's chain.
pub(super) fn read_object(
    context: &JobContext<'_>,
    from: Offset,
    range: UploadRange,
) -> Result<ObjectBuilder> {
    let JobContext { log, limits, .. } = context;
    let mut object = ObjectBuilder::new(from, limits.block_bytes);
    let (mut below, mut first_time) = (range.below, None);
    let object_bytes = range.object_bytes(limits);
    while object.bytes() < object_bytes {
        let room = (object_bytes - object.bytes()) as usize;
        let (mut slice, aborted) =
            log.read_committed(object.end(), room.min(limits.block_bytes), below, Residency::Any)?;
        if slice.bytes == 0 || (slice.bytes > room && object.bytes() > 0) {
            break;
        }
        let (mut end, mut is_whole) = (object.end(), true);
        for (frame, _) in slice.batches() {
            let span_ms = frame.append_time.0.abs_diff(*first_time.get_or_insert(frame.append_time.0));
            if range.span_max.is_some_and(|span_max| u128::from(span_ms) > span_max.as_millis()) {
                (below, is_whole) = (end, false);
                break;
            }
            end = frame.next_offset();
        }
        if is_whole {
            slice.next_offset = end;
            object.push(&slice, &aborted);
        }
    }
    Ok(object)
}
