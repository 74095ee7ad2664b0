//! The key index: the offsets of each key's records, derived from the log.
//!
//! ```text
//!   log start                                                                  log end
//!   ├──────── run ────────┼─── run ───┼ ─ gap ─ ┼─ run ─┼─ tail ─┼─ not indexed ─┤
//!    files of (key hash, offset), sorted                  memory
//! ```
//! Jobs and lookups extend the tail from the log. A job writes a full tail as a run, merges runs, and builds runs for gaps. A run has an
//! entry for every keyed record among its offsets, and may have more: a lookup reads each candidate from the log and compares the key.
//! A record's id has an entry too, under a hash of its own. The runs of release 0.2.0 have none: they serve keys until they are rebuilt.
//!
//! A [`KeyIndex`] is valid only while its log grows. Before a truncation or a reset the log retires it, and afterwards loads a new one
//! from the remaining files. `log/key_indexing.rs` schedules the jobs.

mod buffer;
mod candidate;
mod coverage;
mod filter;
#[cfg(test)]
mod fixtures;
mod id_lookup;
mod load;
mod lookup;
mod merge;
pub(crate) mod run;
pub(crate) mod source;
mod steps;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use quire_protocol::ids::Offset;
use quire_protocol::sync::lock;
use siphasher::sip::SipHasher13;

use crate::disk::Disk;
use crate::error::ReadError;
use crate::retention::ignore_not_found;
use buffer::EntryBuffer;
use merge::RunMerge;
use run::{Run, RunName};

pub(crate) use coverage::CompactedPrefix;
pub use lookup::{KeyLookupError, KeyRecords};
pub(crate) use steps::{Backlog, KeyIndexStep, StepKind};

/// One log's key index, shared by the log, its jobs and its readers. The log's owner never waits for a step or a lookup.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    pub(crate) sizes: KeyIndexSizes,
    loaded: OnceLock<LoadedIndex>,
    /// The index may no longer match the log. Its jobs do nothing, and its lookups have no result.
    is_retired: AtomicBool,
    /// The log is about to close. Queued steps of a build do nothing.
    is_stopped: AtomicBool,
    /// A lookup has marked a run as damaged since the last job started.
    has_damaged_run: AtomicBool,
    /// A lookup has used a run's filter since the log was last found idle. Lookups build filters in an idle log too.
    has_filters: AtomicBool,
    /// Why the build cannot continue. Lookups report it in place of `Building`. It is locked only to be copied or replaced.
    build_failure: Mutex<Option<String>>,
}

/// The locks are taken in this order: the log's lock on key index files, `writer`, `contents`.
#[derive(Debug)]
struct LoadedIndex {
    seed: HashSeed,
    contents: Mutex<Contents>,
    writer: Mutex<WriterState>,
}

/// The part of the index that lookups read.
#[derive(Debug)]
struct Contents {
    /// Sorted by their end offsets, which are at most the tail's start.
    runs: Vec<Arc<Run>>,
    tail: EntryBuffer,
}

/// The part of the index that only jobs use.
#[derive(Debug, Default)]
struct WriterState {
    next_serial: u64,
    merges: Vec<RunMerge>,
    /// The entries of the next run of the first gap.
    build: Option<EntryBuffer>,
    /// Names of files that must be deleted.
    garbage: Vec<String>,
}

/// The secret key of an index's hash function. Producers cannot craft collisions without it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HashSeed(pub(crate) [u8; 16]);

/// The limits of an index. They scale together, so that tests reach each with few records. Comments give the defaults.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyIndexSizes {
    /// The tail is written as a run at this many entries: 16,384, which take 256 KiB.
    run_entries: usize,
    /// The tail is also written once it covers this much log, which bounds the reading after a crash: 16 MiB.
    run_log_bytes: u64,
    /// The tail of an idle log is written from this many entries on: 256.
    idle_entries_min: usize,
    /// Lookups do not extend a tail that has this many entries: 131,072.
    tail_entries_max: usize,
    /// A job extends the tail after this many new offsets: 4,096.
    pub(crate) lag_offsets_max: u64,
    /// A job also extends the tail after this many new bytes: 512 KiB.
    pub(crate) lag_bytes_max: u64,
    /// A lookup reads this much log to extend the tail, and as much again for its candidates: 32 MiB.
    lookup_bytes_max: u64,
    /// A lookup of a last record also skips this much log of aborted transactions: 256 MiB.
    aborted_bytes_max: u64,
    /// One step of a build reads this much log: 1 MiB.
    build_step_bytes: u64,
    /// One step merges this many entries: 262,144. That is more than all merges that one run causes.
    merge_step_entries: u64,
    /// Larger runs get no filter: 524,288 entries. Runs shrink geometrically, so all filters of a log take about 2 MiB at most.
    filtered_entries_max: u64,
}

/// Why the index could not be loaded or updated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyIndexError {
    #[error("accessing a file of the key index: {0}")]
    File(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] ReadError),
}

impl KeyIndex {
    pub(crate) fn new(run_entries: usize) -> KeyIndex {
        KeyIndex {
            sizes: KeyIndexSizes::new(run_entries),
            loaded: OnceLock::new(),
            is_retired: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            has_damaged_run: AtomicBool::new(false),
            has_filters: AtomicBool::new(false),
            build_failure: Mutex::new(None),
        }
    }

    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst)
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_build_failure(&self, cause: Option<String>) {
        *lock(&self.build_failure) = cause;
    }

    /// Returns whether a lookup has used a filter since the last call.
    pub(crate) fn take_filter_report(&self) -> bool {
        self.has_filters.swap(false, Ordering::Relaxed)
    }

    /// Returns whether a lookup has found a damaged run since the last call.
    pub(crate) fn take_damage_report(&self) -> bool {
        self.has_damaged_run.swap(false, Ordering::AcqRel)
    }
}

impl HashSeed {
    pub(crate) fn hash_key(&self, key: &[u8]) -> u64 {
        SipHasher13::new_with_key(&self.0).hash(key)
    }

    /// Differs from the hash of an equal key, so that the key's records are no candidates for the id.
    pub(crate) fn hash_id(&self, id: &[u8]) -> u64 {
        !self.hash_key(id)
    }
}

impl std::fmt::Debug for HashSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HashSeed")
    }
}

impl KeyIndexSizes {
    fn new(run_entries: usize) -> KeyIndexSizes {
        let run_entries = run_entries.clamp(4, 1 << 20);
        let unit = run_entries as u64;
        KeyIndexSizes {
            run_entries,
            run_log_bytes: unit * 1024,
            idle_entries_min: run_entries.div_ceil(64),
            tail_entries_max: run_entries * 8,
            lag_offsets_max: unit / 4,
            lag_bytes_max: unit * 32,
            lookup_bytes_max: unit * 2048,
            aborted_bytes_max: unit * 16_384,
            build_step_bytes: unit * 64,
            merge_step_entries: unit * 16,
            filtered_entries_max: unit * 32,
        }
    }
}

pub(crate) fn is_key_index_file(name: &str) -> bool {
    RunName::parse_any(name).is_some()
}

/// Whether this is a file of a run that reaches beyond `end`.
pub(crate) fn is_file_beyond(name: &str, end: Offset) -> bool {
    RunName::parse_any(name).is_some_and(|run| run.end > end)
}

/// Durably removes the runs that reach beyond `end`, before other records get those offsets. A log that is fetched again
/// can have the same chain, the same segment names and other records, if its leader has compacted differently.
pub(crate) fn remove_files_beyond(disk: &dyn Disk, dir: &Path, end: Offset) -> io::Result<()> {
    for name in disk.list(dir)?.iter().filter(|name| is_file_beyond(name, end)) {
        let path = dir.join(name);
        ignore_not_found(disk.remove(&path)).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}; delete this file", path.display()))
        })?;
    }
    disk.sync_dir(dir)
}
