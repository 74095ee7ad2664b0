//! The faults of a simulated disk.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// How much unsynced data survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Survival {
    /// Nothing survives: the worst case for a correct disk.
    Nothing,
    /// Everything survives, as if it had just been written back.
    Everything,
    /// A random part survives: a prefix in write order, or any subset of sectors.
    #[default]
    Random,
}

/// The effects of a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CrashOptions {
    /// What survives of files' bytes and lengths.
    pub data: Survival,
    /// What survives of directory entries.
    pub names: Survival,
}

/// A fault to inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The n-th file sync from now fails with EIO, and part of its data is lost. Every other open handle of
    /// the file gets EIO at its next sync. Later syncs succeed.
    SyncFails {
        /// Which upcoming sync fails; 1 is the next sync.
        nth: u64,
    },
    /// A background write-back of this file fails now, and part of its unsynced data is lost. Every open
    /// handle, or else the next one opened, gets EIO at its next sync. Later syncs succeed.
    WriteBackFails {
        /// The file.
        path: PathBuf,
    },
    /// The n-th directory sync from now fails with EIO.
    SyncDirFails {
        /// Which upcoming directory sync fails; 1 is the next one.
        nth: u64,
    },
    /// The n-th write from now fails with EIO after a partial write.
    WriteFails {
        /// Which upcoming write is affected; 1 is the next write.
        nth: u64,
    },
    /// The n-th write from now fails with ENOSPC after a partial write, although its space was allocated, as
    /// on a copy-on-write file system.
    WriteFindsNoSpace {
        /// Which upcoming write is affected; 1 is the next write.
        nth: u64,
    },
    /// Limits the number of open files. Listing or syncing a directory needs one descriptor too. Operations
    /// over the limit fail with EMFILE, until [`SimDisk::heal`](super::SimDisk::heal).
    FewDescriptors {
        /// The limit.
        count: u64,
    },
    /// Reads of these bytes of the file that now has this name fail with EIO.
    ReadFails {
        /// The file.
        path: PathBuf,
        /// The range of bytes in the file that the fault affects.
        range: Range<u64>,
    },
    /// The process stops after this many more operations. The next one is done partly or not at all. It and
    /// all later ones return [`ProcessStopped`], until [`SimDisk::crash`](super::SimDisk::crash) or
    /// [`SimDisk::kill`](super::SimDisk::kill).
    StopsAfter {
        /// How many more operations succeed before the process stops.
        operations: u64,
    },
}

/// The calling process is dead, by [`Fault::StopsAfter`], [`SimDisk::kill`](super::SimDisk::kill) or
/// [`SimDisk::crash`](super::SimDisk::crash).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the simulated process has stopped")]
pub struct ProcessStopped;

impl ProcessStopped {
    /// Returns whether this injected fault caused `error`.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<ProcessStopped>())
    }

    pub(super) fn error() -> io::Error {
        io::Error::other(ProcessStopped)
    }
}
