//! A simulated disk whose syncs take real time.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use quire_protocol::sync::lock;
use quire_storage::disk::{Disk, DiskFile, Mapping, OpenMode, SimDisk};

#[derive(Debug, Default)]
pub(super) struct SyncDelay {
    time: Mutex<Duration>,
    changed: Condvar,
}

/// A file system or a file with delayed syncs.
#[derive(Debug)]
pub(super) struct Delayed<T> {
    pub(super) inner: T,
    pub(super) delay: Arc<SyncDelay>,
}

impl SyncDelay {
    /// Zero also ends the syncs that are under way.
    pub(super) fn set(&self, time: Duration) {
        *lock(&self.time) = time;
        self.changed.notify_all();
    }
}

impl<T> Delayed<T> {
    fn after_delay(&self) -> &T {
        let guard = lock(&self.delay.time);
        let time = *guard;
        drop(self.delay.changed.wait_timeout_while(guard, time, |time| !time.is_zero()));
        &self.inner
    }
}

impl Disk for Delayed<SimDisk> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Delayed { inner: self.inner.open(path, mode)?, delay: Arc::clone(&self.delay) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.after_delay().sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.free_bytes(dir)
    }

    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.total_bytes(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }
}

impl DiskFile for Delayed<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(position, buf)
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.inner.write_at(position, slices)
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        self.inner.allocate(end)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.after_delay().sync_data()
    }

    fn write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.inner.write_back(range)
    }

    fn will_need(&self, range: Range<u64>) {
        self.inner.will_need(range);
    }

    fn map(&self, len: u64) -> io::Result<Option<Mapping>> {
        self.inner.map(len)
    }
}
