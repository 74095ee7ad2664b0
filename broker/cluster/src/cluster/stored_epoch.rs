//! Stores the broker epoch in the data directory. An older copy of the directory has an older epoch, from
//! which the controller detects that its logs lack the records written since.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quire_storage::disk::Disk;
use quire_storage::small_file::{self, Format, LoadError};

const EPOCH_FILE: &str = "registration";
const EPOCH_LEN: usize = 8;
const FILE_FORMAT: Format = Format { magic: *b"QREG", version: 1, body_len_max: EPOCH_LEN };

/// The file with the epoch of the last registration.
#[derive(Debug, Clone)]
pub(super) struct StoredEpoch {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
}

impl StoredEpoch {
    /// Loads the epoch; 0 if the file is missing or damaged. Blocking.
    pub(super) fn load(&self) -> io::Result<u64> {
        match small_file::load(&*self.disk, &self.dir, EPOCH_FILE, FILE_FORMAT) {
            Ok(body) => Ok(<[u8; EPOCH_LEN]>::try_from(&body[..]).map_or(0, u64::from_le_bytes)),
            Err(LoadError::Missing) => Ok(0),
            Err(LoadError::Io(error)) => Err(error),
            Err(error @ (LoadError::Damaged(_) | LoadError::Version { .. })) => {
                tracing::error!(
                    file = %self.dir.join(EPOCH_FILE).display(), %error,
                    "the file with the last broker epoch cannot be read: this broker's replicas lead nothing until they have \
                     caught up"
                );
                Ok(0)
            }
        }
    }

    /// Writes the broker epoch to disk, and blocks until it is durable.
    pub(super) fn store(&self, epoch: u64) -> io::Result<()> {
        small_file::replace(&*self.disk, &self.dir, EPOCH_FILE, FILE_FORMAT, &epoch.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quire_storage::disk::{CrashOptions, SimDisk};

    use super::*;

    #[test]
    fn epoch_survives_power_loss_and_a_damaged_file_reads_as_zero() {
        let disk = SimDisk::new(1);
        let kept = StoredEpoch { disk: Arc::new(disk.clone()), dir: PathBuf::from("/") };
        assert_eq!(kept.load().expect("none yet"), 0);
        for epoch in [1, 1 << 40] {
            kept.store(epoch).expect("there is room");
            disk.crash(&CrashOptions::default());
            assert_eq!(kept.load().expect("intact"), epoch);
        }
        disk.flip_bit(Path::new("/registration"), 14, 0);
        assert_eq!(kept.load().expect("readable"), 0);
    }
}
