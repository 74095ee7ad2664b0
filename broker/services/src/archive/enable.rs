//! Enables the archive, after every broker has read a probe that this broker put in the bucket, and has written its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_archive::{Bucket, BucketErrorKind, BucketFuture, names};
use quire_base::random::random;
use quire_base::tasks::join_all;
use quire_engine::controller::Request;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{PeerError, failure, request_kind};
use quire_protocol::rpc::peer::{ArchiveProbeRequest, ArchiveProbeResponse, request, response};
use quire_protocol::{BrokerId, ErrorCode, sentence};
use quire_shard::error::{RequestError, Result};
use tokio::time::timeout;

use super::Archive;

/// The longest wait for one request, so that the client receives the cause and not its own timeout.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(8);
/// The manifests that are looked for before the marker is written again.
const SAMPLED_MANIFESTS: usize = 3;

impl Archive {
    /// Can be repeated, which also replaces a marker that was removed, and hands the archive to copied data directories.
    pub async fn enable(&self) -> Result<()> {
        let bucket = self.unguarded_bucket()?;
        let probe = u64::from_le_bytes(random());
        self.check_same_bucket(bucket).await?;
        let name = names::probe(&self.cluster_id, probe);
        let marker = names::marker(&self.cluster_id);
        let content = vec![Bytes::from(self.cluster_id.to_string())];
        self.attempt(bucket.put(&name, content.clone())).await?;
        let brokers = Vec::from_iter(self.cluster.metadata.image().brokers().map(|broker| broker.id));
        let probed = join_all(brokers.into_iter().map(|broker| self.ask_to_probe(broker, probe))).await;
        self.attempt(bucket.delete(&name)).await?;
        probed.into_iter().collect::<Result<()>>()?;
        self.attempt(bucket.list(&names::catalog_prefix(&self.cluster_id))).await?;
        self.attempt(bucket.put(&marker, content)).await?;
        self.cluster.metadata.propose(Request::EnableArchive).await?;
        Ok(())
    }

    pub(super) fn serve_probes(self: &Arc<Self>) {
        self.cluster.peers.register(
            request_kind!(ArchiveProbe),
            Arc::downgrade(self),
            |archive, _, request| async move {
                let Some(archive) = archive.upgrade() else {
                    return failure(ErrorCode::ShuttingDown, "the broker is stopping");
                };
                match archive.probe(request.probe).await {
                    Ok(()) => response::Body::ArchiveProbe(ArchiveProbeResponse {}),
                    Err(error) => failure(error.code, error.message),
                }
            },
        );
    }

    /// Refuses to continue an archive in a bucket that lacks its objects.
    async fn check_same_bucket(&self, bucket: &dyn Bucket) -> Result<()> {
        let image = self.cluster.metadata.image();
        let partitions = image.archived_topics().flat_map(|topic| topic.partition_ids());
        let manifests = Vec::from_iter(
            partitions.filter_map(|id| image.archive_head(id)?.manifest.clone()).take(SAMPLED_MANIFESTS),
        );
        for manifest in &manifests {
            if self.find(bucket, &manifest.name).await?.is_some() {
                return Ok(());
            }
        }
        let Some(missing) = manifests.first() else { return Ok(()) };
        Err(self.unusable(format!(
            "it lacks the archived object {}; to move an archive, copy all its objects first",
            missing.name
        )))
    }

    async fn ask_to_probe(&self, broker: BrokerId, probe: u64) -> Result<()> {
        let request = request::Body::ArchiveProbe(ArchiveProbeRequest { probe });
        let message = match self.cluster.peers.call_for_clients(broker, request, 2 * REQUEST_TIME_MAX).await {
            Ok(_) => return Ok(()),
            Err(PeerError::Failed { code: ErrorCode::NotPossible, message, .. }) => message,
            Err(error) => sentence!("every broker must check its bucket, but {error}"),
        };
        Err(RequestError::new(ErrorCode::NotPossible, message))
    }

    async fn probe(&self, probe: u64) -> Result<()> {
        let bucket = self.unguarded_bucket()?;
        let name = names::probe(&self.cluster_id, probe);
        let why = "it lacks an object that another broker has just written; all brokers need the same bucket, or one shared directory";
        let content = self.find(bucket, &name).await?.ok_or_else(|| self.unusable(why))?;
        // Some servers take only one write a second to each name.
        let own = names::probe(&self.cluster_id, u64::from_le_bytes(random()));
        self.attempt(bucket.put(&own, vec![content])).await?;
        self.attempt(bucket.delete(&own)).await?;
        if self.is_read_only() {
            self.take_over().await;
        }
        Ok(())
    }

    async fn find(&self, bucket: &dyn Bucket, name: &str) -> Result<Option<Bytes>> {
        let request = async {
            match bucket.get(name, None).await {
                Err(error) if error.kind == BucketErrorKind::NotFound => Ok(None),
                result => result.map(Some),
            }
        };
        self.attempt(Box::pin(request)).await
    }

    async fn attempt<T>(&self, request: BucketFuture<'_, T>) -> Result<T> {
        let result =
            timeout(REQUEST_TIME_MAX, request).await.map_err(|_| self.unusable("it does not respond"))?;
        result.map_err(|error| self.unusable(error))
    }

    pub(super) fn unguarded_bucket(&self) -> Result<&dyn Bucket> {
        Ok(&*self.watched.as_ref().map_err(|_| self.missing_bucket())?.unguarded)
    }

    fn unusable(&self, why: impl std::fmt::Display) -> RequestError {
        RequestError::new(
            ErrorCode::NotPossible,
            format!("broker {} cannot use its archive.url: {why}", self.cluster.broker),
        )
    }
}
