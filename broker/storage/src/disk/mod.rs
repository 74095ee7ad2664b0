//! The file system abstraction.
//!
//! All file access in storage goes through [`Disk`] and [`DiskFile`], so that a simulated disk can inject
//! lost writes, torn writes and errors. There is no truncation, because a mapped file must never shrink.

mod direct;
mod os;
mod sim;
#[cfg(test)]
mod suite;
pub(crate) mod system;

use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub use crate::mmap::Mapping;
pub use os::OsDisk;
pub use sim::{Counters, CrashOptions, Event, Fault, Operation, ProcessStopped, SimDisk, Survival};

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Creates an empty file, and fails if it exists.
    CreateNew,
}

/// A file system. A new file is durable after `sync_data` (unless empty) and `sync_dir` on its directory.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates a directory and its missing parents. Durable after `sync_dir` on each parent.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Names of the entries of a directory, sorted. `NotFound` if there is none.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file, replacing another atomically. Durable after `sync_dir`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Open handles and maps stay readable.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns a barrier for the file system that holds `dir`. Returns `None` if the system has none that is reliable, or if its sync
    /// would wait for many unsynced bytes of others.
    fn open_barrier(&self, dir: &Path) -> Option<Box<dyn Barrier>> {
        let _ = dir;
        None
    }

    /// Bytes that can still be written on the file system that holds `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// The size of the file system that holds `dir` (bytes). `Unsupported` if it has none.
    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// When a file or directory was created, in nanoseconds since 1970. A rename keeps it. `Unsupported` if it is not recorded.
    fn created_at(&self, path: &Path) -> io::Result<u128> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns unpredictable bytes for the key of a hash function that is stored on this disk. The simulated disk derives them from
    /// its seed, so that a run repeats.
    fn random_seed(&self) -> [u8; 16] {
        let [low, high] = [0, 1].map(|number| u128::from(RandomState::new().hash_one(number)));
        ((high << 64) | low).to_le_bytes()
    }

    /// Takes an exclusive lock on the file at `path`, creating it if needed. The lock is held until the
    /// returned value is dropped or the process ends. `WouldBlock` if another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
}

/// A sync of a whole file system, which replaces the syncs of many small files and their directories.
pub trait Barrier {
    /// Whether `dir` is on the barrier's file system.
    fn covers(&self, dir: &Path) -> bool;

    /// Makes all directories durable, and the files that were created since the barrier was opened. An error may belong to any file.
    fn sync(&self) -> io::Result<()>;
}

/// Methods take `&self` and explicit positions: one thread may write while others read and sync.
pub trait DiskFile: Debug + Send + Sync {
    /// Length (bytes), allocated space included.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns a position, at least `from`, after which the file has only space that was never written. `None` if that is unknown.
    fn written_end(&self, from: u64) -> Option<u64> {
        let _ = from;
        None
    }

    /// Reads at most `buf.len()` bytes at `position`; 0 only at the end.
    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Reads exactly `buf.len()` bytes at `position`; `UnexpectedEof` if there are fewer.
    fn read_exact_at(&self, mut position: u64, mut buf: &mut [u8]) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(position, buf)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => {
                    position += count as u64;
                    buf = &mut buf[count..];
                }
            }
        }
        Ok(())
    }

    /// Writes all of `slices` one after another at `position`, extending the file if needed. After an error any part
    /// of them may have been written.
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()>;

    /// Like [`DiskFile::write_at`], but waits for the disk and leaves the page cache out, where the file system allows that. No other
    /// write to these blocks may run meanwhile.
    fn write_uncached(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.write_at(position, slices)
    }

    /// Extends a shorter file to `end` bytes and reserves the new space, which reads as zeros, or fails with
    /// `StorageFull`. A later write may still hit a full disk: not every file system honours reservations.
    fn allocate(&self, end: u64) -> io::Result<()>;

    /// Whether the file system is known to keep the space that [`DiskFile::allocate`] has reserved. A copy-on-write one does not.
    fn keeps_reservations(&self) -> bool {
        false
    }

    /// Writes zeros to a range that small writes will replace.
    fn zero_for_small_writes(&self, range: Range<u64>) -> io::Result<()> {
        crate::room::write_zeros(self, range.start, range.end)
    }

    /// Makes everything written so far durable, and the file's length. After an error nothing may be assumed and the
    /// call must not be repeated.
    fn sync_data(&self) -> io::Result<()>;

    /// Writes a range to the disk, so that the next [`DiskFile::sync_data`] has less to do. It promises no durability, and an
    /// error counts as a failed sync.
    fn write_back(&self, range: Range<u64>) -> io::Result<()> {
        let _ = range;
        Ok(())
    }

    /// Starts reading a range into the page cache, without waiting. This is a hint, and errors surface at the
    /// actual read. The simulated disk ignores it.
    fn will_need(&self, range: Range<u64>) {
        let _ = range;
    }

    /// Maps the first `len` bytes for reading. `len` may exceed the file's length, but only written bytes may
    /// be accessed. `None` if the file cannot be mapped, as on the simulated disk: read it instead.
    fn map(&self, len: u64) -> io::Result<Option<Mapping>>;
}

/// Creates an empty file at `path`. A file that a crash or a failed attempt left there is removed first.
pub(crate) fn create_fresh(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    match disk.open(path, OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove(path).and_then(|()| disk.open(path, OpenMode::CreateNew))
        }
        created => created,
    }
}
