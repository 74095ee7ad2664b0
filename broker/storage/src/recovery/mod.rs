//! Opens a log, and finds its end after an unclean stop.
//!
//! A clean marker that matches the manifest gives the log end, and nothing is scanned. Otherwise every frame
//! from the last checkpoint on is checked (`scan.rs`). A bad frame is *corruption* if a later intact frame
//! proves that it was committed, or if the last close noted it as synced (`synced_end.rs`). Recovery then
//! changes nothing, so that the next open finds the same. Otherwise it is a *torn tail*, and the log is
//! truncated there by changing the manifest, not the file.
//!
//! Frames kept above the checkpoint are rewritten and synced before they are trusted: in place if the last
//! process may only have died before a sync, and to new files if a sync failed (`rewrite_tail.rs`). Every
//! step can be interrupted and repeated. The scan also sees the frames in the broker's journal (`journaled.rs`).

mod clean;
mod derived;
mod holes;
mod journaled;
mod restored;
mod rewrite_tail;
pub(crate) mod scan;
mod unclean;
mod unreadable;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{Chain, FrameSeed};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};

use crate::aside::{self, SetAsideFiles};
use crate::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, DiskFile};
use crate::epochs::EpochCache;
use crate::error::OpenError;
use crate::frames::FrameSource;
use crate::index::SegmentIndex;
use crate::journal::Lease;
use crate::key_index;
use crate::log::{ActiveSegment, LogOptions};
use crate::manifest::{self, Manifest, SegmentEntry, SegmentName};
use crate::manifest_copy;
use crate::poison::PoisonReason;
use crate::producers::{self, ProducerSnapshot};
use crate::reader::LogReader;
use crate::segment::{Extent, Segment};
use crate::shared::{Bounds, SharedLog};
use crate::small_file::LoadError;
use crate::suspicion::{self, Suspicion};
use crate::transactions::Transactions;
use crate::unwritten;

/// Parent directories that may be created along with a log: its topic, `topics`, and the data directory.
const NEW_PARENTS_MAX: usize = 3;

use journaled::JournaledFrames;

pub(crate) use derived::{load_active_index, load_index};
pub(crate) use holes::KnownDamage;
pub(crate) use unclean::{remove_garbage, remove_indexes, remove_segment};

/// What opening a log found and did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// Whether the log is new or was closed cleanly, so that nothing was scanned.
    pub was_clean: bool,
    /// Whether the replica must catch up with a leader before it may lead, because it is suspect, or corrupt beyond repair.
    pub is_suspect: bool,
    /// Why the replica may lack committed records, including reasons stored earlier.
    pub suspicion: Suspicion,
    /// Frames checked.
    pub frames_scanned: u64,
    /// Bytes of frames checked.
    pub bytes_scanned: u64,
    /// The tail that was truncated.
    pub torn_tail: Option<TornTail>,
    /// Damage to records that were committed.
    pub corruption: Option<Corruption>,
    /// Names of the derived files that were missing or damaged.
    pub rebuilt: Vec<String>,
    /// Names of the files removed because the manifest does not list them.
    pub removed: Vec<String>,
}

/// A damaged log end that is not proven to have been synced. An interrupted write leaves one, but so does
/// damage to the last synced and acknowledged frames. The frames alone cannot distinguish the two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The log end offset after the truncation.
    pub offset: Offset,
    /// File name of the segment.
    pub segment: String,
    /// The position of the cut in that file (bytes).
    pub position: u64,
    /// The bytes from the cut to the last written byte.
    pub bytes: u64,
    /// The defect of the first truncated frame.
    pub why: String,
    /// Everything below this offset is known to have been synced. Later records may have been acknowledged.
    pub synced_end: Offset,
    /// A sign that this is damage and not an interrupted write.
    pub suspicion: Option<&'static str>,
}

/// Damage to records that were on disk and committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("offsets {offset} to {intact_from} (exclusive) cannot be read; {segment}, byte {position}: {why}")]
pub struct Corruption {
    /// The first offset that is damaged.
    pub offset: Offset,
    /// The first intact offset after the damage, or the known log end if there is none.
    pub intact_from: Offset,
    /// Recovery found no intact record at the end of the log, so the log may have been longer.
    pub reaches_end: bool,
    /// File name of the segment in which the damage starts.
    pub segment: String,
    /// The position of the damage in the segment's file (bytes).
    pub position: u64,
    /// The defect of the first bad frame.
    pub why: String,
}

/// The result of recovery, from which a `Log` is built.
pub(crate) struct RecoveredLog {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) manifest: Manifest,
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) tail: Checkpoint,
    /// The point up to which everything is durable.
    pub(crate) durable: Checkpoint,
    /// Why the log is read-only for now.
    pub(crate) failure: Option<PoisonReason>,
    pub(crate) epochs: EpochCache,
    pub(crate) checkpoint: Offset,
    pub(crate) directory: DirectoryState,
    pub(crate) report: RecoveryReport,
}

/// The files in a log's directory that the manifest does not describe.
pub(crate) struct OtherFiles {
    pub(crate) aside: SetAsideFiles,
    pub(crate) has_key_index_files: bool,
    pub(crate) damage: KnownDamage,
    pub(crate) lease: Option<Lease>,
}

/// The state of a log's directory, as far as the next job has to respect it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    /// The log never had a segment, and only its marker is on disk.
    Unwritten,
    /// The clean marker of the last close still exists. It is removed before anything changes.
    MarkedClean,
    /// The disk was too full to store where recovery cut the log. Every recovery cuts it again until a manifest is stored.
    StaleManifest,
    #[default]
    InUse,
}

impl DirectoryState {
    /// Moves to `InUse` if this is `state`, and returns whether it was.
    pub(crate) fn leave(&mut self, state: DirectoryState) -> bool {
        let was = *self == state;
        if was {
            *self = DirectoryState::InUse;
        }
        was
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    /// Fail, because the log is known to have existed.
    Fail,
}

struct OpenContext<'a> {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    partition: TopicPartition,
    options: &'a LogOptions,
    /// Set if a write or sync failed in this process. No record from this offset on was synced.
    unsynced_from: Option<Offset>,
    /// See [`JournaledFrames::required_end`].
    required_end: Option<Offset>,
    names: Vec<String>,
    lease: Option<Lease>,
}

pub(crate) fn recover(
    disk: Arc<dyn Disk>,
    dir: &Path,
    partition: TopicPartition,
    options: &LogOptions,
    if_missing: IfMissing,
    unsynced_from: Option<Offset>,
) -> Result<(RecoveredLog, OtherFiles), OpenError> {
    let lease = options.journal.as_ref().map(|journal| journal.lease(partition));
    let mut names = match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(OpenError::io("listing", dir))?,
    };
    manifest_copy::restore_manifest(&*disk, dir, &mut names)
        .map_err(OpenError::io("restoring the manifest in", dir))?;
    aside::undo_interrupted_reset(&*disk, dir, &mut names)
        .map_err(OpenError::io("restoring segments in", dir))?;
    let journaled = match &lease {
        Some(lease) => JournaledFrames::load(lease, &disk, dir, &mut names, options.repairs_holes)
            .map_err(OpenError::io("reading the journal for", dir))?,
        None => None,
    };
    let disk = journaled.as_ref().map_or(disk, JournaledFrames::disk);
    let required_end = journaled.as_ref().and_then(|journaled| journaled.required_end);
    let opening = OpenContext {
        disk,
        dir: dir.to_owned(),
        partition,
        options,
        unsynced_from,
        required_end,
        names,
        lease,
    };
    let mut recovered = opening.recover(if_missing)?;
    if recovered.report.was_clean {
        opening
            .check_required_end(recovered.tail.next_offset, &mut recovered.report)
            .map_err(OpenError::io("noting a loss in", dir))?;
    }
    if let (Some(journaled), Some(lease)) = (journaled, &opening.lease) {
        journaled.finish(lease, &recovered).map_err(OpenError::io("writing the journal for", dir))?;
    }
    if let Some(offset) = unsynced_from.filter(|_| recovered.failure.is_some()) {
        // A read-only open has synced nothing, and the next open needs the offset too.
        recovered.shared.publish_unsynced_from(offset);
    }
    opening.load_first_append_times(&recovered);
    if recovered.manifest.is_transactional {
        load_transactions(&mut recovered).map_err(OpenError::io("replaying the transactions in", dir))?;
    }
    let damage = match options.repairs_holes {
        true => holes::prepare_repairs(&opening, &mut recovered),
        false => KnownDamage::default(),
    };
    let report = &mut recovered.report;
    report.suspicion.is_damaged |= report.corruption.is_some() && !options.repairs_holes;
    report.is_suspect = report.suspicion.is_suspect();
    let mut aside = SetAsideFiles::from_file_names(&opening.names);
    if !report.is_suspect {
        // The replica had caught up, and stopped before it deleted them.
        aside.mark_log_complete_at(recovered.tail.next_offset);
    }
    let end = recovered.tail.next_offset;
    if opening.names.iter().any(|name| key_index::is_file_beyond(name, end)) {
        key_index::remove_files_beyond(&*opening.disk, dir, end)
            .map_err(OpenError::io("removing outdated files of the key index in", dir))?;
    }
    let has_key_index_files = opening.names.iter().any(|name| key_index::is_key_index_file(name));
    Ok((recovered, OtherFiles { aside, has_key_index_files, damage, lease: opening.lease }))
}

/// Restores the state of the log's transactions. Damage that hides it makes the log corrupt.
fn load_transactions(recovered: &mut RecoveredLog) -> io::Result<()> {
    let shared = &recovered.shared;
    let reader = LogReader::new(Arc::clone(shared));
    let state = Transactions::load(&reader, &recovered.manifest, shared.high_watermark(), shared.end())?;
    recovered.report.corruption = recovered.report.corruption.take().or(state.damage.clone());
    shared.transactions.replace(Some(state), || shared.high_watermark());
    Ok(())
}

impl OpenContext<'_> {
    fn recover(&self, if_missing: IfMissing) -> Result<RecoveredLog, OpenError> {
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let Some(mut manifest) = self.load_manifest()? else {
            return match if_missing {
                IfMissing::Create => self.create_unwritten_log(),
                IfMissing::Fail => Err(OpenError::Missing { directory: dir.to_owned() }),
            };
        };
        if self.is_never_written(&manifest) {
            // The process that created it may have stopped before the directory was durable. A log known to
            // exist is past that.
            if if_missing == IfMissing::Create {
                sync_directories(disk, dir)?;
            }
            return self.new_log(manifest, self.remove_garbage(unwritten::is_garbage));
        }
        self.finish_first_roll()?;
        restored::find_transactions(self, &mut manifest)?;
        let clean = Checkpoint::read_clean_marker(disk, dir)
            .map_err(OpenError::io("reading", dir.join(checkpoint::CLEAN_MARKER_NAME)))?;
        match clean.filter(|clean| self.clean_marker_matches(&manifest, clean)) {
            Some(clean) if !restored::has_frames_after(self, &manifest, &clean)? => {
                clean::open(self, manifest, clean)
            }
            _ => unclean::open(self, manifest),
        }
    }

    fn load_suspicion(&self) -> Result<Suspicion, OpenError> {
        if !self.has_file(suspicion::FILE_NAME) {
            return Ok(Suspicion::default());
        }
        Suspicion::load(&*self.disk, &self.dir)
            .map_err(OpenError::io("reading", self.dir.join(suspicion::FILE_NAME)))
    }

    /// Removes the producer snapshot if it is newer than the log.
    fn drop_snapshot_beyond(&self, end: Offset) -> Result<(), OpenError> {
        if !self.has_file(producers::FILE_NAME) {
            return Ok(());
        }
        ProducerSnapshot::remove_beyond(&*self.disk, &self.dir, end)
            .map_err(OpenError::io("removing", self.dir.join(producers::FILE_NAME)))
    }

    fn load_manifest(&self) -> Result<Option<Manifest>, OpenError> {
        let path = || self.dir.join(manifest::FILE_NAME);
        let damaged = |what: String| OpenError::ManifestDamaged { manifest: path(), what };
        let loaded = match self.has_file(manifest::FILE_NAME) {
            true => Manifest::load(&*self.disk, &self.dir),
            false => unwritten::implied_manifest(&*self.disk, &self.dir, &self.names)
                .map_err(LoadError::Io)
                .and_then(|manifest| manifest.ok_or(LoadError::Missing)),
        };
        match loaded {
            Ok(manifest) if manifest.partition == self.partition => Ok(Some(manifest)),
            Ok(manifest) => Err(OpenError::WrongPartition {
                directory: self.dir.clone(),
                expected: self.partition.to_string(),
                found: manifest.partition.to_string(),
            }),
            Err(LoadError::Missing) => match self.names.iter().find(|name| unwritten::implies_manifest(name))
            {
                Some(name) => Err(OpenError::ManifestMissing { manifest: path(), segment: name.clone() }),
                None => Ok(None),
            },
            Err(LoadError::Io(source)) => Err(OpenError::io("reading", path())(source)),
            Err(error @ (LoadError::Damaged(_) | LoadError::Version { .. })) => {
                Err(damaged(error.to_string()))
            }
        }
    }

    /// Durably creates the directory and the `unwritten` marker. From then on, their absence means data loss.
    fn create_unwritten_log(&self) -> Result<RecoveredLog, OpenError> {
        let marker = || self.dir.join(unwritten::file_name(self.partition));
        if let Some(lease) = &self.lease {
            // The new log's segments get the names of an earlier log of this partition.
            lease.void().map_err(OpenError::io("writing the journal for", &self.dir))?;
        }
        self.disk.create_dir_all(&self.dir).map_err(OpenError::io("creating", &self.dir))?;
        unwritten::create(&*self.disk, &self.dir, self.partition)
            .map_err(OpenError::io("creating", marker()))?;
        sync_directories(&*self.disk, &self.dir)?;
        self.new_log(Manifest::new(self.partition, Offset::ZERO), Vec::new())
    }

    /// Whether the log has only its marker, or only an empty manifest as older releases wrote it.
    fn is_never_written(&self, manifest: &Manifest) -> bool {
        let is_empty = *manifest == Manifest::new(self.partition, Offset::ZERO);
        is_empty && (!self.has_file(manifest::FILE_NAME) || self.names == [manifest::FILE_NAME])
    }

    /// Completes an interrupted first roll: makes the manifest durable, then removes the marker.
    fn finish_first_roll(&self) -> Result<(), OpenError> {
        let marker = unwritten::file_name(self.partition);
        if !self.has_file(&marker) {
            return Ok(());
        }
        sync_directories(&*self.disk, &self.dir)?;
        unwritten::remove(&*self.disk, &self.dir, self.partition)
            .map_err(OpenError::io("removing", self.dir.join(marker)))
    }

    /// Removes files that are garbage; returns their names.
    fn remove_garbage(&self, is_garbage: impl Fn(&str) -> bool) -> Vec<String> {
        let garbage = self.names.iter().filter(|name| is_garbage(name));
        garbage.filter(|name| unclean::remove_garbage(&*self.disk, &self.dir, name)).cloned().collect()
    }

    fn new_log(&self, manifest: Manifest, removed: Vec<String>) -> Result<RecoveredLog, OpenError> {
        let suspicion = self.load_suspicion()?;
        let tail = Checkpoint {
            segment_serial: 0,
            position: 0,
            next_offset: Offset::ZERO,
            chain: Chain::START,
            last_append_time: Timestamp(i64::MIN),
            leader_epoch: LeaderEpoch(0),
            high_watermark: Offset::ZERO,
            is_synced: self.options.is_synced,
            is_behind: false,
        };
        Ok(RecoveredLog {
            shared: self.build_shared_log(Vec::new(), Offset::ZERO, &tail),
            manifest,
            active: None,
            tail,
            durable: tail,
            failure: None,
            epochs: EpochCache::new(),
            checkpoint: Offset::ZERO,
            directory: DirectoryState::Unwritten,
            report: RecoveryReport { was_clean: true, removed, suspicion, ..RecoveryReport::default() },
        })
    }

    /// Whether the clean marker was written for the log that the manifest lists.
    fn clean_marker_matches(&self, manifest: &Manifest, clean: &Checkpoint) -> bool {
        let ends_there = match manifest.segments.last() {
            None => clean.next_offset == manifest.log_start,
            Some(last) => match last.sealed {
                Some(sealed) => clean.next_offset == sealed.end_offset,
                None => {
                    clean.segment_serial == last.name.serial || clean.next_offset == last.name.base_offset
                }
            },
        };
        // A missing file is a hole if the marker or the manifest says which frames it had.
        let is_hole = |entry: &SegmentEntry| {
            self.options.repairs_holes
                && entry.sealed.map_or(clean.segment_serial == entry.name.serial, |sealed| sealed.len > 0)
        };
        // A backup can have the marker of a close, and the manifest of a later trim.
        ends_there
            && clean.next_offset >= manifest.log_start
            && manifest.segments.iter().all(|it| is_hole(it) || self.has_file(&segment_file_name(it.name)))
    }

    /// Loads the times for the oldest and the active segment (for retention), and for the first dirty one (for compaction).
    fn load_first_append_times(&self, recovered: &RecoveredLog) {
        let compacted = recovered.manifest.segments.iter().take_while(|entry| entry.is_compacted).count();
        let segments = recovered.shared.segments();
        let dirty = segments.iter().skip(compacted).find(|segment| !segment.is_empty());
        let active = recovered.active.as_ref().map(|active| &active.segment);
        for segment in [segments.first(), dirty, active].into_iter().flatten() {
            segment.load_first_append_time(&*self.disk, &self.dir);
        }
    }

    fn has_file(&self, name: &str) -> bool {
        self.names.binary_search_by(|other| other.as_str().cmp(name)).is_ok()
    }

    fn build_segment(&self, name: SegmentName, extent: Extent, index: Option<SegmentIndex>) -> Segment {
        let LogOptions { segment_bytes, index_interval_bytes, .. } = *self.options;
        let size_limit = segment_bytes.max(extent.position);
        Segment::for_existing_file(name, size_limit, index_interval_bytes, extent, index)
    }

    fn build_shared_log(
        &self,
        segments: Vec<Arc<Segment>>,
        log_start: Offset,
        tail: &Checkpoint,
    ) -> Arc<SharedLog> {
        let end = tail.next_offset;
        let high_watermark = tail.high_watermark.clamp(log_start.min(end), end);
        let bounds = Bounds { log_start, high_watermark, end };
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        let descriptors = self.options.open_segments.clone();
        Arc::new(SharedLog::new(disk, dir, FrameSeed::new(self.partition), segments, bounds, descriptors))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct FileBytes(pub(crate) Arc<dyn DiskFile>);

impl FrameSource for FileBytes {
    type Error = io::Error;

    fn bytes(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.0.read_exact_at(range.start, &mut bytes)?;
        Ok(bytes.into())
    }
}

/// Syncs the log's directory, and the parents that may have been created with it.
fn sync_directories(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    disk.sync_dir(dir).map_err(OpenError::io("syncing", dir))?;
    let parents = dir.ancestors().skip(1).take(NEW_PARENTS_MAX);
    for parent in parents.filter(|parent| !parent.as_os_str().is_empty()) {
        match disk.sync_dir(parent) {
            // This user cannot have created a directory that it may not read.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(OpenError::io("syncing", parent))?,
        }
    }
    Ok(())
}

fn segment_file_name(name: SegmentName) -> String {
    name.file(manifest::SegmentFile::Log)
}
