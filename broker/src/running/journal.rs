//! Opens and closes the journal of the partitions.
//! In between, it advances the journal's marker, and reports a loss that no other replica can repair.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::{blocking, spawn_blocking};
use quire_cluster::cluster::Cluster;
use quire_engine::controller::Image;
use quire_host::metadata_log::Metadata;
use quire_node::config::Config;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_node::identity::DataDirectoryError;
use quire_protocol::{BrokerId, sentence};
use quire_shard::ShardMetrics;
use quire_storage::disk::{Disk, OpenMode};
use quire_storage::{Journal, JournalOptions};

/// How often the marker advances. After a power loss, damage to later commits looks like a torn write.
const MARKER_INTERVAL: Duration = Duration::from_secs(1);
/// How often a broker that reports a loss checks whether the operator has deleted the note.
const LOSS_NOTE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct OpenJournal {
    pub(super) journal: Journal,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    broker: BrokerId,
}

impl OpenJournal {
    pub(super) async fn open(
        settings: &Config,
        disk: Arc<dyn Disk>,
        broker: BrokerId,
    ) -> Result<OpenJournal, DataDirectoryError> {
        let dir = settings.broker.data_dir.clone();
        let options = JournalOptions::new(Arc::clone(&disk), &dir, settings.broker.journal_bytes);
        match spawn_blocking(move || Journal::open(options)).await.map_err(io::Error::other).flatten() {
            Ok(journal) => Ok(OpenJournal { journal, disk, dir, broker }),
            Err(error) => {
                let source = io::Error::new(error.kind(), format!("reading its journal: {error}"));
                Err(DataDirectoryError::Io { path: dir, source })
            }
        }
    }

    /// Starts the task that advances the marker.
    pub(super) fn start_marking(&self, cluster: &mut Cluster, metrics: Arc<ShardMetrics>) {
        let journal = self.journal.clone();
        cluster.spawn(async move {
            loop {
                tokio::time::sleep(MARKER_INTERVAL).await;
                let journal = journal.clone();
                let metrics = Arc::clone(&metrics);
                blocking(move || metrics.count_syncs(|| journal.advance_marker())).await;
            }
        });
    }

    /// Reports a loss of commits until the operator deletes its note. The metadata must be current.
    pub(super) async fn report_loss(&self, cluster: &mut Cluster) {
        let note = Journal::loss_note_path(&self.dir);
        let disk = Arc::clone(&self.disk);
        if !exists(Arc::clone(&disk), note.clone()).await {
            return;
        }

        let broker = self.broker;
        if !has_sole_replica(&Metadata::image(&cluster.metadata), broker) {
            // The status lists the suspect replicas until they have caught up.
            if let Err(error) = blocking(move || disk.remove(&note)).await {
                tracing::warn!(%error, "cannot remove the note of the journal's loss");
            }
            return;
        }

        let finding = Finding {
            summary: format!("broker {broker} may have lost acknowledged records with its journal"),
            detail: sentence!(
                "the journal was damaged or missing after a crash, so partitions with one replica may lack their last records before \
                 that crash; to accept that, delete {} on that broker",
                note.display()
            ),
            check: Check::JournalLost,
        };
        let findings = cluster.view.findings.clone();
        findings.report(Reporter::Journal, vec![finding]);
        cluster.spawn(async move {
            while exists(Arc::clone(&disk), note.clone()).await {
                tokio::time::sleep(LOSS_NOTE_INTERVAL).await;
            }
            findings.report(Reporter::Journal, Vec::new());
        });
    }

    /// Removes the journal, once all logs are closed. If it has to stay, the next start replays it.
    pub(super) async fn close(self) {
        let close = move || match self.journal.close()? {
            true => Ok(()),
            false => Err(io::Error::other("a log that failed still needs its records")),
        };
        if let Err(error) = spawn_blocking(close).await.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "the journal was not closed, so the next start replays it");
        }
    }
}

fn has_sole_replica(image: &Image, broker: BrokerId) -> bool {
    image.topics().flat_map(|topic| &topic.partitions).any(|partition| partition.replicas == [broker])
}

/// Returns `false` only if the file is certainly absent.
async fn exists(disk: Arc<dyn Disk>, path: PathBuf) -> bool {
    blocking(move || {
        !disk.open(&path, OpenMode::Read).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    })
    .await
}
