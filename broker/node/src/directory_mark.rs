//! Detects that the data directory is a copy.
//!
//! An empty file has its own creation time in its name, and a program that copies files keeps only the name. A snapshot of the whole
//! volume keeps both, and is not detected.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quire_storage::disk::{Disk, OpenMode};

const PREFIX: &str = "created-";
const UNFINISHED: &str = "created-new";

/// The mark of a locked data directory.
#[derive(Debug)]
pub struct DirectoryMark {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    is_copy: AtomicBool,
}

impl DirectoryMark {
    /// Checks the mark, or creates the first one. It never fails, because a broker must start on a full disk too. Blocking.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> DirectoryMark {
        let mut mark = DirectoryMark { disk, dir: dir.to_owned(), is_copy: AtomicBool::new(false) };
        match mark.check() {
            Ok(is_copy) => mark.is_copy = is_copy.into(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            Err(error) => tracing::warn!(%error, "copies of the data directory cannot be detected"),
        }
        mark
    }

    pub fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    /// Makes a copy count as the original. Blocking.
    pub fn make_original(&self) {
        if self.is_copy.swap(false, Ordering::AcqRel)
            && let Err(error) = self.replace()
        {
            tracing::warn!(%error, "the data directory may count as a copy again after a restart");
        }
    }

    /// Returns whether the directory is a copy.
    fn check(&self) -> io::Result<bool> {
        // A file system without creation times gets no mark.
        self.disk.created_at(&self.dir)?;
        let mut names = self.disk.list(&self.dir)?;
        names.retain(|name| name.starts_with(PREFIX) && name != UNFINISHED);
        if names.is_empty() {
            self.replace()?;
        }

        for name in names {
            if self.name_for(&self.dir.join(&name))? != name {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn replace(&self) -> io::Result<()> {
        for name in self.disk.list(&self.dir)?.iter().filter(|name| name.starts_with(PREFIX)) {
            self.disk.remove(&self.dir.join(name))?;
        }
        let unfinished = self.dir.join(UNFINISHED);
        self.disk.open(&unfinished, OpenMode::CreateNew)?;
        self.disk.rename(&unfinished, &self.dir.join(self.name_for(&unfinished)?))?;
        self.disk.sync_dir(&self.dir)
    }

    fn name_for(&self, file: &Path) -> io::Result<String> {
        Ok(format!("{PREFIX}{}", self.disk.created_at(file)?))
    }
}
