//! The simulated disk's sync of the whole file system.

use std::cell::Cell;
use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::{Operation, OperationFate, ProcessStopped, SimDisk};
use crate::disk::Barrier;

pub(super) struct SimBarrier {
    disk: SimDisk,
    process: u64,
    /// The number of failed write-backs, of any file, that were reported to this barrier.
    failures_reported: Cell<u64>,
}

impl SimBarrier {
    /// Like Linux, a new barrier also reports earlier failures that no barrier has reported.
    pub(super) fn open(disk: &SimDisk) -> Option<SimBarrier> {
        let state = disk.lock_state();
        if !state.has_barrier || state.check_fd_limit().is_err() {
            return None;
        }
        let failures_reported = Cell::new(state.failures_seen_by_barriers);
        Some(SimBarrier { disk: disk.clone(), process: state.process, failures_reported })
    }
}

impl Barrier for SimBarrier {
    fn covers(&self, _dir: &Path) -> bool {
        true
    }

    /// Counts as a file sync, and fails like one. The handles of a file still receive its failures.
    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock_state();
        if state.process != self.process {
            return Err(ProcessStopped::error());
        }
        let fate = state.start_operation()?;
        state.counters.syncs += 1;
        if let OperationFate::Interrupted = fate {
            return state.trace_operation(Operation::SyncAll, Err(ProcessStopped::error()));
        }

        let dirty: Vec<_> =
            state.inodes.iter().filter(|(_, inode)| inode.is_dirty()).map(|(id, _)| *id).collect();
        let is_spaceless = state.is_full_when_synced && !dirty.is_empty();
        let fails = is_spaceless || state.failing.syncs.contains(&state.counters.syncs);
        for inode in dirty {
            if fails {
                state.fail_write_back(inode);
            }
            state.inode_mut(inode).sync();
        }
        state.failures_seen_by_barriers = state.write_back_failures;
        let has_failed =
            self.failures_reported.replace(state.write_back_failures) < state.write_back_failures || fails;

        let ran = match has_failed {
            true if is_spaceless => Err(Errno::NOSPC.into()),
            true => Err(Errno::IO.into()),
            false => {
                state.names.sync_all();
                Ok(())
            }
        };
        state.trace_operation(Operation::SyncAll, ran)
    }
}
