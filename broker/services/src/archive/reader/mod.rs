//! Reads the records that are only in the archive.
//!
//! ```text
//!   ArchiveCursor ──► ArchivedLog ──────────────────────► ArchiveReader ──► bucket
//!   (read-ahead)      (manifest, page, footer, block)     (caches, threads)
//! ```
//! A client reserves a block's memory before the download, and the block stays cached while that reservation lasts. Reservations come
//! from a [`Budget`] of the cache's size. So the cache can always make room, and clients share it by the usual rules.
//!
//! Downloads outlive the requests that start them. They run on threads of their own, so that hashing delays no connection.

mod cache;
mod cursor;
mod log;
mod pacer;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quire_archive::read::BlockFrames;
use quire_archive::{ArchiveError, Bucket, BucketError, BucketErrorKind, Footer, Manifest, Page};
use quire_base::budget::{Account, Budget};
use quire_base::threads::{DedicatedRuntime, spawn_task};
use quire_protocol::archive::ObjectRef;
use quire_protocol::command;
use quire_protocol::sync::lock;
use quire_shard::error::{RequestError, Result};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::{Instant, timeout};

use self::cache::{Cache, Download, Key, RETRY_DELAY};
pub use self::cursor::ArchiveCursor;
pub use self::log::{ArchivedLog, Candidate};
use self::pacer::Pacer;

/// Concurrent downloads, broker-wide.
const REQUESTS_MAX: usize = 128;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// Clients repeat failed reads, so outages and damage are each logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long the status reports a read that met damage. The broker does not learn when an object is put back.
const DAMAGE_REPORT_TIME: Duration = Duration::from_secs(600);
/// The estimated memory of an entry in a manifest or page, with its name (bytes).
const LISTED_BYTES: usize = 288;

/// A broker's caches and threads for reads from the bucket.
pub struct ArchiveReader {
    bucket: Option<Arc<dyn Bucket>>,
    cache_bytes: usize,
    manifests: Arc<Cache<Manifest>>,
    pages: Arc<Cache<Page>>,
    footers: Arc<Cache<Footer>>,
    blocks: Arc<Cache<BlockFrames>>,
    budget: Arc<Budget>,
    /// The number of cursors that share the memory for read-ahead.
    cursors: AtomicUsize,
    pub pacer: Pacer,
    requests: Semaphore,
    /// With no threads, downloads use the caller's runtime.
    threads: usize,
    /// The first download starts it.
    runtime: OnceLock<Option<DedicatedRuntime>>,
    stopped: SetOnce<()>,
    timed_out: LastTime,
    logged_outage: LastTime,
    logged_damage: LastTime,
}

/// When something last happened.
#[derive(Default)]
struct LastTime(Mutex<Option<Instant>>);

impl ArchiveReader {
    pub fn new(bucket: Option<Arc<dyn Bucket>>, cache_bytes: usize, threads: usize) -> Arc<ArchiveReader> {
        // The caches leave a quarter to the connections' buffers, and to freed blocks that the allocator keeps.
        let block_bytes = cache_bytes / 8 * 5;
        Arc::new(ArchiveReader {
            bucket,
            cache_bytes,
            manifests: Cache::new(cache_bytes / 16),
            pages: Cache::new(cache_bytes / 32),
            footers: Cache::new(cache_bytes / 32),
            blocks: Cache::new(block_bytes),
            budget: Budget::new(block_bytes, block_bytes / 8 * 5),
            cursors: AtomicUsize::new(0),
            pacer: Pacer::new(),
            requests: Semaphore::new(REQUESTS_MAX),
            threads,
            runtime: OnceLock::new(),
            stopped: SetOnce::new(),
            timed_out: LastTime::default(),
            logged_outage: LastTime::default(),
            logged_damage: LastTime::default(),
        })
    }

    /// Fails all downloads, so that a silent bucket does not delay the broker's stop.
    pub(super) fn stop(&self) {
        let _ = self.stopped.set(());
    }

    /// Opens a connection's account for the blocks that it holds.
    pub fn open_account(&self, user: &str) -> Account {
        self.budget.open_account(user)
    }

    /// Caches a manifest that the uploader has. A first read then saves a request, and lookups of recent times need no bucket.
    pub(crate) fn remember_manifest(
        &self,
        previous: Option<&ObjectRef>,
        stored: &ObjectRef,
        manifest: &Manifest,
    ) {
        if let Some(previous) = previous.filter(|previous| *previous != stored) {
            self.manifests.remove(&(previous.name.clone(), 0));
        }
        let key = (stored.name.clone(), 0);
        if let (download, true) = self.manifests.find_or_add(&key, 0) {
            self.manifests.finish(&key, download, Ok(cached_manifest(manifest.clone())));
        }
    }

    /// Returns the size of the caches and the part that is in use (bytes), if the broker has a bucket.
    pub fn memory_bytes(&self) -> Option<(usize, usize)> {
        let used = self.manifests.bytes() + self.pages.bytes() + self.footers.bytes() + self.blocks.bytes();
        self.bucket.is_some().then_some((self.cache_bytes, used))
    }

    /// Whether a recent read met a missing or altered object.
    pub(super) fn has_met_damage(&self) -> bool {
        self.logged_damage.is_within(DAMAGE_REPORT_TIME)
    }

    fn bucket(&self) -> Result<&dyn Bucket> {
        let message =
            "the records are in the archive, and this broker has no archive.url in its configuration";
        self.bucket.as_deref().ok_or_else(|| RequestError::unavailable(message))
    }

    /// Returns a cached download, or starts `load`, which returns a value and its size.
    fn start_download<T: Send + Sync + 'static>(
        &self,
        cache: &Arc<Cache<T>>,
        key: Key,
        expected_bytes: usize,
        load: impl Future<Output = Result<(T, usize)>> + Send + 'static,
    ) -> Arc<Download<T>> {
        let (download, is_new) = cache.find_or_add(&key, expected_bytes);
        if is_new {
            let cache = cache.clone();
            let download = download.clone();
            let _entered = self.runtime().map(Handle::enter);
            spawn_task("archive download", async move { cache.finish(&key, download, load.await) });
        }
        download
    }

    fn runtime(&self) -> Option<&Handle> {
        let start = || {
            let threads = Some(self.threads).filter(|threads| *threads > 0)?;
            DedicatedRuntime::start(
                Builder::new_multi_thread().worker_threads(threads).thread_name("archive-read").enable_all(),
            )
            .ok()
        };
        self.runtime.get_or_init(start).as_ref().map(DedicatedRuntime::handle)
    }

    /// Runs one request to the bucket. The requests right after a timeout fail at once. Otherwise a client's request for many
    /// partitions would wait for one timeout after another.
    async fn request<T>(&self, request: impl Future<Output = Result<T, ArchiveError>>) -> Result<T> {
        let _permit = self.requests.acquire().await;
        if !self.timed_out.is_within(RETRY_DELAY) {
            let response = tokio::select! {
                biased;
                _ = self.stopped.wait() => return Err(RequestError::shutting_down()),
                response = timeout(REQUEST_TIME_MAX, request) => response,
            };
            match response {
                Ok(result) => return result.map_err(|error| self.report(error)),
                Err(_) => self.timed_out.set(),
            }
        }
        let message = format!("the bucket did not respond within {} s", REQUEST_TIME_MAX.as_secs());
        Err(self.report(BucketError::new(BucketErrorKind::Unavailable, message).into()))
    }

    /// Logs a failure, because Kafka's clients receive only its code.
    fn report(&self, error: ArchiveError) -> RequestError {
        match error {
            ArchiveError::Bucket(_) if !self.logged_outage.is_within(LOG_INTERVAL) => {
                self.logged_outage.set();
                tracing::warn!(%error, "cannot read the archive");
            }
            ArchiveError::Damaged { .. } if !self.logged_damage.is_within(LOG_INTERVAL) => {
                self.logged_damage.set();
                tracing::error!(%error, "cannot read the archive: `{}` lists all damage", command!("archive verify"));
            }
            _ => {}
        }
        error.into()
    }
}

impl LastTime {
    fn set(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    fn is_within(&self, period: Duration) -> bool {
        lock(&self.0).is_some_and(|at| at.elapsed() < period)
    }
}

/// Returns the part of a manifest that readers need, and its size.
fn cached_manifest(manifest: Manifest) -> (Manifest, usize) {
    let bytes = LISTED_BYTES * (manifest.pages.len() + manifest.objects.len())
        + size_of_val(manifest.epochs.entries())
        + size_of_val(&*manifest.aborted);
    (Manifest { retired: Default::default(), ..manifest }, bytes)
}
