//! The file `holes`, by which a restart remembers known damage. It only names the segments to check again. See `FORMAT.md`.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, BufMut};
use quire_protocol::ids::Offset;
use quire_protocol::limits;

use crate::disk::Disk;
use crate::small_file::{self, Format};

pub(crate) const FILE_NAME: &str = "holes";

const ENTRY_LEN: usize = 16;
pub(crate) const FORMAT: Format =
    Format { magic: *b"QHOL", version: 1, body_len_max: ENTRY_LEN * limits::SEGMENTS_MAX };

/// Durably replaces the file, or removes it if there are no holes. Readers and the scrubber find those that do not fit.
pub(crate) fn store(disk: &dyn Disk, dir: &Path, holes: &[Range<Offset>]) -> io::Result<()> {
    if holes.is_empty() {
        return small_file::remove(disk, dir, FILE_NAME).map(drop);
    }
    let mut body = Vec::new();
    for hole in holes.iter().take(limits::SEGMENTS_MAX) {
        body.put_u64_le(hole.start.0);
        body.put_u64_le(hole.end.0);
    }
    small_file::replace(disk, dir, FILE_NAME, FORMAT, &body)
}

/// Loads the holes. An unusable file has none, and the damage is then found again by reading.
pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Vec<Range<Offset>> {
    let body = small_file::load(disk, dir, FILE_NAME, FORMAT).unwrap_or_default();
    body.as_chunks::<ENTRY_LEN>()
        .0
        .iter()
        .map(|entry| &entry[..])
        .map(|mut entry| Offset(entry.get_u64_le())..Offset(entry.get_u64_le()))
        .collect()
}
