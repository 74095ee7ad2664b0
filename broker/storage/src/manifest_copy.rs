//! A second copy of the manifest, so that damage to one small file does not cost the whole log.
//!
//! The segments cannot replace a manifest: they do not show the log start, nor where a truncation has cut them. The copy is removed before
//! each change of the manifest and written again after it, so it is either absent or current.

use std::io;
use std::path::Path;

use crate::disk::Disk;
use crate::manifest::{self, Manifest, SegmentFile, SegmentName};
use crate::small_file::{self, LoadError, ReplaceError, SmallFile};

pub(crate) const FILE_NAME: &str = "manifest.copy";

/// Returns the copy of a log's first manifest.
pub(crate) fn to_file(manifest: &Manifest) -> SmallFile {
    SmallFile::new(FILE_NAME, manifest::FORMAT, &manifest.encode())
}

/// Replaces the manifest with this body, and its copy if the log has one.
pub(crate) fn replace_both(disk: &dyn Disk, dir: &Path, body: &[u8]) -> Result<(), ReplaceError> {
    let had_copy = match disk.remove(&dir.join(FILE_NAME)) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(ReplaceError { error, is_unchanged: true }),
    };
    small_file::try_replace(disk, dir, manifest::FILE_NAME, manifest::FORMAT, body)?;
    if had_copy {
        write(disk, dir, body);
    }
    Ok(())
}

/// Writes the copy, unless it equals the manifest on disk. A log of an older release can have an outdated copy.
pub(crate) fn refresh(disk: &dyn Disk, dir: &Path) {
    let load = |name| small_file::load(disk, dir, name, manifest::FORMAT).ok();
    if let Some(body) = load(manifest::FILE_NAME).filter(|body| load(FILE_NAME).as_ref() != Some(body)) {
        // The old copy is removed first, so that a failed write cannot leave an outdated manifest to restore.
        let _ = disk.remove(&dir.join(FILE_NAME));
        write(disk, dir, &body);
    }
}

/// Restores a missing or damaged manifest from the copy. `names` are the directory's sorted entries, and are brought up to date.
pub(crate) fn restore_manifest(disk: &dyn Disk, dir: &Path, names: &mut Vec<String>) -> io::Result<()> {
    let load = |name| small_file::load(disk, dir, name, manifest::FORMAT);
    if !names.iter().any(|name| name == FILE_NAME) {
        return Ok(());
    }
    let Err(error @ (LoadError::Missing | LoadError::Damaged(_))) = load(manifest::FILE_NAME) else {
        return Ok(());
    };
    let is_usable = |body: &Vec<u8>| Manifest::decode(body).is_ok_and(|copy| !is_outdated(&copy, names));
    let Some(body) = load(FILE_NAME).ok().filter(is_usable) else { return Ok(()) };
    tracing::warn!(log = %dir.display(), %error, "restoring the manifest from its copy");
    small_file::replace(disk, dir, manifest::FILE_NAME, manifest::FORMAT, &body)?;
    *names = disk.list(dir)?;
    Ok(())
}

/// Whether the log went on in a segment that the copy does not list, as it does under an older release. The unlisted output of an
/// interrupted compaction lies before the last segment, whose file then exists.
fn is_outdated(copy: &Manifest, names: &[String]) -> bool {
    let last = copy
        .segments
        .last()
        .map(|last| last.name)
        .filter(|last| names.contains(&last.file(SegmentFile::Log)));
    names.iter().filter_map(|name| SegmentName::parse(name)).any(|(segment, _)| {
        segment.serial >= copy.next_serial && last.is_none_or(|last| segment.base_offset >= last.base_offset)
    })
}

/// A log works without the copy, and its next open or roll tries again.
fn write(disk: &dyn Disk, dir: &Path, body: &[u8]) {
    if let Err(error) = small_file::replace(disk, dir, FILE_NAME, manifest::FORMAT, body) {
        tracing::debug!(log = %dir.display(), %error, "cannot write the copy of the manifest");
    }
}
