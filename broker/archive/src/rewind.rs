//! Ends a partition's archive at an earlier offset, for a topic that returns after a failover.
//!
//! That costs at most one object and one manifest. The later objects stay for the earlier restore points, until a sweep removes them.

use quire_protocol::archive::{ArchiveHead, DeletedTimes};
use quire_protocol::{LeaderEpoch, Offset, Timestamp, TopicPartition};

use crate::names::{self, ObjectKind, ObjectName};
use crate::restore::{Tail, slice_of};
use crate::{ArchiveError, BLOCK_BYTES, Bucket, Manifest, ObjectBuilder, load_blocks, store_manifest};

/// The change of one partition's head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rewind {
    pub partition: TopicPartition,
    /// Its current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Its current head.
    pub head: ArchiveHead,
    /// The first offset that is dropped. Each transaction that begins before it must keep its outcome.
    pub to: Offset,
}

impl Rewind {
    /// Writes the next generation, and returns its head. `random` distinguishes attempts.
    pub async fn store(
        &self,
        bucket: &dyn Bucket,
        cluster: &str,
        now: Timestamp,
        random: u64,
    ) -> Result<ArchiveHead, ArchiveError> {
        let generation = self.head.generation + 1;
        let prefix = names::partition_prefix(cluster, self.partition);
        let name =
            |kind| ObjectName { kind, generation, leader_epoch: self.leader_epoch, random }.under(&prefix);

        let mut kept =
            Manifest { start: self.to.min(self.head.start), replaced_at: now, ..Manifest::default() };
        let tail = Tail::load(bucket, self.partition, &self.head, self.to).await?;
        let last = tail.as_ref().map(|tail| tail.last);
        if let Some(Tail { mut manifest, mut object, mut footer, frames, last }) = tail {
            let end = last.next_offset();
            if end < object.offsets.end {
                let mut blocks = load_blocks(bucket, &object, &footer.blocks).await?;
                blocks.push(frames);
                footer.aborted.retain(|aborted| aborted.first_offset < end);
                let mut builder = ObjectBuilder::new(object.offsets.start, BLOCK_BYTES);
                builder.push(&slice_of(blocks, end), &footer.aborted);
                let kind = builder.kind();
                let (parts, entry) = builder.finish(name(kind));
                bucket.put(&entry.name, parts).await?;
                object = entry;
            }
            manifest.objects.push(object);
            manifest.epochs.truncate(end);
            manifest.aborted.retain(|aborted| aborted.first_offset < end);
            kept = Manifest { start: self.head.start, removed_to: manifest.removed_to.min(end), ..manifest };
        }

        let manifest = Manifest { generation, written_at: now, ..kept };
        // New records get the offsets from `to` on, so the bound must not cover them.
        let deleted =
            if self.head.deleted.end <= self.to { self.head.deleted } else { DeletedTimes::default() };
        Ok(ArchiveHead {
            generation,
            manifest: Some(store_manifest(bucket, name(ObjectKind::Manifest), &manifest).await?),
            start: manifest.start,
            end: manifest.end(),
            bytes: manifest.bytes(),
            chain: last.map(|last| last.chain),
            leader_epoch: last.map_or(self.head.leader_epoch, |last| last.leader_epoch),
            deleted,
        })
    }
}
