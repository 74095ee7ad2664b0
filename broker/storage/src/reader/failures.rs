//! Remembers the last read that has failed with an I/O error, and repeats it to find out whether the log is still unreadable.

use quire_protocol::ids::Offset;
use quire_protocol::sync::lock;

use super::{LogReader, Residency};
use crate::error::ReadError;
use crate::shared::FailedRead;

impl LogReader {
    /// Whether a read has failed with an I/O error, and [`LogReader::repeat_failed_read`] has not succeeded since.
    pub fn has_failed_read(&self) -> bool {
        lock(&self.shared.failed_read).is_some()
    }

    /// Repeats the last read that has failed with an I/O error. Returns its offset and its error if it fails again. Blocks on the disk.
    pub fn repeat_failed_read(&self) -> Option<(Offset, ReadError)> {
        let FailedRead { from, max_bytes } = lock(&self.shared.failed_read).take()?;
        match self.read(from, max_bytes, self.end_offset(), Residency::Any) {
            Err(error @ ReadError::Io { .. }) => Some((from, error)),
            _ => None,
        }
    }

    pub(super) fn note_failure(&self, from: Offset, max_bytes: usize, error: &ReadError) {
        if matches!(error, ReadError::Io { .. }) {
            *lock(&self.shared.failed_read) = Some(FailedRead { from, max_bytes });
        }
    }
}
