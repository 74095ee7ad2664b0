//! Reads a local schema and the files that it refers to. No other module reads files.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::SchemaError;
use crate::limits::{REFERENCES_MAX, SCHEMA_BYTES_MAX};

/// The folders to search, and the count of what was read.
pub(crate) struct Files {
    /// The schema's absolute path.
    pub root: PathBuf,
    folders: Vec<PathBuf>,
    bytes_read: Cell<usize>,
    files_read: Cell<usize>,
}

impl Files {
    pub fn new(path: &Path, import_dirs: &[PathBuf]) -> Result<Self, SchemaError> {
        // A pipe has no canonical path.
        let root = fs::canonicalize(path).or_else(|_| std::path::absolute(path)).map_err(SchemaError::new)?;
        let folders = import_dirs.iter().cloned().chain(root.parent().map(Path::to_owned)).collect();
        Ok(Self { root, folders, bytes_read: Cell::new(0), files_read: Cell::new(0) })
    }

    pub fn read(&self, path: &Path) -> Result<Vec<u8>, SchemaError> {
        if path.is_dir() {
            return Err(SchemaError::new("this is a folder, not a schema file"));
        }
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(SchemaError::new)?;
        file.take(SCHEMA_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(SchemaError::new)?;
        self.bytes_read.update(|total| total + bytes.len());
        self.files_read.update(|total| total + 1);
        check_size(self.bytes_read.get(), self.files_read.get() - 1)?;
        Ok(bytes)
    }

    pub fn read_text(&self, path: &Path) -> Result<String, SchemaError> {
        self.read(path).and_then(|bytes| text(&bytes)).map_err(|error| error.within(path.display()))
    }

    /// A name with folders is also looked up above the schema, because imports start at the top of a source tree.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        let above = self.root.ancestors().skip(2).filter(|_| name.contains('/'));
        self.folders
            .iter()
            .map(PathBuf::as_path)
            .chain(above)
            .map(|folder| folder.join(name))
            .find(|path| path.is_file())
    }

    /// The other files with this extension in the searched folders.
    pub fn neighbours(&self, extension: &str) -> Vec<PathBuf> {
        let entries = self.folders.iter().flat_map(fs::read_dir).flatten().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.retain(|path| {
            path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
                && *path != self.root
                && path.is_file()
        });
        paths.sort();
        paths
    }
}

pub(crate) fn check_size(bytes: usize, references: usize) -> Result<(), SchemaError> {
    if bytes > SCHEMA_BYTES_MAX {
        return Err(SchemaError(format!(
            "the schema and its references have more than {} MiB",
            SCHEMA_BYTES_MAX >> 20
        )));
    }
    if references > REFERENCES_MAX {
        return Err(SchemaError(format!("the schema has more than {REFERENCES_MAX} references")));
    }
    Ok(())
}

/// Decodes UTF-8, or the encoding that a byte-order mark names. Protobuf's comments end only at `\n`, so every line gets that end.
pub(crate) fn text(bytes: &[u8]) -> Result<String, SchemaError> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors || text.contains('\0') {
        return Err(SchemaError::new(
            "the file is not text in UTF-8, or in UTF-16 with a byte-order mark: save it as UTF-8",
        ));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
