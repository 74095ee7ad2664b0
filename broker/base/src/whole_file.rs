//! Reads a file that a user named, up to a limit, so that a wrong path cannot exhaust memory.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quire_protocol::limits;
use quire_protocol::text::{self, TextError};

/// Reads a whole file of at most `bytes_max`, a multiple of 1 MiB.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`], or the system's.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?, bytes_max)
}

/// As [`read`], for a file that is open, such as standard input.
///
/// # Errors
/// As [`read`].
pub fn read_from(file: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let what = format!("it is larger than {} MiB: check that it is the right file", bytes_max >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// As [`read`], for text.
///
/// # Errors
/// Also [`io::ErrorKind::InvalidData`] if it is not text.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    text::decode(&read(path, bytes_max)?).map_err(invalid_text)
}

/// Reads a password, token or key of one line. No error quotes the file.
///
/// # Errors
/// As [`read_text`], also if the file is empty or has several lines.
pub fn read_secret(path: &Path) -> io::Result<String> {
    text::decode_secret(&read(path, limits::CONFIG_FILE_BYTES_MAX)?).map_err(invalid_text)
}

fn invalid_text(error: TextError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it {error}"))
}
