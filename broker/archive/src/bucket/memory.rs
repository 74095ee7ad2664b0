//! A bucket in memory, for tests.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::task::{Poll, Waker};

use bytes::Bytes;
use quire_protocol::CollectBTree;
use quire_protocol::sync::lock;

use super::{Bucket, BucketError, BucketErrorKind, BucketFuture, clamp};

/// A bucket that counts requests and injects faults. Its futures are ready at once, unless it is stalled.
#[derive(Debug, Default)]
pub struct MemoryBucket(Mutex<Contents>);

/// The requests that were started, including failed and stalled ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Uploads.
    pub puts: u64,
    /// Downloads.
    pub gets: u64,
    /// Lists of objects or folders.
    pub lists: u64,
    /// Removals.
    pub deletes: u64,
}

#[derive(Debug, Default)]
struct Contents {
    objects: BTreeMap<String, Bytes>,
    counts: RequestCounts,
    /// The number of requests that still succeed, and the error of the later ones.
    fault: Option<(u64, BucketErrorKind)>,
    /// The waiting requests, while the bucket is stalled.
    stalled: Option<Vec<Waker>>,
}

impl MemoryBucket {
    /// Creates an empty bucket.
    pub fn new() -> MemoryBucket {
        MemoryBucket::default()
    }

    /// Lets `requests` more requests succeed, and fails all later ones.
    pub fn fail_after(&self, requests: u64, kind: BucketErrorKind) {
        self.lock().fault = Some((requests, kind));
    }

    /// Leaves all requests without an answer.
    pub fn stall(&self) {
        self.lock().stalled.get_or_insert_default();
    }

    /// Ends failures and stalls.
    pub fn heal(&self) {
        let mut contents = self.lock();
        contents.fault = None;
        contents.stalled.take().into_iter().flatten().for_each(Waker::wake);
    }

    /// Returns the number of requests so far.
    pub fn counts(&self) -> RequestCounts {
        self.lock().counts
    }

    /// Returns all objects, without a request.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.lock().objects.clone()
    }

    /// Replaces or removes an object, without a request.
    pub fn set(&self, name: &str, bytes: Option<Bytes>) {
        match bytes {
            Some(bytes) => self.lock().objects.insert(name.to_owned(), bytes),
            None => self.lock().objects.remove(name),
        };
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        lock(&self.0)
    }

    async fn admit(&self, count: fn(&mut RequestCounts)) -> Result<(), BucketError> {
        count(&mut self.lock().counts);
        poll_fn(|context| {
            let mut contents = self.lock();
            if let Some(waiting) = &mut contents.stalled {
                waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            match &mut contents.fault {
                Some((0, kind)) => return Poll::Ready(Err(BucketError::new(*kind, "injected fault"))),
                Some((left, _)) => *left -= 1,
                None => {}
            }
            Poll::Ready(Ok(()))
        })
        .await
    }
}

impl Bucket for MemoryBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.admit(|counts| counts.puts += 1).await?;
            self.set(name, Some(parts.concat().into()));
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            self.admit(|counts| counts.gets += 1).await?;
            let missing = || BucketError::new(BucketErrorKind::NotFound, format!("{name} does not exist"));
            let bytes = self.lock().objects.get(name).cloned().ok_or_else(missing)?;
            let range = clamp(range, bytes.len() as u64);
            Ok(bytes.slice(range.start as usize..range.end as usize))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            self.admit(|counts| counts.lists += 1).await?;
            Ok(self.lock().objects.keys().filter(|name| name.starts_with(prefix)).cloned().collect())
        })
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            let names = self.list(prefix).await?;
            let folders = names.iter().filter_map(|name| Some(name[prefix.len()..].split_once('/')?.0));
            Ok(folders.collect_set().into_iter().map(str::to_owned).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.admit(|counts| counts.deletes += 1).await?;
            self.set(name, None);
            Ok(())
        })
    }
}
