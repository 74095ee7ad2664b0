//! The file `removals`: the offset below which a compacted log may lack tombstones and markers. See `FORMAT.md`.
//!
//! The file can be older than the segments, in a backup or in a log that an earlier release has compacted.
//! Compaction, a reset and a salvage each replace the first segment, whose serial therefore shows whether the file is outdated.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::ids::Offset;

use crate::disk::Disk;
use crate::manifest::Manifest;
use crate::small_file::{self, Format, LoadError, SmallFile};

pub const FILE_NAME: &str = "removals";

const BODY_LEN: usize = 12;
/// The length with a `compacted_to` that is not zero.
const LONG_BODY_LEN: usize = 20;
const FORMAT: Format = Format { magic: *b"QREM", version: 1, body_len_max: LONG_BODY_LEN };

/// How far compaction has changed a log, here or on the replicas that supplied its frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionBounds {
    /// The log may lack tombstones and markers below this offset. No log that is compacted up to it needs them.
    pub removed_to: Offset,
    /// No record below this offset is aborted, or replaced by another below it.
    pub compacted_to: Offset,
}

impl CompactionBounds {
    /// Changes nothing when it is combined with other bounds.
    pub(crate) const NEUTRAL: CompactionBounds =
        CompactionBounds { removed_to: Offset::ZERO, compacted_to: Offset::MAX };

    /// The bounds of a log that has frames of both.
    pub(crate) fn combine(self, other: CompactionBounds) -> CompactionBounds {
        CompactionBounds {
            removed_to: self.removed_to.max(other.removed_to),
            compacted_to: self.compacted_to.min(other.compacted_to),
        }
    }

    /// The bounds of the frames from `start` on.
    pub(crate) fn of_part_from(self, start: Offset) -> CompactionBounds {
        let removed_to = if self.removed_to > start { self.removed_to } else { Offset::ZERO };
        CompactionBounds { removed_to, compacted_to: self.compacted_to.max(start) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Removals {
    /// No tombstone or marker at or above this offset was removed, by this log or by a leader that it copied.
    pub(crate) end: Offset,
    /// The manifest's next serial when the file was written.
    pub(crate) next_serial: u32,
    /// How far the log is compacted, if its manifest shows less because other replicas did that work. Otherwise zero.
    pub(crate) compacted_to: Offset,
}

impl Removals {
    /// Whether the log's first segment existed when the file was written.
    pub(crate) fn describes(&self, manifest: &Manifest) -> bool {
        manifest.segments.first().is_none_or(|first| first.name.serial < self.next_serial)
    }

    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.to_file().store(disk, dir)
    }

    pub(crate) fn to_file(self) -> SmallFile {
        let mut body = [&self.end.0.to_le_bytes()[..], &self.next_serial.to_le_bytes()].concat();
        if self.compacted_to > Offset::ZERO {
            body.extend(self.compacted_to.0.to_le_bytes());
        }
        SmallFile::new(FILE_NAME, FORMAT, &body)
    }

    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Removals, LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        if ![BODY_LEN, LONG_BODY_LEN].contains(&body.len()) {
            return Err(LoadError::Damaged("wrong length"));
        }
        let mut body = &body[..];
        let (end, next_serial) = (Offset(body.get_u64_le()), body.get_u32_le());
        let compacted_to = Offset(body.try_get_u64_le().unwrap_or(0));
        if end.max(compacted_to) > Offset::MAX {
            return Err(LoadError::Damaged("an impossible offset"));
        }
        Ok(Removals { end, next_serial, compacted_to })
    }
}
