//! The operation trace and counters of a simulated disk.

use std::ops::Range;
use std::path::PathBuf;

/// An operation on the disk. Reads are not traced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A directory was created.
    CreateDir(PathBuf),
    /// A file was created.
    Create(PathBuf),
    /// A file was renamed.
    Rename(PathBuf, PathBuf),
    /// A file was removed.
    Remove(PathBuf),
    /// A directory was removed.
    RemoveDir(PathBuf),
    /// A directory was synced.
    SyncDir(PathBuf),
    /// A lock was taken.
    Lock(PathBuf),
    /// Bytes were written to the file opened by this name.
    Write(PathBuf, Range<u64>),
    /// Space up to this end (bytes) was reserved.
    Allocate(PathBuf, u64),
    /// A file was synced.
    Sync(PathBuf),
    /// A barrier synced all files and directories.
    SyncAll,
}

/// An operation and how it ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub operation: Operation,
    /// Whether the operation succeeded.
    pub succeeded: bool,
}

/// The operation counts of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Operations of every kind in [`Operation`].
    pub operations: u64,
    /// The number of writes.
    pub writes: u64,
    /// Bytes passed to writes, including failed ones.
    pub bytes_written: u64,
    /// Syncs of files and of barriers.
    pub syncs: u64,
    /// Directory syncs.
    pub dir_syncs: u64,
}
