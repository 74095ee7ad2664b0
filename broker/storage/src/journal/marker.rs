//! The marker: an empty file whose name says which ring the directory has, and how far that ring is synced. See `FORMAT.md`.
//!
//! Without it, a ring that is missing, emptied or outdated looks like one that holds no more records. A name needs no free block. A
//! backup also lists the name before it reads the ring, so its marker is never ahead of its ring.

use std::io;
use std::path::Path;

use quire_protocol::sync::lock;

use super::ring::RingName;
use super::{Journal, Status};
use crate::disk::{Disk, OpenMode};

/// It differs from the ring's prefix, so that `rm journal*` leaves the marker.
const FILE_PREFIX: &str = "synced-";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Marker {
    pub(super) ring: RingName,
    /// All commits before this position were synced.
    pub(super) head: u64,
}

impl Journal {
    /// Whether the ring has commits that [`Journal::advance_marker`] has not recorded.
    pub fn is_marker_behind(&self) -> bool {
        let state = self.state();
        state.status == Status::Open && state.marked_head < state.head
    }

    /// Records how far the ring is synced, so that a start does not mistake damage up to there for a torn write. Also gives up a ring
    /// whose file was deleted. Blocks on the disk, but commits do not wait for it.
    pub fn advance_marker(&self) {
        if let Err(error) = self.store_marker() {
            // The earlier marker is still true.
            tracing::debug!(%error, "cannot record how far the journal is synced");
        }
        if let Err(error) = self.remove_failed_ring() {
            tracing::debug!(%error, "cannot remove a failed journal");
        }
    }

    /// Removes a failed ring once no log needs it. On an idle or full broker no commit replaces it, and after a crash its marker would
    /// report a loss.
    fn remove_failed_ring(&self) -> io::Result<()> {
        let is_removable = || {
            let state = self.state();
            matches!(state.status, Status::Failed | Status::Retrying) && state.index.tail().is_none()
        };
        if !is_removable() {
            return Ok(());
        }

        let writer = lock(&self.0.writer);
        if is_removable() { self.remove_ring(&writer) } else { Ok(()) }
    }

    pub(super) fn store_marker(&self) -> io::Result<()> {
        let _marking = lock(&self.0.marking);
        let is_behind = self.is_marker_behind();
        let state = self.state();
        let Some(ring) = &state.ring else { return Ok(()) };
        let marker = Marker { ring: ring.name, head: state.head };
        drop(state);

        let disk = &*self.0.options.disk;
        let dir = &self.0.options.data_dir;
        let names = disk.list(dir)?;
        if !names.contains(&marker.ring.file_name()) {
            let error = io::Error::other("its file was deleted");
            self.fail(&error);
            return Err(error);
        }
        if !is_behind {
            return Ok(());
        }

        let path = dir.join(marker.file_name());
        match names.iter().find_map(|name| Marker::parse(name)) {
            Some(earlier) if earlier == marker => {}
            Some(earlier) => disk.rename(&dir.join(earlier.file_name()), &path)?,
            None => drop(disk.open(&path, OpenMode::CreateNew)?),
        }
        disk.sync_dir(dir)?;
        self.state().marked_head = marker.head;
        Ok(())
    }
}

impl Marker {
    fn parse(name: &str) -> Option<Marker> {
        let (ring, head) = name.strip_prefix(FILE_PREFIX)?.rsplit_once('-')?;
        let marker = Marker { ring: RingName::parse(ring)?, head: head.parse().ok()? };
        (marker.file_name() == name).then_some(marker)
    }

    fn file_name(self) -> String {
        format!("{FILE_PREFIX}{}-{}", self.ring.file_name(), self.head)
    }
}

/// Returns the markers of a data directory. Copies on top of each other leave several.
pub(super) fn find_all(disk: &dyn Disk, data_dir: &Path) -> io::Result<Vec<Marker>> {
    Ok(disk.list(data_dir)?.iter().filter_map(|name| Marker::parse(name)).collect())
}

/// Durably removes the markers of a data directory.
pub(super) fn remove_all(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    for marker in find_all(disk, data_dir)? {
        disk.remove(&data_dir.join(marker.file_name()))?;
    }
    disk.sync_dir(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_file_name_is_a_marker() {
        let marker = Marker { ring: RingName { id: 0x514a_3267_89ab_cdef, capacity: 131_072 }, head: 8192 };
        assert_eq!(Marker::parse("synced-journal-514a326789abcdef-131072-8192"), Some(marker));
        for name in [
            "synced-7.tmp",
            "synced-journal-514a326789abcdef-131072",
            "synced-journal-514a326789abcdef-131072-08192",
        ] {
            assert_eq!(Marker::parse(name), None, "{name}");
        }
    }
}
