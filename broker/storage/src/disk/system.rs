//! The system calls that differ between operating systems.
//!
//! The defaults of [`System`] are portable. Each system overrides them where it has or needs its own call.

use std::fs::File;
use std::io;
use std::ops::Range;

/// How [`System::reserve`] ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReserveOutcome {
    Done,
    /// The file system cannot reserve space: the caller writes zeros.
    Unsupported,
}

pub(crate) trait System {
    /// Makes a file's bytes and length durable. Never repeated on an error, `EINTR` included: a second call may succeed although the
    /// bytes are lost. `File::sync_data` would repeat it.
    fn sync_data(&self, file: &File) -> io::Result<()> {
        Ok(rustix::fs::fsync(file)?)
    }

    /// Makes a directory's entries durable.
    fn sync_dir(&self, dir: &File) -> io::Result<()> {
        Ok(rustix::fs::fsync(dir)?)
    }

    /// Whether [`System::sync_file_system`] is known to make this directory's file system durable, and to report lost writes.
    fn can_sync_file_system(&self, _dir: &File) -> bool {
        false
    }

    /// Writes all files and directories of the file system that holds `dir`.
    fn sync_file_system(&self, _dir: &File) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the bytes of the page cache that are not on a disk yet, if the system reports that.
    fn unsynced_bytes(&self) -> Option<u64> {
        None
    }

    /// Extends a file by `range`, from its end. The default reserves nothing: only writes find a full disk.
    fn reserve(&self, file: &File, range: Range<u64>) -> rustix::io::Result<ReserveOutcome> {
        rustix::io::retry_on_intr(|| rustix::fs::ftruncate(file, range.end)).map(|()| ReserveOutcome::Done)
    }

    /// Whether the file system is known to write into the blocks that [`System::reserve`] has allocated.
    fn keeps_reservations(&self, _file: &File) -> bool {
        false
    }

    /// Writes a range to the disk ahead of a sync. The default leaves it to the sync.
    fn write_back(&self, _file: &File, _range: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Returns a second descriptor of the file, whose writes bypass the page cache, if the system provides one.
    fn reopen_for_direct_writes(&self, _file: &File) -> Option<File> {
        None
    }

    /// Returns the end of the last range after `from` that holds data, if the system reports that.
    fn written_end(&self, _file: &File, _from: u64) -> Option<u64> {
        None
    }

    /// Returns when the file was created, in nanoseconds since 1970.
    fn created_at(&self, file: &File) -> io::Result<u128> {
        Ok(file.metadata()?.created()?.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_nanos())
    }

    /// Stops reads from updating the file's access time, if the system allows that.
    fn skip_access_time(&self, _file: &File) {}

    /// Starts to read a range into the page cache.
    fn will_need(&self, _file: &File, _range: Range<u64>) {}

    /// The advice that reads pages of a map and returns an error where an access would be SIGBUS. Without one, a map serves only pages
    /// that are in memory.
    fn populate_advice(&self) -> Option<rustix::mm::Advice> {
        None
    }

    /// The advice that asks for huge pages.
    fn huge_page_advice(&self) -> Option<memmap2::Advice> {
        None
    }
}

pub(crate) fn current() -> &'static dyn System {
    #[cfg(test)]
    if portable::USE_PORTABLE.get() {
        return &portable::Portable;
    }
    &native::Native
}

#[cfg(target_os = "linux")]
mod native {
    use std::num::NonZeroU64;
    use std::os::fd::AsRawFd;

    use rustix::fs::{Advice, AtFlags, FallocateFlags, Mode, OFlags, SeekFrom, StatxFlags};
    use rustix::io::Errno;

    use super::{File, Range, ReserveOutcome, System, io};

    /// Bytes per `fadvise` call. Linux ignores anything beyond its read-ahead size or one device request.
    const FADVISE_CHUNK_BYTES: u64 = 128 * 1024;
    /// On a `tmpfs` with less free space than this (bytes), space is reserved as on any disk.
    const TMPFS_FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
    const EXT4_MAGIC: u32 = 0xef53;
    const XFS_MAGIC: u32 = 0x5846_5342;
    const BTRFS_MAGIC: u32 = 0x9123_683e;
    /// Other file systems, such as FUSE, may ignore `syncfs`.
    const SYNCFS_FILE_SYSTEMS: [u32; 3] = [EXT4_MAGIC, XFS_MAGIC, BTRFS_MAGIC];
    /// The first release of Linux whose `syncfs` reports lost writes.
    const SYNCFS_RELEASE_MIN: (u32, u32) = (5, 8);

    pub(super) struct Native;

    impl System for Native {
        fn sync_data(&self, file: &File) -> io::Result<()> {
            Ok(rustix::fs::fdatasync(file)?)
        }

        fn can_sync_file_system(&self, dir: &File) -> bool {
            let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
            parse_release(&release).is_some_and(|release| release >= SYNCFS_RELEASE_MIN)
                && rustix::fs::fstatfs(dir)
                    .is_ok_and(|stat| SYNCFS_FILE_SYSTEMS.contains(&(stat.f_type as u32)))
        }

        fn sync_file_system(&self, dir: &File) -> io::Result<()> {
            Ok(rustix::fs::syncfs(dir)?)
        }

        fn unsynced_bytes(&self) -> Option<u64> {
            parse_unsynced_bytes(&std::fs::read_to_string("/proc/meminfo").ok()?)
        }

        fn reserve(&self, file: &File, range: Range<u64>) -> rustix::io::Result<ReserveOutcome> {
            let len = range.end - range.start;
            if is_roomy_tmpfs(file, len) {
                let grow = || rustix::fs::ftruncate(file, range.end);
                return rustix::io::retry_on_intr(grow).map(|()| ReserveOutcome::Done);
            }
            // Allocate only the new range, because writes wait while the kernel walks it. A write into an
            // earlier hole may hit a full disk.
            let allocate = || rustix::fs::fallocate(file, FallocateFlags::empty(), range.start, len);
            match rustix::io::retry_on_intr(allocate) {
                Ok(()) => Ok(ReserveOutcome::Done),
                Err(Errno::OPNOTSUPP) => Ok(ReserveOutcome::Unsupported),
                Err(errno) => Err(errno),
            }
        }

        fn keeps_reservations(&self, file: &File) -> bool {
            rustix::fs::fstatfs(file).is_ok_and(|stat| matches!(stat.f_type as u32, EXT4_MAGIC | XFS_MAGIC))
        }

        fn write_back(&self, file: &File, range: Range<u64>) -> io::Result<()> {
            crate::mmap::sync_range(file, range)
        }

        /// The flag would also apply to the readers of a duplicated descriptor, and the file's name may lead to another file by now.
        fn reopen_for_direct_writes(&self, file: &File) -> Option<File> {
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
            rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
        }

        fn written_end(&self, file: &File, from: u64) -> Option<u64> {
            let mut end = from;
            loop {
                let data = match rustix::fs::seek(file, SeekFrom::Data(end)) {
                    Err(Errno::NXIO) => return Some(end),
                    found => found.ok()?,
                };
                end = rustix::fs::seek(file, SeekFrom::Hole(data)).ok().filter(|hole| *hole > end)?;
            }
        }

        /// The standard library does not report it with every C library.
        fn created_at(&self, file: &File) -> io::Result<u128> {
            let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME)?;
            if stat.stx_mask & StatxFlags::BTIME.bits() == 0 {
                return Err(io::ErrorKind::Unsupported.into());
            }
            Ok(std::time::Duration::new(stat.stx_btime.tv_sec.unsigned_abs(), stat.stx_btime.tv_nsec)
                .as_nanos())
        }

        fn skip_access_time(&self, file: &File) {
            // Only the file's owner may set the flag.
            let _ = rustix::fs::fcntl_setfl(file, OFlags::NOATIME);
        }

        fn will_need(&self, file: &File, range: Range<u64>) {
            for start in range.clone().step_by(FADVISE_CHUNK_BYTES as usize) {
                let len = NonZeroU64::new((range.end - start).min(FADVISE_CHUNK_BYTES));
                if rustix::fs::fadvise(file, start, len, Advice::WillNeed).is_err() {
                    return;
                }
            }
        }

        fn populate_advice(&self) -> Option<rustix::mm::Advice> {
            Some(rustix::mm::Advice::LinuxPopulateRead)
        }

        fn huge_page_advice(&self) -> Option<memmap2::Advice> {
            Some(memmap2::Advice::HugePage)
        }
    }

    fn parse_release(release: &str) -> Option<(u32, u32)> {
        let mut numbers =
            release.split(|letter: char| !letter.is_ascii_digit()).map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    }

    fn parse_unsynced_bytes(meminfo: &str) -> Option<u64> {
        let kib = |field: &str| -> Option<u64> {
            meminfo.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB")?.trim().parse().ok())
        };
        Some((kib("Dirty:")? + kib("Writeback:")?) * 1024)
    }

    /// Whether the file is on a `tmpfs` with far more than `bytes` free. Reserving there allocates and clears
    /// memory, which the write does more cheaply and only when needed.
    fn is_roomy_tmpfs(file: &File, bytes: u64) -> bool {
        let is_tmpfs =
            rustix::fs::fstatfs(file).is_ok_and(|stat| i128::from(stat.f_type) == libc::TMPFS_MAGIC.into());
        let free_bytes =
            || rustix::fs::fstatvfs(file).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        is_tmpfs && free_bytes() > bytes + TMPFS_FREE_BYTES_MIN
    }

    #[cfg(test)]
    mod tests {
        use std::fs;
        use std::os::unix::fs::MetadataExt;

        use super::*;
        use crate::disk::{Disk, OpenMode, OsDisk};

        const MIB: u64 = 1024 * 1024;

        #[test]
        fn the_kernels_release_and_backlog_are_parsed() {
            assert_eq!(parse_release("5.10.0-8-amd64\n"), Some((5, 10)));
            assert_eq!(parse_release("4.18-rc1"), Some((4, 18)));
            assert_eq!(parse_release(""), None);
            let meminfo = "WritebackTmp:   9 kB\nDirty:     300 kB\nWriteback:   20 kB\n";
            assert_eq!(parse_unsynced_bytes(meminfo), Some(320 * 1024));
            assert_eq!(parse_unsynced_bytes("Dirty: 300 kB\n"), None);
            assert!(Native.unsynced_bytes().is_some());
        }

        /// Operators choose a volume by this count, and a large folio multiplies it.
        #[test]
        fn a_small_write_over_zeros_counts_as_few_written_pages() {
            let written_bytes = || -> u64 {
                // A kernel without I/O accounting counts nothing.
                let counters = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
                counters
                    .lines()
                    .find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
                    .unwrap_or(0)
            };
            let dir = tempfile::tempdir().expect("a directory");
            let file = OsDisk.open(&dir.path().join("f"), OpenMode::CreateNew).expect("a new file");
            file.zero_for_small_writes(512..MIB).and_then(|()| file.sync_data()).expect("room");
            assert_eq!(file.len().expect("it is open"), MIB);
            let before = written_bytes();
            file.write_at(MIB / 2 + 40_000, &[io::IoSlice::new(b"commit")]).expect("room");
            assert!(written_bytes() - before <= 3 * rustix::param::page_size() as u64);
        }

        /// A log grows its segment through a new descriptor each time, and every step walked the file from its beginning.
        #[test]
        fn only_the_range_past_the_end_is_allocated() {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("f");
            File::create(&path).and_then(|file| file.set_len(8 * MIB)).expect("a hole");
            OsDisk.open(&path, OpenMode::ReadWrite).and_then(|file| file.allocate(9 * MIB)).expect("room");
            let found = fs::metadata(&path).expect("there");
            assert_eq!(found.len(), 9 * MIB);
            assert!(found.blocks() * 512 < 2 * MIB, "the hole was filled");
            let is_reserved = !is_roomy_tmpfs(&File::open(&path).expect("there"), MIB);
            assert_eq!(found.blocks() * 512 >= MIB, is_reserved);
        }

        #[test]
        fn memory_is_reserved_only_when_it_is_short() {
            let dir = tempfile::tempdir_in("/dev/shm").expect("this test needs /dev/shm");
            let path = dir.path().join("f");
            let is_plenty = OsDisk.free_bytes(dir.path()).expect("statvfs") > TMPFS_FREE_BYTES_MIN + MIB;
            let file = OsDisk.open(&path, OpenMode::CreateNew).expect("created");
            file.allocate(MIB).expect("room");
            let taken = fs::metadata(&path).expect("there").blocks() * 512;
            assert_eq!((fs::read(&path).expect("there"), taken == 0), (vec![0; MIB as usize], is_plenty));
            assert!(!file.keeps_reservations());
            let all = OsDisk.total_bytes(dir.path()).expect("statvfs");
            assert!(!is_roomy_tmpfs(&File::open(&path).expect("there"), all));
        }
    }
}

/// Space is not reserved here: rustix's `fallocate` asks `F_PREALLOCATE` for the whole new length beyond the end, at every step.
#[cfg(target_vendor = "apple")]
mod native {
    use super::{File, Range, System, io};

    pub(super) struct Native;

    impl System for Native {
        /// `fsync` leaves the bytes in the drive's cache. A file system without `F_FULLFSYNC` returns an error, and there is no fallback.
        fn sync_data(&self, file: &File) -> io::Result<()> {
            Ok(rustix::fs::fcntl_fullfsync(file)?)
        }

        fn sync_dir(&self, dir: &File) -> io::Result<()> {
            self.sync_data(dir)
        }

        fn will_need(&self, file: &File, range: Range<u64>) {
            let _ = rustix::fs::fcntl_rdadvise(file, range.start, range.end.saturating_sub(range.start));
        }
    }
}

#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
mod native {
    pub(super) struct Native;

    impl super::System for Native {}
}

/// Lets a test take the portable paths on any system.
#[cfg(test)]
pub(crate) mod portable {
    use std::cell::Cell;

    thread_local! {
        pub(super) static USE_PORTABLE: Cell<bool> = const { Cell::new(false) };
    }

    pub(super) struct Portable;

    impl super::System for Portable {}

    pub(crate) fn run(test: impl FnOnce()) {
        USE_PORTABLE.set(true);
        test();
        USE_PORTABLE.set(false);
    }
}
