//! Reads the batches of a log that no broker has open.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::ids::TopicPartition;

use super::{InspectError, io_error, verify_each_frame};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, OpenMode};
use crate::frames::{FrameCursor, WalkError};
use crate::manifest::{Manifest, SegmentFile};
use crate::recovery::FileBytes;
use crate::small_file::LoadError;
use crate::unwritten;

const READ_CHUNK_BYTES: u64 = 256 * 1024;

/// Passes every batch of the log in `dir` to `each`, in order, up to the first damaged or out-of-sequence
/// frame. Returns whether that covered everything known to be synced; `false` if the log is unusable.
///
/// # Errors
/// On an I/O error.
pub fn each_batch(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    mut each: impl FnMut(Bytes),
) -> Result<bool, InspectError> {
    each_frame(disk, dir, partition, |_, batch| each(batch))
}

/// Like [`each_batch`], with each batch's frame header.
///
/// # Errors
/// On an I/O error.
pub fn each_frame(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    mut each: impl FnMut(&FrameHeader, Bytes),
) -> Result<bool, InspectError> {
    let manifest = match Manifest::load(disk, dir) {
        Ok(manifest) => Some(manifest),
        Err(LoadError::Missing) => match disk.list(dir) {
            Ok(names) => unwritten::implied_manifest(disk, dir, &names).map_err(io_error(dir))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_error(dir)(error)),
        },
        Err(_) => None,
    };
    let Some(manifest) = manifest.filter(|found| found.partition == partition) else {
        return Ok(false);
    };
    let clean = Checkpoint::read_clean_marker(disk, dir).map_err(io_error(dir))?;
    let point = clean.or_else(|| Checkpoint::load(disk, dir).ok());
    let synced_end = point.map_or(manifest.log_start, |point| point.next_offset);
    let mut expected = manifest.segments.first().map_or(manifest.log_start, |first| first.name.base_offset);
    let mut is_cut_short = false;
    for entry in &manifest.segments {
        let path = dir.join(entry.name.file(SegmentFile::Log));
        let file = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            file => file.map_err(io_error(&path))?,
        };
        let len = file.len().map_err(io_error(&path))?;
        let bytes = FileBytes(file);
        let end = entry.sealed.map_or(len, |sealed| sealed.len.min(len));
        let mut walk = FrameCursor::new(&bytes, 0..end, READ_CHUNK_BYTES);
        loop {
            match walk.next_frame(FrameSeed::new(partition)) {
                Ok(Some((_, header, frame))) if header.follows(expected) => {
                    expected = header.next_offset();
                    each(&header, frame.slice(frame::HEADER_LEN..));
                }
                Ok(None) => break,
                Ok(Some(_)) | Err(WalkError::Frame { .. }) => {
                    is_cut_short = true;
                    break;
                }
                Err(WalkError::Read(error)) => return Err(io_error(&path)(error)),
            }
        }
        if entry.sealed.is_some_and(|sealed| sealed.end_offset != expected) {
            break;
        }
    }
    // Only the frames after a bad one distinguish a torn tail from corruption.
    let verify = || verify_each_frame(disk, dir, Some(partition), &mut |_, _| Ok(()));
    Ok(expected >= synced_end && (!is_cut_short || verify()?.is_intact()))
}
