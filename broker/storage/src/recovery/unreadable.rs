//! Ends recovery's scan before pages whose write-back failed.
//!
//! Once such a page is evicted, reading it returns old contents on some kernels. On others ext4 returns EIO until the next mount. A bad
//! sector or an offline device returns the same error, so it counts as a lost write only after the last synced record.

use std::io;
use std::ops::Range;

use rustix::io::Errno;

use super::scan::{READ_CHUNK_BYTES, ScannedSegment};
use crate::disk::{DiskFile, OpenMode};

/// Lowers each segment's limit to its first unreadable byte, and returns whether there was one.
pub(super) fn exclude_from_scan(pieces: &mut [ScannedSegment<'_>]) -> io::Result<bool> {
    let mut is_found = false;
    for piece in pieces.iter_mut().filter(|piece| !piece.is_missing) {
        let file = piece.disk.open(&piece.path, OpenMode::Read)?;
        if let Some(position) = first_unreadable(&*file, piece.start..piece.limit)? {
            tracing::warn!(segment = %piece.path.display(), position, "the disk cannot read a segment after a failed sync");
            (piece.limit, is_found) = (position, true);
        }
    }
    Ok(is_found)
}

fn first_unreadable(file: &dyn DiskFile, mut range: Range<u64>) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; READ_CHUNK_BYTES as usize];
    while !range.is_empty() {
        let len = (buffer.len() as u64).min(range.end - range.start) as usize;
        match file.read_exact_at(range.start, &mut buffer[..len]) {
            Ok(()) => range.start += len as u64,
            Err(error) if Errno::from_io_error(&error) != Some(Errno::IO) => return Err(error),
            Err(_) if len == 1 => return Ok(Some(range.start)),
            Err(_) => {
                // Bisects, because each failed read of a bad disk can take seconds.
                range.end = range.start + len as u64;
                buffer.truncate(len / 2);
            }
        }
    }
    Ok(None)
}
