//! Reads a file that a user named, up to a limit, so that a wrong path cannot exhaust memory.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a whole file of at most `bytes_max`, a multiple of 1 MiB. A larger regular file is rejected unread,
/// a pipe or device once it exceeds the limit.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`], or the system's.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::new();
    if file.metadata()?.len() > bytes_max
        || file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max
    {
        let what = format!("it is larger than {} MiB: check that it is the right file", bytes_max >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// As [`read`], for text.
///
/// # Errors
/// Also [`io::ErrorKind::InvalidData`] if it is not UTF-8.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    String::from_utf8(read(path, bytes_max)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not in UTF-8: save it again as UTF-8"))
}
