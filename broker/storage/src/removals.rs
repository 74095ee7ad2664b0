//! The file `removals`: the offset below which a compacted log may lack tombstones and markers. See `FORMAT.md`.
//!
//! It is not part of the manifest, so that earlier releases still open the log. They compact without updating it, and a backup may have
//! an older one than its segments. Compaction, a reset and a salvage each replace the first segment, whose serial therefore shows whether
//! the file is outdated.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::ids::Offset;

use crate::disk::Disk;
use crate::manifest::Manifest;
use crate::small_file::{self, Format, LoadError};

pub const FILE_NAME: &str = "removals";

const BODY_LEN: usize = 12;
const FORMAT: Format = Format { magic: *b"QREM", version: 1, body_len_max: BODY_LEN };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Removals {
    /// No tombstone or marker at or above this offset was removed, by this log or by a leader that it copied.
    pub(crate) end: Offset,
    /// The manifest's next serial when the file was written.
    pub(crate) next_serial: u32,
}

impl Removals {
    /// Whether the log's first segment existed when the file was written.
    pub(crate) fn describes(&self, manifest: &Manifest) -> bool {
        manifest.segments.first().is_none_or(|first| first.name.serial < self.next_serial)
    }

    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let body = [&self.end.0.to_le_bytes()[..], &self.next_serial.to_le_bytes()].concat();
        small_file::replace(disk, dir, FILE_NAME, FORMAT, &body)
    }

    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Removals, LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        if body.len() != BODY_LEN {
            return Err(LoadError::Damaged("wrong length"));
        }
        let mut body = &body[..];
        let (end, next_serial) = (Offset(body.get_u64_le()), body.get_u32_le());
        if end > Offset::MAX {
            return Err(LoadError::Damaged("an impossible offset"));
        }
        Ok(Removals { end, next_serial })
    }
}
