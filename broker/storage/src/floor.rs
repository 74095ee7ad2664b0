//! The free space that a broker's logs leave on their disk, so that it can still start, and delete records.
//!
//! ```text
//!   no free space       internal floor                 floor
//!   ├─────────────────────────┼──────────────────────────┼───────────────────►
//!   │ metadata, manifests,    │ also the appends of      │ also all other appends, preallocation,
//!   │ checkpoints, recovery   │ internal topics          │ the journal, new key indexes
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quire_protocol::sync::lock;

use crate::disk::Disk;

/// The disk counts as full once the room above the floor is less than the floor divided by this.
const FULL_DIVISOR: u64 = 32;
/// It stays full until the room is the floor divided by this, so that leaderships do not move with every small file.
const RESUME_DIVISOR: u64 = 4;

/// A handle to the floor of one broker.
#[derive(Debug, Clone)]
pub struct SpaceFloor {
    shared: Arc<SharedFloor>,
    is_internal: bool,
}

/// The free space that allocations must leave (bytes).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FloorLevels {
    /// The floor. With 0 nothing is refused.
    pub bytes: u64,
    /// The lower floor for the appends of internal topics.
    pub internal_bytes: u64,
}

/// Why a log allocates space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Append,
    /// A follower appends records that its new leader must commit before it reports an end offset or trims.
    InFlightRecords,
    Preallocation,
}

#[derive(Debug)]
struct SharedFloor {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Locked during a measurement, so the owners of logs read only the atomics.
    accounts: Mutex<Accounts>,
    /// The free space above the floor at the last measurement.
    room_bytes: AtomicU64,
    is_reached: AtomicBool,
}

#[derive(Debug, Default)]
struct Accounts {
    levels: FloorLevels,
    /// The bytes of running allocations, which the file system may not count yet.
    claimed_bytes: u64,
}

/// Permission to allocate. Drop it after the allocation.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    shared: &'a SharedFloor,
    bytes: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("the disk is full, except for the space that metadata and recovery need")]
struct BelowFloor;

impl SpaceFloor {
    /// Creates the floor of the file system that holds `dir`. It refuses nothing before [`SpaceFloor::update`].
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> SpaceFloor {
        let shared = SharedFloor {
            disk,
            dir: dir.to_owned(),
            accounts: Mutex::default(),
            room_bytes: AtomicU64::new(u64::MAX),
            is_reached: AtomicBool::new(false),
        };
        SpaceFloor { shared: Arc::new(shared), is_internal: false }
    }

    /// Returns the handle for the log of an internal topic.
    #[must_use]
    pub fn for_internal_topic(&self) -> SpaceFloor {
        SpaceFloor { is_internal: true, ..self.clone() }
    }

    /// Sets the levels and measures the free space. Call it regularly, because refused logs wait for it. Blocking.
    ///
    /// # Panics
    /// If the internal floor is the higher one.
    pub fn update(&self, levels: FloorLevels) {
        assert!(levels.internal_bytes <= levels.bytes, "internal topics are refused last");
        let mut accounts = lock(&self.shared.accounts);
        accounts.levels = levels;
        self.shared.measure(levels);
    }

    /// Whether the disk was full, down to the floor, at the last measurement.
    pub fn is_reached(&self) -> bool {
        self.shared.is_reached.load(Ordering::Relaxed)
    }

    /// Whether `bytes` fitted above the floor at the last measurement.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        !self.is_reached() && bytes <= self.shared.room_bytes.load(Ordering::Relaxed)
    }

    /// Returns the free bytes that a compaction must leave, so that its temporary copy does not make the disk count as full. Blocking.
    pub(crate) fn kept_by_compaction(&self) -> u64 {
        let levels = lock(&self.shared.accounts).levels;
        if self.is_internal { levels.internal_bytes } else { levels.bytes + levels.bytes / RESUME_DIVISOR }
    }

    /// Permits an allocation, or fails with `StorageFull`. Blocking.
    pub(crate) fn claim(&self, bytes: u64, purpose: Purpose) -> io::Result<Claim<'_>> {
        let mut accounts = lock(&self.shared.accounts);
        let levels = accounts.levels;
        let free = self.shared.measure(levels).saturating_sub(accounts.claimed_bytes);

        let kept = match purpose {
            Purpose::Append | Purpose::InFlightRecords if self.is_internal => levels.internal_bytes,
            Purpose::InFlightRecords => levels.bytes.min(levels.internal_bytes + levels.internal_bytes / 2),
            Purpose::Append => levels.bytes,
            // Space that no record needs yet must not make the disk count as full.
            Purpose::Preallocation => levels.bytes + levels.bytes / RESUME_DIVISOR,
        };
        if free.saturating_sub(kept) < bytes {
            return Err(io::Error::new(io::ErrorKind::StorageFull, BelowFloor));
        }

        accounts.claimed_bytes += bytes;
        Ok(Claim { shared: &self.shared, bytes })
    }
}

/// Whether the floor has caused this error, and not the file system.
pub(crate) fn is_below_floor(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<BelowFloor>())
}

impl SharedFloor {
    /// Returns the free bytes. If they are unknown, the file system alone decides what fits.
    fn measure(&self, levels: FloorLevels) -> u64 {
        let free = match levels.bytes {
            0 => u64::MAX,
            _ => self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX),
        };

        let room = free.saturating_sub(levels.bytes);
        let divisor = if self.is_reached.load(Ordering::Relaxed) { RESUME_DIVISOR } else { FULL_DIVISOR };
        self.room_bytes.store(room, Ordering::Relaxed);
        self.is_reached.store(room < levels.bytes / divisor, Ordering::Relaxed);
        free
    }
}

impl PartialEq for SpaceFloor {
    fn eq(&self, other: &SpaceFloor) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared) && self.is_internal == other.is_internal
    }
}

impl Eq for SpaceFloor {}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.shared.accounts).claimed_bytes -= self.bytes;
    }
}
