//! Read-only maps of segment files: the crate's only `unsafe`.
//!
//! This file rules out the two hazards of a map:
//! - *Accessing a page past the end of the file raises SIGBUS.* A [`Mapping`] may be longer than its growing
//!   file. It returns only bytes below the file's known length ([`FileExtent`]), and files never shrink (`trait
//!   Disk` has no truncation). An unreadable page raises SIGBUS too, so uncached slices are populated first,
//!   which fails with an ordinary error.
//! - *Changing a byte that is borrowed as `&[u8]`* is undefined behaviour. Nothing writes through a map, and
//!   the file is written only above every byte returned so far: `OsDisk` checks [`FileExtent::permits_write`]
//!   before each write.
//!
//! Other processes must not modify the files; the data directory is locked.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use memmap2::{MmapMut, MmapOptions, MmapRaw};
use quire_protocol::limits;
use rustix::io::Errno;

use crate::disk::system;

/// The number of live maps. The kernel's limit (`vm.max_map_count`) applies to the whole process.
static LIVE_MAP_COUNT: AtomicUsize = AtomicUsize::new(0);

/// The known length and the borrowed prefix of an open file, shared with its maps.
#[derive(Debug, Default)]
pub struct FileExtent {
    /// The file is at least this long (bytes), and never gets shorter.
    len: AtomicU64,
    /// The end of the bytes that any map has returned.
    given_out: AtomicU64,
    /// The kernel does not report to this process which pages are cached.
    hides_residency: bool,
}

impl FileExtent {
    /// Creates the extent of a file that is `len` bytes long.
    pub fn new(len: u64) -> FileExtent {
        FileExtent { len: AtomicU64::new(len), given_out: AtomicU64::new(0), hides_residency: false }
    }

    /// Marks a file that this process may not write, for which `mincore` reports every page as resident.
    pub fn with_residency_hidden(self, hides_residency: bool) -> FileExtent {
        FileExtent { hides_residency, ..self }
    }

    /// Records that the file is at least `len` bytes long.
    pub fn raise_len(&self, len: u64) {
        self.len.fetch_max(len, Ordering::AcqRel);
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Whether bytes from `position` on may be written, because no map has returned them.
    pub fn permits_write(&self, position: u64) -> bool {
        position >= self.given_out.load(Ordering::Acquire)
    }

    fn lend_range(&self, range: &Range<u64>) -> bool {
        let is_inside = range.end <= self.len();
        if is_inside {
            self.given_out.fetch_max(range.end, Ordering::AcqRel);
        }
        is_inside
    }
}

/// A read-only map of the start of a file. Clones and slices share it, and dropping the last unmaps it.
#[derive(Debug, Clone)]
pub struct Mapping(Arc<Map>);

#[derive(Debug)]
struct Map {
    raw: MmapRaw,
    extent: Arc<FileExtent>,
    _slot: MapPermit<'static>,
}

impl Mapping {
    /// Maps the first `len` bytes of `file`, which may exceed its length. Returns `None` if our limit of maps
    /// or the kernel's is reached, or the file system cannot map: read the file instead.
    ///
    /// # Errors
    /// If `mmap` fails for another reason.
    pub fn new(file: &File, len: u64, extent: Arc<FileExtent>) -> io::Result<Option<Mapping>> {
        let Some(slot) = MapPermit::acquire(&LIVE_MAP_COUNT, limits::MAPS_MAX) else {
            return Ok(None);
        };
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        match MmapOptions::new().len(len).map_raw_read_only(file) {
            Ok(raw) => Ok(Some(Mapping(Arc::new(Map { raw, extent, _slot: slot })))),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOMEM | Errno::NODEV) => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Length of the map (bytes), which may exceed the file's.
    pub fn len(&self) -> u64 {
        self.0.raw.len() as u64
    }

    /// Whether the map has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether every page of a range is in the page cache. Pages may be evicted right afterwards, as
    /// populated ones may. `false` if the kernel does not report it.
    pub fn is_resident(&self, range: &Range<u64>) -> bool {
        if self.0.extent.hides_residency {
            return false;
        }
        let is_inside = range.start < range.end && range.end <= self.0.extent.len().min(self.len());
        is_inside && self.0.is_resident(&(range.start as usize..range.end as usize))
    }

    /// Returns a zero-copy slice that keeps the map alive. Blocks if the pages are not cached. `None` if the
    /// range is outside the map or the file, or is unreadable: read the file to get the error.
    ///
    /// Request only bytes that are completely written, because they can never be written again.
    pub fn slice(&self, range: Range<u64>) -> Option<Bytes> {
        self.lend_range(range, Map::prefault_range)
    }

    /// Like [`Mapping::slice`], but returns `None` unless every page is cached. Only the last page is
    /// populated, which detects a truncated file without walking every page again.
    pub fn resident_slice(&self, range: Range<u64>) -> Option<Bytes> {
        let populate_last = |map: &Map, range: &Range<usize>| map.prefault_range(&(range.end - 1..range.end));
        self.is_resident(&range).then(|| self.lend_range(range, populate_last))?
    }

    fn lend_range(
        &self,
        range: Range<u64>,
        read: fn(&Map, &Range<usize>) -> io::Result<()>,
    ) -> Option<Bytes> {
        if range.is_empty() {
            return (range.start == range.end && range.end <= self.len()).then(Bytes::new);
        }
        if range.end > self.len() || !self.0.extent.lend_range(&range) {
            return None;
        }
        // Both fit: they are at most the map's length, which is a usize.
        let range = range.start as usize..range.end as usize;
        read(&self.0, &range).ok()?;
        Some(Bytes::from_owner(Slice { map: Arc::clone(&self.0), range }))
    }
}

impl Map {
    fn is_resident(&self, range: &Range<usize>) -> bool {
        let page = rustix::param::page_size();
        let start = range.start - range.start % page;
        let mut pages = vec![0u8; (range.end - start).div_ceil(page)];
        // SAFETY: `start` is below `raw.len()`, as `Mapping` checked, so the pointer stays inside the map.
        let address = unsafe { self.raw.as_ptr().add(start) };
        // SAFETY: the bytes lie in a live map, which is only queried, and `pages` has one byte per page.
        let status =
            unsafe { libc::mincore(address.cast_mut().cast(), range.end - start, pages.as_mut_ptr().cast()) };
        // The other bits are undefined.
        status == 0 && pages.iter().all(|page| page & 1 == 1)
    }

    /// Reads a range into the page cache and maps it. Fails where an access would raise SIGBUS, and always on
    /// Linux before 5.14. On a system without such a call, it fails unless the pages are cached.
    fn prefault_range(&self, range: &Range<usize>) -> io::Result<()> {
        let Some(advice) = system::current().populate_advice() else {
            let is_resident = !self.extent.hides_residency && self.is_resident(range);
            return if is_resident { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) };
        };
        let start = range.start - range.start % rustix::param::page_size();
        // SAFETY: `start` is below `raw.len()`, as `Mapping::lend_range` checked, so the pointer stays inside the map.
        let address = unsafe { self.raw.as_ptr().add(start) };
        // SAFETY: the bytes lie inside a live map, and populating changes none of them.
        unsafe { rustix::mm::madvise(address.cast_mut().cast(), range.end - start, advice) }
            .map_err(io::Error::from)
    }
}

/// Syncs a part of a file that is open for writing, with `msync`. Does nothing if the file cannot be mapped.
///
/// # Errors
/// As `fdatasync`, which does not report the same error again.
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux writes ranges back"))]
pub(crate) fn sync_range(file: &File, range: Range<u64>) -> io::Result<()> {
    let len = (range.end - range.start) as usize;
    MmapOptions::new().offset(range.start).len(len).map_raw_read_only(file).map_or(Ok(()), |map| map.flush())
}

/// A part of a map that lies wholly inside the file and was written.
struct Slice {
    map: Arc<Map>,
    range: Range<usize>,
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `Mapping::lend_range` is the only maker of a `Slice`. It held the range against the length of the map and
        // of the file, which never shrinks, so every byte can be read as long as the map lives, and `self.map` keeps it
        // alive. No byte below `FileExtent::given_out` is written any more, so nothing changes under the reference.
        unsafe { std::slice::from_raw_parts(self.map.raw.as_ptr().add(self.range.start), self.range.len()) }
    }
}

/// Anonymous memory with every page touched, in huge pages if available. Unlike heap memory, it returns to
/// the kernel as soon as it is dropped.
#[derive(Debug)]
pub struct PrefaultedMemory(MmapMut);

impl PrefaultedMemory {
    /// Allocates and touches `bytes` of memory.
    ///
    /// # Errors
    /// If the kernel is out of memory.
    pub fn take(bytes: usize) -> io::Result<PrefaultedMemory> {
        let mut map = MmapMut::map_anon(bytes)?;
        if let Some(advice) = system::current().huge_page_advice() {
            // A kernel without huge pages rejects the advice and uses normal pages.
            let _ = map.advise(advice);
        }
        map.iter_mut().step_by(rustix::param::page_size()).for_each(|byte| *byte = 1);
        Ok(PrefaultedMemory(map))
    }
}

impl AsRef<[u8]> for PrefaultedMemory {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// One of a limited number of maps.
#[derive(Debug)]
struct MapPermit<'a>(&'a AtomicUsize);

impl<'a> MapPermit<'a> {
    fn acquire(count: &'a AtomicUsize, max: usize) -> Option<MapPermit<'a>> {
        count
            .try_update(Ordering::AcqRel, Ordering::Acquire, |live| (live < max).then_some(live + 1))
            .ok()
            .map(|_| MapPermit(count))
    }
}

impl Drop for MapPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn mapped_file(content: &[u8], len: u64) -> (File, Arc<FileExtent>, Mapping) {
        let mut file = tempfile::tempfile().expect("a temporary file");
        file.write_all(content).expect("room for a few bytes");
        let extent = Arc::new(FileExtent::new(content.len() as u64));
        let map = Mapping::new(&file, len, Arc::clone(&extent)).expect("maps").expect("below the limit");
        (file, extent, map)
    }

    #[test]
    fn a_slice_outlives_its_mapping_and_its_file() {
        let (file, _, map) = mapped_file(b"departed arrived", 16);
        let slice = map.slice(9..16).expect("inside");
        drop((file, map));
        assert_eq!(slice, "arrived");
    }

    #[test]
    fn slices_stay_within_the_known_file_length() {
        let (mut file, extent, map) = mapped_file(b"one", 1 << 20);
        assert_eq!(map.slice(0..4), None);
        file.write_all(b"two").expect("room");
        assert_eq!(map.slice(0..6), None, "the extent was not updated");
        extent.raise_len(6);
        assert_eq!(map.slice(0..6).expect("inside"), "onetwo");
        extent.raise_len(1 << 21);
        assert_eq!(map.slice(0..(1 << 20) + 1), None, "longer than the map");
        let backwards = Range { start: 2, end: 1 };
        assert_eq!(map.slice(backwards), None);
        assert_eq!(map.slice(6..6).expect("empty"), "");
    }

    #[test]
    fn sliced_bytes_cannot_be_written_again() {
        let (_file, extent, map) = mapped_file(b"departed", 8);
        assert!(extent.permits_write(0));
        let _slice = map.slice(2..4);
        assert!(!extent.permits_write(3));
        assert!(extent.permits_write(4));
    }

    #[test]
    fn unreadable_pages_yield_no_slice() {
        let (_file, extent, map) = mapped_file(&[7; 10_000], 1 << 20);
        assert_eq!(map.slice(5_000..10_000).expect("there").len(), 5_000);
        // Imitates a failing device: the extent claims pages that cannot be read.
        extent.raise_len(1 << 20);
        assert_eq!(map.slice(0..1 << 20), None);
        assert_eq!(map.resident_slice(0..1 << 20), None);
    }

    #[test]
    fn the_portable_paths_keep_the_same_promises() {
        system::portable::run(|| {
            a_slice_outlives_its_mapping_and_its_file();
            slices_stay_within_the_known_file_length();
            unreadable_pages_yield_no_slice();
            resident_slice_has_the_same_bounds_and_write_protection();
            assert_eq!(PrefaultedMemory::take(100_000).expect("there is memory").as_ref()[0], 1);
        });
    }

    #[test]
    fn resident_slice_has_the_same_bounds_and_write_protection() {
        let (_file, extent, map) = mapped_file(b"abcdef", 1 << 20);
        assert_eq!(map.resident_slice(2..7), None, "the file ends before");
        assert!(extent.permits_write(0));
        assert_eq!(map.resident_slice(2..5).expect("it was just written"), "cde");
        assert!(!extent.permits_write(4) && extent.permits_write(5));
    }

    #[test]
    fn only_written_pages_are_resident() {
        let (file, extent, map) = mapped_file(&[7; 10_000], 1 << 20);
        assert!(map.is_resident(&(0..10_000)) && map.is_resident(&(9_999..10_000)));
        assert!(!map.is_resident(&(0..10_001)), "the extent was not updated");
        extent.raise_len(1 << 20);
        assert!(!map.is_resident(&(0..1 << 20)), "its pages were never there");
        assert!(!map.is_resident(&(5..5)) && !map.is_resident(&(0..(1 << 20) + 1)));
        let hidden = Arc::new(FileExtent::new(10_000).with_residency_hidden(true));
        let map = Mapping::new(&file, 10_000, hidden).expect("maps").expect("below the limit");
        assert!(!map.is_resident(&(0..10_000)), "the kernel would say so of any page");
    }

    #[test]
    fn dropped_map_slot_is_reusable() {
        let count = AtomicUsize::new(0);
        let first = MapPermit::acquire(&count, 2);
        let second = MapPermit::acquire(&count, 2);
        assert!(first.is_some() && second.is_some());
        assert!(MapPermit::acquire(&count, 2).is_none());
        drop(first);
        assert!(MapPermit::acquire(&count, 2).is_some());
    }
}
