//! The producer snapshot next to a log: the owner's opaque bytes, and the offset up to which they cover it.
//!
//! The snapshot is never ahead of the log: it is written only once all that it covers is durable, and removed
//! before a cut below its offset. So replaying later frames brings it up to date. See `FORMAT.md`.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quire_protocol::ids::Offset;
use quire_protocol::limits;

use crate::disk::Disk;
use crate::small_file::{self, Format, LoadError, SmallFile};

pub(crate) const FILE_NAME: &str = "producers";

const HEAD_LEN: usize = 8;
const FORMAT: Format =
    Format { magic: *b"QPRO", version: 1, body_len_max: HEAD_LEN + limits::PRODUCER_SNAPSHOT_BYTES_MAX };

/// A partition's producer state at one offset of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerSnapshot {
    /// The offset after the last record that the snapshot includes.
    pub covers: Offset,
    /// The encoded state.
    pub bytes: Bytes,
}

impl ProducerSnapshot {
    /// Returns the file to store. The snapshot must cover only durable records.
    pub(crate) fn to_file(&self) -> SmallFile {
        let mut body = Vec::with_capacity(HEAD_LEN + self.bytes.len());
        body.extend_from_slice(&self.covers.0.to_le_bytes());
        body.extend_from_slice(&self.bytes);
        SmallFile::new(FILE_NAME, FORMAT, &body)
    }

    /// Loads the file. A damaged one counts as missing, because it can be rebuilt.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Option<ProducerSnapshot>> {
        let body = match small_file::load(disk, dir, FILE_NAME, FORMAT) {
            Ok(body) => Bytes::from(body),
            Err(LoadError::Io(error)) => return Err(error),
            Err(LoadError::Missing) => return Ok(None),
            Err(error @ (LoadError::Damaged(_) | LoadError::Version { .. })) => {
                tracing::warn!(log = %dir.display(), %error, "rebuilding the stored state of the producers");
                return Ok(None);
            }
        };
        Ok(snapshot_offset(&body).map(|covers| ProducerSnapshot { covers, bytes: body.slice(HEAD_LEN..) }))
    }

    /// Durably removes the file if it is damaged or covers offsets beyond `end`.
    pub(crate) fn remove_beyond(disk: &dyn Disk, dir: &Path, end: Offset) -> io::Result<()> {
        match small_file::load(disk, dir, FILE_NAME, FORMAT) {
            Ok(body) if snapshot_offset(&body).is_some_and(|covers| covers <= end) => Ok(()),
            Err(LoadError::Missing) => Ok(()),
            Err(LoadError::Io(error)) => Err(error),
            _ => small_file::remove(disk, dir, FILE_NAME).map(drop),
        }
    }
}

fn snapshot_offset(body: &[u8]) -> Option<Offset> {
    let head = body.first_chunk::<HEAD_LEN>()?;
    Some(Offset(u64::from_le_bytes(*head))).filter(|covers| *covers <= Offset::MAX)
}
