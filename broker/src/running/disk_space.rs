//! Keeps room on the disk for a start, for the deletion of records, and for the commits of groups.
//!
//! The floor stops this broker's partitions from taking that room. Other programs ignore the floor, so a file reserves the
//! room a second time. It is deleted when the disk has nearly no free space, and allocated again before partitions get any.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quire_base::tasks::{blocking, spawn, spawn_blocking};
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Findings, Reporter};
use quire_node::health_checks::Check;
use quire_protocol::BrokerId;
use quire_protocol::sync::lock;
use quire_storage::disk::{Disk, OpenMode};
use quire_storage::{FloorLevels, SpaceFloor};

const RESERVE_FILE: &str = "reserve";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const MIB: u64 = 1024 * 1024;
/// Twice the blocks of a log's small files, which its first checkpoint or a recovery creates.
const REPLICA_BYTES: u64 = 64 * 1024;
const FLOOR_BYTES_MIN: u64 = 32 * MIB;
const FLOOR_BYTES_MAX: u64 = 1024 * MIB;
const RESERVE_BYTES_MIN: u64 = 8 * MIB;
const RESERVE_BYTES_MAX: u64 = 256 * MIB;
/// Neither the floor nor the reserve exceeds the disk's size divided by this. The warning at a tenth therefore comes first.
const DISK_DIVISOR: u64 = 16;

/// Adjusts the floor and the reserve until it is stopped or dropped.
pub(super) struct SpaceMonitor {
    pub(super) floor: SpaceFloor,
    check: Arc<Mutex<Option<SpaceCheck>>>,
}

struct SpaceCheck {
    reserve: Reserve,
    floor: SpaceFloor,
    metadata: Arc<dyn Metadata>,
    broker: BrokerId,
    findings: Findings,
}

/// The reserve file of a data directory. Its methods block.
pub(super) struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// The wanted sizes (bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sizes {
    floor: u64,
    reserve: u64,
}

impl SpaceMonitor {
    /// Returns once the floor applies.
    pub(super) async fn start(
        reserve: Reserve,
        metadata: Arc<dyn Metadata>,
        broker: BrokerId,
        findings: Findings,
    ) -> SpaceMonitor {
        let floor = SpaceFloor::new(Arc::clone(&reserve.disk), &reserve.dir);
        let check = Arc::new(Mutex::new(Some(SpaceCheck {
            reserve,
            floor: floor.clone(),
            metadata,
            broker,
            findings,
        })));

        check_once(Arc::clone(&check)).await;
        spawn(check_regularly(Arc::downgrade(&check)));
        SpaceMonitor { floor, check }
    }

    /// Waits for a running check, so that none changes the data directory after it is unlocked.
    pub(super) async fn stop(self) {
        blocking(move || *lock(&self.check) = None).await;
    }
}

async fn check_regularly(check: Weak<Mutex<Option<SpaceCheck>>>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(check) = check.upgrade() else { return };
        check_once(check).await;
    }
}

async fn check_once(check: Arc<Mutex<Option<SpaceCheck>>>) {
    // A runtime that shuts down cancels the check.
    let _ = spawn_blocking(move || {
        if let Some(check) = &*lock(&check) {
            check.run();
        }
    })
    .await;
}

impl SpaceCheck {
    fn run(&self) {
        // A file system that reports no size gets neither a floor nor a reserve.
        let disk_bytes = self.reserve.disk.total_bytes(&self.reserve.dir).unwrap_or(0);
        if disk_bytes == 0 {
            return self.floor.update(FloorLevels::default());
        }

        let sizes = Sizes::new(disk_bytes, self.metadata.image().broker_totals(self.broker).replicas);
        self.reserve.adjust(sizes, &self.floor);
        self.findings
            .report(Reporter::Reserve, Vec::from_iter(self.reserve.finding(self.broker, &self.floor)));
    }
}

impl Reserve {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Reserve {
        Reserve { disk, dir: dir.to_owned() }
    }

    /// Makes room for a start, which writes the small files of all logs faster than the checks can follow.
    pub(super) fn release_for_start(&self) {
        let held = self.held_bytes().unwrap_or(0);
        if self.disk.free_bytes(&self.dir).is_ok_and(|free| free < held / 2)
            && let Err(error) = self.release()
        {
            tracing::warn!(%error, "cannot release the reserve of disk space");
        }
    }

    fn adjust(&self, sizes: Sizes, floor: &SpaceFloor) {
        let held = self.resize(sizes).or_else(|error| {
            tracing::debug!(%error, "cannot resize the reserve of disk space");
            self.held_bytes()
        });
        floor.update(sizes.levels(held.unwrap_or(0)));
    }

    fn finding(&self, broker: BrokerId, floor: &SpaceFloor) -> Option<Finding> {
        (floor.is_reached() && matches!(self.held_bytes(), Ok(0))).then(|| Finding {
            summary: format!("broker {broker} has no reserve of disk space"),
            detail: "it was used up or deleted, so a restart may fail; free some space, and the broker creates it again".into(),
            check: Check::ReserveMissing,
        })
    }

    /// Returns the file's new size.
    fn resize(&self, sizes: Sizes) -> io::Result<u64> {
        let free = self.disk.free_bytes(&self.dir)?;
        let mut held = self.held_bytes()?;
        if held > 0 && free < sizes.reserve / 8 {
            return self.release().map(|()| 0);
        }

        let available = free.saturating_add(held);
        if held > 2 * sizes.reserve {
            // `Disk` cannot shorten a file.
            self.disk.remove(&self.path())?;
            held = 0;
        }

        if held >= sizes.reserve || available < sizes.reserve + sizes.floor / 2 {
            return Ok(held);
        }
        let file = match self.disk.open(&self.path(), OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.open(&self.path(), OpenMode::CreateNew)
            }
            opened => opened,
        };
        file?.allocate(sizes.reserve).map(|()| sizes.reserve)
    }

    fn release(&self) -> io::Result<()> {
        self.disk.remove(&self.path())?;
        tracing::warn!(
            "the disk has no free space left: the broker uses its reserve for metadata and recovery"
        );
        // ext4 reuses the blocks only after it has committed the removal.
        self.disk.sync_dir(&self.dir)
    }

    fn held_bytes(&self) -> io::Result<u64> {
        match self.disk.open(&self.path(), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            opened => opened?.len(),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(RESERVE_FILE)
    }
}

impl Sizes {
    fn new(disk_bytes: u64, replicas: u32) -> Sizes {
        let for_replicas = u64::from(replicas) * REPLICA_BYTES;
        let share = disk_bytes / DISK_DIVISOR;
        Sizes {
            floor: (FLOOR_BYTES_MIN + for_replicas).min(FLOOR_BYTES_MAX).min(share),
            reserve: (RESERVE_BYTES_MIN + for_replicas).min(RESERVE_BYTES_MAX).min(share),
        }
    }

    /// The floor rises by the missing part of the reserve, so that partitions cannot take a released one. Internal topics
    /// can, but they stop before they would cause a release.
    fn levels(self, held_bytes: u64) -> FloorLevels {
        FloorLevels {
            bytes: self.floor + self.reserve.saturating_sub(held_bytes),
            internal_bytes: self.reserve / 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_storage::disk::SimDisk;

    use super::*;

    const SIZES: Sizes = Sizes { floor: 1600, reserve: 800 };

    fn empty_directory() -> (SimDisk, Reserve, SpaceFloor) {
        let disk = SimDisk::new(1);
        let reserve = Reserve::new(Arc::new(disk.clone()), Path::new("/"));
        let floor = SpaceFloor::new(Arc::new(disk.clone()), Path::new("/"));
        (disk, reserve, floor)
    }

    #[test]
    fn sizes_follow_the_replicas_and_fit_the_disk() {
        assert_eq!(Sizes::new(64 * MIB, 320), Sizes { floor: 4 * MIB, reserve: 4 * MIB });
        assert_eq!(Sizes::new(1 << 40, 320), Sizes { floor: 52 * MIB, reserve: 28 * MIB });
        assert_eq!(Sizes::new(1 << 40, 100_000), Sizes { floor: 1024 * MIB, reserve: 256 * MIB });
    }

    #[test]
    fn the_reserve_is_released_last_and_taken_back_first() {
        let (disk, reserve, floor) = empty_directory();
        let states = [5000, 1000, 850, 1500, 2000, 5000].map(|capacity| {
            disk.set_capacity(Some(capacity));
            reserve.adjust(SIZES, &floor);
            (reserve.held_bytes().expect("the disk runs"), floor.is_reached())
        });
        assert_eq!(states, [(800, false), (800, true), (0, true), (0, true), (800, true), (800, false)]);
    }

    #[test]
    fn a_deleted_reserve_is_reported_until_it_is_back() {
        let (disk, reserve, floor) = empty_directory();
        reserve.adjust(SIZES, &floor);
        disk.remove(&reserve.path()).expect("it exists");
        let reported = [1000, 2000].map(|capacity| {
            disk.set_capacity(Some(capacity));
            reserve.adjust(SIZES, &floor);
            reserve.finding(BrokerId(1), &floor).is_some()
        });
        assert_eq!(reported, [true, false]);
    }

    #[test]
    fn the_reserve_grows_and_shrinks_with_the_replicas() {
        let (_, reserve, floor) = empty_directory();
        let held = [400, 1000, 600, 400].map(|wanted| {
            reserve.adjust(Sizes { reserve: wanted, ..SIZES }, &floor);
            reserve.held_bytes().expect("the disk runs")
        });
        assert_eq!(held, [400, 1000, 1000, 400]);
    }

    #[test]
    fn a_start_releases_the_reserve_only_if_it_may_need_it() {
        let (disk, reserve, floor) = empty_directory();
        reserve.adjust(SIZES, &floor);
        let held = [2000, 1000].map(|capacity| {
            disk.set_capacity(Some(capacity));
            reserve.release_for_start();
            reserve.held_bytes().expect("the disk runs")
        });
        assert_eq!(held, [800, 0]);
    }
}
