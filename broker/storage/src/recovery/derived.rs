//! Files derived from the frames: loaded if they are there and intact, rebuilt from the frames if not.

use std::io::{self, ErrorKind::NotFound, ErrorKind::UnexpectedEof};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::ids::{Offset, Timestamp};

use super::{FileBytes, OpenContext, RecoveryReport, segment_file_name};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, OpenMode};
use crate::epochs::{self, EpochCache};
use crate::error::OpenError;
use crate::frames::{self, FrameCursor, WalkError};
use crate::index::SegmentIndex;
use crate::manifest::{Manifest, SealedBounds, SegmentName};
use crate::segment::Segment;
use crate::shared::SharedLog;
use crate::small_file::LoadError;

const READ_CHUNK_BYTES: u64 = 256 * 1024;

pub(crate) fn load_index(shared: &SharedLog, segment: &Arc<Segment>) -> io::Result<()> {
    let (disk, dir) = (&*shared.disk, shared.dir.as_path());
    match SegmentIndex::load(disk, dir, segment.name(), &segment.sealed_bounds()) {
        Ok(index) => segment.set_index_if_absent(index, true),
        Err(LoadError::Io(error)) => return Err(error),
        Err(error) => {
            let (log, file) = (dir.display(), segment.file_name());
            match error {
                LoadError::Missing => tracing::info!(%log, segment = file, "rebuilding an index"),
                _ => tracing::warn!(%log, segment = file, %error, "rebuilding an index"),
            }
            let mut index = SegmentIndex::new(segment.base_offset());
            let bytes = FileBytes(shared.open_file(segment)?);
            let interval = segment.index_interval();
            // A short file is indexed as far as it goes. A read beyond that reports the damage.
            let end = segment.position().min(bytes.0.len()?);
            index_frames(&mut index, &bytes, shared.seed, 0..end, interval)?;
            segment.set_index_if_absent(index, false);
        }
    }
    Ok(())
}

/// Loads the active segment's index for further appends, which also yields the segment's largest timestamp.
pub(crate) fn load_active_index(shared: &SharedLog, segment: &Arc<Segment>) -> io::Result<()> {
    if segment.max_timestamp() != Segment::TIMESTAMP_UNKNOWN {
        return Ok(());
    }
    let covered = IndexedRange {
        name: segment.name(),
        end: segment.end(),
        len: segment.position(),
        interval: segment.index_interval(),
    };
    let bytes = FileBytes(shared.open_file(segment)?);
    let (index, _) = load_or_rebuild_index(&*shared.disk, &shared.dir, shared.seed, &bytes, covered)?;
    segment.set_active_index(index);
    Ok(())
}

#[derive(Debug, Clone, Copy)]
pub(super) struct IndexedRange {
    pub(super) name: SegmentName,
    pub(super) end: Offset,
    pub(super) len: u64,
    /// The bytes between index entries.
    pub(super) interval: u64,
}

/// Returns the index of the start of a segment, ready for more frames, and whether its files were valid.
pub(super) fn load_or_rebuild_index(
    disk: &dyn Disk,
    dir: &Path,
    seed: FrameSeed,
    bytes: &FileBytes,
    covered: IndexedRange,
) -> io::Result<(SegmentIndex, bool)> {
    let sealed = SealedBounds {
        end_offset: covered.end,
        len: covered.len,
        last_append_time: Timestamp(i64::MIN),
        max_timestamp: Timestamp(i64::MIN),
    };
    let (mut index, is_good) = match SegmentIndex::load(disk, dir, covered.name, &sealed) {
        Ok(index) => (index, true),
        Err(LoadError::Io(error)) => return Err(error),
        Err(_) => (SegmentIndex::new(covered.name.base_offset), covered.len == 0),
    };
    let from = index.resume_appending();
    index_frames(&mut index, bytes, seed, from..covered.len, covered.interval)?;
    Ok((index, is_good))
}

fn index_frames(
    index: &mut SegmentIndex,
    bytes: &FileBytes,
    seed: FrameSeed,
    range: Range<u64>,
    interval: u64,
) -> io::Result<()> {
    let mut expected = range.start;
    each_intact_frame(bytes, seed, range.clone(), |header, batch, position| {
        if position != expected {
            index.add_damage();
        }
        index.add_frame(header, batch, position, interval);
        expected = position + header.frame_len() as u64;
    })?;
    if expected < range.end {
        index.add_damage();
    }
    Ok(())
}

/// Calls `each` for every intact frame in a range. Damaged frames are skipped and left to readers.
pub(super) fn each_intact_frame(
    bytes: &FileBytes,
    seed: FrameSeed,
    range: Range<u64>,
    mut each: impl FnMut(&FrameHeader, &[u8], u64),
) -> io::Result<()> {
    let mut walk = FrameCursor::new(bytes, range.clone(), READ_CHUNK_BYTES);
    loop {
        match walk.next_frame(seed) {
            Ok(Some((position, header, frame))) => each(&header, &frame[frame::HEADER_LEN..], position),
            Ok(None) => return Ok(()),
            Err(WalkError::Read(error)) => return Err(error),
            Err(WalkError::Frame { position, .. }) => {
                let behind = frames::skip_bad_frame(bytes, seed, position..range.end, |_| true)?;
                match frames::find_intact_frame(bytes, seed, behind..range.end)? {
                    Some((intact, _)) => walk.seek(intact),
                    None => return Ok(()),
                }
            }
        }
    }
}

pub(super) fn load_epochs(
    opening: &OpenContext<'_>,
    manifest: &Manifest,
    until: &Checkpoint,
    report: &mut RecoveryReport,
) -> Result<EpochCache, OpenError> {
    match EpochCache::load(&*opening.disk, &opening.dir) {
        Ok(mut cache) => {
            cache.recover(until.next_offset);
            Ok(cache)
        }
        Err(LoadError::Io(error)) => {
            Err(OpenError::io("reading", opening.dir.join(epochs::FILE_NAME))(error))
        }
        Err(_) => {
            report.rebuilt.push(epochs::FILE_NAME.to_owned());
            rebuild_epochs(opening, manifest, until)
        }
    }
}

/// Rebuilds the leader epochs up to the checkpoint from the frames.
pub(super) fn rebuild_epochs(
    opening: &OpenContext<'_>,
    manifest: &Manifest,
    until: &Checkpoint,
) -> Result<EpochCache, OpenError> {
    let seed = FrameSeed::new(opening.partition);
    let mut cache = EpochCache::new();
    for entry in &manifest.segments {
        if entry.name.base_offset >= until.next_offset {
            break;
        }
        let path = opening.dir.join(segment_file_name(entry.name));
        let end = match entry.sealed {
            _ if entry.name.serial == until.segment_serial => until.position,
            Some(sealed) => sealed.len,
            None => break,
        };
        let noted = opening.disk.open(&path, OpenMode::Read).and_then(|file| {
            each_intact_frame(&FileBytes(file), seed, 0..end, |header, _, _| {
                // An epoch out of order is damage that the CRC missed. The scan or a reader reports it.
                let _ = cache.assign(header.leader_epoch, header.base_offset);
            })
        });
        match noted {
            // Recovery is about to report a missing or short file.
            Err(error) if [NotFound, UnexpectedEof].contains(&error.kind()) => {}
            noted => noted.map_err(OpenError::io("reading", path))?,
        }
    }
    Ok(cache)
}
