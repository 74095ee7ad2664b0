//! The broker's bucket, with counts of its requests, its last failure, and a guard against a wrong `archive.url`.
//!
//! A broker that joins with another URL, or without its mount, would upload where no other broker reads, and every replica would then
//! delete those records. So once the archive is enabled, a bucket counts only if it has the marker that `enable` wrote.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_archive::{Bucket, BucketError, BucketErrorKind, BucketFuture, names};

use crate::metadata_log::Metadata;

/// A bucket that is full or read-only still serves reads, so other operations do not end a failure for this long.
const FAILURE_TIME: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct WatchedBucket {
    pub(super) unguarded: Arc<dyn Bucket>,
    metadata: Arc<dyn Metadata>,
    marker: String,
    state: Mutex<BucketState>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct BucketState {
    /// By operation.
    pub(crate) requests: BTreeMap<&'static str, u64>,
    /// Set while requests fail.
    pub(crate) failure: Option<String>,
    /// The operation and the time of that failure.
    pub(super) failed: Option<(&'static str, Instant)>,
    /// Whether the marker was seen since the last failure.
    pub(super) is_verified: bool,
}

impl WatchedBucket {
    pub(super) fn new(
        unguarded: Arc<dyn Bucket>,
        metadata: Arc<dyn Metadata>,
        cluster_id: &str,
    ) -> WatchedBucket {
        WatchedBucket { unguarded, metadata, marker: names::marker(cluster_id), state: Mutex::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, BucketState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks for the marker, unless it was seen.
    pub(super) async fn verify(&self) -> Result<(), BucketError> {
        if self.state().is_verified || self.metadata.image().archive().is_none() {
            return Ok(());
        }
        let found = self.unguarded.get(&self.marker, None).await.map_err(|error| match error.kind {
            BucketErrorKind::NotFound => {
                let advice = "correct archive.url or its mount; if the object was removed, run 'quire archive enable' again";
                BucketError::new(BucketErrorKind::Unavailable, format!("the bucket lacks this cluster's marker {}: {advice}", self.marker))
            }
            _ => error,
        });
        self.record("get", found)?;
        let mut state = self.state();
        state.is_verified = state.failure.is_none();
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

    fn record<T>(&self, operation: &'static str, result: Result<T, BucketError>) -> Result<T, BucketError> {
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
        self.guarded("put", move || self.unguarded.put(name, parts))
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
        self.guarded("delete", move || self.unguarded.delete(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_do_not_hide_that_writes_fail() {
        let (now, denied) = (Instant::now(), BucketError::new(BucketErrorKind::Denied, "read-only"));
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
