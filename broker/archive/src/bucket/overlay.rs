//! A bucket that reads from two others, and writes only to the first.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::CollectBTree;

use super::{Bucket, BucketErrorKind, BucketFuture};

/// The objects of `upper` hide those of `lower`, which receives no put and no delete.
#[derive(Debug)]
pub struct OverlayBucket {
    upper: Arc<dyn Bucket>,
    lower: Arc<dyn Bucket>,
}

impl OverlayBucket {
    /// Creates the bucket, without a request.
    pub fn new(upper: Arc<dyn Bucket>, lower: Arc<dyn Bucket>) -> OverlayBucket {
        OverlayBucket { upper, lower }
    }
}

impl Bucket for OverlayBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        self.upper.put(name, parts)
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            let upper = match self.upper.get(name, range.clone()).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => error,
            };
            // A directory fails as unavailable if it lacks the cluster's folder, so the side that has the folder gives the cause.
            let cause = |lower| if upper.kind == BucketErrorKind::NotFound { upper } else { lower };
            self.lower.get(name, range).await.map_err(cause)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move { Ok(union(self.upper.list(prefix).await?, self.lower.list(prefix).await?)) })
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            Ok(union(self.upper.list_folders(prefix).await?, self.lower.list_folders(prefix).await?))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        self.upper.delete(name)
    }
}

fn union(upper: Vec<String>, lower: Vec<String>) -> Vec<String> {
    upper.into_iter().chain(lower).collect_set().into_iter().collect()
}
