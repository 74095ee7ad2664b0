//! The note of a close that synced everything and could not write its checkpoint.
//!
//! Without it the next recovery treats damage in the last frames as an interrupted write, and cuts acknowledged records unnoticed.
//! The offset is in the name of an empty file, because a full disk still takes that. The file goes once a recovery or a close has
//! written a checkpoint. Its name is a temporary one, so that earlier versions remove it too. Drawn in `FORMAT.md`.

use std::io;
use std::path::Path;

use quire_protocol::ids::Offset;

use crate::disk::{Disk, OpenMode};
use crate::small_file;

const PREFIX: &str = "synced-";

/// Notes that a successful sync covered everything before `end`, if the disk takes that.
pub(crate) fn note(disk: &dyn Disk, dir: &Path, end: Offset) {
    #[cfg(feature = "mutants")]
    if crate::mutant::forgets_synced_end() {
        return;
    }
    let name = small_file::temporary(&format!("{PREFIX}{end}"));
    let created = match disk.open(&dir.join(name), OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    };
    if let Err(error) = created.and_then(|()| disk.sync_dir(dir)) {
        tracing::warn!(log = %dir.display(), %error, "cannot note how far the log is synced");
    }
}

/// The highest offset that the files of these names note.
pub(crate) fn noted(names: &[String]) -> Option<Offset> {
    names.iter().filter_map(|name| parse(name)).max()
}

/// Removes every note, durably. A note is true until the log is cut.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = disk.list(dir)?;
    let mut notes = names.iter().filter(|name| is_note(name));
    notes.try_for_each(|name| small_file::remove(disk, dir, name).map(drop))
}

pub(crate) fn is_note(name: &str) -> bool {
    parse(name).is_some()
}

fn parse(name: &str) -> Option<Offset> {
    let (end, _) = name.strip_prefix(PREFIX).filter(|_| small_file::is_temporary(name))?.split_once('.')?;
    end.parse().ok().map(Offset)
}
