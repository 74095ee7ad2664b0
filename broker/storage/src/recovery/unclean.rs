//! Opens a log that was not closed cleanly.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{Chain, FrameHeader, FrameSeed};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use rustix::io::Errno;

use super::derived::{self, IndexedRange};
use super::rewrite_tail::TailRewrite;
use super::scan::{self, Scan, ScanTotals, ScannedSegment, TruncationPoint};
use super::{
    Corruption, DirectoryState, FileBytes, OpenContext, RecoveredLog, RecoveryReport, segment_file_name,
    sync_directories, unreadable,
};
use crate::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, OpenMode};
use crate::epochs::EpochCache;
use crate::error::OpenError;
use crate::index::SegmentIndex;
use crate::jobs::{Failure, shortage_of};
use crate::log::ActiveSegment;
use crate::manifest::{Manifest, SealedBounds, SegmentEntry, SegmentFile, SegmentName};
use crate::poison::PoisonReason;
use crate::segment::{Extent, Segment};
use crate::small_file::{self, LoadError, ReplaceError};
use crate::suspicion::{self, Suspicion};
use crate::synced_end;

pub(super) struct RecoveryStart {
    /// The segment's index in the manifest.
    segment: usize,
    /// The point to continue from: inside that segment, or just before it.
    pub(super) point: Checkpoint,
    position: u64,
    /// The hash of the log's history up to the previous frame; `None` if that frame is unknown.
    chain: Option<Chain>,
    /// Whether `point` is the checkpoint on the disk.
    is_stored: bool,
}

pub(super) fn open(opening: &OpenContext<'_>, mut manifest: Manifest) -> Result<RecoveredLog, OpenError> {
    let (disk, dir) = (&*opening.disk, opening.dir.as_path());
    Checkpoint::take_clean_marker(disk, dir)
        .map_err(OpenError::io("removing", dir.join(checkpoint::CLEAN_MARKER_NAME)))?;
    let noted = opening.load_suspicion()?;
    let mut report = RecoveryReport { suspicion: noted, ..RecoveryReport::default() };
    report.suspicion.has_lost_writes |=
        opening.unsynced_from.is_some() || opening.has_file(&suspicion::fallback_marker_name());
    let loaded = load_checkpoint(opening, &mut report)?;
    report.suspicion.is_unclean |= !(opening.options.is_synced && loaded.is_none_or(|point| point.is_synced));
    let start = loaded.and_then(|point| locate_checkpoint(&manifest, point));
    let start = start.unwrap_or_else(|| start_of_log(&manifest, opening.options.is_synced));
    if !opening.options.repairs_holes {
        report.corruption = find_missing_segment(opening, &manifest.segments[..start.segment]);
    }
    let mut pieces = segments_to_scan(opening, &manifest, &start, &mut report)?;
    if report.suspicion != noted {
        // Stored before anything changes, because the next open may find no evidence left.
        report.suspicion.add_if_possible(disk, dir);
    }
    let has_unreadable = opening.unsynced_from.is_some()
        && unreadable::exclude_from_scan(&mut pieces).map_err(OpenError::io("scanning", dir))?;
    // Files are reused only if there is no sign of a lost write.
    let is_in_place = !report.suspicion.has_lost_writes || keeps_failed_files();
    let mut rewrite = (!is_in_place).then(|| TailRewrite::new(opening, &manifest, &start, &pieces));
    let mut scan = start.initial_scan(opening, is_in_place);
    let mut has_transactions = false;
    let mut copy = |header: &FrameHeader, batch: Bytes| {
        has_transactions |= quire_protocol::batch::is_transactional(&batch);
        if let Some(rewrite) = &mut rewrite {
            rewrite.push(header, batch);
        }
        Ok(())
    };
    let mut scanned = scan::run(&mut scan, &mut pieces, &mut report.corruption, &mut copy);
    if has_unreadable && (report.corruption.is_some() || Some(scan.expected) < opening.unsynced_from) {
        // The disk may return the synced records later, so the log must not end before them.
        scanned = Err(Errno::IO.into());
    }
    if let Some(corruption) = &mut report.corruption {
        scan.extend_damage_to(manifest.log_start, corruption);
        // Only the first damage is reported, and the end may have further damage.
        corruption.reaches_end |= scan.is_end_damaged;
    }
    // No other replica can prove where this log ended.
    let may_lack_end = scan.is_end_damaged || matches!(&scanned, Ok(Some(cut)) if cut.is_loss_possible);
    report.suspicion.is_damaged |= report.corruption.is_some() && may_lack_end;
    // A truncation can remove the segment that shows a loss, so this comes first.
    let noted_loss =
        if scanned.is_ok() { opening.check_required_end(scan.expected, &mut report) } else { Ok(()) };
    if has_transactions {
        super::restored::mark_transactional(opening, &mut manifest)?;
    }
    report.frames_scanned = scan.totals.frames;
    report.bytes_scanned = scan.totals.bytes;
    let ending = ScannedLog { opening, manifest, start, pieces, scan, report };
    if let Err(error) = noted_loss {
        rewrite.into_iter().for_each(TailRewrite::discard);
        return match ending.is_before_log_start() {
            true => Err(OpenError::io("noting a loss in", dir)(error)),
            false => ending.open_read_only(Failure::of("noting a loss")(error)),
        };
    }

    match (scanned, rewrite) {
        (Ok(_), rewrite) if ending.is_before_log_start() => {
            rewrite.into_iter().for_each(TailRewrite::discard);
            ending.start_empty()
        }
        (Ok(cut), None) if ending.report.corruption.is_none() => ending.finish_in_place(cut),
        (Ok(cut), Some(rewrite)) if ending.report.corruption.is_none() => {
            ending.finish_in_new_files(cut, rewrite)
        }
        (scanned, rewrite) => {
            if let Some(rewrite) = rewrite {
                rewrite.discard();
            }
            scanned.map_err(OpenError::io("scanning", dir)).and_then(|_| ending.open_unchanged())
        }
    }
}

/// Removes the files of an unlisted segment. A failure only wastes space.
pub(crate) fn remove_segment(disk: &dyn Disk, dir: &Path, name: SegmentName) {
    for file in SegmentFile::ALL {
        remove_garbage(disk, dir, &name.file(file));
    }
}

pub(crate) fn remove_indexes(disk: &dyn Disk, dir: &Path, name: SegmentName) {
    for file in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
        remove_garbage(disk, dir, &name.file(file));
    }
}

pub(crate) fn remove_garbage(disk: &dyn Disk, dir: &Path, name: &str) -> bool {
    match disk.remove(&dir.join(name)) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => {
            tracing::warn!(file = %dir.join(name).display(), %error, "cannot remove a file that is no longer needed");
            false
        }
    }
}

fn load_checkpoint(
    opening: &OpenContext<'_>,
    report: &mut RecoveryReport,
) -> Result<Option<Checkpoint>, OpenError> {
    match Checkpoint::load(&*opening.disk, &opening.dir) {
        Ok(point) => Ok(Some(point)),
        // No checkpoint was due yet.
        Err(LoadError::Missing) => Ok(None),
        Err(LoadError::Io(error)) => {
            Err(OpenError::io("reading", opening.dir.join(checkpoint::FILE_NAME))(error))
        }
        Err(LoadError::Damaged(_) | LoadError::Version { .. }) => {
            report.rebuilt.push(checkpoint::FILE_NAME.to_owned());
            Ok(None)
        }
    }
}

/// Locates the checkpoint in the manifest; `None` if it does not match.
fn locate_checkpoint(manifest: &Manifest, point: Checkpoint) -> Option<RecoveryStart> {
    let segments = &manifest.segments;
    let reaches = |entry: &SegmentEntry| entry.sealed.is_none_or(|sealed| sealed.len > point.position);
    let start =
        |segment, position, chain| Some(RecoveryStart { segment, point, position, chain, is_stored: true });
    if let Some(at) = segments.iter().position(|entry| entry.name.serial == point.segment_serial)
        && reaches(&segments[at])
    {
        return start(at, point.position, point.known_chain());
    }
    // The point is at the end of a segment. Continue with the next one, if it exists yet.
    let next = segments.partition_point(|entry| entry.name.base_offset < point.next_offset);
    let end = match segments.get(next) {
        Some(entry) => entry.name.base_offset,
        None => match segments.last() {
            Some(last) => last.sealed?.end_offset,
            None => manifest.log_start,
        },
    };
    if end == point.next_offset { start(next, 0, point.known_chain()) } else { None }
}

fn start_of_log(manifest: &Manifest, is_synced: bool) -> RecoveryStart {
    let offset = manifest.segments.first().map_or(manifest.log_start, |first| first.name.base_offset);
    let point = Checkpoint {
        segment_serial: manifest.segments.first().map_or(0, |first| first.name.serial),
        position: 0,
        next_offset: offset,
        chain: Chain::START,
        last_append_time: Timestamp(i64::MIN),
        leader_epoch: LeaderEpoch(0),
        high_watermark: manifest.log_start,
        is_synced,
        is_behind: false,
    };
    let chain = (offset == Offset::ZERO).then_some(Chain::START);
    RecoveryStart { segment: 0, point, position: 0, chain, is_stored: false }
}

impl RecoveryStart {
    fn initial_scan(&self, opening: &OpenContext<'_>, is_rewriting: bool) -> Scan {
        Scan {
            seed: FrameSeed::new(opening.partition),
            index_interval: opening.options.index_interval_bytes,
            synced_end: synced_end::highest_marked(&opening.names)
                .unwrap_or_default()
                .max(self.point.next_offset),
            expected: self.point.next_offset,
            chain: self.chain,
            last_append_time: self.point.last_append_time,
            leader_epoch: self.point.leader_epoch,
            floor: self.point.high_watermark,
            epoch_starts: Vec::new(),
            totals: ScanTotals::default(),
            is_behind: self.point.is_behind,
            is_rewriting,
            is_end_damaged: false,
        }
    }
}

/// Checks that the segments before the recovery point exist. They are not read.
fn find_missing_segment(opening: &OpenContext<'_>, segments: &[SegmentEntry]) -> Option<Corruption> {
    let missing = segments.iter().find(|entry| !opening.has_file(&segment_file_name(entry.name)))?;
    Some(Corruption {
        offset: missing.name.base_offset,
        intact_from: missing.sealed?.end_offset,
        reaches_end: false,
        segment: segment_file_name(missing.name),
        position: 0,
        why: "the file is missing".to_owned(),
    })
}

fn segments_to_scan<'a>(
    opening: &'a OpenContext<'_>,
    manifest: &Manifest,
    start: &RecoveryStart,
    report: &mut RecoveryReport,
) -> Result<Vec<ScannedSegment<'a>>, OpenError> {
    let mut pieces = Vec::new();
    for (at, entry) in manifest.segments.iter().enumerate().skip(start.segment) {
        let position = if at == start.segment { start.position } else { 0 };
        let path = opening.dir.join(segment_file_name(entry.name));
        let piece = segment_to_scan(opening, &path, *entry, position, start, report);
        pieces.push(piece.map_err(OpenError::io("opening", path))?);
    }
    Ok(pieces)
}

fn segment_to_scan<'a>(
    opening: &'a OpenContext<'_>,
    path: &Path,
    entry: SegmentEntry,
    position: u64,
    start: &RecoveryStart,
    report: &mut RecoveryReport,
) -> io::Result<ScannedSegment<'a>> {
    let file = match opening.disk.open(path, OpenMode::ReadWrite) {
        Ok(file) => Some(FileBytes(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let len = file.as_ref().map_or(Ok(0), |file| file.0.len())?;
    if let Some(Err(error)) = file.as_ref().map(|file| file.0.sync_data()) {
        // The previous process lost a write without noticing, and the first sync reports it. The readable
        // frames are checked, and the good ones are rewritten and synced.
        tracing::warn!(segment = %path.display(), %error, "a write of the previous process was lost");
        report.suspicion.has_lost_writes = true;
    }
    let limit = entry.sealed.map_or(len, |sealed| sealed.len.min(len));
    let mut index = SegmentIndex::new(entry.name.base_offset);
    if let Some(bytes) = file.as_ref().filter(|_| position > 0 && position <= limit) {
        let interval = opening.options.index_interval_bytes;
        let covered =
            IndexedRange { name: entry.name, end: start.point.next_offset, len: position, interval };
        let seed = FrameSeed::new(opening.partition);
        let is_good;
        (index, is_good) =
            derived::load_or_rebuild_index(&*opening.disk, &opening.dir, seed, bytes, covered)?;
        if !is_good {
            report.rebuilt.push(entry.name.file(SegmentFile::OffsetIndex));
        }
    }
    Ok(ScannedSegment {
        disk: &*opening.disk,
        path: path.to_owned(),
        entry,
        is_missing: file.is_none(),
        start: position,
        limit,
        position,
        end: if position > 0 { start.point.next_offset } else { entry.name.base_offset },
        frames: 0,
        last_append_time: start.point.last_append_time,
        index,
    })
}

/// Whether a test has asked to reuse files whose sync failed.
fn keeps_failed_files() -> bool {
    cfg_select! {
        feature = "mutants" => crate::mutant::keeps_failed_files(),
        _ => false,
    }
}

struct ScannedLog<'a> {
    opening: &'a OpenContext<'a>,
    manifest: Manifest,
    start: RecoveryStart,
    pieces: Vec<ScannedSegment<'a>>,
    scan: Scan,
    report: RecoveryReport,
}

impl ScannedLog<'_> {
    /// Whether a power loss took everything from the log start on. Release 0.1.0 moves the start past unsynced records on a full disk.
    fn is_before_log_start(&self) -> bool {
        self.report.corruption.is_none() && self.scan.expected < self.manifest.log_start
    }

    /// Opens the log empty at its log start. If the disk is too full for a manifest this fails, which is
    /// harmless: there is no record to serve.
    fn start_empty(self) -> Result<RecoveredLog, OpenError> {
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        self.report
            .suspicion
            .union(Suspicion::UNCLEAN)
            .add(disk, dir)
            .map_err(OpenError::io("noting a loss in", dir))?;
        let manifest = Manifest { segments: Vec::new(), compacted: None, ..self.manifest };
        manifest.store(disk, dir).map_err(OpenError::io("replacing the manifest in", dir))?;
        tracing::warn!(
            log = %dir.display(), start = %manifest.log_start, end = %self.scan.expected,
            "the log ended before its start after a power loss: it continues empty at its start"
        );
        open(self.opening, manifest)
    }

    /// Opens the log without changing it, so that the next open finds the same.
    fn open_unchanged(mut self) -> Result<RecoveredLog, OpenError> {
        let tail = self.end_checkpoint();
        let epochs = self.collect_epochs(&tail)?;
        let segments = self.build_segments(false);
        Ok(RecoveredLog {
            shared: self.opening.build_shared_log(segments, self.manifest.log_start, &tail),
            manifest: self.manifest,
            active: None,
            tail,
            durable: tail,
            failure: None,
            epochs,
            checkpoint: self.start.point.next_offset,
            directory: DirectoryState::InUse,
            report: self.report,
        })
    }

    /// Makes the good frames durable, and truncates the rest.
    fn finish_in_place(mut self, cut: Option<TruncationPoint>) -> Result<RecoveredLog, OpenError> {
        let on_disk = match cut {
            Some(cut) => self.truncate_at(cut)?,
            None => None,
        };
        self.finish(on_disk)
    }

    /// Like `finish_in_place`, with the good frames in new files. If the disk is too full for them, the log opens
    /// poisoned: committed records are readable, and it is reopened once there is space.
    fn finish_in_new_files(
        mut self,
        cut: Option<TruncationPoint>,
        mut rewrite: TailRewrite,
    ) -> Result<RecoveredLog, OpenError> {
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        if let Some(cut) = cut {
            self.truncate_in_memory(cut)?;
        }
        let mut manifest = self.manifest.clone();
        let listed =
            rewrite.swap_into_manifest(self.opening, &mut manifest, self.start.segment).and_then(|()| {
                match manifest.try_store(disk, dir) {
                    Ok(()) => Ok(Ok(())),
                    Err(ReplaceError { error, is_unchanged: true }) => {
                        Err(Failure::of("replacing the manifest")(error))
                    }
                    // A crash may leave either manifest, so the files of both are kept.
                    Err(ReplaceError { error, is_unchanged: false }) => Ok(Err(error)),
                }
            });
        match listed {
            Ok(stored) => stored.map_err(OpenError::io("replacing the manifest in", dir))?,
            Err(failure) => {
                rewrite.discard();
                return self.open_read_only(failure);
            }
        }
        self.pieces.clear();
        self.start.is_stored = false;
        self.start.segment = manifest.segments.len();
        if let Some(SegmentEntry { name, sealed: Some(sealed), .. }) = manifest.segments.last() {
            (self.start.point.segment_serial, self.start.point.position) = (name.serial, sealed.len);
        }
        self.manifest = manifest;
        // If the disk was full, only a temporary file records the suspicion, and those are removed next.
        self.report.suspicion.add_if_possible(disk, dir);
        self.finish(None)
    }

    /// Opens the log unchanged and read-only.
    fn open_read_only(self, failure: Failure) -> Result<RecoveredLog, OpenError> {
        let Failure { operation, error, .. } = failure;
        let Some(shortage) = shortage_of(&error) else {
            return Err(OpenError::io(operation, self.opening.dir.as_path())(error));
        };
        let failure = Some(PoisonReason { operation, error: error.to_string(), shortage: Some(shortage) });
        Ok(RecoveredLog { durable: self.start.point, failure, ..self.open_unchanged()? })
    }

    fn finish(mut self, on_disk: Option<Manifest>) -> Result<RecoveredLog, OpenError> {
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        // The previous process may not have synced its directory changes. Removing the clean marker has synced the log's own directory,
        // and a log gets a checkpoint only after its first open has synced the parents.
        if !self.start.is_stored {
            sync_directories(disk, dir)?;
        }

        self.report.removed = self.remove_unlisted(on_disk.as_ref().unwrap_or(&self.manifest));
        let tail = self.end_checkpoint();
        self.opening.drop_snapshot_beyond(tail.next_offset)?;
        let epochs = self.collect_epochs(&tail)?;
        let is_stored = self.store_derived_files(&tail, &epochs)?;
        if is_stored {
            self.report.removed.extend(self.opening.remove_garbage(synced_end::is_marker));
        }
        let segments = self.build_segments(is_stored);
        let last = self.manifest.segments.last().filter(|last| last.sealed.is_none());
        let active = last.and(segments.last()).map(|segment| ActiveSegment {
            segment: Arc::clone(segment),
            file: None,
            writable: 0,
        });
        Ok(RecoveredLog {
            shared: self.opening.build_shared_log(segments, self.manifest.log_start, &tail),
            manifest: self.manifest,
            active,
            tail,
            durable: tail,
            epochs,
            failure: None,
            checkpoint: if is_stored { tail.next_offset } else { self.start.point.next_offset },
            directory: if on_disk.is_some() { DirectoryState::StaleManifest } else { DirectoryState::InUse },
            report: self.report,
        })
    }

    /// Truncates the log at a bad frame, unless only unwritten space follows. Returns the manifest that is
    /// still on disk if the disk is too full for the new one.
    fn truncate_at(&mut self, cut: TruncationPoint) -> Result<Option<Manifest>, OpenError> {
        let on_disk = self.manifest.clone();
        if !self.truncate_in_memory(cut)? {
            return Ok(None);
        }
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        match self.manifest.store(disk, dir) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(log = %dir.display(), %error, "no room to note where the log was cut");
                Ok(Some(on_disk))
            }
            stored => stored.map(|()| None).map_err(OpenError::io("replacing the manifest in", dir)),
        }
    }

    /// Truncates the log at a bad frame, in memory only. Returns whether anything had been written there.
    fn truncate_in_memory(&mut self, cut: TruncationPoint) -> Result<bool, OpenError> {
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        let torn = self.scan.torn_tail(&self.pieces, &cut).map_err(OpenError::io("reading", dir))?;
        if torn.is_none() {
            return Ok(false);
        }
        self.report.torn_tail = torn;
        if cut.is_loss_possible {
            // This is damage, or a write torn while the replica was behind. Other replicas have the records.
            self.report.suspicion.is_unclean = true;
            self.report.suspicion.add_if_possible(disk, dir);
        }
        let at = cut.piece;
        let entries = &mut self.manifest.segments;
        entries.truncate(self.start.segment + at);
        self.pieces.truncate(at + 1);
        let piece = &mut self.pieces[at];
        if piece.position > 0 {
            piece.entry.sealed = Some(piece.sealed_bounds());
            entries.push(piece.entry);
        } else {
            self.pieces.truncate(at);
        }
        Ok(true)
    }

    fn end_checkpoint(&self) -> Checkpoint {
        let point = self.start.point;
        let last = self.pieces.last().filter(|piece| piece.position > 0).or_else(|| {
            // An empty segment at the end: the log ends with the one before.
            self.pieces.iter().rev().nth(1)
        });
        let (segment_serial, position) = last.map_or((point.segment_serial, point.position), |piece| {
            (piece.entry.name.serial, piece.position)
        });
        Checkpoint {
            segment_serial,
            position,
            next_offset: self.scan.expected,
            chain: self.scan.chain.unwrap_or(point.chain),
            last_append_time: self.scan.last_append_time,
            leader_epoch: self.scan.leader_epoch,
            high_watermark: self.scan.floor.min(self.scan.expected),
            is_synced: self.opening.options.is_synced,
            is_behind: false,
        }
    }

    /// Collects the leader epochs: those before the scan, those in it, and a last one without frames.
    fn collect_epochs(&mut self, tail: &Checkpoint) -> Result<EpochCache, OpenError> {
        let loaded = derived::load_epochs(self.opening, &self.manifest, tail, &mut self.report)?;
        let mut cache = loaded.clone();
        cache.recover(self.start.point.next_offset);
        let seen =
            self.scan.epoch_starts.iter().all(|start| cache.assign(start.epoch, start.start_offset).is_ok());
        if !seen {
            self.report.rebuilt.push(crate::epochs::FILE_NAME.to_owned());
            return derived::rebuild_epochs(self.opening, &self.manifest, tail);
        }
        for start in loaded.entries() {
            // Entries that are already present are rejected as older.
            let _ = cache.assign(start.epoch, start.start_offset);
        }
        Ok(cache)
    }

    /// Removes the files that the manifest does not list, and returns their names.
    fn remove_unlisted(&self, manifest: &Manifest) -> Vec<String> {
        self.opening.remove_garbage(|name| {
            (small_file::is_temporary(name) && !synced_end::is_marker(name))
                || SegmentName::parse(name).is_some_and(|(segment, _)| !manifest.lists_segment(segment))
        })
    }

    /// Stores indexes, epochs and a checkpoint to spare the next recovery a scan; `false` on a full disk.
    fn store_derived_files(&self, tail: &Checkpoint, epochs: &EpochCache) -> Result<bool, OpenError> {
        let (disk, dir) = (&*self.opening.disk, self.opening.dir.as_path());
        // Each file takes two syncs, so those that have not changed are kept.
        let are_epochs_current = EpochCache::load(disk, dir).is_ok_and(|stored| stored == *epochs);
        let ends_at_checkpoint =
            self.start.is_stored && self.start.point == *tail && self.report.torn_tail.is_none();
        if ends_at_checkpoint && are_epochs_current && self.report.rebuilt.is_empty() {
            return Ok(true);
        }

        let stored = self
            .pieces
            .iter()
            .filter(|piece| piece.position > 0)
            .try_for_each(|piece| piece.index.store(disk, dir, piece.entry.name, &piece.sealed_bounds()))
            .and_then(|()| if are_epochs_current { Ok(()) } else { epochs.store(disk, dir) });
        match stored.and_then(|()| tail.store(disk, dir)) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(log = %dir.display(), %error, "no space for a checkpoint");
                Ok(false)
            }
            stored => stored.map(|()| true).map_err(OpenError::io("writing the checkpoint of", dir)),
        }
    }

    /// Builds the segments. Stored indexes are dropped here, and loaded when a read needs them.
    fn build_segments(&mut self, is_stored: bool) -> Vec<Arc<Segment>> {
        let mut segments = Vec::with_capacity(self.manifest.segments.len());
        let before = &self.manifest.segments[..self.start.segment.min(self.manifest.segments.len())];
        for entry in before {
            if let Some(sealed) = &entry.sealed {
                segments.push(Arc::new(self.opening.build_segment(entry.name, Extent::of(sealed), None)));
            }
        }
        for piece in self.pieces.drain(..) {
            // A segment that ends in a hole keeps its bounds, or readers would take the hole's offsets for deleted ones.
            let is_cut_short = |listed: &SealedBounds| {
                piece.end < listed.end_offset && listed.end_offset <= self.scan.expected
            };
            let extent =
                Extent::of(&piece.entry.sealed.filter(is_cut_short).unwrap_or(piece.sealed_bounds()));
            let loads_lazily = is_stored && piece.entry.sealed.is_some() && piece.position > 0;
            let index = (!loads_lazily).then_some(piece.index);
            let mut segment = self.opening.build_segment(piece.entry.name, extent, index);
            segment.recovered_index_len = (is_stored && piece.position > 0).then_some(piece.position);
            segments.push(Arc::new(segment));
        }
        segments
    }
}
