//! Copies data directories.

use std::path::Path;
use std::{fs, io};

/// Copies like `cp -r`, skipping files that disappear meanwhile.
pub fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        let copied = match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &to),
            false => fs::copy(entry.path(), &to).map(drop),
        };
        match copied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    Ok(())
}
