//! A disk that shows segments with the frames that the ring holds for them.
//!
//! Recovery reads a log through it, and so checks, rewrites and syncs those frames like all others after the checkpoint. `quire log`
//! reads through it without changing anything.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};

use quire_protocol::CollectBTree;
use quire_protocol::sync::{read_lock, write_lock};

use super::replay::{Patch, Replay};
use crate::disk::{Barrier, Disk, DiskFile, Mapping, OpenMode};

#[derive(Debug)]
pub(crate) struct Overlay {
    disk: Arc<dyn Disk>,
    patches: BTreeMap<PathBuf, Arc<RwLock<Vec<Patch>>>>,
}

#[derive(Debug)]
struct PatchedFile {
    file: Arc<dyn DiskFile>,
    patches: Arc<RwLock<Vec<Patch>>>,
}

impl Overlay {
    pub(crate) fn new(disk: Arc<dyn Disk>, replays: impl IntoIterator<Item = Replay>) -> Overlay {
        let patches = replays.into_iter().flat_map(|replay| replay.patches);
        let patches = patches.map(|(path, patches)| (path, Arc::new(RwLock::new(patches))));
        Overlay { disk, patches: patches.collect_map() }
    }

    /// Shows the segments as they are from now on, also in files that are open.
    pub(crate) fn clear(&self) {
        for patches in self.patches.values() {
            *write_lock(patches) = Vec::new();
        }
    }
}

impl Disk for Overlay {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        Ok(match self.patches.get(path).filter(|patches| !read_lock(patches).is_empty()) {
            Some(patches) => Arc::new(PatchedFile { file, patches: Arc::clone(patches) }),
            None => file,
        })
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn open_barrier(&self, dir: &Path) -> Option<Box<dyn Barrier>> {
        self.disk.open_barrier(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn total_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.total_bytes(dir)
    }

    fn random_seed(&self) -> [u8; 16] {
        self.disk.random_seed()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }
}

impl DiskFile for PatchedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()?.max(read_lock(&self.patches).last().map_or(0, Patch::end)))
    }

    fn written_end(&self, from: u64) -> Option<u64> {
        Some(self.file.written_end(from)?.max(read_lock(&self.patches).last().map_or(0, Patch::end)))
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        let patches = read_lock(&self.patches);
        let Some(patch) = patches.iter().find(|patch| patch.end() > position) else {
            return self.file.read_at(position, buf);
        };
        if let Some(skipped) = position.checked_sub(patch.position) {
            let bytes = &patch.bytes[skipped as usize..];
            let len = buf.len().min(bytes.len());
            buf[..len].copy_from_slice(&bytes[..len]);
            return Ok(len);
        }
        let len = (buf.len() as u64).min(patch.position - position) as usize;
        match self.file.read_at(position, &mut buf[..len])? {
            0 => {
                buf[..len].fill(0);
                Ok(len)
            }
            count => Ok(count),
        }
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(position, slices)
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        self.file.allocate(end)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.file.write_back(range)
    }

    fn will_need(&self, range: Range<u64>) {
        self.file.will_need(range);
    }

    fn map(&self, len: u64) -> io::Result<Option<Mapping>> {
        match read_lock(&self.patches).is_empty() {
            true => self.file.map(len),
            false => Ok(None),
        }
    }
}
