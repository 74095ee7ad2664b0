//! A directory of certificate and key files, which are read singly and replaced together.
//!
//! Each file is replaced atomically, even across a power loss. Keys become durable before certificates,
//! because a certificate is useless without its key.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use super::certificates::CertificatesError;

const FOLDER_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    Key,
    Certificate,
}

/// The directory, and the pending replacements.
pub(super) struct Folder<'a> {
    path: &'a Path,
    replaced: Vec<PendingFile>,
}

struct PendingFile {
    name: String,
    text: String,
    kind: FileKind,
}

impl<'a> Folder<'a> {
    /// Creates the directory if needed.
    pub(super) fn open(path: &'a Path) -> Result<Folder<'a>, CertificatesError> {
        let folder = Folder { path, replaced: Vec::new() };
        DirBuilder::new()
            .recursive(true)
            .mode(FOLDER_MODE)
            .create(path)
            .map_err(|error| folder.io_error(error))?;
        Ok(folder)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Reads a file of the directory as text; `None` if the file does not exist.
    pub(super) fn read(&self, name: &str) -> Result<Option<String>, CertificatesError> {
        match fs::read_to_string(self.path(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(CertificatesError::File { path: self.path(name), source }),
        }
    }

    /// Queues a replacement for [`Folder::store`].
    pub(super) fn replace(&mut self, name: impl Into<String>, text: impl Into<String>, kind: FileKind) {
        self.replaced.push(PendingFile { name: name.into(), text: text.into(), kind });
    }

    /// Writes the pending replacements, in parallel, because the disk syncs many files as fast as one.
    pub(super) fn store(self) -> Result<(), CertificatesError> {
        if self.replaced.is_empty() {
            return Ok(());
        }
        let written: Vec<io::Result<()>> = thread::scope(|scope| {
            let folder = &self;
            let write = |file| scope.spawn(move || folder.write_temporary(file));
            let writers: Vec<_> = self.replaced.iter().map(write).collect();
            writers.into_iter().map(|writer| writer.join().expect("writing a file does not panic")).collect()
        });
        for (file, written) in self.replaced.iter().zip(written) {
            written.map_err(|source| CertificatesError::File { path: self.path(&file.name), source })?;
        }
        for kind in [FileKind::Key, FileKind::Certificate] {
            self.rename_pending(kind)?;
        }
        // The directory itself may be new.
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(Path::new("."))).map_err(|error| self.io_error(error))
    }

    /// Durably removes a file, if it exists.
    pub(super) fn remove(&self, name: &str) -> Result<(), CertificatesError> {
        match fs::remove_file(self.path(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(CertificatesError::File { path: self.path(name), source: error })
            }
            _ => sync_dir(self.path).map_err(|error| self.io_error(error)),
        }
    }

    fn rename_pending(&self, kind: FileKind) -> Result<(), CertificatesError> {
        for PendingFile { name, .. } in self.replaced.iter().filter(|file| file.kind == kind) {
            let renamed = fs::rename(self.path(&temporary_name(name)), self.path(name));
            renamed.map_err(|source| CertificatesError::File { path: self.path(name), source })?;
        }
        sync_dir(self.path).map_err(|error| self.io_error(error))
    }

    fn write_temporary(&self, file: &PendingFile) -> io::Result<()> {
        let path = self.path(&temporary_name(&file.name));
        // A file left over from a crash may have other permissions.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut new = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path)?;
        new.write_all(file.text.as_bytes())?;
        new.sync_all()
    }

    fn io_error(&self, source: io::Error) -> CertificatesError {
        CertificatesError::File { path: self.path.to_owned(), source }
    }
}

fn temporary_name(name: &str) -> String {
    format!("{name}.new")
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
