//! Cuts a log: truncates its end, or resets it to an empty log at another offset.
//!
//! Either is one manifest change. The checkpoint, the leader epochs and the producer snapshot must never be
//! ahead of the log, so they are lowered first. They still match the uncut log, so a crash in between is
//! harmless. The checkpoint is lowered first of all, because recovery rebuilds the others from there. Dropped
//! files are deleted last. After a reset, the only remaining suspicion is that the replica must catch up.
//!
//! A log is not cut before its log start, nor inside its compacted range, where a key whose earlier records
//! were dropped could lose its latest one. Such a log stays unchanged, and the owner resets it.
//!
//! A reset first sets aside the segments with offsets from its new start on (`aside.rs`).

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use super::{Failure, FailureKind, JobContext, MaintenanceDone};
use crate::aside::{self, SetAsideFiles};
use crate::checkpoint::{self, Checkpoint};
use crate::disk::{DiskFile, OpenMode};
use crate::epochs::EpochCache;
use crate::frames::{self, FrameCursor, WalkError};
use crate::index::SegmentIndex;
use crate::journal::Journal;
use crate::manifest::{Manifest, SealedBounds, SegmentEntry};
use crate::producers::ProducerSnapshot;
use crate::reader::LogReader;
use crate::recovery::{self, FileBytes};
use crate::segment::{Extent, Segment};
use crate::shared::SharedLog;
use crate::suspicion::Suspicion;
use crate::transactions::{self, Transactions};
use crate::{key_index, small_file, synced_end, unwritten};

const READ_CHUNK_BYTES: u64 = 1024 * 1024;

const RESET_OPERATION_NAME: &str = "recording that the replica is reset";

#[derive(Debug)]
pub(crate) struct TruncateWork {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) manifest: Manifest,
    pub(crate) epochs: EpochCache,
    /// Files with unsynced frames. A truncation syncs them.
    pub(crate) unsynced: Vec<Arc<dyn DiskFile>>,
    /// The journal, whose frames a reset writes to the segments that it sets aside.
    pub(crate) journal: Option<Journal>,
    pub(crate) durable_end: Offset,
    pub(crate) to: TruncateTarget,
    /// The frame that holds the log start after a reset, if it begins before it.
    pub(crate) first_frame: Option<Bytes>,
    /// A reset neither sets segments aside nor makes the replica suspect.
    pub(crate) is_for_archive: bool,
    /// No leader had compacted beyond the cut when this log copied its frames.
    pub(crate) is_compaction_known: bool,
    pub(crate) index_interval: u64,
    /// The log syncs before it acknowledges.
    pub(crate) is_synced: bool,
    /// The directory may hold files of a key index, which is retired.
    pub(crate) may_have_key_index: bool,
    /// Whether the log never had a segment, and has only the marker file that says so.
    pub(crate) is_new: bool,
    /// A hole before the cut stays, because a repair fills it.
    pub(crate) repairs_holes: bool,
    /// The end of the log, if its chain is known.
    pub(crate) tail: Option<Box<Checkpoint>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TruncateTarget {
    /// Truncate to the last frame boundary at or before this offset.
    End(Offset),
    /// Reset to an empty log at this offset.
    Reset(Offset),
}

#[derive(Debug)]
pub(crate) struct TruncateDone {
    pub(crate) manifest: Manifest,
    /// All segments that are left, each sealed.
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) epochs: EpochCache,
    /// The log's end. All before it is durable.
    pub(crate) point: Checkpoint,
    /// Whether the hash of the log's history up to its end is known.
    pub(crate) is_chain_known: bool,
    /// Whether the log still has no segment, but only the marker file that says so.
    pub(crate) is_new: bool,
    /// After a reset, the old segment files, which are kept under other names for recovery.
    pub(crate) aside: Option<SetAsideFiles>,
    /// The transactions at the new end, if the log may have any.
    pub(crate) transactions: Option<Transactions>,
}

struct LastKeptSegment {
    count: usize,
    segment: Arc<Segment>,
    sealed: SealedBounds,
    point: Checkpoint,
}

impl JobContext {
    pub(super) fn truncate_or_reset(&self, work: TruncateWork) -> Result<MaintenanceDone, Failure> {
        let is_reset = matches!(work.to, TruncateTarget::Reset(at) if !(work.is_new && at == Offset::ZERO));
        // Mark the replica suspect before removing its records: it must not lead until it has caught up.
        let is_suspect = is_reset && !work.is_for_archive;
        let held = match is_suspect {
            true => {
                Suspicion::UNCLEAN.add(&*self.disk, &self.dir).map_err(fatal_failure(RESET_OPERATION_NAME))?
            }
            false => Suspicion::default(),
        };
        synced_end::remove(&*self.disk, &self.dir)
            .map_err(fatal_failure("removing the note of the synced end"))?;
        let done = match work.to {
            TruncateTarget::End(to) => match self.truncate(&work, to)? {
                Some(done) => done,
                None => return Ok(MaintenanceDone::CutRefused),
            },
            TruncateTarget::Reset(at) if work.is_for_archive => self.start_empty_log(&work, at)?,
            TruncateTarget::Reset(at) => self.reset(&work, at)?,
        };
        // After a crash before this point, recovery removes the runs beyond the log end.
        self.remove_key_index_beyond(&work, done.point.next_offset)?;
        for entry in &work.manifest.segments {
            if !done.manifest.lists_segment(entry.name) {
                recovery::remove_segment(&*self.disk, &self.dir, entry.name);
            }
        }
        if work.manifest.is_transactional && !done.manifest.is_transactional {
            transactions::remove_files(&*self.disk, &self.dir);
        }
        // Other reasons for suspicion applied to the records that are now gone.
        if is_suspect && held != Suspicion::UNCLEAN {
            Suspicion::UNCLEAN.store(&*self.disk, &self.dir).map_err(fatal_failure(RESET_OPERATION_NAME))?;
        }
        let done = match work.first_frame.as_ref().filter(|_| is_reset) {
            Some(frame) => {
                self.add_first_frame(&work, done, frame).map_err(fatal_failure("writing the first frame"))?
            }
            None => done,
        };
        Ok(MaintenanceDone::Cut(Box::new(done)))
    }

    fn remove_key_index_beyond(&self, work: &TruncateWork, end: Offset) -> Result<(), Failure> {
        if !work.may_have_key_index {
            return Ok(());
        }
        let _files = work.shared.lock_key_index_files();
        key_index::remove_files_beyond(&*self.disk, &self.dir, end)
            .map_err(fatal_failure("removing outdated files of the key index"))
    }

    /// Truncates the log. Returns `None`, with the log unchanged, if it cannot be truncated at `to`.
    fn truncate(&self, work: &TruncateWork, to: Offset) -> Result<Option<TruncateDone>, Failure> {
        if work.manifest.compacted.is_some() && self.is_compacted_beyond(work, to) {
            return Ok(None);
        }
        // The cut's checkpoint would cover frames that the segments lack.
        if work.journal.as_ref().is_some_and(|journal| journal.holds_only_copy(work.manifest.partition)) {
            return Ok(None);
        }
        for file in &work.unsynced {
            file.sync_data().map_err(fatal_failure("syncing what is left of the log"))?;
        }
        let Some(kept) = self.find_last_kept(work, to)? else {
            let first = work.manifest.segments.first();
            let start = first.map_or(work.manifest.log_start, |first| first.name.base_offset);
            return match start < work.manifest.log_start {
                true => Ok(None),
                false => self.start_empty_log(work, start).map(Some),
            };
        };
        if kept.sealed.end_offset < work.manifest.log_start {
            return Ok(None);
        }
        let mut manifest = work.manifest.clone();
        manifest.segments.truncate(kept.count);
        let last = manifest.segments.last_mut().expect("one is kept");
        *last = SegmentEntry { sealed: Some(kept.sealed), ..*last };
        let mut epochs = work.epochs.clone();
        epochs.truncate(kept.sealed.end_offset);
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let transactions =
            transactions_at(work, &kept.point).map_err(fatal_failure("replaying the transactions"))?;
        kept.point.store(disk, dir).map_err(fatal_failure("writing a checkpoint"))?;
        epochs.store(disk, dir).map_err(fatal_failure("writing the leader epochs"))?;
        ProducerSnapshot::remove_beyond(disk, dir, kept.sealed.end_offset)
            .map_err(fatal_failure("removing what is known of the producers"))?;
        manifest.store(disk, dir).map_err(fatal_failure("replacing the manifest"))?;
        let mut segments = work.shared.segments()[..kept.count - 1].to_vec();
        segments.push(kept.segment);
        let point = kept.point;
        Ok(Some(TruncateDone {
            manifest,
            segments,
            epochs,
            point,
            is_chain_known: true,
            is_new: false,
            aside: None,
            transactions,
        }))
    }

    /// Whether compaction, here or on a leader, may have dropped records in favour of ones beyond `to`. A
    /// leader compacts only committed records.
    fn is_compacted_beyond(&self, work: &TruncateWork, to: Offset) -> bool {
        let compacted = work.manifest.segments.iter().rfind(|segment| segment.is_compacted);
        let compacted_end = compacted.and_then(|segment| segment.sealed).map(|sealed| sealed.end_offset);
        let may_be_compacted = to < work.shared.high_watermark() && !work.is_compaction_known;
        if may_be_compacted || Some(to) < compacted_end {
            return true;
        }
        let segments = work.shared.segments();
        let mut cut_into = segments.iter().filter(|segment| segment.end() > to);
        // An unreadable segment is not truncated either.
        cut_into.any(|segment| self.has_compacted_beyond(segment, to).unwrap_or(true))
    }

    fn has_compacted_beyond(&self, segment: &Segment, to: Offset) -> Result<bool, WalkError<io::Error>> {
        let file = self.disk.open(&self.dir.join(segment.file_name()), OpenMode::Read);
        let bytes = FileBytes(file.map_err(WalkError::Read)?);
        let mut walk = FrameCursor::new(&bytes, 0..segment.position(), READ_CHUNK_BYTES);
        while let Some((_, header)) = walk.next_header()? {
            if header.is_compacted && header.next_offset() > to {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The last segment with a frame that ends at `to` or before; `None` if there is none.
    fn find_last_kept(&self, work: &TruncateWork, to: Offset) -> Result<Option<LastKeptSegment>, Failure> {
        let segments = work.shared.segments();
        let mut count = segments.partition_point(|segment| segment.base_offset() < to);
        while let Some(at) = count.checked_sub(1) {
            let found = self
                .scan_kept_frames(work, &segments[at], count, to)
                .or_else(|error| keep_all_frames(work, &segments[at], count, to)?.map(Some).ok_or(error))
                .map_err(fatal_failure("looking for the cut"))?;
            if found.is_some() {
                return Ok(found);
            }
            count = at;
        }
        Ok(None)
    }

    fn scan_kept_frames(
        &self,
        work: &TruncateWork,
        segment: &Arc<Segment>,
        count: usize,
        to: Offset,
    ) -> io::Result<Option<LastKeptSegment>> {
        let file = self.disk.open(&self.dir.join(segment.file_name()), OpenMode::Read)?;
        let bytes = FileBytes(file);
        let mut walk = FrameCursor::new(&bytes, 0..segment.position(), READ_CHUNK_BYTES);
        let mut index = SegmentIndex::new(segment.base_offset());
        let mut last: Option<(u64, FrameHeader)> = None;
        // The frames beyond the cut are not read, so damage to them does not matter.
        while last.is_none_or(|(_, header)| header.next_offset() < to) {
            match walk.next_frame(work.shared.seed) {
                Ok(Some((position, header, frame))) if header.next_offset() <= to => {
                    index.add_frame(&header, &frame[frame::HEADER_LEN..], position, work.index_interval);
                    last = Some((position + header.frame_len() as u64, header));
                }
                Ok(_) => break,
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { position, error }) => {
                    let (seed, end) = (work.shared.seed, segment.position());
                    let behind = frames::skip_bad_frame(&bytes, seed, position..end, |_| true)?;
                    // The log needs the chain of its last frame, so that frame must be intact.
                    match frames::find_intact_frame(&bytes, seed, behind..end)? {
                        Some((intact, header)) if work.repairs_holes && header.next_offset() <= to => {
                            walk.seek(intact)
                        }
                        _ => return Err(io::Error::other(error)),
                    }
                    index.add_damage();
                }
            }
        }
        let Some((position, header)) = last else { return Ok(None) };
        let sealed = SealedBounds {
            end_offset: header.next_offset(),
            len: position,
            last_append_time: header.append_time,
            max_timestamp: index.max_timestamp().unwrap_or(Timestamp(i64::MIN)),
        };
        let point = Checkpoint {
            segment_serial: segment.name().serial,
            position,
            next_offset: sealed.end_offset,
            chain: header.chain,
            last_append_time: header.append_time,
            leader_epoch: header.leader_epoch,
            high_watermark: work.shared.high_watermark().min(sealed.end_offset),
            is_synced: work.is_synced,
            is_behind: false,
        };
        let segment = match segment.position() == position {
            true => Arc::clone(segment),
            false => {
                let size_limit = segment.size_limit();
                let extent = Extent::of(&sealed);
                let kept = Segment::for_existing_file(
                    segment.name(),
                    size_limit,
                    work.index_interval,
                    extent,
                    Some(index),
                );
                kept.inherit_spans(std::slice::from_ref(segment));
                Arc::new(kept)
            }
        };
        Ok(Some(LastKeptSegment { count, segment, sealed, point }))
    }

    /// Sets the segments aside, and continues with an empty log.
    fn reset(&self, work: &TruncateWork, at: Offset) -> Result<TruncateDone, Failure> {
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let segments = aside::listed_segments(&work.manifest, at..work.shared.end());
        if !segments.is_empty() {
            if let Some(journal) = &work.journal {
                journal.complete_segments(work.manifest.partition, dir);
            }
            // After a crash the old log may come back without its checkpoint, and its damage must not look
            // like a torn tail.
            synced_end::write_marker(disk, dir, work.durable_end);
        }
        let aside =
            aside::set_aside(disk, dir, &segments).map_err(fatal_failure("setting the segments aside"))?;
        let done = self.start_empty_log(work, at)?;
        synced_end::remove(disk, dir).map_err(fatal_failure("removing the note of the synced end"))?;
        Ok(TruncateDone { aside: Some(aside), ..done })
    }

    fn start_empty_log(&self, work: &TruncateWork, at: Offset) -> Result<TruncateDone, Failure> {
        let manifest = Manifest {
            log_start: at,
            compacted: None,
            is_transactional: false,
            has_copies: false,
            segments: Vec::new(),
            ..work.manifest.clone()
        };
        let point = Checkpoint {
            segment_serial: manifest.next_serial,
            position: 0,
            next_offset: at,
            chain: Chain::START,
            last_append_time: Timestamp(i64::MIN),
            leader_epoch: LeaderEpoch(0),
            high_watermark: at,
            is_synced: work.is_synced,
            is_behind: false,
        };
        let is_new = work.is_new && at == Offset::ZERO;
        let done = TruncateDone {
            manifest,
            segments: Vec::new(),
            epochs: EpochCache::new(),
            point,
            is_chain_known: at == Offset::ZERO,
            is_new,
            aside: None,
            transactions: None,
        };
        if is_new {
            return Ok(done);
        }
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        if !work.is_new {
            // Without a checkpoint, recovery starts at the first frame and accepts its chain unchecked.
            small_file::remove(disk, dir, checkpoint::FILE_NAME)
                .map_err(fatal_failure("removing the checkpoint"))?;
            done.epochs.store(disk, dir).map_err(fatal_failure("writing the leader epochs"))?;
            ProducerSnapshot::remove_beyond(disk, dir, Offset::ZERO)
                .map_err(fatal_failure("removing what is known of the producers"))?;
        }
        done.manifest.store(disk, dir).map_err(fatal_failure("replacing the manifest"))?;
        if work.is_new {
            unwritten::remove(disk, dir, done.manifest.partition)
                .map_err(fatal_failure("removing the marker of an unwritten log"))?;
        }
        Ok(done)
    }
}

/// Describes a cut at the log end without reading the last frame, which may be in a hole. Such a cut only removes leader epochs that have
/// no records, as after every change of the leader of an idle partition.
fn keep_all_frames(
    work: &TruncateWork,
    segment: &Arc<Segment>,
    count: usize,
    to: Offset,
) -> io::Result<Option<LastKeptSegment>> {
    let Some(tail) =
        work.tail.as_deref().copied().filter(|tail| work.repairs_holes && tail.next_offset <= to)
    else {
        return Ok(None);
    };
    let Some(leader_epoch) = work.epochs.epoch_at(Offset(tail.next_offset.0 - 1)) else { return Ok(None) };
    if segment.end() != tail.next_offset {
        return Ok(None);
    }
    super::load_index_for_seal(&work.shared, segment, true)?;
    let sealed = segment.sealed_bounds();
    let point = Checkpoint {
        segment_serial: segment.name().serial,
        position: sealed.len,
        leader_epoch,
        high_watermark: work.shared.high_watermark().min(sealed.end_offset),
        is_synced: work.is_synced,
        is_behind: false,
        ..tail
    };
    Ok(Some(LastKeptSegment { count, segment: Arc::clone(segment), sealed, point }))
}

/// Returns the state of the transactions at the cut, and removes a snapshot of them that lies beyond it.
fn transactions_at(work: &TruncateWork, cut: &Checkpoint) -> io::Result<Option<Transactions>> {
    if !work.manifest.is_transactional {
        return Ok(None);
    }
    let reader = LogReader::new(Arc::clone(&work.shared));
    let state = Transactions::load(&reader, &work.manifest, cut.high_watermark, cut.next_offset)?;
    #[cfg(feature = "mutants")]
    if crate::mutant::keeps_cut_markers() {
        let uncut = work.shared.transactions.lock().tracker.clone();
        let mut state = state;
        state.tracker = state.tracker.open().filter(|open| uncut.get(open.producer.id).is_some()).collect();
        return Ok(Some(state));
    }
    Ok(Some(state))
}

/// Makes every error fatal: an uncut log diverges from its leader, and must accept no more records.
fn fatal_failure(operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure { operation, error, kind: FailureKind::Fatal }
}
