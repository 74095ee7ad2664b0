//! Copies a partition at a restore point to a new topic, with the same offsets.
//!
//! A topic's id seeds the CRCs of its frames, and the original may still exist. So every object is downloaded, resealed and stored again.

use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::{Timestamp, TopicPartition};

use crate::inventory::objects_in;
use crate::names::{self, ObjectKind, ObjectName};
use crate::restore::{PartitionPlan, slice_of};
use crate::{
    ArchiveError, BLOCK_BYTES, Bucket, MemoryBucket, ObjectBuilder, ObjectEntry, OverlayBucket, PAGE_ENTRIES,
    Page, load_blocks, load_footer, load_manifest, store_manifest, store_page,
};

/// The partition that receives a copy.
pub struct CopyTarget<'a> {
    /// The id of the cluster that owns the copy.
    pub cluster: &'a str,
    /// The new partition.
    pub partition: TopicPartition,
    /// The time that an append would get.
    pub now: Timestamp,
    /// Distinguishes attempts.
    pub random: u64,
    /// Receives the length of each copied object's frames.
    pub on_progress: &'a (dyn Fn(u64) + Sync),
}

/// Stores the planned records under `target`, and returns its head. It hashes every byte, so it belongs on a thread that may block.
pub async fn copy_partition(
    bucket: &Arc<dyn Bucket>,
    plan: PartitionPlan,
    target: CopyTarget<'_>,
) -> Result<ArchiveHead, ArchiveError> {
    let (source, leader_epoch) = (plan.id, plan.leader_epoch);
    // The last object and the manifest of an ordinary restore stay in memory.
    let restored = OverlayBucket::new(Arc::new(MemoryBucket::new()), bucket.clone());
    let head = plan.store(&restored, "copy", target.now, 0).await?;
    let Some(stored) = &head.manifest else { return Ok(head) };
    let mut manifest = load_manifest(&restored, stored, head.start..head.end).await?;
    let prefix = names::partition_prefix(target.cluster, target.partition);
    let name = |kind, count: usize| {
        let random = target.random.wrapping_add(count as u64);
        ObjectName { kind, generation: head.generation, leader_epoch, random }.under(&prefix)
    };
    let objects = objects_in(&restored, &manifest, head.start..head.end).await?;
    (manifest.pages, manifest.objects) = (Vec::new(), Vec::new());
    for entry in objects {
        if manifest.objects.len() == PAGE_ENTRIES {
            let page = Page { objects: std::mem::take(&mut manifest.objects) };
            manifest
                .pages
                .push(store_page(&**bucket, name(ObjectKind::Page, manifest.pages.len()), &page).await?);
        }
        let object = reseal(&restored, &entry, [source, target.partition]).await?;
        let kind = object.kind();
        let (parts, copied) = object.finish(name(kind, 0));
        bucket.put(&copied.name, parts).await?;
        (target.on_progress)(copied.bytes);
        manifest.objects.push(copied);
    }
    let stored = store_manifest(&**bucket, name(ObjectKind::Manifest, 0), &manifest).await?;
    Ok(ArchiveHead { manifest: Some(stored), bytes: manifest.bytes(), ..head })
}

async fn reseal(
    bucket: &dyn Bucket,
    entry: &ObjectEntry,
    partitions: [TopicPartition; 2],
) -> Result<ObjectBuilder, ArchiveError> {
    let [from, to] = partitions.map(FrameSeed::new);
    let footer = load_footer(bucket, entry).await?;
    let mut resealed = Vec::new();
    for block in load_blocks(bucket, entry, &footer.blocks).await? {
        let (mut block, mut position) = (Vec::from(&block[..]), 0);
        while position < block.len() {
            let header = FrameHeader::check(from, &block[position..])
                .map_err(|why| ArchiveError::damaged(&entry.name, entry.offsets.clone(), why))?;
            let (head, batch) =
                block[position..position + header.frame_len()].split_at_mut(frame::HEADER_LEN);
            // The flag keeps the batches out of the producer state, where their ids could belong to running producers.
            head.copy_from_slice(&FrameHeader { is_copied: true, ..header }.resealed(to, batch).encode());
            position += header.frame_len();
        }
        resealed.push(Bytes::from(block));
    }
    let mut object = ObjectBuilder::new(entry.offsets.start, BLOCK_BYTES);
    object.push(&slice_of(resealed, entry.offsets.end), &footer.aborted);
    Ok(object)
}

#[cfg(test)]
mod tests {
    use quire_protocol::cut::{Cut, PartitionCut};
    use quire_protocol::transaction::OpenTransaction;
    use quire_protocol::{Offset, TopicId};

    use super::*;
    use crate::catalog::Catalog;
    use crate::restore::tests::{ID, PRODUCER, archive, committed_offsets, done};
    use crate::verify::verify_partition;

    #[test]
    fn a_copy_has_the_committed_records_at_their_offsets_and_needs_no_object_of_the_original() {
        let memory = Arc::new(MemoryBucket::new());
        let open =
            vec![OpenTransaction { producer: PRODUCER, first_offset: Offset(1), started_at: Timestamp(1) }];
        let partitions = [(ID, PartitionCut { end: Offset(13), open })].into();
        let catalog = Catalog { cut: Some(Cut { partitions, ..Cut::default() }), ..archive(&memory) };
        let original = memory.objects();
        let plan = done(PartitionPlan::load(&*memory, &catalog, &catalog.topics[0], ID.partition));
        let partition = TopicPartition { topic: TopicId([8; 16]), ..ID };
        let target =
            CopyTarget { cluster: "own", partition, now: Timestamp(9), random: 0, on_progress: &|_| {} };
        let head = done(copy_partition(&(memory.clone() as Arc<dyn Bucket>), plan, target));
        original.keys().for_each(|name| memory.set(name, None));
        assert!(
            memory.objects().keys().all(|name| name.starts_with(&names::partition_prefix("own", partition)))
        );
        assert_eq!(done(verify_partition(&*memory, partition, &head)).damage, []);
        assert_eq!(committed_offsets(&memory, partition, &head), [2, 4, 6, 8, 10, 12]);
    }
}
