//! The operating system's file system.

use std::borrow::Cow;
use std::cell::Cell;
use std::fs::{self, File, TryLockError};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustix::fs::{Access, AtFlags};
use rustix::io::Errno;

use super::system::{self, ReserveOutcome};
use super::{Barrier, Disk, DiskFile, OpenMode, direct};
use crate::mmap::{FileExtent, Mapping};

/// Only their owner may read records and metadata.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The maximum number of slices in one `pwritev` (`IOV_MAX` on Linux and macOS).
const IO_SLICES_MAX: usize = 1024;
/// Zeros written at once where the file system cannot allocate (bytes).
const ZEROS_LEN: usize = 64 * 1024;
/// A barrier waits for the unsynced bytes of all programs, so there is none above this many. A slow cloud volume writes them in 0.5 s,
/// so a group's barriers together stay well below the time after which a disk counts as hung.
const BARRIER_BACKLOG_BYTES_MAX: u64 = 64 * 1024 * 1024;

thread_local! {
    static SYNC_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// The file system of this machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

impl OsDisk {
    /// Returns how many files and directories the calling thread has synced. The counter is the thread's, because several brokers can
    /// share a process.
    pub fn syncs_of_this_thread() -> u64 {
        SYNC_COUNT.get()
    }

    /// Removes the permissions of other accounts from a file or a directory.
    ///
    /// # Errors
    /// If the path is missing, or is open to others and belongs to another account.
    pub fn make_private(path: &Path) -> io::Result<()> {
        let mode = path.metadata()?.permissions().mode();
        if mode & 0o077 == 0 {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))
    }
}

impl Disk for OsDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // Storage never creates a name that is not UTF-8.
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = File::options();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = options.open(path)?;
        if mode != OpenMode::Read {
            // The journal reads each append back, and even with `relatime` a read after a write changes the inode.
            system::current().skip_access_time(&file);
        }
        let extent = FileExtent::new(file.metadata()?.len());
        let extent = Arc::new(extent.with_residency_hidden(mode == OpenMode::Read && !is_writable(path)));
        Ok(Arc::new(OsFile { file, extent, keeps_reservations: OnceLock::new() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = File::open(dir)?;
        SYNC_COUNT.set(SYNC_COUNT.get() + 1);
        system::current().sync_dir(&dir)
    }

    fn open_barrier(&self, dir: &Path) -> Option<Box<dyn Barrier>> {
        let dir = File::open(dir).ok()?;
        let device = dir.metadata().ok()?.dev();
        let system = system::current();
        let is_usable =
            system.can_sync_file_system(&dir) && system.unsynced_bytes()? <= BARRIER_BACKLOG_BYTES_MAX;
        if is_usable { Some(Box::new(OsBarrier { dir, device })) } else { None }
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    fn created_at(&self, path: &Path) -> io::Result<u128> {
        system::current().created_at(&File::open(path)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = File::options().create(true).truncate(false).write(true).mode(FILE_MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Whether this process may write the file. Files restored from a backup may belong to another user.
fn is_writable(path: &Path) -> bool {
    rustix::fs::accessat(rustix::fs::CWD, path, Access::WRITE_OK, AtFlags::EACCESS).is_ok()
}

struct OsBarrier {
    /// The kernel reports to this descriptor every write that has failed on the file system since it was opened.
    dir: File,
    device: u64,
}

impl Barrier for OsBarrier {
    fn covers(&self, dir: &Path) -> bool {
        dir.metadata().is_ok_and(|found| found.dev() == self.device)
    }

    fn sync(&self) -> io::Result<()> {
        SYNC_COUNT.set(SYNC_COUNT.get() + 2);
        system::current().sync_file_system(&self.dir)?;
        // ext4 without a journal writes its last blocks after it has flushed the disk's cache. And before Linux 5.17, only this call
        // reports a failed commit of the file system's journal.
        system::current().sync_dir(&self.dir)
    }
}

#[derive(Debug)]
struct OsFile {
    file: File,
    extent: Arc<FileExtent>,
    /// Looked up at its first use, because most files never need it.
    keeps_reservations: OnceLock<bool>,
}

impl OsFile {
    /// Runs a write that starts at `position` and returns its end.
    fn write_with(&self, position: u64, write: impl FnOnce() -> io::Result<u64>) -> io::Result<()> {
        if !self.extent.permits_write(position) {
            let why = "bytes that were given out through a map are never written again";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        self.extent.raise_len(write()?);
        Ok(())
    }
}

impl DiskFile for OsFile {
    fn len(&self) -> io::Result<u64> {
        let len = self.file.metadata()?.len();
        self.extent.raise_len(len);
        Ok(len)
    }

    fn written_end(&self, from: u64) -> Option<u64> {
        system::current().written_end(&self.file, from)
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        rustix::io::retry_on_intr(|| rustix::io::pread(&self.file, &mut *buf, position)).map_err(Into::into)
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.write_with(position, || write_all_at(&self.file, position, slices))
    }

    fn write_uncached(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.write_with(position, || direct::write(&self.file, position, slices))
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        let len = self.len()?;
        if end <= len {
            return Ok(());
        }
        if system::current().reserve(&self.file, len..end).map_err(map_quota_error)?
            == ReserveOutcome::Unsupported
        {
            write_zeros(&self.file, len..end)?;
        }
        self.extent.raise_len(end);
        Ok(())
    }

    fn keeps_reservations(&self) -> bool {
        *self.keeps_reservations.get_or_init(|| system::current().keeps_reservations(&self.file))
    }

    /// Writes page by page. Linux caches a larger write in one large folio, and counts all of it as written whenever a part changes.
    fn zero_for_small_writes(&self, range: Range<u64>) -> io::Result<()> {
        let page = rustix::param::page_size();
        let mut starts = range.clone().step_by(page);
        starts.try_for_each(|start| crate::room::write_zeros(self, start, range.end.min(start + page as u64)))
    }

    fn sync_data(&self) -> io::Result<()> {
        SYNC_COUNT.set(SYNC_COUNT.get() + 1);
        system::current().sync_data(&self.file)
    }

    fn write_back(&self, range: Range<u64>) -> io::Result<()> {
        system::current().write_back(&self.file, range)
    }

    fn will_need(&self, range: Range<u64>) {
        system::current().will_need(&self.file, range);
    }

    fn map(&self, len: u64) -> io::Result<Option<Mapping>> {
        Mapping::new(&self.file, len, Arc::clone(&self.extent))
    }
}

/// Writes all of `slices`, continuing after short writes. Returns the position after the last byte.
pub(super) fn write_all_at(file: &File, mut position: u64, slices: &[IoSlice<'_>]) -> io::Result<u64> {
    let end = position + slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
    // Empty slices at the front would make a call that writes nothing look like a full disk.
    let empty = slices.iter().take_while(|slice| slice.is_empty()).count();
    let mut rest = Cow::Borrowed(&slices[empty..]);
    while position < end {
        let now = &rest[..rest.len().min(IO_SLICES_MAX)];
        match rustix::io::pwritev(file, now, position) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) if position + written as u64 == end => return Ok(end),
            Ok(written) => {
                position += written as u64;
                let mut unwritten = rest.to_mut().as_mut_slice();
                IoSlice::advance_slices(&mut unwritten, written);
                rest = Cow::Owned(unwritten.to_vec());
            }
            Err(Errno::INTR) => {}
            Err(errno) => return Err(map_quota_error(errno)),
        }
    }
    Ok(position)
}

/// Emulates allocation by writing zeros. The range must be past the file's end, so as to overwrite nothing.
fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    let zeros = vec![0; ZEROS_LEN];
    let mut position = range.start;
    while position < range.end {
        let len = (range.end - position).min(ZEROS_LEN as u64) as usize;
        position = write_all_at(file, position, &[IoSlice::new(&zeros[..len])])?;
    }
    Ok(())
}

/// Maps an exceeded quota to a full disk, because both are retriable.
fn map_quota_error(errno: Errno) -> io::Error {
    match errno {
        Errno::DQUOT => io::Error::new(io::ErrorKind::StorageFull, io::Error::from(errno)),
        errno => errno.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn read_file(file: &dyn DiskFile) -> Vec<u8> {
        let mut bytes = vec![0; file.len().expect("a length") as usize];
        file.read_exact_at(0, &mut bytes).expect("all of it");
        bytes
    }

    #[test]
    fn more_slices_than_one_call_takes_are_all_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = OsDisk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("created");
        let content: Vec<u8> = (0..5000u32).map(|number| number as u8).collect();
        let slices: Vec<_> =
            content.chunks(2).flat_map(|pair| [IoSlice::new(&[]), IoSlice::new(pair)]).collect();
        file.write_at(3, &slices).expect("room");
        assert_eq!(read_file(&*file), [&[0; 3], content.as_slice()].concat());
        file.write_at(9, &[]).expect("nothing to do");
        file.write_at(9, &[IoSlice::new(&[])]).expect("nothing to do");
    }

    #[test]
    fn allocation_adds_zeros_and_keeps_existing_bytes() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = OsDisk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("created");
        file.write_at(0, &[IoSlice::new(b"abc")]).expect("room");
        file.allocate(10_000).expect("room");
        file.allocate(5).expect("already there");
        assert_eq!(file.len().expect("a length"), 10_000);
        assert_eq!(read_file(&*file)[..5], *b"abc\0\0");
        let map = file.map(10_000).expect("maps").expect("below the limit");
        assert_eq!(map.slice(0..3).expect("inside"), "abc");
        let error = file.write_at(2, &[IoSlice::new(b"x")]).expect_err("given out");
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        file.write_at(3, &[IoSlice::new(b"x")]).expect("above what was given out");
    }

    #[test]
    fn the_portable_paths_map_only_pages_that_are_in_memory() {
        system::portable::run(|| {
            let dir = tempfile::tempdir().expect("a directory");
            let file = OsDisk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("created");
            file.allocate(64 * MIB).expect("room");
            file.write_at(0, &[IoSlice::new(b"departed")]).expect("room");
            file.sync_data().expect("a healthy disk");
            let map = file.map(64 * MIB).expect("maps").expect("below the limit");
            assert_eq!(map.slice(0..6).expect("it was just written"), "depart");
            assert_eq!(map.resident_slice(6..8).expect("it was just written"), "ed");
            let never_read = 63 * MIB..63 * MIB + 4;
            assert_eq!(map.slice(never_read.clone()), None, "a failed read would be SIGBUS");
            let mut bytes = [1; 4];
            file.read_exact_at(never_read.start, &mut bytes).expect("the file has them");
            assert_eq!(bytes, [0; 4]);
        });
    }

    #[test]
    fn the_written_end_covers_unsynced_bytes_after_a_gap() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = OsDisk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("created");
        file.allocate(16 * MIB).expect("room");
        for position in [0, 5 * MIB, 16 * MIB - 1] {
            file.write_at(position, &[IoSlice::new(b"x")]).expect("room");
            assert!(file.written_end(0).is_none_or(|end| end > position), "{position}");
        }
    }

    #[test]
    fn zeros_go_only_behind_the_end() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("f");
        fs::write(&path, b"abc").expect("room");
        let file = File::options().write(true).open(&path).expect("there");
        write_zeros(&file, 3..200_000).expect("room");
        let bytes = fs::read(&path).expect("there");
        assert_eq!((bytes.len(), &bytes[..4]), (200_000, b"abc\0".as_slice()));
    }

    #[test]
    fn a_lock_is_held_until_it_is_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("lock");
        let held = OsDisk.lock(&path).expect("free");
        let error = OsDisk.lock(&path).err().expect("held");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        drop(held);
        OsDisk.lock(&path).expect("free again");
    }
}
