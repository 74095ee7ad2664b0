//! The journal: one ring file for all logs of a broker, so that one sync makes the small appends of many logs durable.
//!
//! ```text
//!   append ──► segment (page cache) ──► journal commit ──► durable
//!                    └── synced later: when the ring has moved on, before a checkpoint, after a roll
//! ```
//! The journal only ever holds copies. If it is full or fails, each log syncs its own segment, as it does for large appends.
//!
//! `commit` writes `staged` frames to the `ring`, whose `entry`s the `index` tracks. After a crash `scan` rebuilds the index, `replay`
//! loads the frames of one log, and recovery reads them through an `overlay`. A `lease` makes an open log responsible for syncing its
//! segments. The `marker` records how far the ring is synced, so that a start notices the `loss` of commits. The `erasure` of a
//! deleted topic replaces the ring.

mod commit;
mod entry;
mod erasure;
mod index;
mod lease;
mod loss;
mod marker;
mod overlay;
mod replay;
mod ring;
mod scan;
mod staged;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use quire_protocol::ids::TopicPartition;
use quire_protocol::sync::lock;

use self::erasure::RingContents;
use self::index::Index;
use self::loss::JournalFiles;
use self::replay::Replay;
use self::ring::{BLOCK_BYTES, Ring};
use self::staged::StagingBudget;
use crate::disk::{Disk, OpenMode};

pub(crate) use commit::JournalWork;
pub(crate) use entry::{FrameMark, FramePlace};
pub(crate) use lease::Lease;
pub use lease::WriteBack;
pub(crate) use overlay::Overlay;
pub(crate) use staged::StagedFrames;

/// The smallest ring (bytes). A smaller capacity turns the journal off.
const CAPACITY_MIN: u64 = 32 * BLOCK_BYTES;
/// The ring takes at most this part of its file system.
const DISK_PART: u64 = 16;

/// The settings of a journal.
#[derive(Clone)]
pub struct JournalOptions {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The broker's data directory, with the logs in `topics`.
    pub data_dir: PathBuf,
    /// The size to which the ring grows (bytes). With 0, the journal only replays the ring of an earlier process.
    pub capacity: u64,
}

/// A handle of a broker's journal. Logs get it through [`crate::LogOptions::journal`].
#[derive(Clone)]
pub struct Journal(Arc<SharedJournal>);

/// The result of reading the journal of a broker that is not running.
#[derive(Debug)]
pub struct JournalView {
    /// A disk on which the segments have the journal's frames. Only use it for reading.
    pub disk: Arc<dyn Disk>,
    /// Whether synced commits are damaged or missing, so that logs may lack their last records.
    pub is_damaged: bool,
}

struct SharedJournal {
    options: JournalOptions,
    /// Held while the ring's file is written, created or removed.
    writer: Mutex<()>,
    /// Held while the marker is stored or removed.
    marking: Mutex<()>,
    /// Held during a write-back, so that its log is not opened meanwhile.
    writing_back: Mutex<()>,
    /// Never held during I/O.
    state: Mutex<State>,
    staging: Arc<StagingBudget>,
}

#[derive(Debug, Default)]
struct State {
    ring: Option<Arc<Ring>>,
    status: Status,
    index: Index,
    contents: RingContents,
    /// The position of the next commit.
    head: u64,
    /// The tail in the last synced commit. A recovery reads from here, so nothing after it may be overwritten.
    stored_tail: u64,
    /// The head in the stored marker.
    marked_head: u64,
    leases: u64,
    /// The failed log that was last reported to keep the journal from being used.
    blocker: Option<TopicPartition>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The ring, if there is one, takes only void entries, and is replaced once no log needs it. It has frames of a deleted topic, or
    /// is that of an earlier process, which may have seen a sync of it fail.
    #[default]
    Retired,
    Open,
    /// A write or sync of the ring has failed.
    Failed,
    /// After a failure, the ring is replaced once no log needs it.
    Retrying,
}

/// Returns the directory of a partition's log.
pub fn log_dir(topics_dir: &Path, partition: TopicPartition) -> PathBuf {
    topics_dir.join(partition.topic.to_string()).join(partition.partition.to_string())
}

impl JournalOptions {
    /// Returns the options of a journal in `data_dir`.
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path, capacity: u64) -> JournalOptions {
        JournalOptions { disk, data_dir: data_dir.to_owned(), capacity }
    }

    fn topics_dir(&self) -> PathBuf {
        self.data_dir.join("topics")
    }
}

impl Journal {
    /// Opens the journal, and reads the ring that an unclean stop has left. Call it before any log is opened: each log replays its own
    /// entries. If the ring is damaged or missing, the logs that may have lost records become suspect. Blocks on the disk.
    ///
    /// # Errors
    /// On an I/O error, or if the directory has two rings.
    pub fn open(mut options: JournalOptions) -> io::Result<Journal> {
        let (disk, dir) = (&*options.disk, options.data_dir.as_path());
        let capacity =
            options.capacity.min(disk.total_bytes(dir).map_or(u64::MAX, |total| total / DISK_PART));

        let files = JournalFiles::open(disk, dir, OpenMode::ReadWrite)?;
        // A killed process may have left a commit unsynced, and the next one must not become durable before it.
        let synced = files.ring.as_ref().map_or(Ok(()), |ring| ring.file.sync_data());
        let scanned = files.scan()?;
        if let Some(damage) = &scanned.damage {
            files.record_loss(damage)?;
        }

        let contents = if files.ring.is_some() { RingContents::Unknown } else { RingContents::default() };
        let mut state =
            State { ring: files.ring.map(Arc::new), index: scanned.index, contents, ..State::default() };
        state.set_positions(scanned.tail..scanned.head);
        options.capacity = if capacity < CAPACITY_MIN { 0 } else { capacity - capacity % BLOCK_BYTES };
        let state = Mutex::new(state);
        let shared = SharedJournal {
            options,
            writer: Mutex::default(),
            marking: Mutex::default(),
            writing_back: Mutex::default(),
            state,
            staging: Arc::default(),
        };
        let journal = Journal(Arc::new(shared));
        if let Err(error) = synced {
            journal.fail(&error);
        }
        Ok(journal)
    }

    /// Reads the journal without changing anything. `dir_of` gives the directory of each log that the caller wants to read.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn view(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        dir_of: impl Fn(TopicPartition) -> Option<PathBuf>,
    ) -> io::Result<JournalView> {
        let files = JournalFiles::open(&*disk, data_dir, OpenMode::Read)?;
        let scanned = files.scan()?;
        let is_damaged = match &scanned.damage {
            Some(damage) => !files.affected_logs(damage)?.is_empty(),
            None => false,
        };
        let Some(ring) = files.ring else { return Ok(JournalView { disk, is_damaged }) };

        let mut replays = Vec::new();
        for partition in scanned.index.partitions() {
            if let Some(dir) = dir_of(partition) {
                replays.push(Replay::load(&*disk, &dir, &ring, scanned.index.live(partition))?);
            }
        }
        Ok(JournalView { disk: Arc::new(Overlay::new(disk, replays)), is_damaged })
    }

    /// Returns how far the ring has advanced. A log whose [`crate::Log::journal_deadline`] is at most this has a sync due.
    pub fn position(&self) -> u64 {
        let state = self.state();
        if state.status == Status::Open { state.head } else { u64::MAX }
    }

    /// The bytes of the ring from the oldest entry that a log still needs.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Removes the ring, once all logs are closed. Returns `false` if it stays, because a failed log needs its entries. Blocks on the disk.
    ///
    /// # Errors
    /// If the ring cannot be removed.
    pub fn close(&self) -> io::Result<bool> {
        self.maintain().into_iter().for_each(WriteBack::run);
        let writer = lock(&self.0.writer);
        let mut state = self.state();
        if state.index.tail().is_some() {
            return Ok(false);
        }
        state.status = Status::Retired;
        drop(state);
        self.remove_ring(&writer).map(|()| true)
    }

    /// Whether a commit is likely to take more frames.
    pub(crate) fn accepts_frames(&self) -> bool {
        self.state().accepts_frames(self.0.options.capacity)
    }

    /// Returns an empty buffer for the frames of a log's next entry, unless the journal is turned off. `is_awaited` is true if
    /// acknowledgements wait for the entry.
    pub(crate) fn start_staging(&self, is_awaited: bool) -> Option<StagedFrames> {
        (self.0.options.capacity > 0).then(|| StagedFrames::new(Arc::clone(&self.0.staging), is_awaited))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

impl State {
    /// Sets the stored tail and the head.
    fn set_positions(&mut self, needed: Range<u64>) {
        let capacity = self.ring.as_ref().map_or(0, |ring| ring.name.capacity);
        assert!(needed.start <= needed.end, "the tail is not beyond the head");
        assert!(needed.end - needed.start <= capacity, "the needed commits fit in one lap");
        assert!(
            self.index.tail().is_none_or(|oldest| oldest < needed.end),
            "live entries are before the head"
        );
        self.stored_tail = needed.start;
        self.head = needed.end;
    }

    fn used_bytes(&self) -> u64 {
        self.index.tail().map_or(0, |tail| self.head - tail)
    }

    fn accepts_frames(&self, capacity: u64) -> bool {
        match self.status {
            Status::Open => self.used_bytes() < capacity / 8 * 7,
            Status::Retired | Status::Retrying => capacity > 0 && self.index.tail().is_none(),
            Status::Failed => false,
        }
    }

    /// Returns the position of the next commit, and the bytes that it may overwrite.
    fn free_space(&self, capacity: u64) -> (u64, u64) {
        (self.head, capacity - (self.head - self.stored_tail))
    }

    /// Whether a recovery would find entries of the log.
    fn may_replay(&mut self, partition: TopicPartition) -> bool {
        self.index.log(partition).last_commit.is_some_and(|commit| commit >= self.stored_tail)
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Journal({} bytes)", self.0.options.capacity)
    }
}

impl PartialEq for Journal {
    fn eq(&self, other: &Journal) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Journal {}
