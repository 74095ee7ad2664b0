//! Finds files that are older than the active segment. A backup of a running broker copies each file at another moment.
//!
//! Only the last segment of a manifest can have grown since the manifest was copied. So only that segment can have transactional frames
//! that the manifest's version denies, or frames after the end that a clean marker states.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use quire_protocol::batch;
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use rustix::io::Errno;

use super::{FileBytes, OpenContext, derived, segment_file_name};
use crate::checkpoint::Checkpoint;
use crate::disk::OpenMode;
use crate::error::OpenError;
use crate::frames::FrameSource;
use crate::manifest::{Manifest, SegmentName};
use crate::transactions::{self, FIRST_FRAME_POSITION_LIMIT, SNAPSHOT_FILE_NAME, TransactionSnapshot};

/// Raises the version of a manifest whose active segment has transactional frames. The first of them is at the start of the segment.
/// Earlier releases wrote it anywhere, so the segment is also searched if a snapshot of transactions exists, even an empty one.
/// The manual's restore creates that file, because a search after every crash would read all active segments.
pub(super) fn find_transactions(opening: &OpenContext<'_>, manifest: &mut Manifest) -> Result<(), OpenError> {
    let Some(name) = active_segment(manifest).filter(|_| !manifest.is_transactional) else { return Ok(()) };
    let has_snapshot = opening.has_file(SNAPSHOT_FILE_NAME);
    let search = |file: FileBytes| {
        let mut is_found = false;
        if has_snapshot || starts_with_transactions(&file)? {
            derived::each_intact_frame(
                &file,
                FrameSeed::new(opening.partition),
                0..file.0.len()?,
                |_, batch, _| {
                    is_found |= batch::is_transactional(batch);
                },
            )?;
        }
        Ok(is_found)
    };
    if inspect_segment(opening, name, search)? {
        return mark_transactional(opening, manifest);
    }
    if has_snapshot {
        transactions::remove_files(&*opening.disk, &opening.dir);
    }
    Ok(())
}

/// Records that the active segment has transactional frames, unless the manifest says so already.
pub(super) fn mark_transactional(
    opening: &OpenContext<'_>,
    manifest: &mut Manifest,
) -> Result<(), OpenError> {
    if std::mem::replace(&mut manifest.is_transactional, true) {
        return Ok(());
    }
    let (disk, dir) = (&*opening.disk, opening.dir.as_path());
    tracing::warn!(log = %dir.display(), "the manifest is older than the log's first transaction: replacing it");
    let snapshot = TransactionSnapshot::empty(manifest.log_start);
    match snapshot.store(disk, dir).and_then(|()| manifest.store(disk, dir)) {
        // The next open finds the frames again.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        stored => stored.map_err(OpenError::io("replacing the manifest in", dir)),
    }
}

/// Whether the log was appended to after the clean marker was written.
pub(super) fn has_frames_after(
    opening: &OpenContext<'_>,
    manifest: &Manifest,
    clean: &Checkpoint,
) -> Result<bool, OpenError> {
    let Some(name) = active_segment(manifest) else { return Ok(false) };
    let position = if name.serial == clean.segment_serial { clean.position } else { 0 };
    inspect_segment(opening, name, |file| {
        let bytes = read_existing(&file, position..position + frame::HEADER_LEN as u64)?;
        Ok(FrameHeader::parse(&bytes).is_ok_and(|header| header.follows(clean.next_offset)))
    })
}

fn active_segment(manifest: &Manifest) -> Option<SegmentName> {
    manifest.segments.last().filter(|last| last.sealed.is_none()).map(|last| last.name)
}

/// A missing file gives `false`, and recovery reports it.
fn inspect_segment(
    opening: &OpenContext<'_>,
    name: SegmentName,
    inspect: impl FnOnce(FileBytes) -> io::Result<bool>,
) -> Result<bool, OpenError> {
    let path = opening.dir.join(segment_file_name(name));
    match opening.disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        opened => opened.map(FileBytes).and_then(inspect).map_err(OpenError::io("reading", path)),
    }
}

/// Whether one of the frames that start before the limit looks transactional. No checksum is verified.
fn starts_with_transactions(file: &FileBytes) -> io::Result<bool> {
    let head =
        read_existing(file, 0..FIRST_FRAME_POSITION_LIMIT + (frame::HEADER_LEN + batch::HEADER_LEN) as u64)?;
    let mut rest = &head[..];
    while let Ok(header) = FrameHeader::parse(rest) {
        if batch::is_transactional(&rest[frame::HEADER_LEN..]) {
            return Ok(true);
        }
        rest = rest.get(header.frame_len()..).unwrap_or_default();
    }
    Ok(false)
}

/// Reads the part of `range` that the file has. A bad block gives no bytes: it does not fail the open, and readers report it.
fn read_existing(file: &FileBytes, range: Range<u64>) -> io::Result<Bytes> {
    let len = file.0.len()?;
    match file.bytes(range.start.min(len)..range.end.min(len)) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(Bytes::new()),
        read => read,
    }
}
