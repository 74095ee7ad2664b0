//! Inspects a log that no broker has open, read-only and without recovery.
//!
//! [`inspect`] reads the small files, and [`verify`] reads every frame. [`verify_each_frame`], [`each_batch`] and
//! [`each_frame`] also pass the batches to a callback.

mod batches;
mod transaction_index;
mod transactions;
mod verify;

use std::io;
use std::path::{Path, PathBuf};

use quire_protocol::frame::Chain;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};

use crate::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, OpenMode};
use crate::epochs::{self, EpochCache, EpochStart};
use crate::index::SegmentIndex;
use crate::manifest::{self, Manifest, SealedBounds, SegmentEntry, SegmentFile, SegmentName};
use crate::small_file::LoadError;
pub use crate::timestamps::highest_deleted_timestamp;
use crate::transactions::{SNAPSHOT_FILE_NAME, TransactionSnapshot};
use crate::unwritten;

pub use batches::{each_batch, each_frame};
pub use transactions::{TransactionOutcomes, TransactionSummary};
pub use verify::{Finding, FindingKind, SegmentCheck, VerifyReport, verify, verify_each_frame};

/// A log could not be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// There is no log in this directory.
    #[error("{} holds no log: it has no manifest and no segments", .0.display())]
    NoLog(PathBuf),
    /// An I/O error.
    #[error("reading {}: {source}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Whether a small file can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileState {
    /// The file is intact.
    Intact,
    /// The file does not exist, or is an outdated index.
    Missing,
    /// The file exists but is unusable.
    Damaged(String),
}

impl FileState {
    /// Whether the file is usable.
    pub fn is_intact(&self) -> bool {
        *self == FileState::Intact
    }
}

/// The contents of a log's small files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogReport {
    /// The log's directory.
    pub directory: PathBuf,
    /// The state of the manifest. Unless it is intact, `segments` is empty.
    pub manifest: FileState,
    /// The log was created and never had a segment: it has no manifest yet, and needs none.
    pub is_unwritten: bool,
    /// The partition that the log belongs to.
    pub partition: Option<TopicPartition>,
    /// The first offset that may be read.
    pub log_start: Offset,
    /// The point of the clean marker; `None` if the log was not closed cleanly, or has changed since.
    pub closed_at: Option<SyncedPoint>,
    /// The file that holds the recovery point.
    pub checkpoint: FileState,
    /// The recovery point: everything below was synced.
    pub recovery_point: Option<SyncedPoint>,
    /// The file of leader epochs.
    pub epochs_file: FileState,
    /// The start of each leader epoch, oldest first.
    pub epochs: Vec<EpochStart>,
    /// The snapshot of transactions with its lists of aborted ones; `None` if the log has had no transaction. They are rebuilt when
    /// they are needed.
    pub transaction_files: Option<FileState>,
    /// The log's segments in offset order; all but the last are sealed.
    pub segments: Vec<SegmentReport>,
    /// Files of segments that the manifest does not list: the next recovery removes them.
    pub unlisted: Vec<String>,
}

/// A point of a log up to which everything was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncedPoint {
    /// The offset after the last record before the point.
    pub next_offset: Offset,
    /// The serial of the segment that the recovery point lies in.
    pub segment_serial: u32,
    /// The recovery point's position in its segment (bytes).
    pub position: u64,
    /// The hash of the log's whole history up to the recovery point.
    pub chain: Chain,
    /// The high watermark when the point was written.
    pub high_watermark: Offset,
    /// The latest leader epoch when the recovery point was written.
    pub leader_epoch: LeaderEpoch,
    /// Whether the replica was catching up. After a crash, any damage beyond the point then looks like an interrupted write.
    pub is_behind: bool,
}

/// One segment, as described by the manifest and its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// Name of the file with the segment's frames.
    pub file_name: String,
    /// The offset of the segment's first record.
    pub base_offset: Offset,
    /// The offset after its last record; `None` for the active segment of a log that was not closed cleanly.
    pub end_offset: Option<Offset>,
    /// The size of the segment's frames; `None` for the active segment after an unclean close.
    pub log_bytes: Option<u64>,
    /// Length of the file, space allocated ahead included (bytes); `None` if it is missing.
    pub file_bytes: Option<u64>,
    /// Whether the segment is sealed.
    pub is_sealed: bool,
    /// The append time of its last frame; `None` as above, or if it has no frame.
    pub last_append_time: Option<Timestamp>,
    /// The largest record timestamp, once the segment is sealed.
    pub max_timestamp: Option<Timestamp>,
    /// Its index files. Missing or damaged ones are rebuilt when they are needed.
    pub indexes: FileState,
}

/// Reads the small files of the log in `dir`.
///
/// # Errors
/// If there is no log, or on an I/O error. Damage is part of the report.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<LogReport, InspectError> {
    let names = disk.list(dir).map_err(io_error(dir))?;
    let (mut loaded, state) = file_state(dir, manifest::FILE_NAME, Manifest::load(disk, dir))?;
    let mut is_unwritten = false;
    if state == FileState::Missing {
        loaded = unwritten::implied_manifest(disk, dir, &names).map_err(io_error(dir))?;
        is_unwritten = loaded.is_some();
        if !is_unwritten && !names.iter().any(|name| SegmentName::parse(name).is_some()) {
            return Err(InspectError::NoLog(dir.to_owned()));
        }
    }
    let clean = Checkpoint::read_clean_marker(disk, dir)
        .map_err(io_error(&dir.join(checkpoint::CLEAN_MARKER_NAME)))?;
    let (point, checkpoint) = file_state(dir, checkpoint::FILE_NAME, Checkpoint::load(disk, dir))?;
    let (cache, epochs_file) = file_state(dir, epochs::FILE_NAME, EpochCache::load(disk, dir))?;
    let transaction_files = match loaded.as_ref().is_some_and(|manifest| manifest.is_transactional) {
        true => Some(file_state(dir, SNAPSHOT_FILE_NAME, TransactionSnapshot::load_whole(disk, dir))?.1),
        false => None,
    };
    let listed = loaded.as_ref().map_or([].as_slice(), |manifest| &manifest.segments);
    let segments = listed
        .iter()
        .map(|entry| segment_report(disk, dir, entry, clean, point))
        .collect::<Result<_, _>>()?;
    let is_unlisted = |name: &String| {
        SegmentName::parse(name).is_some_and(|(name, _)| !listed.iter().any(|entry| entry.name == name))
    };
    Ok(LogReport {
        directory: dir.to_owned(),
        manifest: state,
        is_unwritten,
        partition: loaded.as_ref().map(|manifest| manifest.partition),
        log_start: loaded.as_ref().map_or(Offset::ZERO, |manifest| manifest.log_start),
        closed_at: clean.as_ref().map(SyncedPoint::of),
        checkpoint,
        recovery_point: point.as_ref().map(SyncedPoint::of),
        epochs_file,
        epochs: cache.map_or(Vec::new(), |cache| cache.entries().to_vec()),
        transaction_files,
        segments,
        unlisted: names.iter().filter(|name| is_unlisted(name)).cloned().collect(),
    })
}

impl SyncedPoint {
    fn of(checkpoint: &Checkpoint) -> SyncedPoint {
        SyncedPoint {
            next_offset: checkpoint.next_offset,
            segment_serial: checkpoint.segment_serial,
            position: checkpoint.position,
            chain: checkpoint.chain,
            high_watermark: checkpoint.high_watermark,
            leader_epoch: checkpoint.leader_epoch,
            is_behind: checkpoint.is_behind,
        }
    }
}

fn segment_report(
    disk: &dyn Disk,
    dir: &Path,
    entry: &SegmentEntry,
    clean: Option<Checkpoint>,
    point: Option<Checkpoint>,
) -> Result<SegmentReport, InspectError> {
    let file_name = entry.name.file(SegmentFile::Log);
    let path = dir.join(&file_name);
    let file_bytes = match disk.open(&path, OpenMode::Read).and_then(|file| file.len()) {
        Ok(len) => Some(len),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(io_error(&path)(error)),
    };
    let is_here = |point: &Checkpoint| point.segment_serial == entry.name.serial;
    // The active segment's indexes reach up to the last checkpoint in it.
    let point = clean.or(point).filter(is_here);
    let covered = entry.sealed.or(point.map(|point| SealedBounds {
        end_offset: point.next_offset,
        len: point.position,
        last_append_time: point.last_append_time,
        max_timestamp: Timestamp(i64::MAX),
    }));
    let indexes = match covered {
        Some(covered) => {
            let loaded = SegmentIndex::load(disk, dir, entry.name, &covered);
            file_state(dir, &entry.name.file(SegmentFile::OffsetIndex), loaded)?.1
        }
        None => FileState::Missing,
    };
    // The last segment of a log that was closed cleanly. If it has no frame yet, the point lies in the one before.
    let closed = entry.sealed.or(clean.map(|clean| SealedBounds {
        end_offset: clean.next_offset,
        len: if is_here(&clean) { clean.position } else { 0 },
        last_append_time: clean.last_append_time,
        max_timestamp: Timestamp(i64::MAX),
    }));
    let written = closed.filter(|closed| closed.end_offset > entry.name.base_offset);
    Ok(SegmentReport {
        file_name,
        base_offset: entry.name.base_offset,
        end_offset: closed.map(|closed| closed.end_offset),
        log_bytes: closed.map(|closed| closed.len),
        file_bytes,
        is_sealed: entry.sealed.is_some(),
        last_append_time: written.map(|closed| closed.last_append_time),
        max_timestamp: entry.sealed.map(|sealed| sealed.max_timestamp),
        indexes,
    })
}

/// Splits a load result into the value and the file's state.
fn file_state<T>(
    dir: &Path,
    name: &str,
    loaded: Result<T, LoadError>,
) -> Result<(Option<T>, FileState), InspectError> {
    match loaded {
        Ok(value) => Ok((Some(value), FileState::Intact)),
        Err(LoadError::Missing) => Ok((None, FileState::Missing)),
        Err(LoadError::Io(error)) => Err(io_error(&dir.join(name))(error)),
        Err(error) => Ok((None, FileState::Damaged(error.to_string()))),
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> InspectError + use<> {
    let path = path.to_owned();
    move |source| InspectError::Io { path, source }
}
