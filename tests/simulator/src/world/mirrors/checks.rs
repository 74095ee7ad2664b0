//! Compares the replicas of a mirrored partition with everything that its source ever had.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::{Halt, HaltKind, MirrorState, PartitionMirror};
use quire_protocol::batch::{BatchHeader, CRC_AT, Marker};
use quire_protocol::frame::FrameHeader;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset};
use quire_shard::PartitionHandle;

use super::source::{SourceBatch, SourceLog, decode_records, last_offsets};
use crate::committed_view::CommittedView;

/// The known state of one partition's committed copy.
#[derive(Debug, Default)]
pub(super) struct CopyHistory {
    /// From the first to the last of the source's batches that were committed here.
    pub(super) copied: Option<Range<Offset>>,
    /// The log start of the source at which the copy began, if the source deleted its first batches before any report.
    restarted_at: Offset,
    /// The source's leader epoch of each copied batch.
    epochs: BTreeMap<Offset, LeaderEpoch>,
    /// The local leader epoch when the promotion began.
    pub(super) promoted_in: Option<LeaderEpoch>,
    /// The values that were acknowledged to local producers.
    pub(super) acknowledged: BTreeMap<Offset, Bytes>,
}

macro_rules! ensure {
    ($holds:expr, $($what:tt)*) => { if !$holds { return Err(format!($($what)*)); } };
}

impl CopyHistory {
    /// Whether the copy has a batch that the source lost in an unclean election.
    pub(super) fn has_diverged(&self, source: &SourceLog) -> bool {
        let first = source.lost.as_ref().and_then(|(at, _)| self.epochs.range(at..).next());
        first.is_some_and(|(at, epoch)| {
            batch_at(&source.batches, *at).is_none_or(|it| it.header.leader_epoch != *epoch)
        })
    }

    /// Checks that a committed frame is the source's, or has a reason to differ.
    pub(super) fn check_frame(
        &mut self,
        source: &SourceLog,
        (state, stored): (MirrorState, &PartitionMirror),
        frame: &FrameHeader,
        bytes: &Bytes,
    ) -> Result<(), String> {
        let (at, end) = (frame.base_offset, frame.next_offset());
        let header = BatchHeader::parse(bytes).expect("it was checked when it was read");
        let is_promoted = stored.promotion_offset.is_some_and(|promotion| end > promotion);
        if !frame.is_copied {
            ensure!(
                is_promoted && state == MirrorState::Writable,
                "the batch at {at} was produced before the promotion"
            );
            return Ok(());
        }
        ensure!(!is_promoted, "the batch at {at} was copied beyond the promotion offset");
        if frame.is_compacted && header.record_count == 0 {
            return Ok(());
        }
        let is_it = |it: &&SourceBatch| match frame.is_compacted {
            true => decode_records(&header, bytes).iter().all(|record| it.records.contains(record)),
            false => it.versions.iter().any(|version| version[CRC_AT..] == bytes[CRC_AT..]),
        };
        let histories = std::iter::once(&source.batches).chain(source.lost.as_ref().map(|(_, lost)| lost));
        if let Some(original) = histories.filter_map(|it| batch_at(it, at)).find(is_it) {
            self.epochs.insert(at, original.header.leader_epoch);
            self.copied = Some(self.copied.clone().map_or(at..end, |it| it.start.min(at)..it.end.max(end)));
            ensure!(
                batch_at(self.history(source), at).filter(is_it).is_some(),
                "two histories of the source are joined at {at}"
            );
            ensure!(
                self.promoted_in.is_none_or(|it| frame.leader_epoch < it),
                "the batch at {at} was copied in the promotion's epoch"
            );
            return Ok(());
        }
        let is_in_gap = |at: Offset| stored.gaps.iter().any(|gap| gap.offsets.contains(&at));
        // Before its first report, a copy may begin at a later log start. It then equals a copy that was started later.
        let is_unreported = stored.caught_up_at.is_none() && stored.gaps.is_empty();
        if is_unreported && end <= source.start {
            self.restarted_at = self.restarted_at.max(end);
        }
        if header.is_bridge() {
            let is_before_copy = end <= self.restarted_at
                || end <= source.start && self.copied.as_ref().is_none_or(|it| end <= it.start);
            let kept =
                self.history(source).iter().filter(|it| !it.is_removed).map(|it| it.header.base_offset);
            let missing =
                kept.filter(|it| (at..end).contains(it)).find(|it| !is_before_copy && !is_in_gap(*it));
            ensure!(
                missing.is_none(),
                "the bridge {at}..{end} lacks the batch at {missing:?} without a recorded gap: \
                 the source starts at {}, and {:?} was copied",
                source.start,
                self.copied
            );
            return Ok(());
        }
        let abort = Marker::parse(&header, bytes).filter(|it| it.outcome == TransactionOutcome::Abort);
        let is_reported = |it: Marker| stored.aborted.iter().any(|(id, _)| *id == it.producer.id);
        let follows_gap =
            stored.gaps.iter().any(|gap| gap.kind == HaltKind::Compacted && gap.offsets.start <= at);
        ensure!(
            abort.is_some_and(|it| is_in_gap(at)
                || end <= self.restarted_at
                || follows_gap
                || is_reported(it)),
            "the source never had {header:?}"
        );
        Ok(())
    }

    /// Checks that a committed read of a replica equals the source's after the last gap, and has the acknowledged records.
    pub(super) fn check_read(
        &self,
        source: &SourceLog,
        topic: &Topic,
        handle: &PartitionHandle,
    ) -> Result<(), String> {
        let (reader, mirror) = (handle.reader(), topic.mirror.as_ref().expect("a topic keeps its mirror"));
        let (stored, stable) = (mirror.partition(handle.id().partition), reader.last_stable_offset());
        let decided = reader.decided_end();
        // Damage is detected and repaired elsewhere.
        let Ok(view) = CommittedView::read(reader, reader.log_start()) else { return Ok(()) };
        let mut read = view.records.iter().map(|it| (it.offset, it)).collect_map();
        for (at, value) in self.acknowledged.range(reader.log_start()..).filter(|(at, _)| **at < stable) {
            ensure!(
                read.get(at).is_some_and(|it| it.value.as_ref() == Some(value)),
                "the acknowledged record at {at} is missing"
            );
        }
        let is_promoted = stored.promotion_offset.is_some_and(|at| at <= reader.high_watermark());
        ensure!(
            !is_promoted || decided == reader.high_watermark(),
            "the transaction at {decided} is open after the promotion"
        );
        let Some(copied) = &self.copied else { return Ok(()) };
        let from = stored
            .gaps
            .iter()
            .map(|gap| gap.offsets.end)
            .fold(copied.start.max(self.restarted_at).max(reader.log_start()), Offset::max);
        let end = stored
            .promotion_offset
            .filter(|_| !mirror.is_forced && stored.aborted.is_empty())
            .unwrap_or(copied.end);
        let (history, offsets) = (self.history(source), from..end.min(stable));
        if let Some((marker, _)) =
            batch_at(history, decided).and_then(|it| it.ended).filter(|_| decided >= from)
        {
            ensure!(
                marker >= end.min(reader.high_watermark()),
                "the transaction at {decided} is open after its marker at {marker}"
            );
        }
        read.retain(|at, _| offsets.contains(at));
        let (last_offsets, mut values) =
            (topic.config.cleanup.compacts().then(|| last_offsets(history)), BTreeMap::new());
        let is_aborted_here = |it: &BatchHeader| {
            stored.aborted.iter().any(|(id, first)| id.0 as i64 == it.producer_id && *first <= it.base_offset)
        };
        let committed = history.iter().filter(|it| it.is_committed() && !is_aborted_here(&it.header));
        for record in committed.flat_map(|it| &it.records).filter(|it| offsets.contains(&it.offset)) {
            let is_right = match (read.remove(&record.offset), &last_offsets) {
                (Some(found), _) => {
                    values.insert(&found.key, &found.value);
                    found == record
                }
                (None, Some(last)) => {
                    !last.contains(&record.offset)
                        || **values.get(&record.key).unwrap_or(&&None) == record.value
                }
                (None, None) => false,
            };
            ensure!(
                is_right,
                "a committed read of {offsets:?} lacks {record:?}, and has its key at {:?}; the source starts at {}: {stored:?}",
                Vec::from_iter(view.records.iter().filter(|it| it.key == record.key).map(|it| it.offset)),
                source.start
            );
        }
        ensure!(read.is_empty(), "a committed read has {read:?}, unlike the source's");
        Ok(())
    }

    /// Checks that a halt has a cause. `may_be_late` says whether `delete.retention.ms` can have passed by some broker's clock.
    pub(super) fn check_halt(
        &self,
        source: &SourceLog,
        halt: &Halt,
        leader: &PartitionHandle,
        may_be_late: bool,
    ) -> Result<(), String> {
        let has_cause = match halt.kind {
            HaltKind::Trimmed => halt.offset < source.start,
            HaltKind::Compacted => {
                may_be_late
                    && source.batches.iter().any(|it| it.offsets().end > halt.offset && it.versions.len() > 1)
            }
            HaltKind::Diverged => self.has_diverged(source),
            // An accepted gap has no room for the markers of the open transactions.
            HaltKind::InvalidBatch => {
                halt.offset < source.start && leader.reader().open_transactions().len() > 1
            }
            HaltKind::TopicReplaced
            | HaltKind::TopicDeleted
            | HaltKind::DeletionFollowed
            | HaltKind::OtherCluster
            | HaltKind::CompactionEnded => false,
        };
        ensure!(has_cause, "{halt:?} has no cause");
        Ok(())
    }

    /// The history of the source that the copy follows.
    fn history<'a>(&self, source: &'a SourceLog) -> &'a [SourceBatch] {
        source.lost.as_ref().filter(|_| self.has_diverged(source)).map_or(&source.batches, |(_, lost)| lost)
    }
}

fn batch_at(batches: &[SourceBatch], at: Offset) -> Option<&SourceBatch> {
    batches.binary_search_by_key(&at, |it| it.header.base_offset).ok().map(|found| &batches[found])
}
