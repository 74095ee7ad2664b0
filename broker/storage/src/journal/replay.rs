//! Loads a log's frames from the ring, and decides which of them continue its segments.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::Offset;
use rustix::io::Errno;

use super::entry::{Entry, FramePlace};
use super::ring::{EntryLocation, Ring};
use super::scan::read_or_zeros;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::manifest::SegmentFile;

/// The frames that the ring holds for the segments of one log.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// For each segment's file, in the order of their positions.
    pub(super) patches: BTreeMap<PathBuf, Vec<Patch>>,
    /// The offset after the last frame in the ring, whether it is used or not.
    pub(crate) end: Offset,
    /// Whether frames are left out because they are damaged, or because the segment lacks the frames before them.
    pub(crate) is_incomplete: bool,
    /// Whether entries are damaged or overlap, so that `end` does not show where the log ended.
    pub(crate) has_bad_entries: bool,
}

/// Adjacent frames of one segment.
#[derive(Debug)]
pub(super) struct Patch {
    pub(super) position: u64,
    pub(super) bytes: Vec<u8>,
}

impl Patch {
    pub(super) fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

impl Replay {
    pub(super) fn load(
        disk: &dyn Disk,
        dir: &Path,
        ring: &Ring,
        entries: &[EntryLocation],
    ) -> io::Result<Replay> {
        let mut replay = Replay::default();
        for location in entries {
            let bytes = read_or_zeros(ring, location.position, location.len as usize)?.0;
            match Entry::decode(ring.name.seed(location.position), &bytes) {
                Some(entry) => replay.add(disk, dir, &entry)?,
                None => (replay.is_incomplete, replay.has_bad_entries) = (true, true),
            }
        }
        Ok(replay)
    }

    fn add(&mut self, disk: &dyn Disk, dir: &Path, entry: &Entry<'_>) -> io::Result<()> {
        let mut frames = entry.frames;
        while let Ok(header) = FrameHeader::parse(frames) {
            self.end = self.end.max(header.next_offset());
            frames = frames.get(header.frame_len()..).unwrap_or_default();
        }
        let position = entry.place.position;
        let path = dir.join(entry.place.segment.file(SegmentFile::Log));
        let last = self.patches.get_mut(&path).and_then(|patches| patches.last_mut());
        let patched_to = last.as_ref().map_or(0, |last| last.end());
        if let Some(last) = last.filter(|_| patched_to == position) {
            last.bytes.extend_from_slice(entry.frames);
            return Ok(());
        }
        let file = match disk.open(&path, OpenMode::Read) {
            // Retention, compaction, a truncation or a reset has removed the segment, and its name is never used again.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let is_in_place = has_previous_frame(&*file, entry.place)? || holds(&*file, position, entry.frames);
        if is_in_place && patched_to <= position {
            self.patches.entry(path).or_default().push(Patch { position, bytes: entry.frames.to_vec() });
        } else {
            self.is_incomplete = true;
            self.has_bad_entries |= patched_to > position;
        }
        Ok(())
    }

    /// Whether any of the log's segments still exists.
    pub(crate) fn has_frames(&self) -> bool {
        !self.patches.is_empty()
    }

    /// Writes the frames that the segments lack, and syncs them.
    pub(super) fn write_back(&self, disk: &dyn Disk) -> io::Result<()> {
        for (path, patches) in &self.patches {
            let file = match disk.open(path, OpenMode::ReadWrite) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            // Readers may have mapped the frames that are there, so those are not written again.
            for patch in patches.iter().filter(|patch| !holds(&*file, patch.position, &patch.bytes)) {
                file.write_at(patch.position, &[IoSlice::new(&patch.bytes)])?;
            }
            file.sync_data()?;
        }
        Ok(())
    }
}

/// Whether the segment has the frame that precedes an entry. A backup of a running broker can hold an older copy of the segment, and
/// frames behind a gap would look like corruption.
fn has_previous_frame(file: &dyn DiskFile, place: FramePlace) -> io::Result<bool> {
    let Some(previous) = place.previous else { return Ok(true) };
    let mut header = [0; frame::HEADER_LEN];
    match file.read_exact_at(place.position - u64::from(previous.len), &mut header) {
        // The CRC is the header's last field. Damage to the others is for recovery to find.
        Ok(()) => Ok(header.ends_with(&previous.crc.to_le_bytes())),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(true),
        Err(error) => Err(error),
    }
}

fn holds(file: &dyn DiskFile, position: u64, bytes: &[u8]) -> bool {
    let mut found = vec![0; bytes.len()];
    file.read_exact_at(position, &mut found).is_ok() && found == bytes
}
