//! Keeps a broker on a copied data directory from changing the archive, because the original may only be stopped.
//!
//! The copy takes over when an operator enables the archive again or recovers the cluster, or when it has joined the original brokers.

use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::{blocking, join_all};
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_node::shutdown::Stopping;
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::peer::{ArchiveStatusRequest, request, response};
use quire_protocol::{BrokerId, command, sentence};
use tokio::time::sleep;

use super::Archive;

pub(super) const COPIED: &str = "a broker on a copied data directory uploads and deletes nothing";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);

/// Reports the copy until it has taken over.
pub(super) async fn run(archive: Arc<Archive>, mut stopping: Stopping) {
    let findings = &archive.cluster.findings;
    let watching = async {
        if archive.mark.is_copy() && archive.cluster.metadata.image().archive().is_none() {
            return archive.take_over().await;
        }

        while archive.is_read_only() {
            if archive.has_joined_originals().await {
                archive.take_over().await;
            }
            findings.report(Reporter::CopiedArchive, Vec::from_iter(archive.copy_finding()));
            sleep(POLL_INTERVAL).await;
        }
        findings.report(Reporter::CopiedArchive, Vec::new());
    };
    tokio::select! {
        () = watching => {}
        () = stopping.wait_for_stop() => {}
    }
}

/// Returns [`COPIED`] with the remedy.
pub(super) fn copied_advice() -> Sentence {
    sentence!(
        "{COPIED}; only if the original cluster never runs again, take its archive over: {}",
        command!("archive enable")
    )
}

impl Archive {
    pub(super) fn is_read_only(&self) -> bool {
        self.watched.as_ref().is_ok_and(|bucket| bucket.is_read_only())
    }

    pub(super) async fn take_over(&self) {
        // The next start would not raise the event about copied transactions again, so the event must be stored first.
        self.cluster.findings.wait_until_stored().await;
        let mark = self.mark.clone();
        blocking(move || mark.make_original()).await;
        self.cluster.findings.report(Reporter::CopiedArchive, Vec::new());
    }

    /// A copy that is older than the bucket has its own finding, with other advice.
    pub(super) fn copy_finding(&self) -> Option<Finding> {
        (self.is_read_only() && !self.cluster.metadata.image().is_behind_archive()).then(|| Finding {
            summary: format!("broker {} only reads the archive", self.cluster.broker),
            detail: copied_advice(),
            check: Check::ArchiveReadOnly,
        })
    }

    /// Whether at least half of the cluster's brokers are originals, as after the restore of a single broker.
    async fn has_joined_originals(&self) -> bool {
        let brokers = Vec::from_iter(self.cluster.metadata.image().brokers().map(|broker| broker.id));
        let responses = join_all(brokers.into_iter().map(|broker| self.is_original(broker))).await;
        let originals = responses.iter().filter(|is_original| **is_original).count();
        2 * originals >= responses.len() && !self.cluster.metadata.image().is_behind_archive()
    }

    async fn is_original(&self, broker: BrokerId) -> bool {
        let request = request::Body::ArchiveStatus(ArchiveStatusRequest::default());
        match self.cluster.peers.call_for_clients(broker, request, RESPONSE_TIME_MAX).await {
            // A copy without a bucket does not report itself.
            Ok(response::Body::ArchiveStatus(status)) => !status.is_read_only() && !status.has_bucket_failed,
            _ => false,
        }
    }
}
