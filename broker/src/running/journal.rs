//! Opens and closes the journal of the partitions, and keeps earlier releases out of the data directory while it has records.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quire_base::tasks::spawn_blocking;
use quire_storage::disk::Disk;
use quire_storage::{Journal, JournalOptions};

use crate::config::Settings;
use crate::identity::{BrokerIdentity, DataDirectoryError};

pub(super) struct OpenJournal {
    pub(super) journal: Journal,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: BrokerIdentity,
}

impl OpenJournal {
    pub(super) async fn open(
        settings: &Settings,
        disk: Arc<dyn Disk>,
        identity: BrokerIdentity,
    ) -> Result<OpenJournal, DataDirectoryError> {
        let dir = settings.broker.data_dir.clone();
        let mut options = JournalOptions::new(Arc::clone(&disk), &dir, settings.broker.journal_bytes);
        options.before_create = Arc::new({
            let disk = Arc::clone(&disk);
            let dir = dir.clone();
            let identity = identity.clone();
            move || identity.set_has_journal(&*disk, &dir, true)
        });
        match spawn_blocking(move || Journal::open(options)).await.map_err(io::Error::other).flatten() {
            Ok(journal) => Ok(OpenJournal { journal, disk, dir, identity }),
            Err(error) => {
                let source = io::Error::new(error.kind(), format!("reading its journal: {error}"));
                Err(DataDirectoryError::Io { path: dir, source })
            }
        }
    }

    /// Removes the journal, once all logs are closed. If it has to stay, the next start replays it.
    pub(super) async fn close(self) {
        let close = move || match self.journal.close()? {
            true => self.identity.set_has_journal(&*self.disk, &self.dir, false),
            false => Err(io::Error::other("a log that failed still needs its records")),
        };
        if let Err(error) = spawn_blocking(close).await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "the journal was not closed: only this release or a later one can use the data directory");
        }
    }
}
