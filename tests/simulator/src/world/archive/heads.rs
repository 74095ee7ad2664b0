//! Checks each committed head against the committed records and the earlier heads, and each replica against its head.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_archive::names::ObjectName;
use quire_archive::read::read_frames;
use quire_archive::{ArchiveError, ObjectEntry, load_manifest, load_page};
use quire_engine::controller::image::archive::ArchiveChange;
use quire_engine::controller::{Image, Record, Request};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::RecordView;
use quire_protocol::frame::Chain;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, CollectBTree, Offset, TopicPartition};
use quire_shard::{PartitionHandle, Task};
use quire_shard::{SalvageEnd, TaskDone};
use quire_storage::{Residency, Slice};

use super::bucket::at_once;
use super::{World, violation};
use crate::committed_view::CommittedView;
use crate::invariants::Violation;
use crate::transactions::batches::{decode_batches, visible_records};

/// Everything that was ever archived of a partition.
#[derive(Debug, Default)]
pub(super) struct ArchiveHistory {
    pub(super) head: ArchiveHead,
    /// The objects that each committed manifest needs, by its name.
    references: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    /// The records that a committed read returned when they were first archived.
    records: BTreeMap<Offset, RecordView>,
    /// The chain at the end of each frame that was not compacted.
    pub(super) chains: BTreeMap<Offset, Chain>,
    trimmed_to: Offset,
    /// The shortest retention that the topic ever had.
    retention: Option<Duration>,
}

impl ArchiveHistory {
    pub(super) fn references(&self, head: &ArchiveHead) -> &BTreeSet<Arc<str>> {
        static NONE: BTreeSet<Arc<str>> = BTreeSet::new();
        head.manifest.as_ref().map_or(&NONE, |manifest| &self.references[&manifest.name])
    }

    /// Compares a committed read of `span` with the archived records. In a compacted topic, only each key's last value counts.
    pub(super) fn check_records(
        &self,
        span: Range<Offset>,
        read: &[RecordView],
        is_compacted: bool,
    ) -> Result<(), String> {
        let expected =
            visible_offsets(self.records.range(span.clone()).map(|(_, record)| record), is_compacted);
        let read = visible_offsets(read.iter().filter(|record| span.contains(&record.offset)), is_compacted);
        match expected.keys().chain(read.keys()).find(|at| expected.get(*at) != read.get(*at)) {
            Some(at) => {
                Err(format!("a read of {span:?} has {:?} in place of {:?}", read.get(at), expected.get(at)))
            }
            None => Ok(()),
        }
    }
}

impl World {
    /// Checks the heads in a committed metadata record.
    pub(in super::super) fn check_heads(&mut self, before: &Image, record: &Record) -> Result<(), Violation> {
        for topic in before.archived_topics().chain(self.metadata.0.image().archived_topics()) {
            for id in topic.partition_ids() {
                let history = self.archive.histories.entry(id).or_default();
                history.retention = history.retention.into_iter().chain(topic.config.retention).min();
            }
        }
        let Record::Archive(ArchiveChange::Heads(heads)) = record else { return Ok(()) };
        for (id, head) in heads {
            let previous = self.archive.histories[id].head.clone();
            if let Some(manifest) = head.manifest.as_ref().filter(|_| head.manifest != previous.manifest) {
                let written_in = ObjectName::parse(&manifest.name).map(|name| name.leader_epoch);
                if written_in < before.partition(*id).map(|known| known.leader_epoch) {
                    return Err(violation(*id, format!("{} of a deposed leader is the head", manifest.name)));
                }
                self.check_objects(*id, &previous, head)?;
            }
            self.check_expiry(*id, &previous, head)?;
            self.invariants.on_trim(*id, head.end);
            self.history(*id).head = head.clone();
            self.coverage.archive_heads += 1;
        }
        Ok(())
    }

    /// A replica deletes only archived records, and leads only with a log that continues the archive.
    pub(in super::super) fn check_archived_replica(
        &self,
        broker: BrokerId,
        handle: &PartitionHandle,
    ) -> Result<(), Violation> {
        let (id, reader) = (handle.id(), handle.reader());
        let Some(history) = self.archive.histories.get(&id) else { return Ok(()) };
        let (start, end) = (reader.log_start(), reader.end_offset());
        let wrong = |what: String| Err(violation(id, format!("broker {broker} has {start}..{end}, {what}")));
        if self.archive.options.enabled_late.is_none() && start > history.head.end {
            return wrong(format!("and the archive ends at {}", history.head.end));
        }
        let Some(head) = handle.archive_head().filter(|_| handle.role().is_leading) else { return Ok(()) };
        let own = reader
            .chain_at(head.end, Residency::Any)
            .ok()
            .flatten()
            .filter(|(at, _)| start < *at && *at == head.end);
        let has_other_chain = own.zip(head.chain).is_some_and(|((_, own), archived)| own != archived);
        let must_be_whole = handle.config().cleanup.compacts() || handle.config().has_key_index;
        if end < head.end || has_other_chain || (must_be_whole && start > history.head.start) {
            return wrong(format!("and leads although it does not continue {head:?}"));
        }
        Ok(())
    }

    /// Counts an elected replica that drops its log for the archive.
    pub(in super::super) fn record_archive_reset(
        &mut self,
        broker: BrokerId,
        id: TopicPartition,
        task: &Task,
    ) {
        if matches!(task, Task::Job(job) if job.is_reset()) && self.image().archive_head(id).is_some() {
            self.coverage.leaders_restarted +=
                u64::from(self.image().partition(id).is_some_and(|it| it.leader == Some(broker)));
        }
    }

    /// Counts a salvage that leaves a gap to the archive.
    pub(in super::super) fn record_archive_gap(&mut self, done: &TaskDone) {
        if let TaskDone::Opened(opened) = done
            && let Ok(opened) = &**opened
        {
            self.coverage.gaps_refilled += u64::from(opened.salvage == Some(SalvageEnd::AtArchivedGap));
        }
    }

    /// Asks the controller to raise the head's start, as the handler of a trim does.
    pub(in super::super) fn trim_archive(&mut self, leader: &PartitionHandle, to: Offset) {
        let (partition, to) = (leader.id(), to.min(leader.reader().last_stable_offset()));
        if let Some(history) = self.archive.histories.get_mut(&partition) {
            history.trimmed_to = history.trimmed_to.max(to);
            self.submit(Request::TrimArchive { partition, leader_epoch: leader.leader_epoch(), to });
        }
    }

    /// Whether the partition has lost no committed record, and no replica hides such a loss.
    pub(super) fn has_one_history(&self, id: TopicPartition) -> bool {
        self.invariants.syncs_before_ack(id)
            && !self.invariants.is_loss_accepted(id)
            && self.coverage.put_back_unnoticed == 0
    }

    /// Reads the archive from an offset to the head's end.
    pub(super) fn read_archive(
        &self,
        id: TopicPartition,
        head: &ArchiveHead,
        from: Offset,
        isolation: IsolationLevel,
    ) -> Result<Slice, ArchiveError> {
        let mut all = Slice { frames: Vec::new(), bytes: 0, next_offset: from.max(head.start) };
        while all.next_offset < head.end {
            let slice =
                at_once(read_frames(&self.archive.bucket.contents, id, head, all.next_offset, isolation))?;
            assert!(slice.next_offset > all.next_offset, "an archive has frames up to its end");
            (all.bytes, all.next_offset) = (all.bytes + slice.bytes, slice.next_offset);
            all.frames.extend(slice.frames);
        }
        Ok(all)
    }

    fn history(&mut self, id: TopicPartition) -> &mut ArchiveHistory {
        self.archive.histories.entry(id).or_default()
    }

    /// Returns the objects with a head's frames, and notes all that its manifest references.
    fn list_objects(
        &mut self,
        id: TopicPartition,
        head: &ArchiveHead,
    ) -> Result<Vec<ObjectEntry>, ArchiveError> {
        let (bucket, root) =
            (&self.archive.bucket.contents, head.manifest.as_ref().expect("it has a new one"));
        let manifest = at_once(load_manifest(bucket, root, head.start..head.end))?;
        let (mut names, mut objects) = ([root.name.clone()].collect_set(), Vec::new());
        for entry in &manifest.pages {
            names.insert(entry.page.name.clone());
            objects.extend(at_once(load_page(bucket, entry))?.objects);
        }
        objects.extend(manifest.objects);
        names.extend(objects.iter().map(|object| object.name.clone()));
        self.history(id).references.insert(root.name.clone(), names);
        objects.retain(|object| object.offsets.end > head.start);
        Ok(objects)
    }

    /// The objects exist, have no gap, and equal the committed records.
    fn check_objects(
        &mut self,
        id: TopicPartition,
        previous: &ArchiveHead,
        head: &ArchiveHead,
    ) -> Result<(), Violation> {
        let failed = |error: ArchiveError| violation(id, error);
        let objects = self.list_objects(id, head).map_err(failed)?;
        let end = objects.iter().try_fold(head.start, |next, it| {
            (it.offsets.start.max(head.start) == next).then_some(it.offsets.end)
        });
        if end != Some(head.end) {
            return Err(violation(
                id,
                format!("{head:?} has {:?}", Vec::from_iter(objects.iter().map(|it| &it.offsets))),
            ));
        }
        let known = self.archive.histories[&id].references(previous);
        let Some(first) = objects.iter().find(|object| !known.contains(&object.name)) else { return Ok(()) };
        let span = first.offsets.start.max(head.start)..head.end;
        self.coverage.archives_replaced += u64::from(span.start < previous.end);
        let stored =
            self.read_archive(id, head, span.start, IsolationLevel::ReadUncommitted).map_err(failed)?;
        self.check_frames(id, &stored)?;

        let committed =
            self.read_archive(id, head, span.start, IsolationLevel::ReadCommitted).map_err(failed)?;
        let (records, is_compacted) = (CommittedView::of_archive(&committed).records, self.is_compacted(id));
        let history = self.history(id);
        history
            .records
            .extend(records.iter().filter(|it| it.offset >= previous.end).map(|it| (it.offset, it.clone())));
        history.check_records(span.clone(), &records, is_compacted).map_err(|what| violation(id, what))?;
        if !self.checks_transactions_in(id) {
            return Ok(());
        }
        let mut payloads = visible_records(decode_batches(committed), &[]);
        payloads.retain(|(offset, _)| span.contains(offset));
        self.transactions.ledger.check_read((id, is_compacted), span, &payloads, &mut self.coverage)
    }

    fn check_frames(&mut self, id: TopicPartition, stored: &Slice) -> Result<(), Violation> {
        let is_known = self.has_one_history(id) && self.invariants.has_seen_all_frames(id);
        for (frame, batch) in stored.batches().filter(|(frame, _)| !frame.is_compacted) {
            if is_known && !self.invariants.is_committed(id, &frame) {
                return Err(violation(id, format!("{frame:?} is archived, and was never committed")));
            }
            let ArchiveHistory { head, chains, .. } = self.history(id);
            let is_first = frame.base_offset <= head.start;
            let continues = is_first
                || chains
                    .get(&frame.base_offset)
                    .is_none_or(|it| frame.chain_after(it, batch) == frame.chain);
            if *chains.entry(frame.next_offset()).or_insert(frame.chain) != frame.chain || !continues {
                return Err(violation(id, format!("{frame:?} is of another history than the archive")));
            }
        }
        Ok(())
    }

    /// The head's start passes only records that are trimmed, old enough, or beyond `retention.bytes`.
    fn check_expiry(
        &mut self,
        id: TopicPartition,
        previous: &ArchiveHead,
        head: &ArchiveHead,
    ) -> Result<(), Violation> {
        let history = &self.archive.histories[&id];
        if head.start <= previous.start.max(history.trimmed_to) || previous.is_empty() {
            return Ok(());
        }
        self.coverage.archives_expired += 1;
        let is_old = history
            .retention
            .is_some_and(|age| self.invariants.is_older(id, head.start, self.schedule.now(), age));
        let logs = self.brokers.keys().filter_map(|broker| self.partition_handle(*broker, id));
        let leader = logs.filter(|it| it.role().is_leading).max_by_key(PartitionHandle::leader_epoch);
        let unarchived = leader.and_then(|it| it.reader().bytes_from(head.end).ok());
        let limit = self.image().topic(id.topic).and_then(|topic| topic.config.retention_bytes);
        if is_old || limit.is_some_and(|limit| unarchived.is_none_or(|bytes| head.bytes + bytes >= limit)) {
            return Ok(());
        }
        Err(violation(id, format!("{head:?} drops records within the retention")))
    }
}

/// Returns the records by offset. If `is_compacted`, only the last one of each key that is not deleted.
fn visible_offsets<'a>(
    records: impl Iterator<Item = &'a RecordView>,
    is_compacted: bool,
) -> BTreeMap<Offset, &'a RecordView> {
    if !is_compacted {
        return records.map(|record| (record.offset, record)).collect_map();
    }
    let last: BTreeMap<&Option<Bytes>, _> = records.map(|record| (&record.key, record)).collect_map();
    last.into_values()
        .filter(|record| record.value.is_some())
        .map(|record| (record.offset, record))
        .collect_map()
}
