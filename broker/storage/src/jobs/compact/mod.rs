//! Log compaction: rewrites sealed segments without the records that a later one with the same key replaces.
//!
//! ```text
//!   sealed, below the checkpoint and its high watermark          not read
//!   ├─ compacted before ─┬─ in the offset map   ─┬──────────────┬───────────►
//!   │                    │ dirty                 │ too many keys│ active
//!   └─────── rewritten, into few segments ───────┘
//! ```
//! The first pass maps each key in the dirty segments to its last offset, as far as memory allows. The second pass copies all
//! segments up to there to new files. The log is unchanged until one manifest change swaps them in.
//!
//! A frame keeps its offsets, epoch and chain. It is flagged if it follows a gap or lost records. These stay even without records:
//! - the last frame, so that the segments end where they did;
//! - the first frame of each leader epoch, which marks its start;
//! - each producer's last frames and its last marker, and all frames beyond the offset map, where producers are unknown.
//!
//! A tombstone stays until its batch's delete horizon, which compaction writes into the batch when it first passes it. Records of
//! aborted transactions are removed, and replace nothing. `transactions.rs` has the rules for markers.
//!
//! The work is done in steps, so that the owner can throttle or cancel it.

mod keys;
mod merge;
mod producers;
mod split;
mod transactions;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::batch::{self, BatchHeader, Compactable, Marker, RecordKey};
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_protocol::limits;

use super::{Failure, FailureKind};
use crate::disk::OpenMode;
use crate::error::ReadError;
use crate::floor::SpaceFloor;
use crate::frames::{FrameCursor, WalkError};
use crate::log::Split;
use crate::manifest::{SealedBounds, SegmentEntry, SegmentName};
use crate::output::{OutputOptions, SegmentWriter};
use crate::reader::LogReader;
use crate::recovery::{self, FileBytes};
use crate::removals::Removals;
use crate::segment::Segment;
use crate::shared::SharedLog;

use keys::OffsetMap;
use producers::ActiveProducers;
use transactions::Transactions;

/// Bytes of segments that one step reads; the last frame may exceed it.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
const READ_CHUNK_BYTES: u64 = 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) floor: Option<SpaceFloor>,
    /// Frames are copied unchanged.
    pub(crate) is_merge: bool,
    /// Makes a merge divide its one source.
    pub(crate) split: Option<Split>,
    /// For a compaction, the log's first segments, the last not empty. For a merge, any adjacent ones.
    pub(crate) sources: Vec<SourceSegment>,
    /// How many of the source segments were compacted before.
    pub(crate) compacted: usize,
    pub(crate) log_start: Offset,
    /// Every replica has the frames below this offset, so their tombstones may be removed.
    pub(crate) tombstones_to: Offset,
    /// Every replica has compacted its log up to this offset.
    pub(crate) markers_to: Offset,
    /// Tombstones that end beyond this offset stay, because a replica may still have the values that they delete.
    pub(crate) tombstones_held_from: Offset,
    /// Whether other replicas repair from this log, so that commit markers wait for `markers_to` too.
    pub(crate) holds_commit_markers: bool,
    pub(crate) now: Timestamp,
    /// How long tombstones are kept (ms).
    pub(crate) delete_retention_ms: i64,
    pub(crate) keys_max: usize,
    /// New segments are filled up to this size (bytes).
    pub(crate) segment_bytes: u64,
    /// The longest span of append times in one new segment (ms).
    pub(crate) span_ms_max: Option<u64>,
    pub(crate) index_interval: u64,
}

#[derive(Debug)]
pub(crate) struct SourceSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) sealed: SealedBounds,
}

#[derive(Debug)]
pub(crate) struct Compaction {
    plan: Plan,
    keys: OffsetMap,
    producers: ActiveProducers,
    transactions: Transactions,
    cursor: Cursor,
    /// The offset map covers the dirty records below this offset.
    mapped_to: Offset,
    /// `None` while the offset map is built; then the number of sources to rewrite.
    covered: Option<usize>,
    outputs: SegmentWriter,
    /// A split has passed the expired frames.
    is_past_expired: bool,
    /// The frames before the log start that a split has left out.
    dropped: Option<DeletedTimes>,
    /// The earliest delete horizon of the tombstones and markers that are kept.
    next_horizon: Option<Timestamp>,
    /// The end of the last batch whose expired tombstones were removed. Removing a marker raises it to all that is compacted.
    tombstones_gone_to: Offset,
    /// A log that is compacted up to this offset needs none of the removed tombstones and markers.
    removed_to: Offset,
    has_waiting_markers: bool,
    held: HeldForRepairs,
}

/// The tombstones and commit markers that a compaction kept only because other replicas have not compacted far enough.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HeldForRepairs {
    /// The end of the first batch with such tombstones.
    pub(crate) first_tombstone: Option<Offset>,
    pub(crate) marker_bytes: u64,
}

/// A position between two frames of the sources.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    source: usize,
    position: u64,
    /// The offset after the previous frame.
    next: Offset,
    /// The hash of the log's history up to this position, if it is known.
    chain: Option<Chain>,
    /// The leader epoch of the previous frame, unless it is before the log start.
    leader_epoch: Option<LeaderEpoch>,
}

#[derive(Debug)]
pub(crate) enum StepOutcome {
    Again(Box<Compaction>),
    /// The output is durable, and waits for the manifest change.
    Written(Box<CompactionOutput>),
    /// The compaction ended and left no files.
    Finished,
}

/// Output segments, and the sources that they replace.
#[derive(Debug)]
pub(crate) struct CompactionOutput {
    pub(crate) is_merge: bool,
    pub(crate) split: Option<Split>,
    pub(crate) sources: Vec<SegmentName>,
    pub(crate) entries: Vec<SegmentEntry>,
    /// The append time of each entry's first frame.
    pub(crate) first_append_times: Vec<Timestamp>,
    pub(crate) dropped: Option<DeletedTimes>,
    pub(crate) next_horizon: Option<Timestamp>,
    pub(crate) tombstones_gone_to: Offset,
    pub(crate) removed_to: Offset,
    /// Whether expired markers were kept, because another replica has not compacted far enough.
    pub(crate) has_waiting_markers: bool,
    pub(crate) held: HeldForRepairs,
}

/// Why a step failed. Its output has been removed.
#[derive(Debug)]
pub(crate) enum StepError {
    Unreadable(ReadError),
    Failed(Failure),
}

enum FrameAction {
    Remove,
    Keep,
    /// The frame is kept with this new batch.
    Changed(Vec<u8>),
}

impl Compaction {
    pub(crate) fn new(plan: Plan) -> Compaction {
        let producers = ActiveProducers::new(plan.now);
        // Compacted segments that hold only expired producers need not be read.
        let is_old = |source: &SourceSegment| producers.is_expired(source.sealed.last_append_time);
        let old = plan.sources.iter().take_while(|source| is_old(source)).count();
        let first = old.min(plan.compacted).min(plan.sources.len() - 1);
        let outputs = SegmentWriter::new(OutputOptions {
            disk: Arc::clone(&plan.shared.disk),
            dir: plan.shared.dir.clone(),
            segment_bytes: plan.segment_bytes,
            span_ms_max: plan.span_ms_max.unwrap_or(u64::MAX),
            index_interval: plan.index_interval,
        });
        let mut compaction = Compaction {
            keys: OffsetMap::new(plan.keys_max),
            producers,
            transactions: Transactions::new(LogReader::new(Arc::clone(&plan.shared))),
            cursor: Cursor::at_source_start(first, &plan.sources[first]),
            mapped_to: Offset::ZERO,
            covered: None,
            outputs,
            is_past_expired: false,
            dropped: None,
            next_horizon: None,
            tombstones_gone_to: Offset::ZERO,
            removed_to: Offset::ZERO,
            has_waiting_markers: false,
            held: HeldForRepairs::default(),
            plan,
        };
        if compaction.plan.is_merge {
            compaction.start_merge();
        }
        compaction
    }

    pub(crate) fn needs_segment_serial(&self) -> bool {
        self.outputs.spare_serial.is_none()
    }

    /// Provides a serial that no other segment of the log will get.
    pub(crate) fn set_segment_serial(&mut self, serial: u32) {
        self.outputs.spare_serial = Some(serial);
    }

    /// The approximate bytes that one step reads.
    pub(crate) fn step_bytes() -> u64 {
        STEP_BYTES
    }

    /// Runs one step of the compaction, blocking on disk I/O, and returns its outcome.
    pub(crate) fn step(mut self: Box<Self>) -> Result<StepOutcome, StepError> {
        let done = match self.covered {
            None => self.build_offset_map().map(|()| false),
            Some(covered) if self.plan.is_merge => {
                self.check_disk_space(self.cursor.source).and_then(|()| self.write_step(covered))
            }
            Some(covered) => self.write_step(covered),
        };
        match done {
            Ok(false) => Ok(StepOutcome::Again(self)),
            Ok(true) => Ok(StepOutcome::Written(Box::new(self.into_output()))),
            Err(error) => {
                self.outputs.discard();
                Err(error)
            }
        }
    }

    pub(crate) fn discard(mut self) {
        self.outputs.discard();
    }

    fn into_output(mut self) -> CompactionOutput {
        if self.plan.split.is_some() {
            self.set_times_of_parts();
        } else if self.plan.is_merge {
            self.set_merged_time();
        }
        let covered = &self.plan.sources[..self.covered.expect("it was written")];
        let sources = covered.iter().map(|source| source.segment.name()).collect();
        CompactionOutput {
            is_merge: self.plan.is_merge,
            split: self.plan.split,
            sources,
            entries: self.outputs.done,
            first_append_times: self.outputs.first_append_times,
            dropped: self.dropped,
            next_horizon: self.next_horizon,
            tombstones_gone_to: self.tombstones_gone_to,
            removed_to: self.removed_to,
            has_waiting_markers: self.has_waiting_markers,
            held: self.held,
        }
    }

    /// Checks for disk space for a full copy of the sources from `first` on, plus a reserve for appends.
    fn check_disk_space(&self, first: usize) -> Result<(), StepError> {
        let shared = &self.plan.shared;
        let free = shared.disk.free_bytes(&shared.dir).map_err(Failure::of("looking for free space"));
        let free = free.map_err(StepError::Failed)?;
        let most: u64 = self.plan.sources[first..].iter().map(|source| source.sealed.len).sum();
        let floor = self.plan.floor.as_ref().map_or(0, SpaceFloor::kept_by_compaction);
        let needed = most + floor.max(limits::COMPACTION_DISK_RESERVE_BYTES);
        if free >= needed {
            return Ok(());
        }
        let what = format!("{free} bytes are free, up to {needed} are needed");
        let error = io::Error::new(io::ErrorKind::StorageFull, what);
        let operation = "finding room for new segments";
        Err(StepError::Failed(Failure { operation, error, kind: FailureKind::DiskFull }))
    }

    fn build_offset_map(&mut self) -> Result<(), StepError> {
        self.check_disk_space(0)?;
        let mut left = STEP_BYTES;
        while left > 0 {
            let at = self.cursor.source;
            let Some(bytes) = self.open_source(at, self.plan.sources.len())? else {
                self.finish_offset_map(None);
                return Ok(());
            };
            let end = self.plan.sources[at].sealed.len;
            let mut walk = FrameCursor::new(&bytes, self.cursor.position..end, READ_CHUNK_BYTES);
            while left > 0 && self.cursor.source == at {
                let Some((header, frame, cursor)) = self.next_frame(&mut walk)? else { continue };
                let batch = self.batch_header(&header, &frame[frame::HEADER_LEN..]);
                if at >= self.plan.compacted {
                    if self.keys.is_full(batch.record_count) {
                        self.finish_offset_map(Some(header.base_offset));
                        return Ok(());
                    }
                    let is_aborted = self.transactions.is_aborted(&batch)?;
                    #[cfg(feature = "mutants")]
                    let is_aborted = is_aborted && !crate::mutant::maps_aborted_keys();
                    if !is_aborted {
                        self.keys.add_batch(&batch, &frame[frame::HEADER_LEN..]);
                    }
                }
                self.producers.record_batch(&header, &batch);
                left = left.saturating_sub(header.frame_len() as u64);
                self.cursor = cursor;
            }
        }
        Ok(())
    }

    /// Ends the first pass. `full_at` is the first frame whose keys did not fit into the offset map.
    fn finish_offset_map(&mut self, full_at: Option<Offset>) {
        let sources = &self.plan.sources;
        let (mut covered, mapped_to) = match full_at {
            None => (sources.len(), sources[sources.len() - 1].sealed.end_offset),
            // If even the first dirty segment does not fit, it is compacted in several rounds.
            Some(offset) if self.cursor.source == self.plan.compacted => (self.cursor.source + 1, offset),
            Some(_) => (self.cursor.source, sources[self.cursor.source].segment.base_offset()),
        };
        while covered > 1 && sources[covered - 1].sealed.len == 0 {
            covered -= 1;
        }
        self.covered = Some(covered);
        self.mapped_to = mapped_to;
        self.cursor = Cursor::at_source_start(0, &sources[0]);
        self.outputs.start_at(sources[0].segment.base_offset());
    }

    /// Runs one step of the second pass, and returns whether the output is complete.
    fn write_step(&mut self, covered: usize) -> Result<bool, StepError> {
        let mut left = STEP_BYTES;
        while left > 0 {
            let at = self.cursor.source;
            let Some(bytes) = self.open_source(at, covered)? else {
                self.outputs.finish_all().map_err(StepError::Failed)?;
                return Ok(true);
            };
            let end = self.plan.sources[at].sealed.len;
            let mut walk = FrameCursor::new(&bytes, self.cursor.position..end, READ_CHUNK_BYTES);
            while left > 0 && self.cursor.source == at {
                let Some((header, frame, cursor)) = self.next_frame(&mut walk)? else { continue };
                let is_last = at + 1 == covered && cursor.position == end;
                if !self.write_retained(&header, frame, is_last)? {
                    return Ok(false);
                }
                left = left.saturating_sub(header.frame_len() as u64);
                self.cursor = cursor;
            }
        }
        self.outputs.flush().map_err(StepError::Failed)?;
        Ok(false)
    }

    /// Writes the retained part of a frame. Returns `false` if a new segment serial is needed first.
    fn write_retained(
        &mut self,
        header: &FrameHeader,
        frame: Bytes,
        is_last: bool,
    ) -> Result<bool, StepError> {
        if let Some(split) = self.plan.split {
            return self.copy_to_part(&split, header, frame).map_err(StepError::Failed);
        }
        if self.plan.is_merge {
            return self.copy_frame(header, frame).map_err(StepError::Failed);
        }
        let batch = frame.slice(frame::HEADER_LEN..);
        let batch_header = self.batch_header(header, &batch);
        let is_mapped = header.base_offset < self.mapped_to;
        let end = header.next_offset();
        // Tombstones stay until every replica has them: one that missed them would keep deleted values.
        let have_tombstones_expired = is_mapped
            && !batch_header.is_control
            && end <= self.plan.tombstones_to
            && batch_header.delete_horizon.is_some_and(|horizon| horizon <= self.plan.now);
        let are_tombstones_due = have_tombstones_expired && end <= self.plan.tombstones_held_from;
        if are_tombstones_due {
            self.tombstones_gone_to = self.tombstones_gone_to.max(end);
            self.removed_to = self.removed_to.max(end);
        } else if have_tombstones_expired {
            self.held.first_tombstone.get_or_insert(end);
        }
        let mut horizon = None;
        // Beyond the offset map, the producers are unknown too.
        let must_stay = is_last
            || !is_mapped
            || self.cursor.leader_epoch != Some(header.leader_epoch)
            || self.producers.needs_frame(header, &batch_header);
        let frame_action = if end <= self.plan.log_start && !is_last {
            FrameAction::Remove
        } else if batch_header.is_control {
            if must_stay {
                FrameAction::Keep
            } else {
                self.marker_action(&batch_header, &batch, &mut horizon)
            }
        } else if self.transactions.is_aborted(&batch_header)? {
            let emptied = || FrameAction::Changed(batch::without_records(&batch_header, &batch));
            if must_stay { emptied() } else { FrameAction::Remove }
        } else {
            self.frame_action(&batch_header, &batch, [is_mapped, are_tombstones_due, must_stay], &mut horizon)
        };
        let mut written = batch_header;
        let seed = self.plan.shared.seed;
        let (header, frame) = match frame_action {
            FrameAction::Remove => {
                self.transactions.on_read(&batch_header);
                return Ok(true);
            }
            FrameAction::Keep if self.outputs.next == header.base_offset => (*header, [frame, Bytes::new()]),
            FrameAction::Keep => {
                let header = header.compacted(seed, &batch_header, &batch);
                (header, [Bytes::copy_from_slice(&header.encode()), batch])
            }
            FrameAction::Changed(batch) => {
                written = BatchHeader::parse(&batch).expect("it was just made");
                let header = header.compacted(seed, &written, &batch);
                (header, [Bytes::copy_from_slice(&header.encode()), batch.into()])
            }
        };
        if !self.outputs.ensure_segment(&header, is_mapped).map_err(StepError::Failed)? {
            return Ok(false);
        }
        self.outputs.push(&header, frame).map_err(StepError::Failed)?;
        self.transactions.on_read(&batch_header);
        self.transactions.on_written(&written);
        self.next_horizon = self.next_horizon.into_iter().chain(horizon).min();
        Ok(true)
    }

    /// Decides what to do with a committed batch. Sets `horizon` to the delete horizon of any tombstones kept.
    fn frame_action(
        &self,
        header: &BatchHeader,
        batch: &[u8],
        [is_mapped, are_tombstones_due, must_stay]: [bool; 3],
        horizon: &mut Option<Timestamp>,
    ) -> FrameAction {
        // A batch with malformed records is kept unchanged.
        let Ok(opened) = Compactable::open(header, batch) else { return FrameAction::Keep };
        let (mut kept, mut tombstones) = (Vec::with_capacity(header.record_count as usize), 0);
        opened.each_key(|record| {
            let offset = Offset(header.base_offset.0 + u64::from(record.offset_delta));
            let is_tombstone = record.is_tombstone && record.key.is_some();
            let is_kept = !(is_tombstone && are_tombstones_due)
                && record.key.is_none_or(|key| !self.keys.has_later_record(key, offset));
            tombstones += u32::from(is_kept && is_tombstone);
            kept.push(is_kept);
        });
        if !kept.contains(&true) {
            return match must_stay {
                false => FrameAction::Remove,
                true if kept.is_empty() => FrameAction::Keep,
                true => opened.retain(None, |_| false).map_or(FrameAction::Keep, FrameAction::Changed),
            };
        }
        let new_horizon = self.new_delete_horizon();
        let is_new = tombstones > 0 && is_mapped && header.delete_horizon.is_none();
        if tombstones > 0 {
            *horizon = header.delete_horizon.or(is_new.then_some(new_horizon));
        }
        if !is_new && !kept.contains(&false) {
            return FrameAction::Keep;
        }
        let mut kept = kept.into_iter();
        let is_kept = |_: &RecordKey<'_>| kept.next().unwrap_or(true);
        opened.retain(is_new.then_some(new_horizon), is_kept).map_or(FrameAction::Keep, FrameAction::Changed)
    }

    /// Parses the header of the batch at the cursor, without the fields of a copied batch that must have no effect here.
    fn batch_header(&self, frame: &FrameHeader, batch: &[u8]) -> BatchHeader {
        let mut header = BatchHeader::parse(batch).expect("the frame was checked, and its batch with it");
        if frame.is_copied && self.cursor.source >= self.plan.compacted {
            // This log may still have the values that the source has removed. Their readers need the whole time to reach the tombstones.
            header.delete_horizon = None;
        }
        if frame.is_copied && header.is_control && Marker::parse(&header, batch).is_none() {
            // An emptied marker, or a control record of another type, ends no transaction.
            header.is_transactional = false;
        }
        header
    }

    fn new_delete_horizon(&self) -> Timestamp {
        Timestamp(self.plan.now.0.saturating_add(self.plan.delete_retention_ms))
    }

    /// Opens source `at`; `None` if it is not among the first `sources`.
    fn open_source(&self, at: usize, sources: usize) -> Result<Option<FileBytes>, StepError> {
        let Some(source) = self.plan.sources[..sources].get(at) else { return Ok(None) };
        let path = self.plan.shared.dir.join(source.segment.file_name());
        let file = self.plan.shared.disk.open(&path, OpenMode::Read);
        file.map(|file| Some(FileBytes(file))).map_err(|error| self.read_error(error))
    }

    /// Returns the next frame and the position after it, or `None` when it moves on to the next source.
    fn next_frame(
        &mut self,
        walk: &mut FrameCursor<'_, FileBytes>,
    ) -> Result<Option<(FrameHeader, Bytes, Cursor)>, StepError> {
        let Cursor { source, next, chain, .. } = self.cursor;
        let (position, header, frame) = match walk.next_frame(self.plan.shared.seed) {
            Ok(Some(found)) => found,
            Ok(None) if next != self.plan.sources[source].sealed.end_offset => {
                return Err(self.corruption_error("the segment ends before its last record"));
            }
            Ok(None) => {
                self.cursor.source += 1;
                self.cursor.position = 0;
                return Ok(None);
            }
            Err(WalkError::Read(error)) => return Err(self.read_error(error)),
            Err(WalkError::Frame { error, .. }) => return Err(self.corruption_error(error)),
        };
        let batch = &frame[frame::HEADER_LEN..];
        let is_linked = header.is_compacted
            || chain.is_none_or(|before| header.chain_after(&before, batch) == header.chain);
        if !header.follows(next) || !is_linked {
            return Err(self.corruption_error("the frame there does not continue the one before"));
        }
        let is_in_log = header.next_offset() > self.plan.log_start;
        let cursor = Cursor {
            source,
            position: position + header.frame_len() as u64,
            next: header.next_offset(),
            chain: Some(header.chain),
            leader_epoch: if is_in_log { Some(header.leader_epoch) } else { None },
        };
        Ok(Some((header, frame, cursor)))
    }

    fn corruption_error(&self, what: impl ToString) -> StepError {
        let Cursor { source, position, next, .. } = self.cursor;
        let segment = self.plan.sources[source].segment.file_name();
        StepError::Unreadable(ReadError::Corrupt { offset: next, segment, position, what: what.to_string() })
    }

    fn read_error(&self, error: io::Error) -> StepError {
        match error.kind() {
            io::ErrorKind::NotFound => self.corruption_error("the file is missing"),
            io::ErrorKind::UnexpectedEof => self.corruption_error("the file is too short"),
            _ if FailureKind::of(&error) != FailureKind::Fatal => {
                StepError::Failed(Failure::of("reading a segment to compact it")(error))
            }
            _ => {
                let segment = self.plan.sources[self.cursor.source].segment.file_name();
                StepError::Unreadable(ReadError::Io { segment, source: error })
            }
        }
    }
}

impl Cursor {
    fn at_source_start(at: usize, source: &SourceSegment) -> Cursor {
        let next = source.segment.base_offset();
        Cursor { source: at, position: 0, next, chain: None, leader_epoch: None }
    }
}

/// The inputs of the manifest change that replaces segments with their copies.
#[derive(Debug)]
pub(crate) struct SwapWork {
    pub(crate) shared: Arc<SharedLog>,
    /// The manifest with the new segments.
    pub(crate) manifest: crate::manifest::Manifest,
    /// The new `removals` file, which is stored before the manifest.
    pub(crate) removals: Option<Removals>,
    pub(crate) segments: Vec<Arc<Segment>>,
    /// The index of the first replaced segment.
    pub(crate) first: usize,
    /// The replaced segments. A separate job deletes their files, so that appends do not wait for it.
    pub(crate) replaced: Vec<SegmentName>,
    /// The frames before the log start that the new segments lack.
    pub(crate) dropped: Option<DeletedTimes>,
}

impl super::JobContext {
    pub(super) fn swap_segments(&self, work: SwapWork) -> Result<super::MaintenanceDone, Failure> {
        let SwapWork { shared, manifest, removals, segments, first, replaced, dropped } = work;
        if let Err(failure) = self.store_removals(removals).and_then(|()| self.replace_manifest(&manifest)) {
            if failure.kind != FailureKind::Fatal {
                for segment in &segments {
                    recovery::remove_segment(&*self.disk, &self.dir, segment.name());
                }
            }
            return Err(failure);
        }
        if let Some(dropped) = dropped {
            shared.add_deleted_times(dropped);
        }
        // Before any file is deleted, so that a reader that misses one finds its replacement.
        shared.swap_segments(first..first + replaced.len(), segments);
        Ok(super::MaintenanceDone::Compacted { manifest, replaced })
    }
}
