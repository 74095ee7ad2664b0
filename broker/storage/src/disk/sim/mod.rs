//! An in-memory disk that simulates lost writes, torn writes and I/O errors.
//!
//! ```text
//!   write ──► page cache ──sync_data──► device          a file's bytes and length
//!   rename ─► live names ──sync_dir───► stored names    directory entries
//! ```
//! [`SimDisk::crash`] is a loss of power: of what was not synced, any sectors and any directory changes survive, in any
//! order. [`SimDisk::kill`] is the end of the process alone: the page cache survives. Either way locks are released, and
//! the handles of the dead process return [`ProcessStopped`]. Everything random comes from one seed; a run that uses one
//! thread can be repeated exactly. Files are never mapped.

use quire_protocol::CollectBTree;

mod barrier;
mod fault;
mod inode;
mod names;
mod sectors;
#[cfg(test)]
mod tests;
mod trace;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quire_protocol::rng::{Random, SplitMix64};
use quire_protocol::sync::lock;
use rustix::io::Errno;

use self::barrier::SimBarrier;
use self::inode::{Inode, WriteOrder};
use self::names::{InodeId, Namespace};
use super::{Barrier, Disk, DiskFile, OpenMode};
use crate::mmap::Mapping;

pub use self::fault::{CrashOptions, Fault, ProcessStopped, Survival};
pub use self::trace::{Counters, Event, Operation};

/// The simulated disk. Clones are handles of the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

impl std::fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimDisk").finish_non_exhaustive()
    }
}

#[derive(Debug, Clone)]
struct State {
    rng: SplitMix64,
    names: Namespace,
    inodes: BTreeMap<InodeId, Arc<Inode>>,
    /// The number of open handles per file in the current process.
    open: BTreeMap<InodeId, u64>,
    next_inode: u64,
    /// The inode count at which unreachable inodes are next collected.
    collect_at_inode_count: usize,
    order: WriteOrder,
    locks: BTreeSet<PathBuf>,
    capacity: Option<u64>,
    is_full_when_synced: bool,
    has_barrier: bool,
    keeps_reservations: bool,
    /// Counts the failed write-backs of all files.
    write_back_failures: u64,
    failures_seen_by_barriers: u64,
    /// The number of the current process. Handles of an earlier process are dead.
    process: u64,
    failing: FaultSchedule,
    is_stopped: bool,
    counters: Counters,
    trace: Vec<Event>,
}

/// The counter values at which operations of each kind fail.
#[derive(Debug, Clone, Default)]
struct FaultSchedule {
    syncs: BTreeSet<u64>,
    dir_syncs: BTreeSet<u64>,
    writes: BTreeSet<u64>,
    spaceless_writes: BTreeSet<u64>,
    stop_at: Option<u64>,
    descriptors: Option<u64>,
}

impl SimDisk {
    /// Creates an empty disk of unlimited capacity.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk::from_state(State {
            rng: SplitMix64::new(seed),
            names: Namespace::default(),
            inodes: BTreeMap::new(),
            open: BTreeMap::new(),
            next_inode: 0,
            collect_at_inode_count: 0,
            order: WriteOrder::default(),
            locks: BTreeSet::new(),
            capacity: None,
            is_full_when_synced: false,
            has_barrier: true,
            keeps_reservations: true,
            write_back_failures: 0,
            failures_seen_by_barriers: 0,
            process: 0,
            failing: FaultSchedule::default(),
            is_stopped: false,
            counters: Counters::default(),
            trace: Vec::new(),
        })
    }

    /// Returns an independent copy, page cache included, with no open handles and its own seed. Tests use it
    /// to explore many outcomes of one state.
    pub fn fork(&self, seed: u64) -> SimDisk {
        let mut state = self.lock_state().clone();
        state.rng = SplitMix64::new(seed);
        state.trace.clear();
        state.end_process();
        SimDisk::from_state(state)
    }

    /// Sets the capacity in bytes; `None` is unlimited. Files may already exceed it.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock_state().capacity = bytes;
    }

    /// Sets whether the disk accepts writes but is full at sync time, as NFS can be. Such a sync fails with
    /// ENOSPC, and otherwise acts like [`Fault::SyncFails`].
    pub fn set_full_when_synced(&self, is_full: bool) {
        self.lock_state().is_full_when_synced = is_full;
    }

    /// Sets whether the disk has a [`Barrier`], as it does at first.
    pub fn set_has_barrier(&self, has_barrier: bool) {
        self.lock_state().has_barrier = has_barrier;
    }

    /// Sets the result of [`DiskFile::keeps_reservations`], which is true at first. Only [`Fault::WriteFindsNoSpace`] breaks a reservation.
    pub fn set_keeps_reservations(&self, keeps_reservations: bool) {
        self.lock_state().keeps_reservations = keeps_reservations;
    }

    /// Injects a fault.
    ///
    /// # Panics
    /// If the fault names a file that does not exist.
    pub fn inject(&self, fault: Fault) {
        let mut state = self.lock_state();
        let state = &mut *state;
        let counters = state.counters;
        match fault {
            Fault::WriteBackFails { path } => {
                let inode = state.inode_at(&path);
                state.fail_write_back(inode);
            }
            Fault::SyncFails { nth } => state.failing.syncs.extend([counters.syncs + nth]),
            Fault::SyncDirFails { nth } => state.failing.dir_syncs.extend([counters.dir_syncs + nth]),
            Fault::WriteFails { nth } => state.failing.writes.extend([counters.writes + nth]),
            Fault::WriteFindsNoSpace { nth } => {
                state.failing.spaceless_writes.extend([counters.writes + nth]);
            }
            Fault::FewDescriptors { count } => state.failing.descriptors = Some(count),
            Fault::ReadFails { path, range } => {
                let inode = state.inode_at(&path);
                state.inode_mut(inode).make_unreadable(range);
            }
            Fault::StopsAfter { operations } => {
                state.failing.stop_at = Some(counters.operations + operations + 1);
            }
        }
    }

    /// Cancels all pending faults, and makes all bytes readable.
    pub fn heal(&self) {
        let mut state = self.lock_state();
        state.failing = FaultSchedule::default();
        for inode in state.inodes.values_mut() {
            Arc::make_mut(inode).make_readable();
        }
    }

    /// Simulates a power loss. Only synced data is certain to survive.
    pub fn crash(&self, options: &CrashOptions) {
        let mut state = self.lock_state();
        let state = &mut *state;
        state.collect_inodes();
        state.names.lose_power(options.names, &mut state.rng);
        for inode in state.inodes.values_mut().filter(|inode| !inode.is_clean()) {
            Arc::make_mut(inode).lose_power(options.data, &mut state.rng);
        }
        state.end_process();
    }

    /// Like [`SimDisk::crash`], while the device writes one of this file's unsynced blocks of 4 KiB. That block becomes noise, also its
    /// bytes that were synced earlier.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn crash_and_garble(&self, options: &CrashOptions, path: &Path) {
        let mut state = self.lock_state();
        let mut rng = SplitMix64::new(state.rng.next_u64());
        let inode = state.inode_at(path);
        state.inode_mut(inode).garble_dirty_block(&mut rng);
        drop(state);
        self.crash(options);
    }

    /// Kills the process. Its writes stay in the page cache, unsynced.
    pub fn kill(&self) {
        self.lock_state().end_process();
    }

    /// Evicts clean pages, so that reads see the device. After a failed sync, that is less than was written.
    pub fn drop_caches(&self) {
        for inode in self.lock_state().inodes.values_mut() {
            Arc::make_mut(inode).evict();
        }
    }

    /// Flips one bit (0 to 7) of the byte at `position` of a file, in the cache and on the device.
    ///
    /// # Panics
    /// If there is no such file, byte or bit.
    pub fn flip_bit(&self, path: &Path, position: u64, bit: u8) {
        assert!(bit < 8, "a byte has 8 bits");
        let mut state = self.lock_state();
        let inode = state.inode_at(path);
        let inode = state.inode_mut(inode);
        assert!(position < inode.len(), "{} has no byte {position}", path.display());
        inode.flip_bit(position, bit);
    }

    /// Returns the operation counts so far.
    pub fn counters(&self) -> Counters {
        self.lock_state().counters
    }

    /// The operations since the last call, in order.
    pub fn take_trace(&self) -> Vec<Event> {
        std::mem::take(&mut self.lock_state().trace)
    }

    /// Whether [`Fault::StopsAfter`] has happened.
    pub fn is_stopped(&self) -> bool {
        self.lock_state().is_stopped
    }

    fn from_state(state: State) -> SimDisk {
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Runs a directory operation. If the process stops during it, it takes effect fully or not at all.
    fn run_dir_operation(
        &self,
        operation: Operation,
        apply: impl FnOnce(&mut State) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.lock_state();
        let ran = match state.start_operation()? {
            OperationFate::Whole => apply(&mut state),
            OperationFate::Interrupted if state.rng.coin() => {
                apply(&mut state).and(Err(ProcessStopped::error()))
            }
            OperationFate::Interrupted => Err(ProcessStopped::error()),
        };
        state.trace_operation(operation, ran)
    }

    fn open_handle(
        &self,
        state: &mut State,
        inode: InodeId,
        path: &Path,
        mode: OpenMode,
    ) -> Arc<dyn DiskFile> {
        *state.open.entry(inode).or_default() += 1;
        let is_writable = mode != OpenMode::Read;
        let failures_reported = AtomicU64::new(state.inode(inode).failures_reported_at_open());
        let disk = self.clone();
        let path = path.to_owned();
        let process = state.process;
        Arc::new(SimFile { disk, inode, path, is_writable, failures_reported, process })
    }
}

impl Disk for SimDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.run_dir_operation(Operation::CreateDir(dir.to_owned()), |state| state.names.create_dir_all(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.lock_state();
        state.check_running()?;
        state.check_fd_limit()?;
        state.names.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.lock_state().check_fd_limit()?;
        if mode == OpenMode::CreateNew {
            self.run_dir_operation(Operation::Create(path.to_owned()), |state| state.create_file(path))?;
        }
        let mut state = self.lock_state();
        state.check_running()?;
        let inode = state.names.inode_of(path)?;
        Ok(self.open_handle(&mut state, inode, path, mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let operation = Operation::Rename(from.to_owned(), to.to_owned());
        self.run_dir_operation(operation, |state| state.names.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_dir_operation(Operation::Remove(path.to_owned()), |state| state.names.remove_file(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_dir_operation(Operation::RemoveDir(dir.to_owned()), |state| state.names.remove_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_dir_operation(Operation::SyncDir(dir.to_owned()), |state| {
            state.check_fd_limit()?;
            state.counters.dir_syncs += 1;
            if state.failing.dir_syncs.contains(&state.counters.dir_syncs) {
                return Err(Errno::IO.into());
            }
            state.names.sync_dir(dir)?;
            state.collect_inodes_if_due();
            Ok(())
        })
    }

    fn open_barrier(&self, _dir: &Path) -> Option<Box<dyn Barrier>> {
        Some(Box::new(SimBarrier::open(self)?))
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let state = self.lock_state();
        state.check_running()?;
        Ok(state.free_bytes())
    }

    fn random_seed(&self) -> [u8; 16] {
        let mut state = self.lock_state();
        std::array::from_fn(|_| state.rng.next_u64() as u8)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.run_dir_operation(Operation::Lock(path.to_owned()), |state| {
            if state.names.inode_of(path).is_err() {
                state.create_file(path)?;
            }
            match state.locks.insert(path.to_owned()) {
                true => Ok(()),
                false => Err(io::ErrorKind::WouldBlock.into()),
            }
        })?;
        let process = self.lock_state().process;
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), process }))
    }
}

enum OperationFate {
    Whole,
    /// The process stops in the middle of the operation.
    Interrupted,
}

impl State {
    fn check_running(&self) -> io::Result<()> {
        if self.is_stopped { Err(ProcessStopped::error()) } else { Ok(()) }
    }

    fn check_fd_limit(&self) -> io::Result<()> {
        let in_use: u64 = self.open.values().sum();
        match self.failing.descriptors {
            Some(count) if in_use >= count => Err(Errno::MFILE.into()),
            _ => Ok(()),
        }
    }

    fn start_operation(&mut self) -> io::Result<OperationFate> {
        self.check_running()?;
        self.counters.operations += 1;
        self.is_stopped = self.failing.stop_at == Some(self.counters.operations);
        Ok(if self.is_stopped { OperationFate::Interrupted } else { OperationFate::Whole })
    }

    fn trace_operation(&mut self, operation: Operation, ran: io::Result<()>) -> io::Result<()> {
        self.trace.push(Event { operation, succeeded: ran.is_ok() });
        ran
    }

    fn end_process(&mut self) {
        self.process += 1;
        self.is_stopped = false;
        self.failing.stop_at = None;
        self.locks.clear();
        self.open.clear();
        self.collect_inodes();
    }

    fn create_file(&mut self, path: &Path) -> io::Result<()> {
        let inode = InodeId(self.next_inode);
        self.names.create_file(path, inode)?;
        self.next_inode += 1;
        self.inodes.insert(inode, Arc::default());
        Ok(())
    }

    fn inode(&self, inode: InodeId) -> &Inode {
        self.inodes.get(&inode).expect("a file that is open or has a name is kept")
    }

    fn inode_mut(&mut self, inode: InodeId) -> &mut Inode {
        Arc::make_mut(self.inodes.get_mut(&inode).expect("a file that is open or has a name is kept"))
    }

    fn inode_at(&self, path: &Path) -> InodeId {
        self.names.inode_of(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    fn fail_write_back(&mut self, inode: InodeId) {
        let mut rng = self.rng.clone();
        self.inode_mut(inode).fail_write_back(&mut rng);
        self.rng = rng;
        self.write_back_failures += 1;
    }

    fn free_bytes(&self) -> u64 {
        let Some(capacity) = self.capacity else {
            return u64::MAX;
        };
        capacity.saturating_sub(self.names.linked_inodes().map(|inode| self.inode(inode).len()).sum())
    }

    /// The largest possible length of the file: its current length plus the free space.
    fn file_len_max(&self, inode: InodeId) -> u64 {
        self.inode(inode).len().saturating_add(self.free_bytes())
    }

    fn write(&mut self, inode: InodeId, position: u64, bytes: &[u8]) {
        let mut order = self.order;
        self.inode_mut(inode).write(position, bytes, &mut order);
        self.order = order;
    }

    fn extend(&mut self, inode: InodeId, len: u64) {
        let mut order = self.order;
        self.inode_mut(inode).extend(len, &mut order);
        self.order = order;
    }

    /// Collects unreachable inodes whenever the inode count has doubled.
    fn collect_inodes_if_due(&mut self) {
        if self.inodes.len() >= self.collect_at_inode_count {
            self.collect_inodes();
            self.collect_at_inode_count = self.inodes.len() * 2 + 8;
        }
    }

    fn collect_inodes(&mut self) {
        let reachable = self.names.reachable_inodes().collect_set();
        self.inodes.retain(|inode, _| reachable.contains(inode) || self.open.contains_key(inode));
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    inode: InodeId,
    path: PathBuf,
    is_writable: bool,
    /// The number of failed write-backs that were reported to this handle.
    failures_reported: AtomicU64,
    process: u64,
}

impl SimFile {
    fn lock_state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock_state();
        state.check_running()?;
        if state.process == self.process { Ok(state) } else { Err(ProcessStopped::error()) }
    }

    fn lock_for_write(&self) -> io::Result<MutexGuard<'_, State>> {
        if self.is_writable { self.lock_state() } else { Err(Errno::BADF.into()) }
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock_state()?.inode(self.inode).len())
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.lock_state()?.inode(self.inode).read(position, buf).ok_or_else(|| Errno::IO.into())
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let bytes = match slices {
            [one] => Cow::Borrowed(&**one),
            _ => Cow::Owned(slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat()),
        };
        let len = bytes.len() as u64;
        let mut state = self.lock_for_write()?;
        let step = state.start_operation()?;
        state.counters.writes += 1;
        state.counters.bytes_written += len;
        let (kept, ran) = match step {
            OperationFate::Interrupted => (state.rng.below(len + 1), Err(ProcessStopped::error())),
            OperationFate::Whole if state.failing.writes.contains(&state.counters.writes) => {
                (state.rng.below(len), Err(Errno::IO.into()))
            }
            OperationFate::Whole if state.failing.spaceless_writes.contains(&state.counters.writes) => {
                (state.rng.below(len), Err(Errno::NOSPC.into()))
            }
            OperationFate::Whole => match state.file_len_max(self.inode).saturating_sub(position) {
                room if room < len => (room, Err(Errno::NOSPC.into())),
                _ => (len, Ok(())),
            },
        };
        state.write(self.inode, position, &bytes[..kept as usize]);
        state.trace_operation(Operation::Write(self.path.clone(), position..position + len), ran)
    }

    fn keeps_reservations(&self) -> bool {
        self.lock_state().is_ok_and(|state| state.keeps_reservations)
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        let ran = match state.start_operation()? {
            OperationFate::Whole if end > state.file_len_max(self.inode) => Err(Errno::NOSPC.into()),
            OperationFate::Whole => {
                state.extend(self.inode, end);
                Ok(())
            }
            OperationFate::Interrupted => {
                if state.rng.coin() && end <= state.file_len_max(self.inode) {
                    state.extend(self.inode, end);
                }
                Err(ProcessStopped::error())
            }
        };
        state.trace_operation(Operation::Allocate(self.path.clone(), end), ran)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.lock_state()?;
        let state = &mut *state;
        // An interrupted sync guarantees nothing, so it has no effect.
        let step = state.start_operation()?;
        state.counters.syncs += 1;
        let ran = match step {
            OperationFate::Interrupted => Err(ProcessStopped::error()),
            OperationFate::Whole => {
                let is_spaceless = state.is_full_when_synced && state.inode(self.inode).is_dirty();
                if is_spaceless || state.failing.syncs.contains(&state.counters.syncs) {
                    state.fail_write_back(self.inode);
                }
                let inode = state.inode_mut(self.inode);
                let mut reported = self.failures_reported.load(Ordering::Relaxed);
                let has_failed = inode.report_failures(&mut reported);
                self.failures_reported.store(reported, Ordering::Relaxed);
                inode.sync();
                match has_failed {
                    true if is_spaceless => Err(Errno::NOSPC.into()),
                    true => Err(Errno::IO.into()),
                    false => Ok(()),
                }
            }
        };
        state.trace_operation(Operation::Sync(self.path.clone()), ran)
    }

    /// Consumes a pending error report, as the kernel does, and makes nothing durable.
    fn write_back(&self, _range: std::ops::Range<u64>) -> io::Result<()> {
        let mut state = self.lock_state()?;
        let mut reported = self.failures_reported.load(Ordering::Relaxed);
        let has_failed = state.inode_mut(self.inode).report_failures(&mut reported);
        self.failures_reported.store(reported, Ordering::Relaxed);
        if has_failed { Err(Errno::IO.into()) } else { Ok(()) }
    }

    fn map(&self, _len: u64) -> io::Result<Option<Mapping>> {
        Ok(None)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock_state();
        if state.process != self.process {
            return;
        }
        if let Some(count) = state.open.get_mut(&self.inode) {
            *count -= 1;
            if *count == 0 {
                state.open.remove(&self.inode);
                if !state.names.reachable_inodes().any(|inode| inode == self.inode) {
                    state.inodes.remove(&self.inode);
                }
            }
        }
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    process: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.lock_state();
        if state.process == self.process {
            state.locks.remove(&self.path);
        }
    }
}
