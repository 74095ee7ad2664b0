//! Disk space reserved for the metadata, so that a broker with a full disk can start and delete a topic.
//!
//! The reserve is a file of zeros, deleted when the log runs out of space and recreated once there is room. It backs up
//! the broker's larger reserve (`running/disk_space.rs`) where free space is not reported or allocation reserves none.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use quire_storage::disk::{Disk, OpenMode};

const RESERVE_FILE: &str = "reserve";
/// The disk space kept for the metadata log: enough for a start and a few changes (bytes).
const RESERVE_BYTES: usize = 256 * 1024;
/// The file is created only if the disk has this much free space (bytes).
const FREE_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// A file that reserves disk space, so that the metadata log can be written when the disk is full.
#[derive(Debug)]
pub(super) struct DiskReserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    is_kept: bool,
}

impl DiskReserve {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> DiskReserve {
        let is_kept = disk.open(&dir.join(RESERVE_FILE), OpenMode::Read).is_ok();
        DiskReserve { disk, dir, is_kept }
    }

    /// Creates the file if it is missing and there is space. A failure matters only once the disk is full.
    pub(super) fn ensure_file(&mut self) {
        if !self.is_kept && self.disk.free_bytes(&self.dir).is_ok_and(|free| free >= FREE_BYTES_MIN) {
            self.is_kept = self.create_file().is_ok();
        }
    }

    fn create_file(&self) -> io::Result<()> {
        let file = self.disk.open(&self.dir.join(RESERVE_FILE), OpenMode::CreateNew)?;
        file.write_at(0, &[IoSlice::new(&vec![0; RESERVE_BYTES])]).inspect_err(|_| {
            // A leftover file would fail every later attempt.
            let _ = self.disk.remove(&self.dir.join(RESERVE_FILE));
        })
    }

    /// Deletes the file, and returns whether that freed any space.
    pub(super) fn release(&mut self) -> bool {
        std::mem::take(&mut self.is_kept) && self.disk.remove(&self.dir.join(RESERVE_FILE)).is_ok()
    }
}
