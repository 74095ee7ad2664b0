//! Changes a catalog so that a restore takes the intact part of each partition, and names what it leaves out.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::cut::{Cut, PartitionCut};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{Offset, TopicPartition};

use crate::catalog::{self, Catalog, CatalogTopic};
use crate::inventory::Inventory;
use crate::restore::PartitionPlan;
use crate::{ArchiveError, Bucket, BucketError, load_manifest};

const PARTITIONS_AT_ONCE: usize = 8;

/// The intact part of a damaged partition.
struct Salvaged {
    /// It ends where the restored records do.
    head: ArchiveHead,
    warnings: Vec<String>,
}

/// Ends each partition before its damaged last objects, and moves the groups back with it. Returns a warning for each gap.
pub async fn skip_damage(bucket: &dyn Bucket, catalog: &mut Catalog) -> Result<Vec<String>, BucketError> {
    let mut checks = Vec::new();
    for (at, topic) in catalog.topics.iter().enumerate() {
        let catalog = &*catalog;
        for (id, head) in topic.heads().filter_map(|(id, head)| Some((id, head?))) {
            checks.push(async move {
                Ok::<_, BucketError>((at, id, salvage(bucket, catalog, topic, id, head).await?))
            });
        }
    }
    let checked: Vec<_> = stream::iter(checks).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
    let mut all_warnings = Vec::new();
    for (at, id, salvaged) in checked {
        let Some(Salvaged { head, warnings }) = salvaged else { continue };
        catalog.cut.iter_mut().for_each(|cut| lower_cut(cut, id, head.end));
        catalog.topics[at].partitions[id.partition.0 as usize].head = Some(head);
        all_warnings.extend(warnings);
    }
    Ok(all_warnings)
}

async fn salvage(
    bucket: &dyn Bucket,
    catalog: &Catalog,
    topic: &CatalogTopic,
    id: TopicPartition,
    wanted: &ArchiveHead,
) -> Result<Option<Salvaged>, BucketError> {
    let cut_end = catalog.cut.as_ref().map(|cut| cut.partitions.get(&id).map_or(Offset::ZERO, |it| it.end));
    let wanted_end = cut_end.unwrap_or(wanted.end).min(wanted.end);
    if wanted_end <= wanted.start {
        return Ok(None);
    }
    let mut head = find_readable_head(bucket, catalog, id, wanted).await?;
    head.end = head.end.min(wanted_end).max(head.start);
    let damage = Inventory::new(bucket).check_head(&head).await?;
    // Every replica must download such a topic from its start.
    let config = TopicConfig::with_overrides(&topic.settings);
    if config.is_ok_and(|config| config.cleanup.compacts() || config.has_key_index) {
        head.end = damage.iter().filter_map(first_offset).fold(head.end, Ord::min).max(head.start);
    }
    loop {
        match PartitionPlan::load_until(bucket, id, &head, PartitionCut { end: head.end, open: Vec::new() })
            .await
        {
            Ok(_) => break,
            Err(ArchiveError::Bucket(error)) => return Err(error),
            Err(error) => {
                head.end =
                    first_offset(&error).filter(|first| *first < head.end).unwrap_or_default().max(head.start)
            }
        }
    }
    let name = format!("{}-{}", topic.name, id.partition);
    let gaps = damage.iter().filter(|error| first_offset(error).is_some_and(|first| first < head.end));
    let mut warnings =
        Vec::from_iter(gaps.map(|error| format!("{name} has a gap that consumers must skip: {error}")));
    if head.end < wanted_end {
        let (first, last) = (head.end.max(wanted.start), wanted_end.0 - 1);
        warnings.push(format!(
            "{name} lacks the offsets {first} to {last}, with their parts of transactions; new records get those offsets"
        ));
    }
    Ok((!warnings.is_empty()).then_some(Salvaged { head, warnings }))
}

/// Returns `wanted` if its manifest is intact, or else the partition's head in the newest earlier catalog where it is.
async fn find_readable_head(
    bucket: &dyn Bucket,
    catalog: &Catalog,
    id: TopicPartition,
    wanted: &ArchiveHead,
) -> Result<ArchiveHead, BucketError> {
    let (mut head, mut index, mut tried) = (wanted.clone(), catalog.index, BTreeSet::new());
    while let Some(stored) = head.manifest.clone() {
        if tried.insert(stored.clone()) {
            match load_manifest(bucket, &stored, head.start..head.end).await {
                // The earlier head must not bring back trimmed records.
                Ok(_) => return Ok(ArchiveHead { start: wanted.start, ..head }),
                Err(ArchiveError::Bucket(error)) => return Err(error),
                Err(ArchiveError::Damaged { .. }) => {}
            }
        }
        let Some(earlier) = catalog::load_intact(bucket, &catalog.cluster_id, index).await? else { break };
        index = earlier.index;
        head =
            earlier.heads().find(|(other, _)| *other == id).map(|(_, head)| head.clone()).unwrap_or_default();
    }
    Ok(ArchiveHead { start: wanted.start, end: wanted.start, ..ArchiveHead::default() })
}

fn lower_cut(cut: &mut Cut, id: TopicPartition, end: Offset) {
    if let Some(partition) = cut.partitions.get_mut(&id) {
        partition.end = partition.end.min(end);
        partition.open.retain(|open| open.first_offset < end);
    }
    for committed in cut.groups.values_mut().filter_map(|group| group.offsets.get_mut(&id)) {
        committed.offset = committed.offset.min(end);
    }
}

fn first_offset(error: &ArchiveError) -> Option<Offset> {
    match error {
        ArchiveError::Damaged { offsets, .. } => Some(offsets.start),
        ArchiveError::Bucket(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::cut::{CutOffset, GroupCut};

    use super::*;
    use crate::MemoryBucket;
    use crate::restore::tests::{ID, archive, done};

    #[test]
    fn a_partition_ends_before_its_lost_last_objects_and_its_groups_with_it() {
        // The lost objects, the cleanup policy, the restored end, and the number of warnings.
        for (lost, policy, end, count) in [
            (&[][..], "delete", 20, 0),
            (&["old/15"], "delete", 15, 1),
            (&["old/10", "old/15"], "delete", 10, 1),
            (&["old/5"], "delete", 20, 1),
            (&["old/5", "old/15"], "delete", 15, 2),
            (&["old/5"], "compact", 5, 1),
            (&["old/manifest"], "delete", 2, 1),
        ] {
            let bucket = MemoryBucket::new();
            let offsets = [(ID, CutOffset { offset: Offset(18), ..CutOffset::default() })].into();
            let cut = Cut {
                partitions: [(ID, PartitionCut { end: Offset(20), open: Vec::new() })].into(),
                groups: [("g".into(), GroupCut { offsets, ..GroupCut::default() })].into(),
                ..Cut::default()
            };
            let mut catalog = Catalog { cut: Some(cut), ..archive(&bucket) };
            catalog.topics[0].settings.insert("cleanup.policy".into(), policy.into());
            lost.iter().for_each(|name| bucket.set(name, None));
            let warnings = done(skip_damage(&bucket, &mut catalog));
            let plan = done(PartitionPlan::load(&bucket, &catalog, &catalog.topics[0], ID.partition));
            let committed = catalog.cut.expect("it has one").groups["g"].offsets[&ID].offset;
            assert_eq!(
                (plan.offsets.end.0, committed.0, warnings.len()),
                (end, end.min(18), count),
                "{warnings:?}"
            );
        }
    }
}
