//! Small checksummed files that are replaced atomically.
//!
//! ```text
//! 0       4         6      8        12            12 + length
//! | magic | version | 0  0 | length | body …      | CRC-32 of all before |
//! ```
//! All integers are little-endian. Such a file is always written as [`replace`] does it: a temporary file beside it,
//! sync, rename, sync the directory; a reader sees the old file or the new one. A temporary file that a crash
//! left ([`is_temporary`]) is garbage. `jobs/file_changes.rs` takes the same steps for several files at once.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode, create_fresh};

const HEADER_LEN: usize = 12;
const CRC_LEN: usize = 4;
/// Bytes that the header and CRC add to a body.
pub const ENVELOPE_LEN: usize = HEADER_LEN + CRC_LEN;
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The magic number, version and size limit of one kind of small file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    /// The first four bytes.
    pub magic: [u8; 4],
    /// The version of the body that this code writes, and the only one it reads.
    pub version: u16,
    /// The longest body (bytes). A longer file counts as damaged, and is not read.
    pub body_len_max: usize,
}

/// Why a small file could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// There is no such file.
    #[error("missing")]
    Missing,
    /// The file is damaged.
    #[error("damaged: {0}")]
    Damaged(&'static str),
    /// Written by another version of the software.
    #[error("version {found}, of which this version (which knows {known}) cannot tell the meaning")]
    Version {
        /// The version in the file.
        found: u16,
        /// The version that this code reads.
        known: u16,
    },
    /// The file could not be read.
    #[error(transparent)]
    Io(io::Error),
}

/// A small file was not replaced.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct ReplaceError {
    /// The I/O error that caused the failure.
    pub error: io::Error,
    /// Whether the old file is certainly still in place. If not, a crash may leave either version.
    pub is_unchanged: bool,
}

/// The name and the sealed contents of a file that is about to be written.
#[derive(Debug)]
pub(crate) struct SmallFile {
    name: String,
    bytes: Vec<u8>,
}

impl SmallFile {
    pub(crate) fn new(name: &str, format: Format, body: &[u8]) -> SmallFile {
        SmallFile { name: name.to_owned(), bytes: seal(format, body) }
    }

    /// Replaces the file in `dir`, atomically and durably.
    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.try_store(disk, dir).map_err(|failed| failed.error)
    }

    fn try_store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), ReplaceError> {
        let synced = self.write_temporary(disk, dir).and_then(|file| file.sync_data());
        if let Err(error) = synced.and_then(|()| self.install(disk, dir)) {
            self.discard(disk, dir);
            return Err(ReplaceError { error, is_unchanged: true });
        }
        disk.sync_dir(dir).map_err(|error| ReplaceError { error, is_unchanged: false })
    }

    /// Writes a new temporary file, without a sync.
    pub(crate) fn write_temporary(&self, disk: &dyn Disk, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = create_fresh(disk, &dir.join(temporary_name(&self.name)))?;
        file.write_at(0, &[IoSlice::new(&self.bytes)])?;
        Ok(file)
    }

    /// Gives the temporary file its final name. Its contents must be durable.
    pub(crate) fn install(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.rename(&dir.join(temporary_name(&self.name)), &dir.join(&self.name))
    }

    /// Removes the temporary file after a failure.
    pub(crate) fn discard(&self, disk: &dyn Disk, dir: &Path) {
        // The file may not exist, and the first error is the one to report.
        let _ = disk.remove(&dir.join(temporary_name(&self.name)));
    }
}

/// Replaces the file `name` in `dir`, atomically and durably.
///
/// # Errors
/// As [`try_replace`].
///
/// # Panics
/// If the body is longer than the format allows.
pub fn replace(disk: &dyn Disk, dir: &Path, name: &str, format: Format, body: &[u8]) -> io::Result<()> {
    try_replace(disk, dir, name, format, body).map_err(|failed| failed.error)
}

/// Like [`replace`], but the error says whether the old file is still in place.
///
/// # Errors
/// If a step fails. The old file is unchanged unless the last step, syncing the directory, failed.
///
/// # Panics
/// If the body is longer than the format allows.
pub fn try_replace(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    format: Format,
    body: &[u8],
) -> Result<(), ReplaceError> {
    SmallFile::new(name, format, body).try_store(disk, dir)
}

/// Loads the body of the file `name` in `dir`.
///
/// # Errors
/// If it is missing, damaged, of another version, or unreadable.
pub fn load(disk: &dyn Disk, dir: &Path, name: &str, format: Format) -> Result<Vec<u8>, LoadError> {
    let file = disk.open(&dir.join(name), OpenMode::Read).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => LoadError::Missing,
        _ => LoadError::Io(error),
    })?;
    let len = file.len().map_err(LoadError::Io)?;
    if len > (format.body_len_max + ENVELOPE_LEN) as u64 {
        return Err(LoadError::Damaged("longer than any such file"));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(0, &mut bytes).map_err(LoadError::Io)?;
    let body = open(format, &bytes)?;
    Ok(body.to_vec())
}

/// Durably removes the file; returns whether it existed. Retry on error, or a power loss may restore it.
///
/// # Errors
/// If the removal or the directory sync fails.
pub fn remove(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<bool> {
    let was_there = match disk.remove(&dir.join(name)) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(error),
    };
    // Sync even if the file is gone, because an earlier attempt may have failed at this step.
    disk.sync_dir(dir).map(|()| was_there)
}

/// Returns the temporary name under which the replacement of `name` is written.
pub(crate) fn temporary_name(name: &str) -> String {
    format!("{name}{TEMPORARY_SUFFIX}")
}

/// Whether this is a temporary file's name, as an interrupted [`replace`] leaves it.
pub fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMPORARY_SUFFIX)
}

/// Wraps a body in its header and CRC.
///
/// # Panics
/// If the body is longer than the format allows.
pub fn seal(format: Format, body: &[u8]) -> Vec<u8> {
    assert!(body.len() <= format.body_len_max, "a {} byte body is longer than its format allows", body.len());
    let mut out = Vec::with_capacity(body.len() + ENVELOPE_LEN);
    out.extend_from_slice(&format.magic);
    out.extend_from_slice(&format.version.to_le_bytes());
    out.extend_from_slice(&[0; 2]);
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(body);
    out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
    out
}

/// Checks a file's header and CRC, and returns its body.
///
/// # Errors
/// If the file is damaged or of another version.
pub fn open(format: Format, bytes: &[u8]) -> Result<&[u8], LoadError> {
    use LoadError::Damaged;
    let (sealed, crc) = bytes.split_last_chunk::<CRC_LEN>().ok_or(Damaged("cut short"))?;
    let (header, body) = sealed.split_first_chunk::<HEADER_LEN>().ok_or(Damaged("cut short"))?;
    let [m0, m1, m2, m3, v0, v1, r0, r1, l0, l1, l2, l3] = *header;
    if [m0, m1, m2, m3] != format.magic {
        return Err(Damaged("another kind of file"));
    }
    if crc32fast::hash(sealed) != u32::from_le_bytes(*crc) {
        return Err(Damaged("CRC mismatch"));
    }
    let found = u16::from_le_bytes([v0, v1]);
    if found != format.version {
        return Err(LoadError::Version { found, known: format.version });
    }
    if [r0, r1] != [0; 2] || u32::from_le_bytes([l0, l1, l2, l3]) as usize != body.len() {
        return Err(Damaged("impossible header"));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::disk::{CrashOptions, Fault, ProcessStopped, SimDisk, Survival};

    const FORMAT: Format = Format { magic: *b"QTST", version: 3, body_len_max: 1000 };

    /// A disk that holds the file with this body, durably.
    fn disk_with(body: &[u8]) -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir_all(test_dir()).expect("room");
        disk.sync_dir(Path::new("/")).expect("no fault");
        replace(&disk, test_dir(), "f", FORMAT, body).expect("room");
        disk
    }

    fn test_dir() -> &'static Path {
        Path::new("/d")
    }

    fn write_raw_file(disk: &SimDisk, name: &str, bytes: &[u8]) {
        let file = disk.open(&test_dir().join(name), OpenMode::CreateNew).expect("new");
        file.write_at(0, &[IoSlice::new(bytes)]).expect("room");
    }

    proptest! {
        #[test]
        fn body_round_trips(body in proptest::collection::vec(any::<u8>(), 0..=1000)) {
            let bytes = seal(FORMAT, &body);
            prop_assert_eq!(bytes.len(), body.len() + ENVELOPE_LEN);
            prop_assert_eq!(open(FORMAT, &bytes).expect("intact"), &body);
            prop_assert_eq!(load(&disk_with(&body), test_dir(), "f", FORMAT).expect("intact"), body);
        }

        #[test]
        fn arbitrary_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert!(open(FORMAT, &bytes).is_err());
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_found() {
        let bytes = seal(FORMAT, b"departed");
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(open(FORMAT, &damaged).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(open(FORMAT, &bytes[..len]).is_err(), "cut to {len}");
        }
        assert!(open(FORMAT, &[bytes, vec![0]].concat()).is_err(), "a byte more");
    }

    #[test]
    fn wrong_magic_and_wrong_version_are_different_errors() {
        let bytes = seal(FORMAT, b"a");
        let other = Format { magic: *b"QOTH", ..FORMAT };
        assert_matches!(open(other, &bytes), Err(LoadError::Damaged(_)));
        let newer = Format { version: 4, ..FORMAT };
        assert_matches!(open(newer, &bytes), Err(LoadError::Version { found: 3, known: 4 }));
    }

    #[test]
    fn a_file_too_long_is_not_read() {
        let disk = disk_with(b"a");
        write_raw_file(&disk, "g", &[0; 1000 + ENVELOPE_LEN + 1]);
        disk.inject(Fault::ReadFails { path: test_dir().join("g"), range: 0..1 });
        assert_matches!(load(&disk, test_dir(), "g", FORMAT), Err(LoadError::Damaged(_)));
        assert_matches!(load(&disk, test_dir(), "h", FORMAT), Err(LoadError::Missing));
        disk.inject(Fault::ReadFails { path: test_dir().join("f"), range: 0..1 });
        assert_matches!(load(&disk, test_dir(), "f", FORMAT), Err(LoadError::Io(_)));
    }

    #[test]
    fn leftover_temporary_file_does_not_block_a_replace() {
        let disk = disk_with(b"old");
        write_raw_file(&disk, "f.tmp", b"half of somethi");
        replace(&disk, test_dir(), "f", FORMAT, b"new").expect("room");
        assert_eq!(load(&disk, test_dir(), "f", FORMAT).expect("intact"), b"new");
        assert_eq!(disk.list(test_dir()).expect("there"), ["f"]);
        assert!(is_temporary("f.tmp") && !is_temporary("f"));
    }

    #[test]
    fn failed_replace_leaves_an_intact_file() {
        for (fault, is_replaced) in [
            (Fault::WriteFails { nth: 1 }, false),
            (Fault::SyncFails { nth: 1 }, false),
            (Fault::SyncDirFails { nth: 1 }, true),
        ] {
            let disk = disk_with(b"old");
            disk.inject(fault.clone());
            replace(&disk, test_dir(), "f", FORMAT, b"new").expect_err("a fault");
            let found = load(&disk, test_dir(), "f", FORMAT).expect("intact");
            assert_eq!(found, if is_replaced { b"new" } else { b"old" }, "{fault:?}");
            assert_eq!(disk.list(test_dir()).expect("there"), ["f"], "nothing is left over");
            replace(&disk, test_dir(), "f", FORMAT, b"newer").expect("it can be tried again");
        }
    }

    /// Stops at every step and then loses power in many ways. The old or the new file survives, and the new
    /// one if `replace` succeeded.
    #[test]
    fn no_crash_leaves_anything_between_old_and_new() {
        for operations in 0..=5 {
            let stopped = disk_with(b"old");
            stopped.inject(Fault::StopsAfter { operations });
            let replaced = replace(&stopped, test_dir(), "f", FORMAT, &[7; 900]);
            assert_eq!(
                replaced.is_ok(),
                operations == 5,
                "five operations: create, write, sync, rename, sync"
            );
            assert!(replaced.as_ref().err().is_none_or(ProcessStopped::is_cause_of));
            for seed in 0..100 {
                let disk = stopped.fork(seed);
                disk.crash(&CrashOptions::default());
                let found = load(&disk, test_dir(), "f", FORMAT).expect("never damaged, never missing");
                assert!(
                    found == [7; 900] || replaced.is_err() && found == b"old",
                    "after {operations}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn a_removal_that_was_not_synced_is_made_durable_by_the_next_attempt() {
        let disk = disk_with(b"old");
        disk.inject(Fault::SyncDirFails { nth: 1 });
        remove(&disk, test_dir(), "f").expect_err("a fault");
        assert!(!remove(&disk, test_dir(), "f").expect("no fault"));
        disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
        assert_matches!(load(&disk, test_dir(), "f", FORMAT), Err(LoadError::Missing));
    }

    #[test]
    fn removing_is_durable_and_may_be_repeated() {
        let disk = disk_with(b"old");
        assert!(remove(&disk, test_dir(), "f").expect("there"));
        disk.crash(&CrashOptions::default());
        assert!(!remove(&disk, test_dir(), "f").expect("gone for good"));
    }
}
