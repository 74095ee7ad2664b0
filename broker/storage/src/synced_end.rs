//! Records the synced end offset when a checkpoint cannot be written, or would cost too much.
//!
//! Without this note, the next recovery treats damage in the last frames as a torn write, and silently
//! truncates acknowledged records. The offset is in the name of an empty file, which even a full disk
//! accepts. The file is removed once a recovery or a close has written a checkpoint. See `FORMAT.md`.

use std::io;
use std::path::Path;

use quire_protocol::ids::Offset;

use crate::disk::{Disk, OpenMode};
use crate::small_file;

const MARKER_PREFIX: &str = "synced-";

/// Records that everything before `end` is synced. A failure is only logged.
pub(crate) fn write_marker(disk: &dyn Disk, dir: &Path, end: Offset) {
    #[cfg(feature = "mutants")]
    if crate::mutant::forgets_synced_end() {
        return;
    }
    let name = small_file::temporary_name(&format!("{MARKER_PREFIX}{end}"));
    let created = match disk.open(&dir.join(name), OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    };
    if let Err(error) = created.and_then(|()| disk.sync_dir(dir)) {
        tracing::warn!(log = %dir.display(), %error, "cannot note how far the log is synced");
    }
}

/// Like [`write_marker`], for a log that records one end after another.
pub(crate) fn advance_marker(disk: &dyn Disk, dir: &Path, end: Offset) {
    // The highest note stays, because the new one is not durable yet. A leftover note is harmless.
    let names = disk.list(dir).unwrap_or_default();
    let highest = highest_marked(&names);
    for name in names.iter().filter(|name| is_marker(name) && parse(name) < highest) {
        let _ = disk.remove(&dir.join(name));
    }
    write_marker(disk, dir, end);
}

/// Returns the highest synced end among these file names.
pub(crate) fn highest_marked(names: &[String]) -> Option<Offset> {
    names.iter().filter_map(|name| parse(name)).max()
}

/// Removes every note, durably. A note is true until the log is cut.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = disk.list(dir)?;
    let mut notes = names.iter().filter(|name| is_marker(name));
    notes.try_for_each(|name| small_file::remove(disk, dir, name).map(drop))
}

pub(crate) fn is_marker(name: &str) -> bool {
    parse(name).is_some()
}

fn parse(name: &str) -> Option<Offset> {
    let (end, _) =
        name.strip_prefix(MARKER_PREFIX).filter(|_| small_file::is_temporary(name))?.split_once('.')?;
    end.parse().ok().map(Offset)
}
