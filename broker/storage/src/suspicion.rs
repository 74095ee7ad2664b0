//! The reasons why a replica is suspect: why acknowledged records may be missing or damaged.
//!
//! A reason is stored in a small file at once, because the evidence disappears: the next stop may be clean, a
//! failed sync is reported once, and recovery skips frames below the recovery point. The file is removed when
//! the replica has caught up with a leader. A reset replica is suspect until then. See `FORMAT.md`.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, PoisonError};

use quire_protocol::sync::lock;

use crate::disk::{Disk, OpenMode};
use crate::small_file::{self, Format, LoadError};

pub(crate) const FILE_NAME: &str = "suspect";

const FORMAT: Format = Format { magic: *b"QSUS", version: 1, body_len_max: 1 };
const FLAG_UNCLEAN: u8 = 1;
const FLAG_LOST_WRITES: u8 = 2;
const FLAG_DAMAGED: u8 = 4;

/// Returns the name of the empty file that shows that a suspicion could not be stored. It need not survive a
/// power loss, because recovery then finds the lost writes missing.
pub(crate) fn fallback_marker_name() -> String {
    small_file::temporary_name(FILE_NAME)
}

/// The reasons why a replica must not lead. The default has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Suspicion {
    /// The last records may be missing: the log acknowledged before syncing and stopped uncleanly, or was
    /// truncated at a bad frame while behind its leader, or was reset.
    pub is_unclean: bool,
    /// A sync failed, or an earlier process lost a write without noticing.
    pub has_lost_writes: bool,
    /// Records that were on disk are damaged.
    pub is_damaged: bool,
}

impl Suspicion {
    pub(crate) const UNCLEAN: Suspicion =
        Suspicion { is_unclean: true, has_lost_writes: false, is_damaged: false };
    pub(crate) const LOST_WRITES: Suspicion =
        Suspicion { is_unclean: false, has_lost_writes: true, is_damaged: false };
    pub(crate) const DAMAGED: Suspicion =
        Suspicion { is_unclean: false, has_lost_writes: false, is_damaged: true };

    /// Returns whether any reason is set why the replica may lack committed records.
    pub fn is_suspect(self) -> bool {
        self != Suspicion::default()
    }

    pub(crate) fn union(self, other: Suspicion) -> Suspicion {
        Suspicion {
            is_unclean: self.is_unclean || other.is_unclean,
            has_lost_writes: self.has_lost_writes || other.has_lost_writes,
            is_damaged: self.is_damaged || other.is_damaged,
        }
    }

    /// Loads the stored reasons. A damaged file counts as all reasons.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Suspicion> {
        match small_file::load(disk, dir, FILE_NAME, FORMAT) {
            Ok(body) => Ok(Suspicion::decode(&body)),
            Err(LoadError::Missing) => Ok(Suspicion::default()),
            Err(LoadError::Damaged(_) | LoadError::Version { .. }) => Ok(Suspicion::decode(&[])),
            Err(LoadError::Io(error)) => Err(error),
        }
    }

    /// Durably adds these reasons to the stored ones, and returns the union.
    pub(crate) fn add(self, disk: &dyn Disk, dir: &Path) -> io::Result<Suspicion> {
        self.add_locked(disk, &SuspicionLock::take(dir))
    }

    fn add_locked(self, disk: &dyn Disk, &SuspicionLock(dir): &SuspicionLock<'_>) -> io::Result<Suspicion> {
        let before = Suspicion::load(disk, dir)?;
        let all = before.union(self);
        if all != before {
            small_file::replace(disk, dir, FILE_NAME, FORMAT, &[all.encode()])?;
        }
        Ok(all)
    }

    /// Like [`Suspicion::add`], for a disk that is already failing. If the write fails, an empty temporary
    /// file stays, from which the next open infers lost writes ([`fallback_marker_name`]).
    pub(crate) fn add_if_possible(self, disk: &dyn Disk, dir: &Path) {
        let lock = SuspicionLock::take(dir);
        let Err(error) = self.add_locked(disk, &lock) else { return };
        let named = disk.open(&dir.join(fallback_marker_name()), OpenMode::CreateNew);
        if named.is_err() {
            tracing::warn!(log = %dir.display(), %error, why = %self, "cannot store that this replica is suspect: a restart forgets it");
        }
    }

    /// Durably replaces the stored reasons with these.
    pub(crate) fn store(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let _lock = SuspicionLock::take(dir);
        small_file::replace(disk, dir, FILE_NAME, FORMAT, &[self.encode()])
    }

    /// Durably clears the stored reasons.
    pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let _lock = SuspicionLock::take(dir);
        small_file::remove(disk, dir, FILE_NAME).map(drop)
    }

    fn encode(self) -> u8 {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        flag(self.is_unclean, FLAG_UNCLEAN)
            | flag(self.has_lost_writes, FLAG_LOST_WRITES)
            | flag(self.is_damaged, FLAG_DAMAGED)
    }

    fn decode(body: &[u8]) -> Suspicion {
        let known = FLAG_UNCLEAN | FLAG_LOST_WRITES | FLAG_DAMAGED;
        let flags = match body {
            [flags] if *flags & !known == 0 => *flags,
            _ => known,
        };
        Suspicion {
            is_unclean: flags & FLAG_UNCLEAN != 0,
            has_lost_writes: flags & FLAG_LOST_WRITES != 0,
            is_damaged: flags & FLAG_DAMAGED != 0,
        }
    }
}

/// A lock on one log's `suspect` file. A sync and another job can fail at the same time. Without the lock,
/// one could rename the other's empty temporary file, which would then read as damage.
struct SuspicionLock<'a>(&'a Path);

static LOCKED_DIRS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
static LOCK_RELEASED: Condvar = Condvar::new();

impl<'a> SuspicionLock<'a> {
    fn take(dir: &'a Path) -> SuspicionLock<'a> {
        let taken = lock(&LOCKED_DIRS);
        let taken = LOCK_RELEASED.wait_while(taken, |taken| taken.iter().any(|other| other == dir));
        taken.unwrap_or_else(PoisonError::into_inner).push(dir.to_owned());
        SuspicionLock(dir)
    }
}

impl Drop for SuspicionLock<'_> {
    fn drop(&mut self) {
        lock(&LOCKED_DIRS).retain(|dir| dir != self.0);
        LOCK_RELEASED.notify_all();
    }
}

impl fmt::Display for Suspicion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = [
            (self.is_unclean, "it was not closed cleanly or was reset, and its last records may be missing"),
            (self.has_lost_writes, "a sync failed or a write was lost"),
            (self.is_damaged, "records are damaged"),
        ];
        let mut reasons = reasons.iter().filter(|(is_set, _)| *is_set).map(|(_, reason)| *reason);
        write!(f, "{}", reasons.next().unwrap_or("nothing"))?;
        reasons.try_for_each(|reason| write!(f, "; {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{CrashOptions, OsDisk, SimDisk};

    fn test_dir() -> &'static Path {
        Path::new("/")
    }

    #[test]
    fn suspicions_are_durable_and_accumulate() {
        let disk = SimDisk::new(1);
        assert_eq!(Suspicion::load(&disk, test_dir()).expect("none"), Suspicion::default());
        let mut all = Suspicion::default();
        for flags in [FLAG_DAMAGED, FLAG_UNCLEAN, FLAG_LOST_WRITES] {
            let one = Suspicion::decode(&[flags]);
            assert_eq!(one.encode(), flags);
            all = all.union(one);
            assert_eq!(one.add(&disk, test_dir()).expect("room"), all);
            disk.crash(&CrashOptions::default());
            assert_eq!(Suspicion::load(&disk, test_dir()).expect("intact"), all);
        }
        assert_eq!(all.encode(), 7);
        Suspicion::remove(&disk, test_dir()).expect("there");
        disk.crash(&CrashOptions::default());
        assert!(!Suspicion::load(&disk, test_dir()).expect("none").is_suspect());
    }

    /// Two jobs hit a full disk at once and left an empty file, so an intact log counted as corrupt forever.
    #[test]
    fn two_jobs_that_fail_together_note_both_reasons_and_no_damage() {
        for _ in 0..20 {
            let dir = tempfile::tempdir().expect("a temporary folder");
            let start = std::sync::Barrier::new(2);
            let note = |why: Suspicion| {
                start.wait();
                why.add_if_possible(&OsDisk, dir.path());
            };
            std::thread::scope(|scope| {
                scope.spawn(|| note(Suspicion::UNCLEAN));
                note(Suspicion::LOST_WRITES);
            });
            let loaded = Suspicion::load(&OsDisk, dir.path()).expect("readable");
            assert_eq!(loaded, Suspicion::UNCLEAN.union(Suspicion::LOST_WRITES));
        }
    }

    #[test]
    fn damaged_file_counts_as_every_suspicion() {
        let disk = SimDisk::new(1);
        Suspicion::LOST_WRITES.add(&disk, test_dir()).expect("room");
        disk.flip_bit(&test_dir().join(FILE_NAME), 12, 0);
        assert_eq!(Suspicion::load(&disk, test_dir()).expect("readable").encode(), 7);
        assert_eq!(Suspicion::decode(&[8]).encode(), 7, "what is not known is not nothing");
    }
}
