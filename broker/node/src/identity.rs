//! The identity file, written at the first start, and the lock that keeps other brokers out of the directory.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quire_base::hex::{hex, unhex};
use quire_base::random::random;
use quire_protocol::BrokerId;
use quire_storage::disk::Disk;
use quire_storage::small_file::{self, Format, LoadError};

const LOCK_FILE: &str = "lock";
const IDENTITY_FILE: &str = "broker";
const CLUSTER_ID_LEN: usize = 16;
const DIRECTORY_ID_LEN: usize = 16;
const BODY_LEN: usize = 4 + CLUSTER_ID_LEN + DIRECTORY_ID_LEN + 1;
const FILE_FORMAT: Format = Format { magic: *b"QBRK", version: 2, body_len_max: BODY_LEN };
/// The same body. Releases up to 0.1.6 store this version while the directory has a journal.
const FORMAT_WITH_JOURNAL: Format = Format { version: 3, ..FILE_FORMAT };
/// The format of standalone brokers, without directory id and membership.
const FORMAT_1: Format = Format { version: 1, body_len_max: 4 + CLUSTER_ID_LEN, ..FILE_FORMAT };

/// The ids of a broker, its cluster and its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerIdentity {
    pub broker: BrokerId,
    /// The cluster id, as 32 hexadecimal digits.
    pub cluster_id: String,
    /// Generated with the directory. A broker that returns with another directory id has lost its data.
    pub directory: DirectoryId,
    pub membership: Membership,
}

pub type DirectoryId = [u8; DIRECTORY_ID_LEN];

/// Whether a broker belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Membership {
    /// A standalone broker of an earlier version. It becomes a one-broker cluster at its next start.
    Alone = 0,
    /// A member of a cluster, perhaps the only one.
    Cluster = 1,
}

/// How long a starting broker waits for the data directory's lock. A killed process releases it with a delay.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(3);
const LOCK_TRY_INTERVAL: Duration = Duration::from_millis(20);

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// Another broker holds the data directory's lock.
    #[error("the data directory {} is in use by another broker; stop it, or choose another directory", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory could not be created or locked.
    #[error("cannot use the data directory {}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The broker's identity file cannot be used.
    #[error("{} cannot be used ({what}); restore it from a backup: \
        without it the broker is not the one its data belongs to", path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// The defect of the identity file.
        what: String,
    },
}

/// A data directory that this process has locked. Dropping it releases the lock.
pub struct DataDirectory {
    pub identity: BrokerIdentity,
    _lock: Box<dyn Send + Sync>,
}

/// A locked data directory that may have no identity yet.
pub struct LockedDirectory {
    /// The identity stored in the data directory; `None` at the first start.
    pub identity: Option<BrokerIdentity>,
    lock: Box<dyn Send + Sync>,
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDirectory").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl LockedDirectory {
    /// Creates the directory if needed, locks it, and reads the broker's identity. Blocking.
    pub fn open(disk: &dyn Disk, dir: &Path) -> Result<LockedDirectory, DataDirectoryError> {
        let failed = |source| DataDirectoryError::Io { path: dir.to_owned(), source };
        create_durably(disk, dir).map_err(failed)?;
        let path = dir.join(LOCK_FILE);
        let on_wait = || {
            tracing::warn!(
                dir = %dir.display(),
                "the data directory is in use; waiting up to {LOCK_WAIT_MAX:?} for the other broker to stop"
            );
        };
        let lock =
            lock_with_timeout(LOCK_WAIT_MAX, || disk.lock(&path), on_wait).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::WouldBlock => DataDirectoryError::InUse { path: dir.to_owned() },
                    _ => failed(error),
                }
            })?;
        let identity = match load_body(disk, dir) {
            Ok(body) => BrokerIdentity::decode(&body).map(Some).ok_or("its fields are impossible".to_owned()),
            Err(LoadError::Missing) => Ok(None),
            Err(LoadError::Version { found: 1, .. }) => {
                BrokerIdentity::upgrade_v1_file(disk, dir).map_err(failed)?.map(Some)
            }
            Err(error) => Err(error.to_string()),
        };
        let identity =
            identity.map_err(|what| DataDirectoryError::Identity { path: dir.join(IDENTITY_FILE), what })?;
        Ok(LockedDirectory { identity, lock })
    }

    /// Stores `identity` unless it is there. All files that it depends on must be durable first. Blocking.
    pub fn store_identity(
        self,
        disk: &dyn Disk,
        dir: &Path,
        identity: BrokerIdentity,
    ) -> Result<DataDirectory, DataDirectoryError> {
        if self.identity.as_ref() != Some(&identity) {
            let stored = identity.store(disk, dir);
            stored.map_err(|source| DataDirectoryError::Io { path: dir.to_owned(), source })?;
        }
        Ok(DataDirectory { identity, _lock: self.lock })
    }
}

fn load_body(disk: &dyn Disk, dir: &Path) -> Result<Vec<u8>, LoadError> {
    match small_file::load(disk, dir, IDENTITY_FILE, FILE_FORMAT) {
        Err(LoadError::Version { found, .. }) if found == FORMAT_WITH_JOURNAL.version => {
            small_file::load(disk, dir, IDENTITY_FILE, FORMAT_WITH_JOURNAL)
        }
        loaded => loaded,
    }
}

/// Retries `lock` for up to `time`, because a killed process holds its locks until it has fully exited. Calls
/// `on_wait` once, before waiting. Blocking.
fn lock_with_timeout<L>(
    time: Duration,
    mut lock: impl FnMut() -> io::Result<L>,
    on_wait: impl FnOnce(),
) -> io::Result<L> {
    let end = Instant::now() + time;
    let mut on_wait = Some(on_wait);
    loop {
        match lock() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < end => {}
            locked => return locked,
        }
        if let Some(on_wait) = on_wait.take() {
            on_wait();
        }
        std::thread::sleep(LOCK_TRY_INTERVAL);
    }
}

/// Creates the directory and its missing parents, durably. Synced files are lost if their directory is.
fn create_durably(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &Path| match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
        Ok(_) => Ok(false),
    };
    let mut changed = Vec::new();
    let mut at = dir;
    while is_missing(at)? {
        let Some(parent) = at.parent() else { break };
        // A relative path's first component lies in the working directory.
        at = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        changed.push(at);
    }
    disk.create_dir_all(dir)?;
    changed.into_iter().try_for_each(|dir| disk.sync_dir(dir))
}

impl BrokerIdentity {
    /// Reads the identity without locking or changing anything.
    pub fn peek(disk: &dyn Disk, dir: &Path) -> Option<BrokerIdentity> {
        BrokerIdentity::decode(&load_body(disk, dir).ok()?)
    }

    pub const FIRST_BROKER_ID: BrokerId = BrokerId(1);

    /// Generates the identity of a new cluster's first broker.
    pub fn generate() -> BrokerIdentity {
        BrokerIdentity {
            broker: BrokerIdentity::FIRST_BROKER_ID,
            cluster_id: hex(&random::<CLUSTER_ID_LEN>()),
            directory: random(),
            membership: Membership::Cluster,
        }
    }

    fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        small_file::replace(disk, dir, IDENTITY_FILE, FILE_FORMAT, &self.encode()?)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let cluster: [u8; CLUSTER_ID_LEN] = unhex(&self.cluster_id)
            .ok_or_else(|| io::Error::other(format!("\"{}\" is no cluster's id", self.cluster_id)))?;
        let mut body = self.broker.0.to_le_bytes().to_vec();
        body.extend_from_slice(&cluster);
        body.extend_from_slice(&self.directory);
        body.push(self.membership as u8);
        Ok(body)
    }

    fn decode(body: &[u8]) -> Option<BrokerIdentity> {
        let (broker, rest) = body.split_first_chunk::<4>()?;
        let (cluster, rest) = rest.split_first_chunk::<CLUSTER_ID_LEN>()?;
        let (directory, rest) = rest.split_first_chunk::<DIRECTORY_ID_LEN>()?;
        let membership = match rest {
            [0] => Membership::Alone,
            [1] => Membership::Cluster,
            _ => return None,
        };
        let broker = BrokerId(u32::from_le_bytes(*broker));
        Some(BrokerIdentity { broker, cluster_id: hex(cluster), directory: *directory, membership })
    }

    /// Rewrites a version 1 identity file in the current format. The inner error describes a damaged file.
    fn upgrade_v1_file(disk: &dyn Disk, dir: &Path) -> io::Result<Result<BrokerIdentity, String>> {
        let body = match small_file::load(disk, dir, IDENTITY_FILE, FORMAT_1) {
            Ok(body) => body,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let mut widened = body;
        widened.extend_from_slice(&random::<DIRECTORY_ID_LEN>());
        widened.push(Membership::Alone as u8);
        let Some(identity) = BrokerIdentity::decode(&widened) else {
            return Ok(Err("its fields are impossible".to_owned()));
        };
        identity.store(disk, dir)?;
        Ok(Ok(identity))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_storage::disk::{CrashOptions, Event, Operation, OsDisk, SimDisk, Survival};

    use super::*;

    /// Opens the directory as a cluster's first broker.
    fn open(disk: &dyn Disk, dir: &Path) -> Result<DataDirectory, DataDirectoryError> {
        let locked = LockedDirectory::open(disk, dir)?;
        let identity = locked.identity.clone().unwrap_or_else(BrokerIdentity::generate);
        locked.store_identity(disk, dir, identity)
    }

    #[test]
    fn identity_round_trips() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let identity = BrokerIdentity { broker: BrokerId(7), ..BrokerIdentity::generate() };
        let locked = LockedDirectory::open(&OsDisk, dir.path()).expect("new");
        drop(locked.store_identity(&OsDisk, dir.path(), identity.clone()).expect("stored"));
        let again = LockedDirectory::open(&OsDisk, dir.path()).expect("there");
        assert_eq!(again.identity, Some(identity));
        assert_eq!(unhex::<2>("0aFf"), Some([10, 255]));
        assert!(unhex::<2>("0aF").is_none() && unhex::<2>("0aFg").is_none());
    }

    #[test]
    fn lock_is_retried_until_it_is_released() {
        let mut attempts = 0;
        let mut warnings = 0;
        let lock = || {
            attempts += 1;
            if attempts < 4 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        };
        lock_with_timeout(Duration::from_secs(60), lock, || warnings += 1)
            .expect("the fourth attempt succeeds");
        assert_eq!((attempts, warnings), (4, 1));
    }

    #[test]
    fn start_waits_for_the_previous_broker_to_exit() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/srv/quire");
        let going = open(&disk, dir).expect("new");
        disk.take_trace();
        let starting = std::thread::spawn({
            let disk = disk.clone();
            move || open(&disk, dir).map(|directory| directory.identity)
        });
        let is_lock =
            |event: &Event| matches!(&event.operation, Operation::Lock(path) if path.ends_with(LOCK_FILE));
        let started = Instant::now();
        while !disk.take_trace().iter().any(is_lock) {
            assert!(started.elapsed() < Duration::from_secs(20), "it tries at once");
            std::thread::yield_now();
        }
        let identity = going.identity.clone();
        drop(going);
        assert_eq!(starting.join().expect("no panic").expect("it waited"), identity);
    }

    #[test]
    fn lock_is_not_retried_after_timeout_or_other_errors() {
        for (time, kind) in
            [(Duration::ZERO, io::ErrorKind::WouldBlock), (LOCK_WAIT_MAX, io::ErrorKind::PermissionDenied)]
        {
            let mut attempts = 0;
            let lock = || -> io::Result<()> {
                attempts += 1;
                Err(kind.into())
            };
            let failed =
                lock_with_timeout(time, lock, || unreachable!("it does not wait")).expect_err("never free");
            assert_eq!((failed.kind(), attempts), (kind, 1));
        }
    }

    #[test]
    fn version_1_identity_is_upgraded_with_a_directory_id() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut body = 1u32.to_le_bytes().to_vec();
        body.extend_from_slice(&[0xab; CLUSTER_ID_LEN]);
        small_file::replace(&OsDisk, dir.path(), IDENTITY_FILE, FORMAT_1, &body).expect("written");
        let first = open(&OsDisk, dir.path()).expect("it is read").identity;
        assert_eq!((first.broker, first.membership), (BrokerIdentity::FIRST_BROKER_ID, Membership::Alone));
        assert_eq!(first.cluster_id, "ab".repeat(CLUSTER_ID_LEN));
        assert_eq!(open(&OsDisk, dir.path()).expect("again").identity, first, "the directory's id stays");
    }

    #[test]
    fn identity_is_generated_once_and_a_second_broker_is_locked_out() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = OsDisk;
        let first = open(&disk, dir.path()).expect("new");
        assert_matches!(open(&disk, dir.path()), Err(DataDirectoryError::InUse { .. }));
        let identity = first.identity.clone();
        drop(first);
        let second = open(&disk, dir.path()).expect("free again");
        assert_eq!(second.identity, identity);
    }

    #[test]
    fn a_new_directory_survives_a_power_loss_with_all_its_parents() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/srv/logs/quire");
        let drawn = open(&disk, dir).expect("new").identity;
        disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
        assert_eq!(open(&disk, dir).expect("it is there").identity, drawn);
    }

    #[test]
    fn a_damaged_identity_is_an_error_and_not_a_new_broker() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = OsDisk;
        drop(open(&disk, dir.path()).expect("new"));
        std::fs::write(dir.path().join(IDENTITY_FILE), b"not what was written").expect("overwritten");
        assert_matches!(open(&disk, dir.path()), Err(DataDirectoryError::Identity { .. }));
    }
}
