//! The broker's bucket, with counts of its requests, its last failure, and a guard against a wrong `archive.url`.
//!
//! A broker that joins with another URL, or without its mount, would upload where no other broker reads, and every replica would then
//! delete those records. So once the archive is enabled, a bucket counts only if it has the marker that `enable` wrote.
//!
//! A cluster that starts from older copies of its data directories would take the newer objects for orphans. So a broker changes the
//! bucket only while its metadata has the heads of the catalog.
//!
//! A copy of this cluster, or a cluster that was restored from it, reads the same objects. So a broker deletes nothing while the folder
//! shows another user.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_archive::{
    ArchiveError, Bucket, BucketError, BucketErrorKind, BucketFuture, catalog, names, users,
};
use quire_host::catalog_writer::{OUTDATED, is_ahead};
use quire_host::metadata_log::Metadata;
use quire_node::directory_mark::DirectoryMark;
use quire_protocol::archive_job::UploadCause;
use quire_protocol::sync::lock;

use super::copied::COPIED;

/// A bucket that is full or read-only still serves reads, so other operations do not end a failure for this long.
const FAILURE_TIME: Duration = Duration::from_secs(120);
/// A comparison with the catalog expires, because a copy can fall behind an original that still runs.
const COMPARISON_TIME: Duration = Duration::from_secs(600);
/// Deletions within this time share one list of the folder's users.
const USERS_TIME: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct WatchedBucket {
    pub(super) unguarded: Arc<dyn Bucket>,
    metadata: Arc<dyn Metadata>,
    marker: String,
    /// `None` if a copied data directory may write too.
    directory: Option<Arc<DirectoryMark>>,
    /// When the metadata last had the heads of the catalog.
    compared_at: tokio::sync::Mutex<Option<Instant>>,
    /// When the folder was last listed, and whether it had no other user.
    sole_user: tokio::sync::Mutex<Option<(Instant, bool)>>,
    state: Mutex<BucketState>,
}

#[derive(Debug, Clone, Default)]
pub struct BucketState {
    /// By operation.
    pub requests: BTreeMap<&'static str, u64>,
    /// Set while requests fail.
    pub failure: Option<String>,
    /// The operation and the time of that failure.
    pub(super) failed: Option<(&'static str, Instant)>,
    /// Whether the marker was seen since the last failure.
    pub(super) is_verified: bool,
    /// The name of this broker's presence, while it is the active controller.
    pub(super) presence: Option<String>,
}

impl WatchedBucket {
    pub(super) fn new(
        unguarded: Arc<dyn Bucket>,
        metadata: Arc<dyn Metadata>,
        cluster_id: &str,
        directory: Option<Arc<DirectoryMark>>,
    ) -> WatchedBucket {
        WatchedBucket {
            unguarded,
            metadata,
            marker: names::marker(cluster_id),
            directory,
            compared_at: Default::default(),
            sole_user: Default::default(),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, BucketState> {
        lock(&self.state)
    }

    /// Whether the bucket may belong to the original of this broker's data directory.
    pub(super) fn is_read_only(&self) -> bool {
        self.directory.as_ref().is_some_and(|mark| mark.is_copy())
    }

    /// Looks for the marker, unless it was seen.
    pub(super) async fn verify(&self) -> Result<(), BucketError> {
        if self.state().is_verified || self.metadata.image().archive().is_none() {
            return Ok(());
        }
        let found = self.unguarded.get(&self.marker, None).await.map_err(|error| match error.kind {
            BucketErrorKind::NotFound => {
                let advice =
                    "correct archive.url or its mount; if the object was removed, enable the archive again";
                BucketError::new(
                    BucketErrorKind::Unavailable,
                    format!("the bucket lacks this cluster's marker {}: {advice}", self.marker),
                )
            }
            _ => error,
        });
        self.record("get", found)?;
        let mut state = self.state();
        state.is_verified = state.failure.is_none();
        Ok(())
    }

    /// Whether the folder has no claim, and no presence except that of this cluster's controller.
    pub(super) async fn may_delete(&self) -> Result<bool, BucketError> {
        let mut known = self.sole_user.lock().await;
        if let Some((_, is_sole)) = known.filter(|(at, _)| at.elapsed() < USERS_TIME) {
            return Ok(is_sole);
        }
        let users = users::list(self, self.metadata.image().cluster_id().unwrap_or_default()).await?;
        let quorum = self.metadata.quorum();
        let is_own = match &users.presences[..] {
            presences if quorum.is_leader() => {
                self.state().presence.as_slice() == presences && !presences.is_empty()
            }
            [only] => names::presence_term(only) == Some(quorum.term),
            _ => false,
        };
        Ok(known.insert((Instant::now(), is_own && users.claimants.is_empty())).1)
    }

    /// Makes the next deletion list the folder's users again.
    pub(super) async fn forget_users(&self) {
        *self.sole_user.lock().await = None;
    }

    /// Fails if the catalog is ahead of this broker. It may merely lag, so only the controller gives the lasting verdict.
    async fn check_current(&self) -> Result<(), BucketError> {
        let refuse = |why: &str| Err(BucketError::new(BucketErrorKind::Unavailable, why));
        let mut compared_at = self.compared_at.lock().await;
        let image = self.metadata.image();
        if image.is_behind_archive() {
            return refuse(OUTDATED);
        }
        if self.is_read_only() {
            return refuse(COPIED);
        }
        if compared_at.is_some_and(|at| at.elapsed() < COMPARISON_TIME) {
            return Ok(());
        }
        match catalog::load_newest(self, image.cluster_id().unwrap_or_default()).await {
            Ok(Some(newest)) if is_ahead(&newest, &self.metadata.image()) => {
                return refuse(
                    "the catalog is ahead of this broker; if that lasts, another copy of this cluster uses the bucket",
                );
            }
            Err(ArchiveError::Bucket(error)) => return Err(error),
            // The controller must be able to replace a damaged catalog.
            Ok(_) | Err(ArchiveError::Damaged { .. }) => *compared_at = Some(Instant::now()),
        }
        Ok(())
    }

    fn guarded<'a, T: Send + 'a>(
        &'a self,
        operation: &'static str,
        request: impl FnOnce() -> BucketFuture<'a, T> + Send + 'a,
    ) -> BucketFuture<'a, T> {
        Box::pin(async move {
            self.verify().await?;
            self.record(operation, request().await)
        })
    }

    pub(super) fn record<T>(
        &self,
        operation: &'static str,
        result: Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        self.state().record(operation, result.as_ref().err(), Instant::now());
        result
    }
}

impl BucketState {
    fn record(&mut self, operation: &'static str, error: Option<&BucketError>, now: Instant) {
        *self.requests.entry(operation).or_default() += 1;
        self.is_verified &= error.is_none();
        if let Some(error) = error.filter(|error| error.kind != BucketErrorKind::NotFound) {
            (self.failure, self.failed) = (Some(error.to_string()), Some((operation, now)));
        } else if self
            .failed
            .take_if(|(failed, at)| *failed == operation || now >= *at + FAILURE_TIME)
            .is_some()
        {
            self.failure = None;
        }
    }
}

impl Bucket for WatchedBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.check_current().await?;
            self.guarded("put", move || self.unguarded.put(name, parts)).await
        })
    }

    /// Readers check what they get, so only a missing object needs the marker.
    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            let result = self.record("get", self.unguarded.get(name, range).await);
            if result.as_ref().is_err_and(|error| error.kind == BucketErrorKind::NotFound) {
                self.verify().await?;
            }
            result
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.guarded("list", move || self.unguarded.list(prefix))
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.guarded("list", move || self.unguarded.list_folders(prefix))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.check_current().await?;
            if !self.may_delete().await? {
                return Err(BucketError::new(
                    BucketErrorKind::Unavailable,
                    UploadCause::DeletionPaused.to_string(),
                ));
            }
            self.guarded("delete", move || self.unguarded.delete(name)).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_do_not_hide_that_writes_fail() {
        let now = Instant::now();
        let denied = BucketError::new(BucketErrorKind::Denied, "read-only");
        for (operation, at, failure) in
            [("get", now, Some("read-only")), ("put", now, None), ("get", now + FAILURE_TIME, None)]
        {
            let mut state = BucketState::default();
            state.record("put", Some(&denied), now);
            state.record(operation, None, at);
            assert_eq!(state.failure.as_deref(), failure);
        }
    }
}
