//! Probes whether a disk has space, with a temporary file next to the log.

use std::io::{self, IoSlice};
use std::path::Path;

use crate::disk::{Disk, DiskFile, OpenMode};

/// Recovery removes it after a crash, like every temporary file.
const PROBE_FILE_NAME: &str = "room.tmp";
const PROBE_BYTES: u64 = 1024 * 1024;

/// Zeros written with one call.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Writes, syncs and removes a file in `dir`. Some file systems report a full disk only at sync, so neither
/// free space nor a successful write proves that a log is writable.
///
/// # Errors
/// If any step fails.
pub fn probe_disk_space(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join(PROBE_FILE_NAME);
    match disk.remove(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) | Ok(()) => {}
    }
    let file = disk.open(&path, OpenMode::CreateNew)?;
    let proof = write_zeros(&*file, 0, PROBE_BYTES).and_then(|()| file.sync_data());
    let removed = disk.remove(&path);
    proof.and(removed)
}

pub(crate) fn write_zeros(file: &(impl DiskFile + ?Sized), from: u64, end: u64) -> io::Result<()> {
    let mut position = from;
    while position < end {
        let len = (end - position).min(ZEROS.len() as u64);
        file.write_at(position, &[IoSlice::new(&ZEROS[..len as usize])])?;
        position += len;
    }
    Ok(())
}
