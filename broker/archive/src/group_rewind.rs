//! Gives groups the offsets of a restore point's oldest time.
//!
//! A job without transactions may write to any topic, so it would skip output if its offsets were newer than that topic. A job with
//! transactions keeps its offsets, because its input and its output have one time.

use std::sync::Arc;

use quire_protocol::cut::CutOffset;
use quire_protocol::{CollectBTree, Timestamp, TopicPartition};

use crate::catalog::{self, Catalog};
use crate::points::show_time;
use crate::{ArchiveError, Bucket, BucketError};

/// Sets back the offsets that are newer than the oldest topic. Returns a warning for each group that repeats or may skip.
///
/// # Errors
/// If the bucket fails.
pub async fn rewind_groups(bucket: &dyn Bucket, point: &mut Catalog) -> Result<Vec<String>, BucketError> {
    let Some(cut) = point.cut.as_ref().filter(|cut| !cut.later.is_empty()) else { return Ok(Vec::new()) };
    let oldest = cut.topics().into_iter().map(|topic| cut.time_of(topic)).min().unwrap_or(cut.time);
    let earlier = load_up_to(bucket, point, oldest).await?;
    Ok(rewind(point, earlier.as_ref(), oldest))
}

async fn load_up_to(
    bucket: &dyn Bucket,
    point: &Catalog,
    time: Timestamp,
) -> Result<Option<Catalog>, BucketError> {
    for earlier in point.earlier.iter().rev().filter(|earlier| earlier.time <= time) {
        match catalog::load(bucket, &point.cluster_id, earlier.index).await {
            Ok(None) | Err(ArchiveError::Damaged { .. }) => {}
            Ok(found) => return Ok(found),
            Err(ArchiveError::Bucket(error)) => return Err(error),
        }
    }
    Ok(None)
}

fn rewind(point: &mut Catalog, earlier: Option<&Catalog>, oldest: Timestamp) -> Vec<String> {
    let starts = point.heads().map(|(id, head)| (id, head.start)).collect_map();
    let Some(cut) = &mut point.cut else { return Vec::new() };
    let newer = cut.topics().into_iter().filter(|topic| cut.time_of(*topic) > oldest).collect_set();
    // Without both lists, an exactly-once job could be set back.
    let earlier = earlier
        .filter(|earlier| earlier.transactional_groups.is_some() && point.transactional_groups.is_some());
    let time = show_time(oldest);

    let mut warnings = Vec::new();
    for (name, group) in &mut cut.groups {
        if point.transactional_groups.as_ref().is_some_and(|groups| groups.contains(name)) {
            continue;
        }
        let mut repeated = 0u64;
        let mut may_skip = false;
        for (id, committed) in group.offsets.iter_mut().filter(|(id, _)| newer.contains(&id.topic)) {
            let Some(before) = earlier.and_then(|earlier| offset_in(earlier, name, *id)) else {
                may_skip = true;
                continue;
            };
            // A client whose offset is before the log start could continue at the end.
            let offset = before.offset.max(starts.get(id).copied().unwrap_or_default());
            may_skip |= before.offset < offset.min(committed.offset);
            if offset < committed.offset {
                repeated = repeated.saturating_add(committed.offset.since(offset));
                *committed = CutOffset { offset, ..before.clone() };
            }
        }

        if repeated > 0 {
            warnings.push(format!("group {name:?} goes back by {repeated} to its offsets of {time} or earlier, and reads records again"));
        }
        if may_skip {
            warnings.push(format!(
                "group {name:?} cannot go back to its offsets of {time}: if it writes to an older topic without transactions, \
                 it skips output unless you reset it"
            ));
        }
    }
    warnings
}

fn offset_in<'a>(point: &'a Catalog, group: &Arc<str>, id: TopicPartition) -> Option<&'a CutOffset> {
    point.cut.as_ref()?.groups.get(group)?.offsets.get(&id).filter(|committed| committed.negative.is_none())
}
