//! Files that only their owner may read.

use std::io::Write;
use std::path::Path;

use quire_command::failure::Failure;
use quire_command::private;

/// Creates a file that only its owner can read.
///
/// # Errors
/// If the file exists, or cannot be written.
pub fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let written = private::create_file(path)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|error| Failure::file(path, &error))
}
