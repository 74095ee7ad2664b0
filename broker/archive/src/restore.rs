//! Ends a lost cluster's partitions at its cut, for a new cluster.
//!
//! ```text
//!   lost cluster   [ object ][ object ][ object   ┊    ][ object ]
//!   new cluster     ───── by name ────  [ copy    ┊ abort markers ]
//!                                                cut
//! ```
//! A partition costs at most one object and one manifest, whatever its size. The lost cluster's objects are only read.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quire_protocol::archive::{ArchiveHead, DeletedTimes};
use quire_protocol::batch::{BatchHeader, Marker};
use quire_protocol::cut::{Cut, PartitionCut};
use quire_protocol::frame::{FrameHeader, FrameSeed, Placement};
use quire_protocol::topic_config::archive::{COPY_DISABLE, is_on};
use quire_protocol::transaction::{
    AbortedTransaction, OpenTransaction, TransactionNumber, TransactionOutcome,
};
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::Slice;

use crate::catalog::{Catalog, CatalogTopic};
use crate::names::{self, ObjectKind, ObjectName};
use crate::points::show_time;
use crate::{
    ArchiveError, BLOCK_BYTES, Bucket, Footer, Manifest, ObjectBuilder, ObjectEntry, load_blocks,
    load_footer, load_manifest, load_page, store_manifest,
};

/// The part of a partition that a restore keeps.
#[derive(Debug)]
pub struct PartitionPlan {
    /// The restored offsets, without the abort markers.
    pub offsets: Range<Offset>,
    /// The transactions that are aborted.
    pub open: Vec<OpenTransaction>,
    pub(crate) id: TopicPartition,
    pub(crate) leader_epoch: LeaderEpoch,
    deleted: DeletedTimes,
    /// `None` if no record is restored.
    tail: Option<Tail>,
}

/// The object with the last restored frame.
#[derive(Debug)]
pub(crate) struct Tail {
    /// It lists only the earlier objects.
    pub(crate) manifest: Manifest,
    pub(crate) object: ObjectEntry,
    /// It lists only the blocks before `frames`.
    pub(crate) footer: Footer,
    /// The restored frames of the last block.
    pub(crate) frames: Bytes,
    pub(crate) last: FrameHeader,
}

impl PartitionPlan {
    /// Finds the partition's last frame before the cut. It writes nothing.
    ///
    /// # Panics
    /// If the topic has no such partition.
    pub async fn load(
        bucket: &dyn Bucket,
        catalog: &Catalog,
        topic: &CatalogTopic,
        index: PartitionIndex,
    ) -> Result<PartitionPlan, ArchiveError> {
        let (id, partition) =
            (TopicPartition { topic: topic.id, partition: index }, &topic.partitions[index.0 as usize]);
        let head = partition.head.clone().unwrap_or_default();
        let cut = match catalog.cut.as_ref().and_then(|cut| cut.partitions.get(&id)) {
            Some(cut) => cut.clone(),
            None if catalog.cut.is_none() => PartitionCut { end: head.end, open: Vec::new() },
            None => PartitionCut::default(),
        };
        let plan = PartitionPlan::load_until(bucket, id, &head, cut).await?;
        Ok(PartitionPlan { leader_epoch: partition.leader_epoch, ..plan })
    }

    pub(crate) async fn load_until(
        bucket: &dyn Bucket,
        id: TopicPartition,
        head: &ArchiveHead,
        PartitionCut { end, mut open }: PartitionCut,
    ) -> Result<PartitionPlan, ArchiveError> {
        let tail = Tail::load(bucket, id, head, end.min(head.end)).await?;
        open.retain(|_| tail.is_some());
        let offsets = head.start..tail.as_ref().map_or(head.start, |tail| tail.last.next_offset());
        Ok(PartitionPlan { offsets, open, id, leader_epoch: head.leader_epoch, deleted: head.deleted, tail })
    }

    /// Returns when the last restored frame was appended.
    pub fn last_append_time(&self) -> Option<Timestamp> {
        self.tail.as_ref().map(|tail| tail.last.append_time)
    }

    /// Writes the partition's archive for the new `cluster`, and returns its head. `random` distinguishes attempts.
    pub async fn store(
        self,
        bucket: &dyn Bucket,
        cluster: &str,
        now: Timestamp,
        random: u64,
    ) -> Result<ArchiveHead, ArchiveError> {
        let PartitionPlan { offsets: Range { start, end }, open, id, leader_epoch, deleted, tail } = self;
        let Some(Tail { mut manifest, object, mut footer, frames, mut last }) = tail else {
            return Ok(ArchiveHead {
                generation: u64::from(start > Offset::ZERO),
                start,
                end,
                deleted,
                ..ArchiveHead::default()
            });
        };
        let (generation, prefix) = (1, names::partition_prefix(cluster, id));
        let name = |kind| ObjectName { kind, generation, leader_epoch, random }.under(&prefix);
        let is_divided = end < object.offsets.end;
        let from = if is_divided { object.offsets.start } else { end };
        let mut builder = ObjectBuilder::new(from, BLOCK_BYTES);
        if is_divided {
            let mut blocks = load_blocks(bucket, &object, &footer.blocks).await?;
            blocks.push(frames);
            footer.aborted.retain(|range| range.marker_offset < end);
            builder.push(&slice_of(blocks, end), &footer.aborted);
        } else {
            manifest.objects.push(object);
        }
        for transaction in open {
            let frame;
            (last, frame) = abort_marker(id, &last, &transaction);
            let (producer, first_offset) = (transaction.producer.id, transaction.first_offset);
            let aborted = AbortedTransaction { producer, first_offset, marker_offset: last.base_offset };
            builder.push(&slice_of(vec![frame], last.next_offset()), &[aborted]);
            manifest.aborted.push(aborted);
        }
        if builder.bytes() > 0 {
            let kind = builder.kind();
            let (parts, entry) = builder.finish(name(kind));
            bucket.put(&entry.name, parts).await?;
            manifest.objects.push(entry);
        }
        manifest.epochs.truncate(end);
        manifest.retired.clear();
        (manifest.generation, manifest.written_at) = (generation, now);
        Ok(ArchiveHead {
            generation,
            manifest: Some(store_manifest(bucket, name(ObjectKind::Manifest), &manifest).await?),
            start,
            end: last.next_offset(),
            bytes: manifest.bytes(),
            chain: Some(last.chain),
            leader_epoch: last.leader_epoch,
            deleted,
        })
    }
}

impl Tail {
    pub(crate) async fn load(
        bucket: &dyn Bucket,
        id: TopicPartition,
        head: &ArchiveHead,
        mut end: Offset,
    ) -> Result<Option<Tail>, ArchiveError> {
        let Some(stored) = head.manifest.as_ref().filter(|_| head.start < end) else { return Ok(None) };
        let mut manifest = load_manifest(bucket, stored, head.start..head.end).await?;
        // A second round is needed only if compaction has left a gap before the cut.
        while head.start < end {
            manifest.pages.retain(|page| page.offsets.start < end);
            manifest.objects.retain(|object| object.offsets.start < end);
            if let Some(page) = manifest.pages.pop_if(|_| manifest.objects.is_empty()) {
                manifest.objects = load_page(bucket, &page).await?.objects;
                manifest
                    .objects
                    .retain(|object| manifest.start < object.offsets.end && object.offsets.start < end);
            }
            let Some(object) = manifest.objects.pop().filter(|object| end <= object.offsets.end) else {
                return Err(ArchiveError::damaged(
                    &stored.name,
                    head.start..end,
                    "it lists no object for the last of these offsets",
                ));
            };
            let mut footer = load_footer(bucket, &object).await?;
            footer.blocks.retain(|block| block.offsets.start < end);
            let block = footer.blocks.pop().expect("a footer covers its object");
            let mut frames = load_blocks(bucket, &object, std::slice::from_ref(&block)).await?.remove(0);
            let (mut kept, mut last) = (0, None);
            while kept < frames.len() {
                let checked = FrameHeader::check(FrameSeed::new(id), &frames[kept..]);
                let frame =
                    checked.map_err(|why| ArchiveError::damaged(&object.name, block.offsets.clone(), why))?;
                if frame.base_offset >= end {
                    break;
                }
                (kept, last) = (kept + frame.frame_len(), Some(frame));
            }
            frames.truncate(kept);
            if let Some(last) = last {
                return Ok((head.start < last.next_offset()).then_some(Tail {
                    manifest,
                    object,
                    footer,
                    frames,
                    last,
                }));
            }
            end = block.offsets.start;
            manifest.objects.push(object);
        }
        Ok(None)
    }
}

/// Describes how a restore from this catalog differs from the lost cluster at the cut.
pub fn list_warnings(catalog: &Catalog) -> Vec<String> {
    let mut warnings = list_losses(catalog);
    let Some(cut) = &catalog.cut else { return warnings };

    let later = catalog.topics.iter().filter(|topic| {
        !cut.partitions.contains_key(&first_partition(topic)) && topic.created_at >= cut.time
    });
    warnings.extend(
        later.map(|topic| {
            format!("topic \"{}\" was created after the cut, and is restored empty", topic.name)
        }),
    );
    warnings.extend(describe_times(cut, &catalog.topics.iter().map(|topic| (topic.id, topic)).collect_map()));
    warnings
}

/// Returns the warnings about records from before the cut that a restore lacks, or that a group then skips or repeats.
pub fn list_losses(catalog: &Catalog) -> Vec<String> {
    const NO_CUT: &str = "the archive has no cut, so topics are restored up to the last upload: \
        transactions may be partial, and groups have no offsets";
    let mut warnings = Vec::from_iter(catalog.cut.is_none().then(|| NO_CUT.to_owned()));
    for (topic, cut) in catalog.topics.iter().filter_map(|topic| Some((topic, catalog.cut.as_ref()?))) {
        let is_outside = !cut.partitions.contains_key(&first_partition(topic));
        let why = match () {
            () if is_outside && topic.created_at < cut.time => {
                "was deleted or not yet archived at the cut: it is restored empty, without its part of any transaction; \
                 --at takes an earlier restore point"
                    .to_owned()
            }
            () if is_outside => continue,
            () if is_on(&topic.inert, COPY_DISABLE) => {
                format!("lacks the records since {COPY_DISABLE} was set")
            }
            () if catalog.torn_topics.contains(&topic.id) => {
                "was a mirror without a restore point: its transactions may be torn, and exactly-once jobs may repeat or skip records"
                    .to_owned()
            }
            () => continue,
        };
        warnings.push(format!("topic \"{}\" {why}", topic.name));
    }
    let topics = catalog.topics.iter().map(|topic| (topic.id, topic)).collect_map();
    for (name, group) in catalog.cut.iter().flat_map(|cut| &cut.groups) {
        let behind = group.offsets.iter().filter_map(|(id, committed)| {
            let topic = topics.get(&id.topic)?;
            let start = topic.partitions.get(id.partition.0 as usize)?.head.as_ref()?.start;
            (committed.negative.is_none() && committed.offset < start).then_some(&topic.name)
        });
        for topic in behind.collect_set() {
            warnings.push(format!(
                "group {name:?} misses records of \"{topic}\" that a trim or retention has deleted"
            ));
        }
    }
    let lost =
        |name| format!("topic \"{name}\" was not archived: it is lost, with its part of any transaction");
    warnings.extend(catalog.unarchived.iter().map(lost));
    warnings
}

/// Names the topics that are furthest behind, if the topics have different times.
fn describe_times(cut: &Cut, topics: &BTreeMap<TopicId, &CatalogTopic>) -> Option<String> {
    let mut oldest = cut.topics().into_iter().filter(|id| !cut.later.contains_key(id));
    let first = topics.get(&oldest.next().filter(|_| !cut.later.is_empty())?)?;
    let others = Some(oldest.count()).filter(|count| *count > 0).map(|count| format!(" and {count} more"));
    Some(format!(
        "the topics have different times, from {} (\"{}\"{}) to {}; topics that share transactions have the same",
        show_time(cut.time),
        first.name,
        others.unwrap_or_default(),
        show_time(cut.newest_time())
    ))
}

fn first_partition(topic: &CatalogTopic) -> TopicPartition {
    TopicPartition { topic: topic.id, partition: PartitionIndex(0) }
}

/// Returns the frame after `previous`. It has the same time, so that it does not prolong the object's retention.
fn abort_marker(id: TopicPartition, previous: &FrameHeader, open: &OpenTransaction) -> (FrameHeader, Bytes) {
    let FrameHeader { leader_epoch, append_time, digest, is_copied, .. } = *previous;
    let marker = Marker {
        producer: open.producer,
        number: TransactionNumber::default(),
        outcome: TransactionOutcome::Abort,
    };
    let (seed, base_offset, mut batch) =
        (FrameSeed::new(id), previous.next_offset(), marker.encode(append_time));
    let header = BatchHeader::parse(&batch).expect("a marker is well-formed");
    let placement = Placement { base_offset, leader_epoch, append_time, durable_floor: base_offset, digest };
    let frame = FrameHeader::seal(seed, &previous.chain, placement, &header, &mut batch);
    let frame = FrameHeader { is_copied, ..frame }.resealed(seed, &batch);
    (frame, [&frame.encode()[..], &batch[..]].concat().into())
}

pub(crate) fn slice_of(frames: Vec<Bytes>, next_offset: Offset) -> Slice {
    Slice { bytes: frames.iter().map(Bytes::len).sum(), frames, next_offset }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::assert_matches;
    use std::collections::BTreeSet;

    use futures_util::FutureExt;
    use quire_protocol::batch::{self, BatchBuilder, Compression, ProducerIdentity, Record};
    use quire_protocol::frame::{Chain, Digest};
    use quire_protocol::transaction::IsolationLevel;
    use quire_protocol::{ProducerEpoch, ProducerId, Sequence};

    use super::*;
    use crate::catalog::CatalogPartition;
    use crate::read::read_frames;
    use crate::verify::verify_partition;
    use crate::{MemoryBucket, Page, store_page};

    pub(crate) const ID: TopicPartition =
        TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(0) };
    pub(crate) const PRODUCER: ProducerIdentity =
        ProducerIdentity { id: ProducerId(9), epoch: ProducerEpoch(2) };
    const END: u64 = 20;

    pub(crate) fn done<T, E: std::fmt::Debug>(future: impl Future<Output = Result<T, E>>) -> T {
        future.now_or_never().expect("the bucket responds at once").expect("it succeeds")
    }

    /// Archives four objects of three blocks, the first two in a page. The odd offsets belong to one transaction.
    pub(crate) fn archive(bucket: &MemoryBucket) -> Catalog {
        let (mut manifest, mut chain) = (Manifest::default(), Chain::START);
        for from in (0..END).step_by(5) {
            let (mut object, leader_epoch) =
                (ObjectBuilder::new(Offset(from), 400), LeaderEpoch(from as u32));
            manifest.epochs.assign(leader_epoch, Offset(from)).expect("it is in order");
            for base_offset in (from..from + 5).map(Offset) {
                let (mut builder, append_time) = (BatchBuilder::new(Compression::None), Timestamp(1));
                builder.push(&Record::default(), append_time).expect("it fits");
                let mut batch =
                    Vec::from(builder.finish_numbered(Some((PRODUCER, Sequence::ZERO))).expect("it fits"));
                if base_offset.0 % 2 == 1 {
                    batch::mark_transactional(&mut batch);
                }
                let header = BatchHeader::parse(&batch).expect("it is valid");
                let placement = Placement {
                    base_offset,
                    leader_epoch,
                    append_time,
                    durable_floor: base_offset,
                    digest: Digest::Crc32c,
                };
                let frame = FrameHeader::seal(FrameSeed::new(ID), &chain, placement, &header, &mut batch);
                chain = frame.chain;
                object.push(
                    &slice_of(vec![[&frame.encode()[..], &batch].concat().into()], frame.next_offset()),
                    &[],
                );
            }
            let (parts, entry) = object.finish(format!("old/{from}").into());
            done(bucket.put(&entry.name, parts));
            manifest.objects.push(entry);
        }
        let page = Page { objects: manifest.objects.drain(..2).collect() };
        manifest.pages.push(done(store_page(bucket, "old/page".into(), &page)));
        let manifest = Some(done(store_manifest(bucket, "old/manifest".into(), &manifest)));
        let head = Some(ArchiveHead {
            generation: 4,
            manifest,
            start: Offset(2),
            end: Offset(END),
            ..ArchiveHead::default()
        });
        let topic = CatalogTopic {
            id: ID.topic,
            name: "t".into(),
            replicas: 1,
            settings: BTreeMap::new(),
            inert: BTreeMap::new(),
            inherited: BTreeSet::new(),
            created_at: Timestamp(5),
            creator: None,
            earlier_counts: Vec::new(),
            partitions: vec![CatalogPartition { head, leader_epoch: LeaderEpoch(15) }],
        };
        Catalog { topics: vec![topic], ..Catalog::default() }
    }

    pub(crate) fn restore(bucket: &MemoryBucket, catalog: &Catalog) -> ArchiveHead {
        let plan = done(PartitionPlan::load(bucket, catalog, &catalog.topics[0], ID.partition));
        let head = done(plan.store(bucket, "new", Timestamp(9), 0));
        assert_eq!(done(verify_partition(bucket, ID, &head)).damage, []);
        head
    }

    pub(crate) fn committed_offsets(
        bucket: &MemoryBucket,
        id: TopicPartition,
        head: &ArchiveHead,
    ) -> Vec<u64> {
        let (mut next, mut committed) = (head.start, Vec::new());
        while next < head.end {
            let slice = done(read_frames(bucket, id, head, next, IsolationLevel::ReadCommitted));
            let batches = slice.batches().map(|(_, batch)| BatchHeader::parse(batch).expect("it is valid"));
            committed.extend(
                batches.filter(|it| it.record_count > 0 && !it.is_control).map(|it| it.base_offset.0),
            );
            next = slice.next_offset;
        }
        committed
    }

    #[test]
    fn every_cut_keeps_the_records_before_it_except_those_of_open_transactions() {
        for (end, is_open) in (0..=END).flat_map(|end| [(end, false), (end, true)]) {
            let bucket = MemoryBucket::new();
            let open =
                OpenTransaction { producer: PRODUCER, first_offset: Offset(1), started_at: Timestamp(1) };
            let partitions =
                [(ID, PartitionCut { end: Offset(end), open: Vec::from_iter(is_open.then_some(open)) })]
                    .into();
            let head = restore(
                &bucket,
                &Catalog { cut: Some(Cut { partitions, ..Cut::default() }), ..archive(&bucket) },
            );
            assert_eq!(head.start.0..head.end.0, 2..if end > 2 { end + u64::from(is_open) } else { 2 });
            assert_eq!(
                committed_offsets(&bucket, ID, &head),
                Vec::from_iter((2..end).filter(|offset| !is_open || offset % 2 == 0)),
                "cut at {end}"
            );
            assert!(done(bucket.list("new/")).len() <= 2);
        }
    }

    #[test]
    fn a_topic_outside_the_cut_is_empty() {
        for (time, end, warning) in
            [(None, END, "no cut"), (Some(6), 2, "not yet archived"), (Some(4), 2, "created after")]
        {
            let (bucket, cut) =
                (MemoryBucket::new(), time.map(|time| Cut { time: Timestamp(time), ..Cut::default() }));
            let catalog = Catalog { cut, ..archive(&bucket) };
            assert_eq!(restore(&bucket, &catalog).end, Offset(end));
            assert_matches!(&list_warnings(&catalog)[..], [only] if only.contains(warning));
        }
    }
}
