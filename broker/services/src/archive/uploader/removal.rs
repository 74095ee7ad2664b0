//! The active controller removes the objects of topics that were deleted, or whose archive was turned off, once no catalog needs them.

use std::time::Duration;

use quire_archive::catalog::{self, Catalog};
use quire_archive::{Bucket, BucketError, jobs, names};
use quire_base::log_throttle::LogThrottle;
use quire_engine::controller::Request;
use quire_host::metadata_log::Metadata;
use quire_protocol::{CollectBTree, TopicId};
use quire_shard::error::RequestError;

use crate::archive::Archive;

const INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(15);

pub(super) async fn run(archive: &Archive) {
    let Ok(bucket) = &archive.watched else { return };
    let failures = LogThrottle::default();
    loop {
        let mut delay = INTERVAL;
        for topic in due_topics(archive) {
            if bucket.may_delete().await == Ok(false) {
                break;
            }
            if let Err(error) = remove(archive, &**bucket, topic).await {
                if let Some(suppressed) = failures.try_log() {
                    tracing::warn!(%topic, %error, suppressed, "the archive of a topic cannot be removed; retrying");
                }
                delay = RETRY_DELAY;
            }
        }
        tokio::time::sleep(delay).await;
    }
}

impl Archive {
    /// Returns the other clusters whose folders have objects of these topics; `None` if the bucket cannot be read. A restore keeps a
    /// topic's id, and a cluster deletes only in its own folder.
    pub async fn find_foreign_folders(&self, topics: &[TopicId]) -> Option<Vec<String>> {
        let mut found = Vec::new();
        if self.cluster.metadata.image().archive().is_none() {
            return Some(found);
        }
        let bucket = self.bucket().ok()?;
        for cluster in bucket.list_folders("").await.ok()? {
            if *cluster == *self.cluster_id {
                continue;
            }
            let folders = bucket.list_folders(&format!("{cluster}/")).await.ok()?;
            if topics.iter().any(|id| folders.contains(&id.to_string())) {
                found.push(cluster);
            }
        }
        Some(found)
    }

    /// Returns the deleted topics of this name whose objects stay for the restore points. Only the catalog still has their names.
    pub async fn find_retained_topics(&self, name: &str) -> Result<Vec<TopicId>, RequestError> {
        let image = self.cluster.metadata.image();
        let retained =
            image.archive_removals().filter(|id| image.keeps_for_restore_points(*id)).collect_set();
        if retained.is_empty() {
            return Ok(Vec::new());
        }
        let newest =
            catalog::load_intact(&**self.bucket()?, &self.cluster_id, u64::MAX).await.map_err(|error| {
                tracing::warn!(%error, "a purge cannot read the archive's catalog");
                RequestError::unavailable(
                    "the bucket may have earlier topics of this name, and cannot be read",
                )
            })?;
        let current = newest.iter().flat_map(|it| &it.topics).map(|topic| (topic.id, &topic.name));
        let dropped = newest.iter().flat_map(Catalog::dropped_topics).map(|(id, name)| (*id, name));
        let named = current.chain(dropped).filter(|(id, known)| ***known == *name && retained.contains(id));
        Ok(named.map(|(id, _)| id).collect())
    }
}

fn due_topics(archive: &Archive) -> Vec<TopicId> {
    let removable = archive.catalog_state.removable_topics();
    match archive.cluster.is_controller() {
        true => {
            archive.cluster.metadata.image().archive_removals().filter(|id| removable.contains(id)).collect()
        }
        false => Vec::new(),
    }
}

/// Reports the removal only after a later round has found no object, because a leader's last put can arrive late.
async fn remove(archive: &Archive, bucket: &dyn Bucket, topic: TopicId) -> Result<(), BucketError> {
    let Archive { cluster, cluster_id, .. } = archive;
    let prefix = names::topic_prefix(cluster_id, topic);
    let mut is_empty = true;
    for folder in bucket.list_folders(&prefix).await? {
        let objects = bucket.list(&format!("{prefix}{folder}/")).await?;
        // If another controller has finished the removal, the topic may be archived again, and the list may have new objects.
        if !due_topics(archive).contains(&topic) {
            return Ok(());
        }
        jobs::remove_objects(bucket, &objects).await?;
        is_empty &= objects.is_empty();
    }
    if is_empty {
        // After a failure, the removal is still due.
        let _ = cluster.metadata.propose(Request::ArchiveRemoved { topic }).await;
    }
    Ok(())
}
