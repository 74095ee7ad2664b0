//! Removes the objects of a topic's copy that a broker's stop has interrupted.
//!
//! A folder without a topic proves nothing, because a recovery can set the metadata back. So each copy has a mark until it ends, and
//! only its own broker knows that it no longer runs.

use std::time::Duration;

use quire_archive::jobs::remove_objects;
use quire_archive::{Bucket, BucketError, names};
use quire_host::metadata_log::Metadata;
use quire_protocol::TopicId;
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::sync::lock;
use quire_shard::error::{RequestError, Result};
use tokio::time::sleep;

use crate::archive::Archive;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(600) };

impl Archive {
    /// Returns once the copies of this broker's earlier runs are removed.
    pub(in crate::archive) async fn remove_unfinished_copies(&self) {
        let mut pause = BACKOFF.first;
        while let Err(error) = self.remove_marked_copies().await {
            tracing::debug!(%error, "the objects of interrupted restores cannot be removed yet");
            sleep(pause).await;
            pause = BACKOFF.after(pause);
        }
    }

    pub(super) async fn mark_copy(&self, id: TopicId) -> Result<()> {
        lock(&self.restores.copies).insert(id);
        self.bucket()?.put(&self.copy_mark(id), vec![id.to_string().into()]).await.map_err(unavailable)
    }

    /// Removes a copy's mark, and its objects unless its topic was created. That creation must not be under way.
    pub(super) async fn end_copy(&self, id: TopicId) -> Result<()> {
        let bucket = &**self.bucket()?;
        self.cluster.catch_up().await?;
        let image = self.cluster.metadata.image();
        if image.replicated_topic(id).is_none() && !image.awaits_archive_removal(id) {
            let objects =
                bucket.list(&names::topic_prefix(&self.cluster_id, id)).await.map_err(unavailable)?;
            remove_objects(bucket, &objects).await.map_err(unavailable)?;
        }
        bucket.delete(&self.copy_mark(id)).await.map_err(unavailable)?;
        lock(&self.restores.copies).remove(&id);
        Ok(())
    }

    async fn remove_marked_copies(&self) -> Result<()> {
        let Ok(bucket) = &self.watched else { return Ok(()) };
        let prefix = names::copying_prefix(&self.cluster_id, self.cluster.broker);
        for mark in bucket.list(&prefix).await.map_err(unavailable)? {
            let Some(id) = mark.strip_prefix(&prefix).and_then(|id| id.parse::<TopicId>().ok()) else {
                continue;
            };
            if lock(&self.restores.copies).contains(&id) {
                continue;
            }
            if !bucket.may_delete().await.map_err(unavailable)? {
                return Err(RequestError::unavailable("another cluster may use the folder"));
            }
            self.end_copy(id).await?;
        }
        Ok(())
    }

    fn copy_mark(&self, id: TopicId) -> String {
        format!("{}{id}", names::copying_prefix(&self.cluster_id, self.cluster.broker))
    }
}

fn unavailable(error: BucketError) -> RequestError {
    RequestError::unavailable(&error.message)
}
